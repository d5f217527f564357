//! Checks who can read the data.

use std::collections::BTreeMap;

use super::Severity::Note;
use super::{Finding, FindingId, backup_command, client_command};
use crate::metrics::PlainKeys;
use crate::pb::peerpb::BackupPlace;
use crate::server::{Exposure, Health, MemberHealth};

/// Every member's backups hold the same Secrets, so one plain copy defeats the encryption of the
/// others.
pub fn mixed_encryption(health: &Health) -> Vec<Finding> {
    let is_encrypted = |member: &MemberHealth| member.contact.protection.as_ref()?.is_encrypted;
    let is_exposed = |member: &&MemberHealth| {
        is_encrypted(member) == Some(false)
            && matches!(member.contact.backup_place(), BackupPlace::OffBoard | BackupPlace::Failing)
    };
    let exposed = Vec::from_iter(health.members.iter().filter(is_exposed).map(MemberHealth::label))
        .join(" and ");
    let Some(encrypting) = health.members.iter().find(|member| is_encrypted(member) == Some(true))
    else {
        return Vec::new();
    };
    if exposed.is_empty() {
        return Vec::new();
    }
    let encrypting = encrypting.label();
    let flags: String =
        health.setup.recipients.iter().flatten().map(|key| format!(" --recipient {key}")).collect();
    let (advice, command) = if !health.setup.is_service {
        ("give all members the same --backup-recipient".to_owned(), None)
    } else if flags.is_empty() {
        (
            format!("the status on {encrypting} prints the command that encrypts them"),
            Some(client_command(health, "status")),
        )
    } else {
        (format!("run this on {exposed}"), backup_command(health, &flags))
    };
    let message = format!(
        "The backups of {exposed} leave the board unencrypted, unlike those of {encrypting}: {advice}."
    );
    vec![Finding::new(FindingId::BackupUnencrypted, message).run(command)]
}

/// Backups leave the board, and the owner has not chosen whether to encrypt them.
pub fn plain_destination(health: &Health) -> Vec<Finding> {
    let Some(backups) = &health.backups else { return Vec::new() };
    let (id, problem) = match backups.plain_keys {
        Some(PlainKeys::Sent) => (
            FindingId::BackupExposed,
            "Anyone who can read the destination of the backups has Kubernetes's keys and every Secret",
        ),
        Some(PlainKeys::Absent) if health.setup.is_service => (
            FindingId::BackupExposed,
            "Anyone who can read the destination of the backups has the whole store",
        ),
        Some(PlainKeys::Withheld) => (
            FindingId::BackupLacksKeys,
            "The backups leave the board unencrypted, so they hold only the store. A new card would lack Kubernetes's keys and \
             settings, such as k3s's token, and any password of the volumes' copies",
        ),
        Some(PlainKeys::Absent) | None => return Vec::new(),
    };
    let advice = if health.setup.is_service {
        "run this on a terminal to create a key. Or add --recipient with your own public key, or --no-encryption to send everything \
         unencrypted"
    } else {
        "set --backup-recipient, or --backup-no-encryption to send everything unencrypted"
    };
    let message = format!("{problem}: {advice}.");
    vec![Finding::new(id, message).run(backup_command(health, ""))]
}

/// No member knows which of the keys the owner still has, so the finding prints none.
pub fn mixed_recipients(health: &Health) -> Vec<Finding> {
    let mut groups: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for member in &health.members {
        if let Some(recipients) =
            member.contact.protection.as_ref().and_then(|report| report.recipients)
        {
            groups.entry(recipients).or_default().push(member.label());
        }
    }
    let mut names = Vec::from_iter(groups.values().map(|labels| labels.join(" and ")));
    names.sort();
    let [first, others @ ..] = &names[..] else { return Vec::new() };
    if others.is_empty() {
        return Vec::new();
    }
    let advice = if health.setup.is_service {
        "on each board that lacks your current public key, run `sudo bramble backup --recipient KEY`"
    } else {
        "give all members the same --backup-recipient"
    };
    let message = format!(
        "The backups of {first} are encrypted for other keys than those of {}, so your key may not open them all: {advice}.",
        others.join(", or ")
    );
    vec![Finding::new(FindingId::BackupKeysDiffer, message)]
}

pub fn open_store(health: &Health) -> Vec<Finding> {
    if !health.figures.has_kubernetes || health.figures.is_auth_enabled {
        return Vec::new();
    }
    let readers = match health.setup.exposure {
        Exposure::Closed => return Vec::new(),
        Exposure::Board => "Every user of this board, and every pod on its network,",
        Exposure::Network => "Everyone who can reach this board",
    };
    let problem = format!("{readers} can read Kubernetes's Secrets");
    if !health.setup.is_open_by_default {
        let message = format!("{problem}, because the listener requires no client certificate.");
        return vec![Finding::new(FindingId::StoreOpen, message).with_severity(Note)];
    }
    let (advice, command) = if health.figures.bootstrap_key.is_some() {
        ("close the store, which restarts k3s", "sudo bramble k3s switch")
    } else {
        (
            "close the store, and give the API server https://127.0.0.1:2379 and the client certificate in /etc/bramble-k3s",
            "sudo systemctl stop bramble && sudo bramble close && sudo systemctl start bramble",
        )
    };
    vec![
        Finding::new(FindingId::StoreOpen, format!("{problem}: {advice}.")).run(command.to_owned()),
    ]
}
