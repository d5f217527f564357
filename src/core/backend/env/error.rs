//! Classifies LMDB's errors: a full disk or map, a denied resource, or corruption.

use std::io;
use std::path::Path;

use heed::MdbError;

use super::Backend;
use crate::error::{Fault, FaultKind, is_disk_error, is_no_space};
use crate::host::free_bytes;

/// With less free space than this, a short write is attributed to a full disk. The margin covers
/// space that other writers freed after they failed too.
const FULL_DISK_BYTES: u64 = 16 << 20;

/// Why a batch was not committed. No part of it was.
#[derive(Debug)]
pub enum WriteError {
    /// The disk or the map is full. The caller may retry.
    Full(String),
    /// The error is fatal: the process must exit.
    Fault(Fault),
}

impl WriteError {
    /// Converts the error for a caller that does not retry on a full disk.
    pub(crate) fn into_fault(self) -> Fault {
        match self {
            WriteError::Full(why) => Fault::of(FaultKind::NoSpace, why),
            WriteError::Fault(fault) => fault,
        }
    }
}

impl Backend {
    pub(super) fn write_error(&self, operation: &str, error: heed::Error) -> WriteError {
        match &error {
            heed::Error::Mdb(MdbError::MapFull) => {
                let limit = self.map_bytes().unwrap_or(self.options.map_bytes);
                WriteError::Full(format!(
                    "{} has reached its limit of {limit} bytes",
                    self.path.display()
                ))
            }
            heed::Error::Io(e) if is_no_space(e) || self.is_short_write(e) => WriteError::Full(
                format!("no disk space to {operation} {}: {e}", self.path.display()),
            ),
            _ => WriteError::Fault(self.fault(operation, &error)),
        }
    }

    /// Whether an `EIO` from LMDB means a full disk. LMDB reports a short write that way (mdb.c,
    /// "short write, filesystem full?").
    ///
    /// A wrong guess is harmless: the written pages belong to no commit, and a retry rewrites them.
    fn is_short_write(&self, error: &io::Error) -> bool {
        error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
            && free_bytes(&self.path).is_ok_and(|free| free < FULL_DISK_BYTES)
    }

    pub(super) fn fault(&self, operation: &str, error: &heed::Error) -> Fault {
        fault(&self.path, operation, error)
    }
}

/// Converts an LMDB error to a fault. Anything but a full, read-only or absent disk or a denied
/// resource counts as corruption, including an unreadable sector.
pub(super) fn fault(path: &Path, operation: &str, error: &heed::Error) -> Fault {
    let message = format!("cannot {operation} the checkpoint {}: {error}", path.display());
    let heed::Error::Io(error) = error else { return Fault::corrupt(message) };
    let fault = Fault::os(message, error);
    let remedy = match error {
        _ if is_no_space(error) => "Free some space on its disk",
        _ if is_resource_denied(error) => {
            "The file is not corrupt: check the permissions and resource limits of the process, then restart it"
        }
        _ if is_disk_error(error) && error.raw_os_error() != Some(libc::EIO) => return fault,
        _ => return fault.into_corruption(),
    };
    fault.and(remedy)
}

/// Whether LMDB refuses all transactions because a meta page write failed.
pub(super) fn is_broken<T>(started: &Result<T, heed::Error>) -> bool {
    matches!(started, Err(heed::Error::Mdb(MdbError::Panic)))
}

/// Whether the process lacks a permission or a resource, which says nothing about the file's
/// contents.
pub(super) fn is_resource_denied(error: &io::Error) -> bool {
    use libc::{EACCES, EAGAIN, EFBIG, EMFILE, ENFILE, ENOMEM, EPERM};
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOMEM | EAGAIN | EFBIG | EACCES | EPERM))
}
