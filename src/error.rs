//! Two ideas, two types. [`Error`] is an answer: all that a client may be told; `rpc/status.rs` chooses its code and text.
//! [`Fault`] is no answer: it ends the process, and the WAL is replayed at the next start.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// What a client may hear. Equal on every member for the same log entry, so it may not hold anything local.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // each variant is named after the text it becomes
pub enum Error {
    // InvalidArgument
    EmptyKey,
    KeyNotFound,
    ValueProvided,
    LeaseProvided,
    TooManyOps,
    DuplicateKey,
    InvalidClientApiVersion,
    InvalidSortOption,
    MemberBadUrls,
    RequestTooLarge,
    /// An alarm action or type that etcd does not know (etcd itself dies of it).
    UnknownAlarmAction,
    // OutOfRange
    Compacted,
    FutureRevision,
    LeaseTtlTooLarge,
    // ResourceExhausted
    NoSpace,
    TooManyRequests,
    /// Of a write or a transaction, which is done all the same.
    AnswerTooLarge,
    // NotFound
    LeaseNotFound,
    MemberNotFound,
    // FailedPrecondition
    LeaseExists,
    MemberExists,
    PeerUrlExists,
    MemberNotEnoughStarted,
    MemberNotLearner,
    LearnerNotReady,
    TooManyLearners,
    NotLeader,
    LearnerNotSupported,
    BadLeaderTransferee,
    // Unavailable
    NoLeader,
    LeaderChanged,
    Stopped,
    Timeout,
    /// The leader that had the request has failed: nobody knows what became of it.
    TimeoutLeaderFailed,
    /// Too few members can be reached.
    TimeoutConnectionLost,
    TimeoutWaitAppliedIndex,
    Unhealthy,
    /// The one that was to lead does not.
    TransferTimeout,
    // Unknown
    /// The copy could not be made, and the old file stays in use.
    NotDefragmented,
    // DataLoss
    Corrupt,
    // Unimplemented
    StreamSort,
    StreamRevisionFilter,
    // grpc's own
    Canceled,
    DeadlineExceeded,
}

/// The ways to recover from a corrupt data directory.
pub(crate) const CORRUPTION_REMEDY: &str = "Restore a backup (`bramble snapshot restore`), or in a cluster remove this member, delete its data directory and add it again";

/// What ends the process: IO errors, damaged files, broken invariants. Names what is wrong, where, and what to do.
#[derive(Debug)]
pub struct Fault {
    message: String,
    /// What the operator should do next. Present only for corrupt data.
    remedy: Option<Box<str>>,
}

impl Fault {
    /// A fault with its whole story: what happened, to what, and what the operator can do.
    pub fn new(message: impl Into<String>) -> Fault {
        Fault { message: message.into(), remedy: None }
    }

    /// `doing` (for example "sync") failed on `path`.
    pub fn io(doing: &str, path: &Path, error: &io::Error) -> Fault {
        Fault::new(format!("cannot {doing} {}: {error}", path.display()))
    }

    /// A read from a file of the data directory failed. An unreadable sector counts as corruption.
    pub(crate) fn unreadable(path: &Path, error: &io::Error) -> Fault {
        let fault = Fault::io("read", path, error);
        if error.raw_os_error() == Some(libc::EIO) { Fault::corrupt(fault.message) } else { fault }
    }

    /// Damage found in a file of ours: where, what, and the remedy.
    pub fn damaged(path: PathBuf, offset: u64, what: &str, remedy: &str) -> Fault {
        Fault { message: format!("{} is damaged at byte {offset}: {what}", path.display()), remedy: Some(remedy.into()) }
    }

    /// Corruption in a data directory that has no single file offset.
    pub(crate) fn corrupt(message: impl Into<String>) -> Fault {
        Fault { message: message.into(), remedy: Some(CORRUPTION_REMEDY.into()) }
    }

    /// The message without the remedy for corruption.
    pub(crate) fn cause(&self) -> &str {
        &self.message
    }

    /// Whether the fault is corruption, as opposed to a missing permission, say.
    pub(crate) fn is_corruption(&self) -> bool {
        self.remedy.is_some()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.remedy.iter().try_for_each(|remedy| write!(f, ". {remedy}"))
    }
}

impl std::error::Error for Fault {}

/// Whether the disk, or the user's share of it, is full: that can be waited out, and is no fault.
pub fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
