//! The state that the log's thread shares with the threads that take full backups, and with the
//! shutdown.
//!
//! The log has a thread of its own so that it continues while a full backup is written or an old
//! one is removed.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::capture::Summary;
use crate::backup::directory::Reserve;
use crate::backup::ledger::Mark;
use crate::backup::names::BackupFile;
use crate::error::Fault;

/// How long a shutdown waits for the last piece.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
const POISONED: &str = "a panic aborts the process";

/// The full backup that the log continues.
#[derive(Clone)]
pub struct Base {
    pub file: BackupFile,
    /// The SHA-256 of its database, in base64.
    pub digest: String,
    pub mark: Mark,
    pub reserve: Reserve,
    /// Its state. Present only if this process has just written it, which proves that the store
    /// continues it.
    pub summary: Option<Arc<Summary>>,
}

/// A piece that this process has written.
#[derive(Clone)]
pub(crate) struct SentPiece {
    pub name: String,
    /// The SHA-256 of the stored bytes, in base64.
    pub digest: String,
}

/// A handle to the shared state.
#[derive(Clone, Default)]
pub struct Link(Arc<(Mutex<State>, Condvar)>);

#[derive(Default)]
struct State {
    base: Option<Base>,
    /// The log's thread has yet to see `base`.
    is_base_new: bool,
    /// The log of `base` is long or cannot be continued.
    needs_full: bool,
    /// The schedule has yet to see that.
    is_full_due: bool,
    /// The store is behind its own log, so its backups belong to a history that it has left.
    has_gone_back: bool,
    /// The pieces that this process has added to the log of `base`, by their numbers. The last may
    /// not be committed yet.
    sent: BTreeMap<u32, SentPiece>,
    /// The number of committed pieces in that log. `None` until the log's thread has found its end.
    committed: Option<u32>,
    /// A full backup waits for the log's thread to begin a step.
    is_step_due: bool,
    /// That thread is in such a step.
    is_in_due_step: bool,
    /// Why that thread's last step has not brought the log up to date.
    failure: Option<String>,
    is_stopping: bool,
    is_stopped: bool,
}

impl Link {
    /// Makes the log continue `base`, unless it already does.
    pub fn set_base(&self, base: Base) {
        let mut state = self.lock();
        if state.base.as_ref().is_none_or(|known| known.file.name != base.file.name) {
            *state = State {
                base: Some(base),
                is_base_new: true,
                needs_full: false,
                is_full_due: false,
                has_gone_back: false,
                sent: BTreeMap::new(),
                committed: None,
                failure: None,
                ..*state
            };
            self.0.1.notify_all();
        }
    }

    /// Waits until no piece of an earlier chain is being written, for at most `timeout`.
    pub fn wait_for_switch(&self, timeout: Duration) {
        drop(
            self.0
                .1
                .wait_timeout_while(self.lock(), timeout, |state| state.is_base_new)
                .expect(POISONED),
        );
    }

    /// Whether a new full backup is needed even if the last one equals the state.
    pub fn needs_full(&self) -> bool {
        self.lock().needs_full
    }

    /// Returns and clears the request for an attempt ahead of the schedule.
    pub fn take_full_due(&self) -> bool {
        std::mem::take(&mut self.lock().is_full_due)
    }

    /// Returns and clears the finding that the store has gone back in time.
    pub fn take_gone_back(&self) -> bool {
        std::mem::take(&mut self.lock().has_gone_back)
    }

    /// Brings the log up to date ahead of its interval, unless the destination takes too long. A new
    /// chain would otherwise leave the moments since the last piece out of a restore's reach.
    ///
    /// # Errors
    /// If the step has failed, or has not ended in time.
    pub(crate) fn catch_up(&self) -> Result<(), Fault> {
        let mut state = self.lock();
        state.is_step_due = state.base.is_some();
        self.0.1.notify_all();
        let is_behind =
            |state: &mut State| (state.is_step_due || state.is_in_due_step) && !state.is_stopped;
        let (state, wait) =
            self.0.1.wait_timeout_while(state, FLUSH_TIMEOUT, is_behind).expect(POISONED);
        if wait.timed_out() {
            return Err(Fault::new("the destination has not taken the log's last changes in time"));
        }
        state.failure.clone().map_or(Ok(()), |failure| Err(Fault::new(failure)))
    }

    /// Sends the last changes, unless the destination takes too long.
    pub fn flush(&self) {
        let mut state = self.lock();
        state.is_stopping = true;
        self.0.1.notify_all();
        if self
            .0
            .1
            .wait_timeout_while(state, FLUSH_TIMEOUT, |state| !state.is_stopped)
            .expect(POISONED)
            .1
            .timed_out()
        {
            log::warn!(timeout:? = FLUSH_TIMEOUT; "stopping before the last changes have reached the backup log");
        }
    }

    /// Asks for a full backup, unless one has been finished meanwhile.
    pub(crate) fn request_full(&self) {
        let mut state = self.lock();
        state.needs_full = !state.is_base_new;
        state.is_full_due = !state.is_base_new;
    }

    /// Waits for at most `delay`. Returns any new base, and whether the member is stopping.
    pub(super) fn wait(&self, delay: Duration) -> (Option<Base>, bool) {
        let mut state = self.lock();
        state.is_in_due_step = false;
        self.0.1.notify_all();
        let is_idle =
            |state: &mut State| !state.is_base_new && !state.is_step_due && !state.is_stopping;
        let mut state = self.0.1.wait_timeout_while(state, delay, is_idle).expect(POISONED).0;
        state.is_in_due_step = std::mem::take(&mut state.is_step_due);
        let is_new = std::mem::take(&mut state.is_base_new);
        self.0.1.notify_all();
        (state.base.clone().filter(|_| is_new), state.is_stopping)
    }

    /// Records a piece before it is committed. The call is ignored if the log's thread still works
    /// on the previous chain.
    pub(super) fn add_sent(&self, number: u32, piece: SentPiece) {
        let mut state = self.lock();
        if !state.is_base_new {
            state.sent.insert(number, piece);
        }
    }

    /// Records that the destination has accepted the first `count` pieces. The call is ignored if
    /// the log's thread still works on the previous chain.
    pub(super) fn set_committed(&self, count: u32) {
        let mut state = self.lock();
        if !state.is_base_new {
            state.committed = Some(count);
        }
    }

    /// The number of pieces that the destination must have, if the log's thread knows it.
    pub(crate) fn committed(&self) -> Option<u32> {
        self.lock().committed
    }

    /// The piece with this `number`, unless an earlier process wrote it.
    pub(crate) fn sent(&self, number: u32) -> Option<SentPiece> {
        self.lock().sent.get(&number).cloned()
    }

    /// Records the result of a step.
    pub(super) fn set_failure(&self, failure: Option<String>) {
        self.lock().failure = failure;
    }

    pub(super) fn set_gone_back(&self) {
        self.lock().has_gone_back = true;
    }

    pub(super) fn set_stopped(&self) {
        self.lock().is_stopped = true;
        self.0.1.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.0.lock().expect(POISONED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catch_up_fails_with_the_last_step() {
        let link = Link::default();
        link.set_failure(Some("the disk is read-only".into()));
        assert_eq!(link.catch_up().unwrap_err().to_string(), "the disk is read-only");
        link.set_failure(None);
        link.catch_up().unwrap();
    }
}
