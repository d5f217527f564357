//! Checks that the boards agree with the cluster: their addresses, roster and revocations, and
//! their local clients' settings.
//!
//! `client-rejected` needs five failed TLS handshakes of a local client over 10 s or more. It
//! clears 10 to 150 s after the last attempt. `revocation-missed` compares neither X.509 CRLs nor
//! members of releases that do not report their revoked keys.

use super::Severity::{Critical, Warning};
use super::{AT_THE_FOLDERS, Finding, FindingId, log_command};
use crate::config::CLUSTER_DIR;
use crate::escape::is_plain_word;
use crate::server::{Health, MemberHealth};

const SYNC: &str = "bramble cluster sync --ssh";

pub fn address(health: &Health) -> Vec<Finding> {
    let Some((message, command)) = health.figures.moved.as_ref().map(|moved| moved.advice()) else {
        return Vec::new();
    };
    let severity = if health.leader.is_some() { Warning } else { Critical };
    vec![Finding::new(FindingId::AddressChanged, message).with_severity(severity).run(command)]
}

pub fn unfinished_commands(health: &Health) -> Vec<Finding> {
    health.figures.unfinished.clone()
}

pub fn k3s(health: &Health) -> Vec<Finding> {
    health.figures.k3s.iter().flat_map(|report| &report.findings).cloned().collect()
}

pub fn local_clients(health: &Health) -> Vec<Finding> {
    let Some(client) = &health.rejected_client else { return Vec::new() };
    let problem = format!(
        "A client on this board has been rejected {} times and keeps trying ({})",
        client.count, client.error
    );
    let (advice, command) = match health.setup.is_managed {
        true => (
            format!(
                "give it the settings in {CLUSTER_DIR} and restart it; for k3s, {AT_THE_FOLDERS}"
            ),
            Some(SYNC.to_owned()),
        ),
        false => (
            "correct its endpoint and certificates, and restart it".to_owned(),
            log_command(health),
        ),
    };
    vec![
        Finding::new(
            FindingId::ClientRejected,
            format!("{problem}, so Kubernetes may be down: {advice}."),
        )
        .run(command),
    ]
}

/// Without a leader, this member's list of members may be outdated. A member without a name may be
/// any of the boards.
pub fn roster(health: &Health) -> Vec<Finding> {
    let is_settled =
        health.leader.is_some() && health.members.iter().all(|member| !member.name.is_empty());
    if !is_settled {
        return Vec::new();
    }
    let Some(roster) = &health.figures.roster else { return Vec::new() };
    let absent = roster
        .boards
        .iter()
        .filter(|(name, _)| health.members.iter().all(|member| member.name != *name));
    let absent = absent.map(|(name, address)| {
        let message = format!(
            "Board {name} is in the roster but not in the cluster: if it is new or was removed, run `{SYNC}` where you keep the \
             directory bramble-cluster; after a recovery or a restore, switch on one such board at a time and rejoin it."
        );
        let rejoin = format!("ssh -t {address} sudo bramble cluster rejoin {}", roster.this);
        Finding::new(FindingId::BoardNotMember, message).run(is_plain_word(&roster.this).then_some(rejoin))
    });
    let unlisted = health
        .members
        .iter()
        .filter(|member| roster.boards.iter().all(|(name, _)| *name != member.name));
    let unlisted = unlisted.map(|member| {
        let message = format!(
            "Member {} is missing from this board's roster, so renewals and revocations may skip it: {AT_THE_FOLDERS}.",
            member.name
        );
        Finding::new(FindingId::MemberNotListed, message).run(SYNC.to_owned())
    });
    absent.chain(unlisted).collect()
}

/// An unreachable member has its own finding, and is compared once it is back.
pub fn revocations(health: &Health) -> Vec<Finding> {
    let lists = || {
        health
            .members
            .iter()
            .filter_map(|member| Some((member, member.contact.protection.as_ref()?)))
    };
    let check = |member: &MemberHealth| {
        if !member.contact.is_reachable() {
            return None;
        }
        let own = member.contact.protection.as_ref()?;
        let missed = lists().map(|(other, list)| (own.missed_revocations(list), other.label()));
        let (count, other) = missed.max().filter(|(count, _)| *count > 0)?;
        let advice = if health.setup.is_managed {
            AT_THE_FOLDERS
        } else {
            "give all members the same revocation list"
        };
        let message = format!(
            "Member {} still accepts {count} of the keys that {other} has revoked: {advice}.",
            member.label()
        );
        Some(
            Finding::new(FindingId::RevocationMissed, message)
                .run(health.setup.is_managed.then(|| SYNC.to_owned())),
        )
    };
    health.members.iter().filter_map(check).collect()
}
