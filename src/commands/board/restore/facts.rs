//! Inspects the backups and the present store for a restore, and decides how to continue an
//! interrupted run.

use bramble_core::backup::{At, Ledger, Source, Timeline, request_log_piece};
use bramble_core::error::Fault;

use super::arguments::RestoreArgs;
use super::journal::LastRestore;
use super::present::Present;
use super::source::{self, Reader};
use crate::board::machine::store::{Store, Summary};
use crate::board::model::board::Board;
use crate::board::operation::Operation;
use crate::board::steps::backups::k3s_copy;
use crate::terminal::{Result, failure, misuse};

/// The backups of a source, if it is a destination.
pub type Listing = Result<Option<Timeline>, Fault>;

/// The results of the command's inspection.
pub struct RestoreFacts {
    pub source: Source,
    pub present: Present,
    /// The present store's record of its own backups.
    pub ledger: Ledger,
    pub journal: LastRestore,
    /// Whether an earlier restore was interrupted after its question.
    is_resumed: bool,
    /// Whether the unfinished restore had the same command line.
    is_same: bool,
    /// Whether it had that, or the same source and the same words for the state.
    is_repeated: bool,
    /// Whether the source is the service's own store.
    names_own_store: bool,
}

/// The work that remains for this run.
pub enum Course {
    /// Choose a state, and replace the store with it.
    Replace,
    /// An interrupted run has written the store.
    StartRestored,
    /// The owner ends an interrupted run with the store that is in place.
    KeepPresent,
}

impl RestoreFacts {
    /// Whether the board has no data, and no restore has begun.
    pub fn is_new_card(&self) -> bool {
        is_empty(&self.present) && !self.is_resumed
    }

    /// Lists the backups, and reads the present store. For a rewind, the service first sends its log.
    pub fn gather(
        request: &RestoreArgs,
        board: &Board,
        reader: &Reader,
        operation: &Operation,
    ) -> Result<(RestoreFacts, Listing)> {
        let service = board.service()?;
        service.check_disk_is_mounted()?;
        let journal = LastRestore::read();
        let mut source = match journal.source_of(request) {
            Some(source) => source,
            None => source::resolve(request.source(), service)?,
        };
        source.check(&request.to_selection()).map_err(misuse)?;
        let has_log = service.config.backups.as_ref().is_some_and(|set| set.log_interval.is_some());
        // The log may be two minutes behind the moment.
        if request.at.is_some()
            && has_log
            && service.is_running()
            && let Err(fault) = request_log_piece(&service.config.data_dir)
        {
            println_escaped!("Warning: the backups may lack the last two minutes: {fault}");
        }
        // If the store were read first, a running member's own log could seem newer than it.
        let list = |destination| Timeline::list(destination, None, &reader.identities);
        let mut listing = source.destination().map(list).transpose();
        let is_chosen = matches!(source, Source::File(..)) || request.names_state();
        let (mut present, ledger) = match Present::inspect(&service.config, reader) {
            // The present store is then only moved aside.
            Err(error) if is_chosen => {
                println_escaped!("Warning: {error}.");
                let store = Store::Unreadable("it could not be inspected".into());
                (Present::Found(store), Ledger::default())
            }
            inspected => inspected?,
        };
        if !request.names_state() {
            present = present.or_rolled_forward(&source, &service.config, reader)?;
            if is_empty(&present)
                && request.source.is_empty()
                && let Some(dir) = k3s_copy::only_saved_state(board)
            {
                source = Source::at(&dir)?;
                listing = Ok(None);
            }
        }
        let is_same = journal.line() == Some(&request.command());
        let facts = RestoreFacts {
            is_resumed: operation.is_resumed,
            is_same,
            is_repeated: is_same || journal.resembles(&source, request),
            names_own_store: matches!(&source, Source::Store(dir) if *dir == service.config.data_dir),
            source,
            present,
            ledger,
            journal,
        };
        Ok((facts, listing))
    }

    /// Fails if the request may or may not mean the interrupted restore.
    pub fn course(&self, request: &RestoreArgs) -> Result<Course> {
        let Present::Found(Store::Intact(store)) = &self.present else {
            return Ok(Course::Replace);
        };
        if self.is_repeated && self.journal.has_restored(store.revision) {
            // An age names a later moment now, and the owner may mean either.
            if !self.is_same && matches!(request.moment(), Some(At::Time(_))) {
                let line = self.journal.line().unwrap_or_default();
                let remedy = format!("First continue it with: {line}");
                return Err(failure("an earlier restore with the same --at has not finished")
                    .remedy(remedy));
            }
            return Ok(Course::StartRestored);
        }
        let is_unfinished = self.journal.is_unfinished() || self.is_resumed;
        Ok(if is_unfinished && self.names_own_store {
            Course::KeepPresent
        } else {
            Course::Replace
        })
    }

    /// Whether an interrupted run must still be ended if the present store is the newest state.
    pub fn ends_interrupted_run(&self) -> bool {
        self.is_repeated || self.is_resumed && !self.journal.is_unfinished()
    }
}

fn is_empty(present: &Present) -> bool {
    let Present::Found(store) = present else { return false };
    matches!(store, Store::Missing | Store::Unfinished | Store::Intact(Summary { keys: 0, .. }))
}
