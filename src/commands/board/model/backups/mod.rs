//! The settings of the service's backups.
//!
//! ```text
//! moved.rs     the pointer from an earlier directory to the next destination
//! plan.rs      decides how the settings change
//! settings.rs  the files of the settings, which are tried before they are kept
//! ```

pub mod moved;
pub mod plan;
pub mod settings;

use std::ffi::OsString;
use std::path::Path;

use bramble_core::backup::Destination;

use super::service::Service;
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;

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
