//! Tracks each member's last contact, lag and version.
//!
//! Followers send each other no Raft messages, so every member asks every other one. The answers
//! come from the network thread, and never decide what is committed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::pb::peerpb::{BackupPlace, DefragPhase, HealthAnswer, Protection, Uncommitted};
use crate::raft::{MemberId, Term};
use crate::server::waiting::WaitReport;

/// A member is unreachable after this long without an answer.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// How long an answer shows that its sender serves. It outlasts one round of questions, but not
/// two.
const FRESH_FOR: Duration = Duration::from_millis(1800);
/// How long a waiting member's report stays valid. Between two reports, it may run into two
/// timeouts of the transport.
const WAIT_REPORT_TTL: Duration = Duration::from_secs(15);

/// This member's knowledge of one member, which may be itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contact {
    /// The time since its last answer; without one, since it was first asked.
    pub silence: Duration,
    /// Whether it has answered since this member started.
    pub has_answered: bool,
    /// Bramble's version; `None` if it has not answered.
    pub version: Option<String>,
    /// The committed entries that it had not applied at its last answer. `None` like `version`.
    pub lag_entries: Option<u64>,
    /// How long it has been missing a committed entry.
    pub lag_time: Duration,
    pub is_disk_stalled: bool,
    pub is_disk_full: bool,
    pub can_send_state: bool,
    pub defrag: DefragPhase,
    /// `None` if it has not answered.
    pub protection: Option<Protection>,
    pub applied: u64,
    pub is_unavailable: bool,
    pub cannot_dial_leader: bool,
    pub has_headroom: bool,
    pub used_bytes: u64,
    /// Zero if it is unknown.
    pub mean_sync: Duration,
    /// Any campaign of it in a later term has begun after this process did. `None` if it has not
    /// told.
    pub earlier_campaign_term: Option<Term>,
    /// As of its last answer.
    pub uncommitted: Option<Uncommitted>,
    /// Present while it waits at startup.
    pub waiting: Option<WaitReport>,
    /// The least and the most that its wall clock has read when its last answer arrived, in Unix
    /// seconds. `None` if it has not told.
    pub unix_time: Option<(u64, u64)>,
}

impl Contact {
    pub fn backup_place(&self) -> BackupPlace {
        self.protection.as_ref().map_or(BackupPlace::Unknown, Protection::backups)
    }

    pub fn is_reachable(&self) -> bool {
        self.silence < UNREACHABLE_AFTER && self.waiting.is_none()
    }

    /// Whether the member takes clients, and has a leader for them.
    pub fn is_serving(&self) -> bool {
        self.has_answered
            && self.silence < FRESH_FOR
            && self.waiting.is_none()
            && !self.is_unavailable
    }

    /// Whether the member can help to commit a write.
    pub fn is_working(&self) -> bool {
        self.is_reachable() && !self.is_disk_stalled && !self.is_disk_full
    }
}

/// The latest answers of the members. All times are monotonic.
#[derive(Default)]
pub(crate) struct MemberTracker {
    members: Mutex<BTreeMap<MemberId, Tracked>>,
    /// When a member last sent this process the question.
    asked_at: Mutex<Option<Duration>>,
}

#[derive(Default)]
struct Tracked {
    contact: Contact,
    /// When it last answered, or was first asked.
    heard_at: Duration,
    is_asked: bool,
    /// Whether the last question had a response.
    is_answering: bool,
    /// When `contact.waiting` was reported.
    reported_at: Duration,
    /// The commit index in its last answer.
    committed: u64,
    /// A committed index that the member has yet to report as applied, and when that was noted.
    target: (u64, Duration),
}

impl MemberTracker {
    /// Tracks exactly `members` from now on.
    pub fn set_members(&self, members: &[MemberId], now: Duration) {
        let mut tracked = self.lock();
        tracked.retain(|id, _| members.contains(id));
        for id in members {
            tracked.entry(*id).or_insert_with(|| Tracked { heard_at: now, ..Tracked::default() });
        }
    }

    /// The highest commit index that a member has reported.
    pub fn committed(&self) -> u64 {
        self.lock().values().map(|tracked| tracked.committed).max().unwrap_or(0)
    }

    /// Returns true if the caller should ask `member` now, because no question to it is in flight.
    pub fn claim_question(&self, member: MemberId) -> bool {
        self.lock()
            .get_mut(&member)
            .is_some_and(|tracked| !std::mem::replace(&mut tracked.is_asked, true))
    }

    /// Records the answer, if any, to a question that was sent when the entries up to `committed`
    /// were committed.
    pub fn on_answer(
        &self,
        member: MemberId,
        answer: Option<HealthAnswer>,
        committed: u64,
        now: Duration,
    ) {
        let mut members = self.lock();
        let Some(tracked) = members.get_mut(&member) else { return };
        tracked.is_asked = false;
        tracked.is_answering = answer.is_some();
        let Some(answer) = answer else { return };
        if answer.applied >= tracked.target.0 {
            tracked.target = (committed, now);
        }
        // The question was sent after the previous answer had arrived.
        let max_delay = now.saturating_sub(tracked.heard_at).as_secs();
        tracked.heard_at = now;
        tracked.committed = answer.committed;
        tracked.contact = Contact {
            silence: Duration::ZERO,
            has_answered: true,
            lag_entries: Some(committed.saturating_sub(answer.applied)),
            lag_time: now.saturating_sub(tracked.target.1),
            is_disk_stalled: answer.is_disk_stalled,
            is_disk_full: answer.is_disk_full,
            can_send_state: answer.can_send_state,
            defrag: answer.defrag(),
            protection: answer.protection,
            applied: answer.applied,
            is_unavailable: answer.is_unavailable,
            cannot_dial_leader: answer.cannot_dial_leader,
            has_headroom: answer.has_headroom,
            used_bytes: answer.used_bytes,
            mean_sync: Duration::from_micros(answer.mean_sync_us),
            earlier_campaign_term: tracked
                .contact
                .earlier_campaign_term
                .or(answer.campaign_term.map(Term)),
            uncommitted: answer.uncommitted,
            waiting: None,
            unix_time: answer.unix_time.map(|time| (time, time.saturating_add(max_delay))),
            version: Some(answer.version),
        };
    }

    /// Records a question from `member`. Returns the time since that member last answered one
    /// itself.
    pub fn on_question(&self, member: MemberId, now: Duration) -> Option<Duration> {
        *self.asked_at() = Some(now);
        Some(self.contact(member, now))
            .filter(|contact| contact.has_answered)
            .map(|contact| contact.silence)
    }

    pub fn was_asked(&self) -> bool {
        self.asked_at().is_some()
    }

    /// Whether another member can connect to this one.
    pub fn is_reached(&self, now: Duration) -> bool {
        self.asked_at().is_some_and(|at| now < at + UNREACHABLE_AFTER)
    }

    fn asked_at(&self) -> MutexGuard<'_, Option<Duration>> {
        self.asked_at.lock().expect("a panic aborts the process")
    }

    /// Records that `member` waits at startup. If it answers questions meanwhile, the report is
    /// from a clone.
    pub fn on_wait_report(&self, member: MemberId, report: WaitReport, now: Duration) {
        if let Some(tracked) = self.lock().get_mut(&member).filter(|tracked| !tracked.is_answering)
        {
            tracked.contact.waiting = Some(report);
            tracked.reported_at = now;
        }
    }

    /// A member that is not tracked yet counts as just asked.
    pub fn contact(&self, member: MemberId, now: Duration) -> Contact {
        let contact = |tracked: &Tracked| Contact {
            silence: now.saturating_sub(tracked.heard_at),
            waiting: tracked
                .contact
                .waiting
                .filter(|_| now < tracked.reported_at + WAIT_REPORT_TTL),
            ..tracked.contact.clone()
        };
        self.lock().get(&member).map(contact).unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<MemberId, Tracked>> {
        self.members.lock().expect("a panic aborts the process")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_trails_a_steady_load_has_no_lag_time() {
        const MEMBER: MemberId = MemberId(2);
        let tracker = MemberTracker::default();
        tracker.set_members(&[MEMBER], Duration::ZERO);
        let lag = |second: u64, applied: u64| {
            let now = Duration::from_secs(second);
            let answer = HealthAnswer { version: "1".into(), applied, ..HealthAnswer::default() };
            tracker.on_answer(MEMBER, Some(answer), second * 100, now);
            let contact = tracker.contact(MEMBER, now);
            (contact.lag_entries.unwrap(), contact.lag_time.as_secs())
        };
        assert_eq!([lag(1, 90), lag(2, 190), lag(3, 290)], [(10, 0); 3]);
        assert_eq!([lag(4, 290), lag(9, 290), lag(10, 1000)], [(110, 1), (610, 6), (0, 0)]);
    }
}
