//! The two error types. An [`Error`] is returned to a client; the API layer maps it to a gRPC code
//! and etcd's text. A [`Fault`] is a local failure. One in the store is fatal: the process exits,
//! and replays the WAL at the next startup. One in a backup or a command ends only that.

mod remedy;
mod verdict;

use std::fmt;
use std::io;
use std::path::Path;

pub(crate) use remedy::{Installation, Remedy};
pub use verdict::Verdict;

/// An error that is returned to a client. Every member must derive the same error from the same log
/// entry, so it holds no local state.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// An unknown alarm action or type. etcd itself crashes on such a request.
    UnknownAlarmAction,
    // OutOfRange
    Compacted,
    FutureRevision,
    LeaseTtlTooLarge,
    // ResourceExhausted
    NoSpace,
    TooManyRequests,
    /// The response to a write or transaction is too large. The write was applied nonetheless.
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
    /// The leader failed while it had the request, so the outcome is unknown.
    TimeoutLeaderFailed,
    /// The request timed out while a quorum was unreachable.
    TimeoutConnectionLost,
    TimeoutWaitAppliedIndex,
    Unhealthy,
    /// The leadership transfer did not complete in time.
    TransferTimeout,
    // Unknown
    /// Defragmentation could not write the new file. The old file stays in use.
    NotDefragmented,
    // DataLoss
    Corrupt,
    // Unimplemented
    StreamSort,
    StreamRevisionFilter,
    // gRPC's own errors
    Canceled,
    DeadlineExceeded,
}

/// The first step after an error of the disk. A card that has lost power or contact often works
/// again after a reboot.
const DISK_ADVICE: &str = "The data may be intact, so first check the power supply and the card (`dmesg`), and reboot. Try other \
    remedies only if the error persists";
/// The same for corruption without such an error. After a failed write, the page cache may differ
/// from the disk until a reboot.
const CORRUPTION_ADVICE: &str = "If `dmesg` shows I/O errors, the data may be intact: first check the power supply and the card, and reboot";
/// The errors of a failing or absent device, and of a file system that the kernel has shut down or
/// made read-only.
const DISK_ERRORS: [i32; 7] = [
    libc::EIO,
    libc::EROFS,
    libc::ENXIO,
    libc::ENODEV,
    libc::ENOMEDIUM,
    libc::EUCLEAN,
    libc::EBADMSG,
];

/// Whether `error` comes from the device or the file system, and so says nothing about the contents
/// of a file.
pub(crate) fn is_disk_error(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| DISK_ERRORS.contains(&code))
}

/// A local failure: an I/O error, a corrupt file or a broken invariant. The message names the
/// cause, the location and the remedy.
#[derive(Debug)]
pub struct Fault {
    /// Boxed, because results on the request path carry this type.
    details: Box<Details>,
}

#[derive(Debug)]
struct Details {
    kind: FaultKind,
    cause: String,
    /// The error of the system call behind the fault.
    errno: Option<i32>,
    remedy: Option<Remedy>,
}

/// The faults that a caller handles in a way of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    Other,
    /// A file of the data directory fails verification.
    Corrupt,
    /// The files pass verification, but the other members have shown that they must not be served.
    Verdict(Verdict),
    /// The disk is full.
    NoSpace,
    /// A snapshot file lacks its SHA-256.
    MissingHash,
    /// The cluster has removed this member.
    Removed,
    /// The cluster that this member is to join does not list it.
    Unlisted,
    /// No member of the cluster that this member is to join has responded.
    NoPeers,
    /// The member's files are on a disk that is not mounted, or is lost.
    MissingDisk,
    /// The member has stopped so that its next start repairs it.
    RepairDue,
    /// The member was stopped while it waited for its peers to repair its corrupt files.
    RepairInterrupted,
    /// The member was stopped while it waited at startup because of this verdict.
    Held(Verdict),
    /// The member was restored into a new cluster, and its former cluster has a quorum.
    RivalCluster,
}

impl Fault {
    /// Creates a fault. The message should name the operation, the object, the cause and the
    /// remedy.
    pub fn new(message: impl Into<String>) -> Fault {
        Fault::of(FaultKind::Other, message)
    }

    pub(crate) fn of(kind: FaultKind, cause: impl Into<String>) -> Fault {
        Fault {
            details: Box::new(Details { kind, cause: cause.into(), errno: None, remedy: None }),
        }
    }

    /// A fault for an `operation`, such as "sync", that failed on `path`.
    pub fn io(operation: &str, path: &Path, error: &io::Error) -> Fault {
        Fault::os(format!("cannot {operation} {}: {error}", path.display()), error)
    }

    /// A fault whose `cause` quotes `error`.
    pub(crate) fn os(cause: String, error: &io::Error) -> Fault {
        let mut fault = Fault::of(
            if is_no_space(error) { FaultKind::NoSpace } else { FaultKind::Other },
            cause,
        );
        fault.details.errno = error.raw_os_error();
        fault
    }

    /// A read from a file of the data directory failed. An unreadable sector counts as corruption.
    pub(crate) fn unreadable(path: &Path, error: &io::Error) -> Fault {
        let fault = Fault::io("read", path, error);
        if error.raw_os_error() == Some(libc::EIO) { fault.into_corruption() } else { fault }
    }

    /// A fault for corruption at byte `offset` of the file at `path`. `what` describes the defect.
    pub(crate) fn corrupt_file(path: &Path, offset: u64, what: &str) -> Fault {
        Fault::corrupt(format!("{} is corrupt at byte {offset}: {what}", path.display()))
    }

    /// Corruption in a data directory that has no single file offset.
    pub(crate) fn corrupt(cause: impl Into<String>) -> Fault {
        Fault::new(cause).into_corruption()
    }

    /// The same cause, as corruption.
    pub(crate) fn into_corruption(mut self) -> Fault {
        self.details.kind = FaultKind::Corrupt;
        self.with_remedy(Remedy::RestoreOrRejoin)
    }

    pub(crate) fn with_remedy(mut self, remedy: Remedy) -> Fault {
        self.details.remedy = Some(remedy);
        self
    }

    /// A fault that follows from this one and is not corruption itself. It keeps the system's
    /// error, but not the remedy.
    pub(crate) fn leading_to(&self, cause: impl Into<String>) -> Fault {
        let mut fault = Fault::of(
            if self.is_no_space() { FaultKind::NoSpace } else { FaultKind::Other },
            cause,
        );
        fault.details.errno = self.errno();
        fault
    }

    /// The same fault, of another kind.
    pub(crate) fn with_kind(mut self, kind: FaultKind) -> Fault {
        self.details.kind = kind;
        self
    }

    /// Adds a sentence to the cause.
    pub(crate) fn and(mut self, sentence: &str) -> Fault {
        self.details.cause += &format!(". {sentence}");
        self
    }

    #[doc(hidden)]
    pub fn kind(&self) -> FaultKind {
        self.details.kind
    }

    #[doc(hidden)]
    pub fn errno(&self) -> Option<i32> {
        self.details.errno
    }

    /// Whether the store must be given up, while its disk has reported no error.
    pub(crate) fn needs_new_store(&self) -> bool {
        self.kind() == FaultKind::Corrupt
            && !self.is_from_disk()
            && matches!(self.details.remedy, Some(Remedy::RestoreOrRejoin))
    }

    /// The message without the [`Remedy`].
    #[doc(hidden)]
    pub fn cause(&self) -> &str {
        &self.details.cause
    }

    /// Whether the fault is corruption, as opposed to a missing permission, say.
    #[doc(hidden)]
    pub fn is_corruption(&self) -> bool {
        self.kind() == FaultKind::Corrupt
            || matches!(self.kind(), FaultKind::Verdict(verdict) if verdict.is_repairable())
    }

    pub(crate) fn is_no_space(&self) -> bool {
        self.kind() == FaultKind::NoSpace
    }

    /// Whether the device or its file system has failed.
    #[doc(hidden)]
    pub fn is_from_disk(&self) -> bool {
        self.errno().is_some_and(|code| DISK_ERRORS.contains(&code))
    }

    /// Whether the disk is broken, full, or has corrupted the store too often.
    pub(crate) fn blames_disk(&self) -> bool {
        self.is_from_disk()
            || self.is_no_space()
            || matches!(self.details.remedy, Some(Remedy::ReplaceDisk(_)))
    }

    /// The cause and, after an error of the store's disk, the safe first step.
    #[doc(hidden)]
    pub fn diagnosis(&self) -> String {
        let cause = self.cause();
        match self.errno() {
            Some(libc::EROFS) => format!(
                "{cause}. Unless it was mounted so, this follows a disk error. {DISK_ADVICE}"
            ),
            _ if self.is_from_disk() => format!("{cause}. {DISK_ADVICE}"),
            _ => cause.to_owned(),
        }
    }

    /// The whole message, with commands that work in `installation`.
    pub(crate) fn describe(&self, installation: Installation) -> String {
        // The remedies for corruption give up the store, so the safe step comes first.
        let advice = (self.kind() == FaultKind::Corrupt && !self.is_from_disk())
            .then(|| CORRUPTION_ADVICE.to_owned());
        let remedy = self.details.remedy.as_ref().map(|remedy| remedy.describe(installation));
        [Some(self.diagnosis()), advice, remedy]
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(". ")
    }
}

impl Error {
    /// The name of the error for the server's own messages, such as `member not found`. Clients get
    /// etcd's texts.
    pub(crate) fn in_words(&self) -> String {
        let mut words = String::new();
        for letter in format!("{self:?}").chars().take_while(char::is_ascii_alphanumeric) {
            if letter.is_ascii_uppercase() && !words.is_empty() {
                words.push(' ');
            }
            words.push(letter.to_ascii_lowercase());
        }
        words
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.details.remedy {
            Some(_) => f.write_str(&self.describe(Installation::Unknown)),
            None => f.write_str(self.cause()),
        }
    }
}

impl std::error::Error for Fault {}

/// Gives an I/O error its operation and its path.
#[doc(hidden)]
pub trait IoContext<T> {
    /// Turns an error into [`Fault::io`].
    ///
    /// # Errors
    ///
    /// That fault.
    fn at(self, operation: &str, path: &Path) -> Result<T, Fault>;
}

impl<T> IoContext<T> for io::Result<T> {
    #[inline]
    fn at(self, operation: &str, path: &Path) -> Result<T, Fault> {
        self.map_err(|error| Fault::io(operation, path, &error))
    }
}

/// Whether the error means that the disk or the user's quota is full. Such an operation can be
/// retried, and is not a fault.
pub fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
