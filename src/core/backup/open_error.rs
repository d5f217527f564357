//! The error of opening a backup, which says whether another attempt could succeed.

use crate::error::Fault;

/// The reason why a backup could not be opened. The message does not name the backup.
#[derive(Debug)]
pub enum OpenError {
    /// The backup is encrypted, and none of the identities fits. It may well be intact.
    NeedsIdentity(Fault),
    /// The cause is outside the backup, such as a denied permission, a broken download or a full
    /// scratch disk.
    Unavailable(Fault),
    /// The backup is truncated, corrupt or of another format.
    Unusable(Fault),
}

impl From<Fault> for OpenError {
    fn from(fault: Fault) -> OpenError {
        OpenError::Unusable(fault)
    }
}

impl OpenError {
    /// Names the file in the message.
    pub(super) fn about(mut self, location: &str) -> OpenError {
        let (OpenError::NeedsIdentity(fault)
        | OpenError::Unavailable(fault)
        | OpenError::Unusable(fault)) = &mut self;
        *fault = fault.leading_to(format!("cannot use {location}: {}", fault.cause()));
        self
    }

    pub fn into_fault(self) -> Fault {
        let (OpenError::NeedsIdentity(fault)
        | OpenError::Unavailable(fault)
        | OpenError::Unusable(fault)) = self;
        fault
    }
}
