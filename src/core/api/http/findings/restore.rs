//! Checks that a restore would work after the loss of a board: some backups leave it, and they
//! carry Kubernetes's keys.
//!
//! `off-board-backups-ended` needs this member to have seen backups leave a board, so a member with
//! a new store cannot report it. `backup-token` means that the newest backup has no file named
//! `*token` that fits k3s's bootstrap data.

use super::{AT_THE_FOLDERS, Finding, FindingId, backup_command, client_command};
use crate::backup::UNCONFIRMED;
use crate::metrics::PlainKeys;
use crate::pb::peerpb::BackupPlace;
use crate::plural::counted;
use crate::server::{Health, MemberHealth};
use crate::status::UnsavedReason;

const TOKEN: &str = "/var/lib/rancher/k3s/server/token";
const SEND_AWAY: &str = "send them to a bucket, or to another disk such as one mounted at /mnt/usb";

pub fn token(health: &Health) -> Vec<Finding> {
    let carried = health.backups.as_ref().and_then(|backups| backups.bootstrap_keys.as_ref());
    let Some((carried, needed)) = carried.zip(health.figures.bootstrap_key.as_ref()) else {
        return Vec::new();
    };
    if withholds_keys(health) {
        return Vec::new();
    }
    if carried.contains(needed) || carried.is_empty() && is_carried_elsewhere(health, needed) {
        return Vec::new();
    }
    let problem = if carried.is_empty() {
        "lacks k3s's token"
    } else {
        "has a token of k3s that does not fit the store"
    };
    let advice = match health.setup.is_service {
        true => format!("take a new one, with the current token in {TOKEN} on this board"),
        false => format!("set --backup-include={TOKEN}, and keep that file current"),
    };
    let message = format!("The newest backup {problem}, so k3s could not start from it: {advice}.");
    vec![Finding::new(FindingId::BackupToken, message).run(backup_command(health, ""))]
}

/// Whether the backups leave out the keys. `backup-lacks-keys` then has the cause and the remedy.
fn withholds_keys(health: &Health) -> bool {
    health.backups.as_ref().is_some_and(|backups| backups.plain_keys == Some(PlainKeys::Withheld))
}

/// A board without k3s has no token. That does no harm if another member has it in backups that are
/// at least as safe.
fn is_carried_elsewhere(health: &Health, key: &String) -> bool {
    let needs_off_board =
        health.members.iter().any(|member| member.id == health.own && is_off_board(member));
    let as_safe = health.members.iter().filter(|member| is_off_board(member) || !needs_off_board);
    as_safe
        .flat_map(|member| &member.contact.protection)
        .any(|report| report.bootstrap_keys.contains(key))
}

/// k3s keeps its CAs in the store. For another Kubernetes, a missing CA is a note, because the
/// owner may have a copy.
pub fn ca(health: &Health) -> Vec<Finding> {
    let is_needed = health.figures.has_kubernetes && health.figures.bootstrap_key.is_none();
    let is_missing = health.backups.as_ref().is_some_and(|backups| backups.has_ca == Some(false));
    let message = "The backups lack Kubernetes's CA and service account key, without which a restored cluster rejects every \
                   kubeconfig and token: keep a copy of its PKI directory off this board.";
    Vec::from_iter(
        (is_needed && is_missing && !withholds_keys(health))
            .then(|| Finding::new(FindingId::BackupLacksCa, message)),
    )
}

pub fn off_board(health: &Health) -> Vec<Finding> {
    ended(health)
        .or_else(|| lost_destination(health))
        .or_else(|| on_board(health))
        .into_iter()
        .collect()
}

/// An owner may have a disk for only one board, so a single peer proves nothing.
fn lost_destination(health: &Health) -> Option<Finding> {
    if health.members.iter().filter(|member| is_off_board(member)).count() < 2 {
        return None;
    }
    let member = health
        .members
        .iter()
        .find(|member| member.contact.backup_place() == BackupPlace::OnBoard)?;
    let place = if health.setup.is_managed {
        format!(" To pass the destination on, {AT_THE_FOLDERS}.")
    } else {
        String::new()
    };
    let message = format!(
        "The backups of {} stay on its board, unlike those of its peers: mount any disk that they need, and give it the peers' \
         destination. If it needs no backups, turn them off there.{place}",
        member.label()
    );
    let command = health.setup.is_managed.then(|| "bramble cluster sync --ssh".to_owned());
    Some(Finding::new(FindingId::BackupDestinationLost, message).run(command))
}

fn ended(health: &Health) -> Option<Finding> {
    if health.members.iter().any(is_off_board) {
        return None;
    }
    let last = health.history.off_board_backups.as_ref()?;
    let (advice, command) = match health
        .members
        .iter()
        .find(|member| member.contact.backup_place() == BackupPlace::Failing)
    {
        // `backup-failing` has the cause.
        Some(member) if member.id == health.own => return None,
        Some(member) => (
            format!("see the status on {}, where they fail", member.label()),
            Some(client_command(health, "status")),
        ),
        None => last.ended.map(|_| (SEND_AWAY.to_owned(), backup_command(health, " /mnt/usb")))?,
    };
    let message = format!(
        "No member's backups leave its board any more, as those of {} did: {advice}.",
        last.name
    );
    let finding = Finding::new(FindingId::OffBoardBackupsEnded, message).run(command);
    // A new card that has adopted its store reports this too, and knows the destination.
    health.figures.unfinished.iter().all(|other| other.id != finding.id).then_some(finding)
}

/// Unsaved volumes are only notes, because the owner may protect them in another way.
pub fn volumes(health: &Health) -> Vec<Finding> {
    let Some(report) = health.figures.volumes() else { return Vec::new() };
    let expected = [UnsavedReason::OtherBoard, UnsavedReason::LeftOut];
    let count = report.unsaved.iter().filter(|volume| !expected.contains(&volume.reason)).count();
    let mut findings = Vec::new();
    if count > 0 {
        let message = format!(
            "This board has no current copy of {}. The line `volumes` says why.",
            counted(count, "volume")
        );
        findings.push(Finding::new(FindingId::VolumesUnsaved, message));
    }
    if report.shares_disk {
        let message = "The volumes' copies would be lost with their own disk: name another repository in /etc/rancher/k3s/restic.env.";
        findings.push(Finding::new(FindingId::VolumesSameDevice, message));
    }
    findings
}

fn on_board(health: &Health) -> Option<Finding> {
    let backups = health.backups.as_ref()?;
    let lost_with = |device: &str| format!("The backups would be lost with {device}: {SEND_AWAY}.");
    let finding = match (backups.shares_device, backups.is_on_system_device) {
        (true, _) => {
            Finding::new(FindingId::BackupSameDevice, lost_with("the store's card or disk"))
        }
        (false, true) => Finding::new(
            FindingId::BackupOnCard,
            lost_with("the card or disk that this board boots from"),
        ),
        (false, false) if backups.is_unconfirmed => {
            let message = format!("The backups may be lost with the card, because {UNCONFIRMED}.");
            return Some(Finding::new(FindingId::BackupUnconfirmed, message));
        }
        (false, false) => return None,
    };
    Some(finding.run(backup_command(health, " /mnt/usb")))
}

fn is_off_board(member: &MemberHealth) -> bool {
    member.contact.backup_place() == BackupPlace::OffBoard
}
