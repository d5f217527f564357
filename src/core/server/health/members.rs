//! Tracks each member's last contact, lag and version.
//!
//! Followers send each other no Raft messages, so every member asks every other one. The answers
//! come from the network thread, and never decide what is committed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use super::commits::Uncommitted;
use super::protection::{BackupPlace, Protection};
use crate::raft::{MemberId, Term};
use crate::server::waiting::WaitReport;

/// A `PeerQuestion` with only field 100, set to true. An earlier release ignores the field, and
/// responds with no fields.
pub(crate) const HEALTH_QUESTION: &[u8] = &[0xa0, 0x06, 0x01];
/// A member is unreachable after this long without an answer.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// How long an answer shows that its sender serves. It outlasts one round of questions, but not
/// two.
const FRESH_FOR: Duration = Duration::from_millis(1800);
/// How long a waiting member's report stays valid. Between two reports, it may run into two
/// timeouts of the transport.
const WAIT_REPORT_TTL: Duration = Duration::from_secs(15);

/// The response to [`HEALTH_QUESTION`]. Its field numbers are unused in `PeerAnswer`, a released
/// struct that cannot grow.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct HealthAnswer {
    /// Bramble's version. Empty from an earlier release, whose other fields are then unknown too.
    #[prost(string, tag = "100")]
    pub version: String,
    #[prost(uint64, tag = "101")]
    pub committed: u64,
    #[prost(uint64, tag = "102")]
    pub applied: u64,
    /// A WAL write has been pending for the request timeout.
    #[prost(bool, tag = "103")]
    pub is_disk_stalled: bool,
    #[prost(bool, tag = "104")]
    pub is_disk_full: bool,
    /// The responder supports state transfers, and knows of no corruption in its store.
    #[prost(bool, tag = "105")]
    pub can_send_state: bool,
    /// The milliseconds since the requester's id last answered the responder's own question, if it
    /// ever has.
    #[prost(uint64, optional, tag = "106")]
    pub requester_silence_ms: Option<u64>,
    /// The responder knows the log entry that bypasses the NOSPACE alarm.
    #[prost(bool, tag = "107")]
    pub applies_cleanup: bool,
    #[prost(enumeration = "DefragPhase", tag = "108")]
    pub defrag: i32,
    #[prost(message, optional, tag = "109")]
    pub protection: Option<Protection>,
    /// The responder cannot take another member's clients.
    #[prost(bool, tag = "110")]
    pub is_unavailable: bool,
    /// It has disk space and memory to spare.
    #[prost(bool, tag = "111")]
    pub has_headroom: bool,
    /// The bytes that count towards its quota.
    #[prost(uint64, tag = "112")]
    pub used_bytes: u64,
    /// The mean duration of its recent syncs; 0 if there were too few.
    #[prost(uint64, tag = "113")]
    pub mean_sync_us: u64,
    /// It has been a candidate in no later term.
    #[prost(uint64, optional, tag = "114")]
    pub campaign_term: Option<u64>,
    /// It hears from its leader, but cannot connect to it.
    #[prost(bool, tag = "115")]
    pub cannot_dial_leader: bool,
    /// Present if it leads, and has an entry that is not committed.
    #[prost(message, optional, tag = "116")]
    pub uncommitted: Option<Uncommitted>,
}

/// How far a member is with an automatic defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum DefragPhase {
    Idle = 0,
    /// It waits for its turn.
    Announced = 1,
    Running = 2,
}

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
    use prost::Message;

    use super::*;
    use crate::pb::etcdserverpb::{PeerAnswer, PeerQuestion};

    #[test]
    fn messages_are_empty_to_an_earlier_release() {
        assert_eq!(PeerQuestion::decode(HEALTH_QUESTION), Ok(PeerQuestion::default()));
        let answer = HealthAnswer {
            version: "1".into(),
            committed: 2,
            applied: 3,
            is_disk_stalled: true,
            is_disk_full: true,
            can_send_state: true,
            requester_silence_ms: Some(0),
            applies_cleanup: true,
            defrag: DefragPhase::Running.into(),
            protection: Some(Protection {
                backups: 3,
                bootstrap_keys: vec!["k".into()],
                revoked_count: 1,
                revoked_keys: vec![7],
                is_encrypted: Some(true),
                recipients: None,
            }),
            is_unavailable: true,
            has_headroom: true,
            used_bytes: 4,
            mean_sync_us: 5,
            campaign_term: Some(6),
            cannot_dial_leader: true,
            uncommitted: Some(Uncommitted { age_ms: 7, awaited: vec![8] }),
        };
        assert_eq!(
            answer.encode_to_vec(),
            b"\xa2\x06\x011\xa8\x06\x02\xb0\x06\x03\xb8\x06\x01\xc0\x06\x01\xc8\x06\x01\xd0\x06\x00\xd8\x06\x01\xe0\x06\x02\
              \xea\x06\x0f\x08\x03\x12\x01k\x18\x01\x22\x04\x07\0\0\0\x28\x01\xf0\x06\x01\xf8\x06\x01\x80\x07\x04\x88\x07\x05\
              \x90\x07\x06\x98\x07\x01\xa2\x07\x0c\x08\x07\x12\x08\x08\0\0\0\0\0\0\0"
        );
        assert_eq!(PeerAnswer::decode(&answer.encode_to_vec()[..]), Ok(PeerAnswer::default()));
    }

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
