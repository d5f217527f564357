//! Copies the last scrub and the day's sync latency into the repair log, so that they survive a
//! reboot.
//!
//! That costs a write, so it happens about once a day, and at a clean shutdown. The start and the
//! end of off-board backups are rare, and are saved at once.

use std::sync::Arc;
use std::time::Duration;

use crate::server::health::{MemberBackups, SyncCounts, next_record};
use crate::server::io::Io;
use crate::server::message::Job;
use crate::server::shared::Shared;

const BACKUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// Time from one save until a newly passed scrub causes the next. The daily scrub thus shares the
/// daily write.
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(23 * 3600);
/// Time between two saves without such a scrub.
const MAX_SAVE_INTERVAL: Duration = Duration::from_secs(26 * 3600);

pub(super) struct HistoryRecorder {
    shared: Arc<Shared>,
    next_sample: Duration,
    next_backup_check: Duration,
    saved_at: Duration,
    /// The total at the last save.
    saved_syncs: SyncCounts,
}

impl HistoryRecorder {
    pub fn new(shared: Arc<Shared>, now: Duration) -> HistoryRecorder {
        shared.health.syncs.sample();
        HistoryRecorder {
            shared,
            next_sample: now + SAMPLE_INTERVAL,
            next_backup_check: now,
            saved_at: now,
            saved_syncs: SyncCounts::total(),
        }
    }

    pub fn tick(&mut self, now: Duration, io: &Io) {
        if now >= self.next_backup_check {
            self.next_backup_check = now + BACKUP_CHECK_INTERVAL;
            self.record_backups(now, io);
        }
        if now < self.next_sample {
            return;
        }
        self.next_sample = now + SAMPLE_INTERVAL;
        self.shared.health.syncs.sample();
        let last_scrub = self.shared.health.scrubs().last_passed;
        let has_new_scrub = last_scrub != self.shared.repairs.record().history.last_scrub;
        if now >= self.saved_at + if has_new_scrub { MIN_SAVE_INTERVAL } else { MAX_SAVE_INTERVAL }
        {
            self.saved_at = now;
            self.save(io);
        }
    }

    fn record_backups(&self, now: Duration, io: &Io) {
        let members = self.shared.state.members().list().into_iter();
        let place = |id| self.shared.health.members.contact(id, now).backup_place();
        let members: Vec<MemberBackups> =
            members.map(|member| (member.id.0, member.name, place(member.id))).collect();
        let history = &mut self.shared.repairs.record().history;
        let next = next_record(
            history.off_board_backups.clone(),
            &members,
            self.shared.host.clock.unix_time().as_secs(),
        );
        if next != history.off_board_backups {
            history.off_board_backups = next;
            io.checkpointer.submit(Job::SaveRepairLog);
        }
    }

    /// Updates the repair log. Its file is written only if that changes it.
    pub fn save(&mut self, io: &Io) {
        let total = SyncCounts::total();
        let syncs = total.since(std::mem::replace(&mut self.saved_syncs, total));
        let last_scrub = self.shared.health.scrubs().last_passed;
        let mut record = self.shared.repairs.record();
        record.history.last_scrub = last_scrub;
        record.history.add_syncs(syncs.all, syncs.time, self.shared.host.clock.unix_time());
        io.checkpointer.submit(Job::SaveRepairLog);
    }
}
