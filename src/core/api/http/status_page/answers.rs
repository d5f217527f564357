//! Answers the three questions with which the page begins.

use super::{MemberStatus, destination, milliseconds, span};
use crate::api::http::findings::Verdict::{self, Degraded, Failing, Healthy};
use crate::finding::{Finding, FindingId, Severity};
use crate::go::format_bytes;
use crate::status::CardLoss;

/// The findings that mean that writes fail, if they are critical.
const OUTAGES: &[FindingId] = &[
    FindingId::NoLeader,
    FindingId::QuorumFailing,
    FindingId::AlarmNospace,
    FindingId::AlarmCorrupt,
    FindingId::MemoryLimit,
];
/// The findings about this member's disk that mean the same, unless the other members are a
/// majority.
const DISK_OUTAGES: &[FindingId] = &[FindingId::DiskSpace, FindingId::SyncPending];
const K3S_PROBLEMS: &[FindingId] = &[
    FindingId::K3sDatastore,
    FindingId::K3sToken,
    FindingId::K3sFailing,
    FindingId::SwitchUnfinished,
    FindingId::ClientRejected,
];
const RESTORE_PROBLEMS: &[FindingId] =
    &[FindingId::BackupToken, FindingId::BackupIncomplete, FindingId::BackupAttention];
const BACKUP_DELAYS: &[FindingId] =
    &[FindingId::BackupFailing, FindingId::BackupOld, FindingId::BackupLogBehind];
const CARD_PROBLEMS: &[FindingId] = &[
    FindingId::SyncPending,
    FindingId::ReadPending,
    FindingId::SyncSlow,
    FindingId::SyncTrend,
    FindingId::DiskSpace,
    FindingId::Corruption,
    FindingId::CorruptionRepaired,
    FindingId::ScrubFailing,
    FindingId::PowerCut,
];

/// A few words, and one sentence that supports them.
pub struct Answer {
    /// `None` if the answer is neither good nor bad.
    pub verdict: Option<Verdict>,
    pub headline: String,
    /// The supporting sentence, which may contain text from outside the program.
    pub detail: String,
}

/// Each question with its answer. `findings` begin with the most severe.
pub fn all(status: &MemberStatus, findings: &[Finding]) -> [(&'static str, Answer); 3] {
    [
        ("Does Kubernetes have its store?", service(status, findings)),
        ("If the card died now, I would lose", loss(status, findings)),
        ("How is the card?", card(status, findings)),
    ]
}

fn answer(
    verdict: impl Into<Option<Verdict>>,
    headline: impl Into<String>,
    detail: impl Into<String>,
) -> Answer {
    Answer { verdict: verdict.into(), headline: headline.into(), detail: detail.into() }
}

fn problem<'f>(findings: &'f [Finding], ids: &[FindingId]) -> Option<&'f Finding> {
    findings.iter().find(|finding| finding.is_problem() && ids.contains(&finding.id))
}

fn service(status: &MemberStatus, findings: &[Finding]) -> Answer {
    let health = &status.health;
    let is_critical = |finding: &&Finding| finding.severity == Severity::Critical;
    let cause = |finding: &Finding| format!("{}.", finding.title());
    if let Some(target) = &health.relay_target {
        return answer(
            Degraded,
            "Through another member",
            format!("This board's clients are relayed to {target}."),
        );
    }
    let disk_outage = if 2 * health.working_voters() > health.voters().count() {
        None
    } else {
        problem(findings, DISK_OUTAGES)
    };
    if let Some(outage) = problem(findings, OUTAGES).or(disk_outage).filter(is_critical) {
        return answer(Failing, "No", cause(outage));
    }
    let doubt = findings
        .first()
        .filter(is_critical)
        .or(problem(findings, K3S_PROBLEMS))
        .or(problem(findings, &[FindingId::OutOfService, FindingId::ReadPending]));

    match (doubt, health.figures.has_api_server) {
        (Some(doubt), true) => answer(Degraded, "In doubt", cause(doubt)),
        (Some(doubt), false) => answer(Failing, "No", cause(doubt)),
        (None, true) => answer(Healthy, "Yes", "An API server is using it now."),
        (None, false) => {
            answer(None, "Not in use", "The store is ready, but no API server is using it.")
        }
    }
}

/// The data loss if the card failed now. The headline names the store's loss, or the volumes' if the
/// store's backups are healthy.
fn loss(status: &MemberStatus, findings: &[Finding]) -> Answer {
    let mut store = store_loss(status, findings);
    let Some(volumes) = status.health.figures.volumes() else { return store };
    let time = volumes.saved_at.map(|time| status.ago(time)).unwrap_or_default();
    let (verdict, headline, detail) = match volumes.card_loss {
        CardLoss::Nothing => return store,
        CardLoss::RecentChanges => {
            (Healthy, "Recent files in volumes", format!("The volumes were saved {time}."))
        }
        CardLoss::Files => {
            (Degraded, "Files in volumes", "Some volumes have no copy away from the card.".into())
        }
    };
    if store.verdict == Some(Healthy) {
        return answer(verdict, headline, format!("{detail} {}", store.detail));
    }
    if store.headline.starts_with("The last ") {
        store.headline += &format!(", and {}", headline.to_lowercase());
    }
    store.detail += &format!(" {detail}");
    store
}

fn store_loss(status: &MemberStatus, findings: &[Finding]) -> Answer {
    let health = &status.health;
    if health.voters().any(|voter| voter.id != health.own && voter.contact.is_working()) {
        return match health.failure_tolerance() {
            0 => answer(
                Degraded,
                "Kubernetes's API",
                "Kubernetes would stop, but another member has the data.",
            ),
            _ => answer(
                Healthy,
                "Nothing",
                "The other members would carry on. Files in volumes are not replicated.",
            ),
        };
    }
    let backups = match &health.backups {
        _ if health.voters().count() > 1 => {
            return answer(Failing, "Unknown", "No other member is working.");
        }
        None => return answer(Degraded, "Everything", "Backups are off."),
        Some(backups) if backups.volatile.is_some() => {
            return answer(Degraded, "Everything", "A reboot would lose the backups.");
        }
        Some(backups) if backups.shares_device => {
            return answer(Degraded, "Everything", "The backups are on the same card.");
        }
        Some(backups) if backups.is_loss_unknown() => {
            return answer(Degraded, "Unknown", "No backup has been found since the start.");
        }
        Some(backups) if backups.saved_revision <= 1 && !backups.is_store_empty => {
            return answer(Degraded, "Everything", "No backup is known.");
        }
        Some(backups) if backups.is_on_system_device => {
            return answer(
                Degraded,
                "The backups",
                "They are on the card, and the store is on another disk.",
            );
        }
        Some(backups) if backups.is_unconfirmed => {
            return answer(None, "Unknown", "A FUSE mount may keep the backups on this board.");
        }
        Some(backups) => backups,
    };
    let headline = status
        .unsaved_work()
        .map_or("Nothing".to_owned(), |time| format!("The last {}", span(time)));
    let interval = span(backups.log.as_ref().map_or(backups.interval, |log| log.interval));
    match (problem(findings, RESTORE_PROBLEMS), problem(findings, BACKUP_DELAYS)) {
        (Some(problem), _) => {
            answer(Degraded, "Perhaps everything", format!("{}.", problem.title()))
        }
        (None, Some(delay)) if status.unsaved_work().is_none() => {
            answer(Degraded, "Unknown", format!("{}.", delay.title()))
        }
        (None, Some(delay)) => answer(Degraded, headline, format!("{}.", delay.title())),
        (None, None) => answer(
            Healthy,
            headline,
            format!(
                "Changes to the store go to {} every {interval}.{}",
                destination(backups),
                if health.figures.volumes().is_some() { "" } else { " Files in volumes do not." }
            ),
        ),
    }
}

fn card(status: &MemberStatus, findings: &[Finding]) -> Answer {
    let syncs = status
        .sync_percentile(50)
        .map(|bound| format!("Most syncs take at most {}. ", milliseconds(bound)))
        .unwrap_or_default();
    let detail = format!(
        "{syncs}Bramble has written {} in {}.",
        format_bytes(status.written_bytes()),
        span(status.written().time)
    );
    match problem(findings, CARD_PROBLEMS) {
        Some(problem) => {
            answer(Verdict::of(std::slice::from_ref(problem)), problem.title(), detail)
        }
        None => answer(Healthy, "No sign of trouble", detail),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::tests::{member, sample};
    use super::*;
    use crate::api::http::findings::check;
    use crate::server::{Health, K3sReport};
    use crate::status::VolumeReport;

    #[test]
    fn loss_is_not_nothing_while_a_volume_would_be_lost() {
        let mut status = sample();
        status.health.members.truncate(1);
        status.health.members.extend([member(2, "pi2"), member(3, "pi3")]);
        for (card_loss, expected) in [
            (CardLoss::Nothing, "Nothing"),
            (CardLoss::RecentChanges, "Recent files in volumes"),
            (CardLoss::Files, "Files in volumes"),
        ] {
            let volumes = Some(VolumeReport { card_loss, ..VolumeReport::default() });
            status.health.figures.k3s = Some(K3sReport { volumes, ..K3sReport::default() });
            assert_eq!(loss(&status, &[]).headline, expected);
        }
    }

    #[test]
    fn failing_backups_do_not_hide_the_loss_of_volumes() {
        let mut status = sample();
        status.health.members.truncate(1);
        let backups = status.health.backups.as_mut().unwrap();
        backups.error = Some("the disk is missing".into());
        backups.unsaved_revisions = 1;
        let volumes = Some(VolumeReport { card_loss: CardLoss::Files, ..VolumeReport::default() });
        status.health.figures.k3s = Some(K3sReport { volumes, ..K3sReport::default() });
        let headline = loss(&status, &check(&status.health)).headline;
        assert!(headline.starts_with("The last ") && headline.ends_with(", and files in volumes"));
    }

    #[test]
    fn answers_follow_the_state() {
        type Change = fn(&mut Health);
        let cases: [(Change, [&str; 3]); 12] = [
            (
                |health| health.backups.as_mut().unwrap().is_unconfirmed = true,
                ["Yes", "Unknown", "No sign of trouble"],
            ),
            (
                |health| health.backups.as_mut().unwrap().is_on_system_device = true,
                ["Yes", "The backups", "No sign of trouble"],
            ),
            (
                |health| {
                    health.figures.is_work_saved = true;
                    health.blocked_for = Some(Duration::from_secs(9));
                },
                ["In doubt", "The last 9 s", "The disk hangs"],
            ),
            (
                |health| {
                    health.sync_pending = Duration::from_secs(9);
                    health.is_disk_stalled = true;
                    health.members[0].contact.is_disk_stalled = true;
                },
                ["No", "The last 9 s", "The disk hangs"],
            ),
            (|_| {}, ["Yes", "The last 9 s", "No sign of trouble"]),
            (
                |health| health.figures.is_work_saved = true,
                ["Yes", "Nothing", "No sign of trouble"],
            ),
            (
                |health| health.figures.has_api_server = false,
                ["Not in use", "The last 9 s", "No sign of trouble"],
            ),
            (|health| health.leader = None, ["No", "The last 9 s", "No sign of trouble"]),
            (
                |health| health.backups.as_mut().unwrap().shares_device = true,
                ["Yes", "Everything", "No sign of trouble"],
            ),
            (
                |health| health.members.push(member(2, "pi2")),
                ["Yes", "Kubernetes's API", "No sign of trouble"],
            ),
            (
                |health| health.members.extend([member(2, "pi2"), member(3, "pi3")]),
                ["Yes", "Nothing", "No sign of trouble"],
            ),
            (
                |health| health.integrity.errors = vec!["a page".into()],
                ["In doubt", "The last 9 s", "Corrupt data"],
            ),
        ];
        for (change, expected) in cases {
            let mut status = sample();
            status.health.members.truncate(1);
            status.health.leader = Some(1);
            let backups = status.health.backups.as_mut().unwrap();
            backups.unsaved_revisions = 3;
            backups.unsaved_for = Duration::from_secs(9);
            change(&mut status.health);
            assert_eq!(
                all(&status, &check(&status.health)).map(|(_, answer)| answer.headline),
                expected
            );
        }
    }
}
