//! Applies WAL entries to a checkpoint in memory, with the server's own state machine.

use bytes::Bytes;

use crate::backend::{Backend, WriteError};
use crate::error::Fault;
use crate::host::BootClock;
use crate::raft::{Entry, EntryKind, LogId};
use crate::server::state::apply::Applier;
use crate::server::state::command::Command;
use crate::server::state::request::Request;
use crate::server::state::{LoadedState, ReplicatedState, StateView};
use crate::server::storage::checkpoint::{CheckpointBatch, Position};
use crate::server::storage::revision_skip::TailLoss;
use crate::wal::Recovery;

/// A state and the last entry applied to it.
pub(super) struct Replay {
    pub state: ReplicatedState,
    pub applied: LogId,
}

impl Replay {
    pub fn new(loaded: LoadedState, applied: LogId) -> Replay {
        Replay { state: ReplicatedState::new(loaded), applied }
    }

    /// Applies every entry after the applied one. The stored commit index lags behind acknowledged
    /// writes, so it is no limit.
    pub fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Fault> {
        for entry in entries {
            if entry.id.index <= self.applied.index {
                continue;
            }
            if entry.id.term < self.applied.term {
                // A later leader replaced this suffix, in a part of the WAL that is unreadable.
                break;
            }
            match entry.kind {
                EntryKind::ConfChange => {
                    drop(Applier::default().conf_change(&self.state, entry.data)?)
                }
                EntryKind::Normal if entry.data.is_empty() => {}
                EntryKind::Normal => self.execute(Request::decode(entry.data)?.0)?,
            }
            self.applied = entry.id;
        }
        Ok(())
    }

    /// Applies a recovered WAL. Then skips the revisions that lost writes may have used, as startup
    /// does on a sole voter.
    pub fn apply_recovered(&mut self, recovery: &mut Recovery) -> Result<(), Fault> {
        self.apply(std::mem::take(&mut recovery.log.entries))?;
        let skip = TailLoss::of(recovery).revision_skip(&self.state.members().conf_state());
        skip.map_or(Ok(()), |skip| self.execute(Request::internal(Command::SkipRevisions(skip))))
    }

    /// Executes an encoded command outside the log, and returns whether the state machine accepted
    /// it.
    pub fn execute_entry(&self, data: Bytes) -> Result<bool, Fault> {
        let clock = BootClock::new();
        let mut applier = Applier::default();
        Ok(matches!(
            applier.batch(&self.state, &clock).apply(Request::decode(data)?.0, false)?,
            Ok(Ok(_))
        ))
    }

    /// Writes the changes since the last call to `backend`, from which the state was loaded.
    pub fn write_checkpoint(&self, backend: &Backend, position: Position) -> Result<(), Fault> {
        let state = &self.state;
        let batch = CheckpointBatch {
            position,
            has_moved: true,
            rows: state.store.checkpoint(),
            leases: state.lessor().take_changed().into_iter().collect(),
            tables: Some(state.tables()),
            has_auth: state.auth.epoch().is_used(),
            is_final: false,
        };
        backend.write(|writer| batch.write(writer)).map_err(WriteError::into_fault)?;
        state.store.on_checkpoint_durable(&batch.rows);
        Ok(())
    }

    /// Finishes any pending compaction and takes a view.
    pub fn view(&self) -> StateView {
        while self.state.store.prune_step() {}
        self.state.view(self.applied)
    }

    /// A command that the state machine rejects was rejected in the same way when the member ran.
    fn execute(&self, request: Request) -> Result<(), Fault> {
        Applier::default().batch(&self.state, &BootClock::new()).apply(request, false).map(drop)
    }
}
