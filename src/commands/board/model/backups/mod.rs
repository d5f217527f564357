//! The settings of the service's backups.
//!
//! ```text
//! plan.rs       decides how the settings change
//! change.rs     inspects what a change needs, and carries it out
//! directory.rs  makes a directory writable for the service
//! settings.rs   the files of the settings, which are tried before they are kept
//! new_key.rs    creates the key of the backups, and hands it to the owner
//! carried.rs    the copy of the description that backups carry
//! discard.rs    moves the backups of a discarded store aside
//! k3s_copy.rs   the snapshot in k3s's `server/db`
//! objects.rs    tells whether an object has changed since that snapshot
//! ```
//!
//! The service takes every backup itself, so a success also proves its user, its sandbox and its
//! credentials.

pub mod carried;
pub mod change;
pub mod directory;
mod discard;
pub mod k3s_copy;
pub mod new_key;
mod objects;
pub mod plan;
pub mod settings;

use std::ffi::OsString;
use std::path::Path;

use bramble_core::backup::Destination;

use super::service::Service;
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::model::board::Board;
use crate::terminal::Result;
pub use change::back_up;

pub use carried::refresh_or_warn;
pub use change::warn_of_shared_device;
pub use discard::move_backups_aside;

/// Has the running service take a backup that carries Kubernetes's current files.
pub fn back_up_now(service: &Service) -> Result<()> {
    refresh_or_warn(&service.config.dirs(), None);
    back_up(service)?;
    k3s_copy::refresh_or_warn(&Board::inspect());
    Ok(())
}

/// The destination of the service's backups, unless they are off.
pub fn installed_destination(service: &Service) -> Option<Destination> {
    service.config.backups.as_ref().map(Destination::of)
}

/// The destination that readers use by default. Backups may have been turned off after the last
/// one.
pub fn readable_destination(service: &Service) -> Destination {
    installed_destination(service)
        .unwrap_or_else(|| Destination::Directory(DEFAULT_BACKUP_DIR.into()))
}

/// The variables for a URL on the command line: the caller's, and the service's if the caller has
/// no keys.
pub fn environment(service: &Service) -> Vec<(String, String)> {
    let as_text =
        |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
    let mut variables: Vec<(String, String)> = std::env::vars_os().filter_map(as_text).collect();
    let has_keys = variables.iter().any(|(name, value)| match name.as_str() {
        "AWS_ACCESS_KEY_ID" | "AWS_SHARED_CREDENTIALS_FILE" => !value.is_empty(),
        "HOME" => Path::new(value).join(".aws/credentials").exists(),
        _ => false,
    });
    if !has_keys {
        variables.extend_from_slice(&service.environment);
    }
    variables
}
