//! The identity under which a request runs.
//!
//! A `Caller` is a user name and the auth revision at which its credentials were valid. Key
//! permissions are denied to an outdated caller, because its credentials may have been revoked in
//! between.

use std::sync::{Arc, LazyLock};

use super::ROOT;

/// A user, and the auth revision at which its credentials were valid. Key permissions are denied
/// once that revision is outdated, because the credentials may have been revoked since.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    name: Option<Arc<str>>,
    revision: u64,
}

impl Caller {
    /// A caller without credentials.
    pub fn anonymous() -> Caller {
        Caller::default()
    }

    /// The user `name`, as identified at auth revision `revision`.
    pub fn user(name: impl Into<Arc<str>>, revision: u64) -> Caller {
        Caller { name: Some(name.into()), revision }
    }

    /// The server itself, which acts as root. That user always exists while auth is enabled.
    pub fn internal() -> Caller {
        static NAME: LazyLock<Arc<str>> = LazyLock::new(|| ROOT.into());
        Caller::user(NAME.clone(), u64::MAX)
    }

    /// The caller that the header of a log entry or peer request names.
    pub(crate) fn from_header(name: &str, revision: u64) -> Caller {
        Caller { name: (!name.is_empty()).then(|| name.into()), revision }
    }

    /// The same user, exempt from the revision check. Its current permissions still apply.
    pub fn without_revision(&self) -> Caller {
        Caller { name: self.name.clone(), revision: if self.revision == 0 { 0 } else { u64::MAX } }
    }

    /// Whether the caller has no credentials.
    pub fn is_anonymous(&self) -> bool {
        self.name.is_none()
    }

    /// The user's name; empty for an anonymous caller.
    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    /// The auth revision at which the caller was identified; 0 for an anonymous caller.
    pub fn revision(&self) -> u64 {
        self.revision
    }
}
