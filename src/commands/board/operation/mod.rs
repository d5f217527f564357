//! The entry of every command that changes this board.
//!
//! [`run`] checks the target, takes the lock, inspects the [`Board`], and reads all records of
//! unfinished commands. The command then plans, asks through [`Operation::agree`], and acts. Last,
//! [`run`] publishes the board's new state.
//!
//! ```text
//! admission.rs  which command may follow an unfinished one, without I/O
//! pending.rs    reads the records of unfinished commands
//! outage.rs     the other causes of an outage that the server cannot report
//! ```
//!
//! Every error before the agreement says that nothing was changed.

mod admission;
pub mod outage;
pub mod pending;

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::path::Path;

use bramble_core::backup::Destination;
use bramble_core::config::lossless;
use bramble_core::escape::{shell_argument, shell_word};

use super::machine::{access, folder};
use super::model::journal::Arguments;
use super::model::remaining::Remaining;
use super::model::remote::membership::is_local;
use super::model::service::Unit;
use super::report;
use crate::board::model::board::Board;
use crate::client::{Address, Endpoint};
use crate::terminal::{CommandError, Consent, DRY_RUN, Plan, Result, misuse};

pub use admission::Kind;

/// The directory whose lock excludes a second command.
const UNIT_DIR: &str = "/etc/systemd/system";

/// The flags that all these commands have.
#[derive(Clone)]
pub struct Invocation {
    pub consent: Consent,
    /// The endpoints that a flag or a variable names.
    pub endpoints: Vec<String>,
}

/// A command that holds the board's lock.
pub struct Operation {
    pub consent: Consent,
    /// Whether an earlier run of this command was interrupted.
    pub is_resumed: bool,
    kind: Kind,
    /// The command's entry in the journal, if it has one.
    arguments: RefCell<Option<Arguments>>,
    /// Whether a plan has been agreed to or, in a dry run, printed.
    has_begun: Cell<bool>,
    /// The parts of its job that the command could not do.
    undone: RefCell<Vec<CommandError>>,
}

/// The owner's agreement to a plan. Only [`Operation::agree`] creates one.
#[derive(Clone, Copy)]
pub struct Agreement<'a>(&'a Operation);

impl Agreement<'_> {
    /// Makes the command fail with `error` once it has finished.
    pub fn leave_undone(self, error: CommandError) {
        self.0.undone.borrow_mut().push(error);
    }
}

/// Runs `command`. After an interruption, the status names the line of its `arguments`. A command has none if it keeps a
/// record of its own from its first change on, or leaves nothing to continue.
pub fn run<T>(
    kind: Kind,
    arguments: Option<Arguments>,
    invocation: &Invocation,
    command: impl FnOnce(&Board, &Operation) -> Result<T>,
) -> Result<T> {
    let enter = || {
        check_target(&invocation.endpoints)?;
        let lock = lock(kind)?;
        let board = Board::inspect();
        pending::admit(kind, &board).map(|()| (lock, board))
    };
    let (_lock, board) = enter().map_err(CommandError::unchanged)?;
    let operation = Operation {
        consent: invocation.consent,
        is_resumed: Arguments::read(kind.name()).is_some(),
        kind,
        arguments: RefCell::new(arguments),
        has_begun: Cell::new(false),
        undone: RefCell::default(),
    };
    let result = command(&board, &operation);
    let has_begun = operation.has_begun.get();
    if operation.consent.dry_run && has_begun && result.is_ok() {
        println_lossy!("{DRY_RUN}");
    }
    if operation.consent.dry_run || result.is_err() && !has_begun {
        return result.map_err(CommandError::unchanged);
    }
    let board = board.reinspect();
    Remaining::remove_done(&board);
    report::publish();
    // Without its records, a command that is interrupted and repeated would start over. Nothing
    // slow may therefore follow their removal.
    let publish = pending::prepare_publishing(&board);
    // After a failure, the error names the next step, so the command's own entry ends too.
    let completed = if result.is_ok() && has_begun { kind.completes() } else { &[] };
    let closed = pending::close(operation.arguments.borrow().is_some().then_some(kind), completed);
    publish();
    closed.and(result).and_then(|value| CommandError::all(operation.undone.take()).map(|()| value))
}

impl Operation {
    /// Whether the command has already left a part of its job undone.
    pub fn has_undone(&self) -> bool {
        !self.undone.borrow().is_empty()
    }

    /// Replaces the entry that [`Operation::agree`] saves, to add what the command has decided.
    pub fn amend(&self, arguments: Arguments) {
        self.arguments.replace(Some(arguments));
    }

    /// Prints `plan`, and asks its question. Returns `None` for a dry run.
    ///
    /// A command must change nothing before this has returned an agreement, because every earlier
    /// error says so.
    pub fn agree(&self, plan: &Plan) -> Result<Option<Agreement<'_>>> {
        if self.consent.dry_run {
            // A command may have several plans, so `run` prints the closing line.
            plan.print();
            self.has_begun.set(true);
            return Ok(None);
        }
        let answer = self.consent.agree(plan);
        answer.map_err(|error| {
            if self.has_begun.get() { error.outcome("The steps above were taken") } else { error }
        })?;
        self.has_begun.set(true);
        if let Some(arguments) = &*self.arguments.borrow() {
            // A full card must not keep the owner from moving the store or its backups off it.
            _ = arguments.save(self.kind.name());
        }
        Ok(Some(Agreement(self)))
    }
}

/// A URL or a path from the command line, as a shell word for any working directory.
pub fn location_word(text: &str) -> String {
    let path = lossless::path(text);
    if Destination::is_url(text) {
        shell_argument(text)
    } else {
        shell_word(&std::path::absolute(&path).unwrap_or(path))
    }
}

/// Excludes a second command until the result is dropped. It needs root.
pub fn lock(kind: Kind) -> Result<File> {
    access::check_is_root(&format!("{} changes the service", kind.name()))?;
    // Without systemd, that is the cause to report.
    folder::lock(Path::new(UNIT_DIR)).map_err(|error| Unit::query().err().unwrap_or(error))
}

/// Fails if the operator has named only other machines, and so expects the command to act there.
pub fn check_target(endpoints: &[String]) -> Result<()> {
    let is_here = |text: &String| match Endpoint::parse(text).address {
        Address::Unix(_) => true,
        Address::Tcp(host) => is_local(&host) == Ok(true),
    };
    if endpoints.is_empty() || endpoints.iter().any(is_here) {
        return Ok(());
    }
    Err(misuse("this command works on this board's own service, but --endpoints or ETCDCTL_ENDPOINTS names another machine")
        .remedy("Run it there, or omit the endpoints. `bramble snapshot save FILE` backs up a remote member"))
}
