//! Tells whether a usable restic is installed.

use std::process::Command;

use crate::board::machine::program;
use crate::terminal::{Result, failure};

/// The command that installs restic.
pub const INSTALL: &str = "sudo apt install restic";
/// The oldest version that has every flag in use here.
pub const OLDEST: (u32, u32) = (0, 14);

/// Whether a usable version of the program can be run.
pub fn is_installed() -> bool {
    version().is_ok()
}

/// Fails if the program is missing or too old.
pub fn version() -> Result<(u32, u32)> {
    let text = program::output(Command::new("restic").arg("version")).map_err(|_| {
        failure("restic is missing, or does not run").hint(format!("run `{INSTALL}`"))
    })?;
    let mut numbers = text.split([' ', '.']).filter_map(|word| word.parse().ok());
    let version = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
    if version < OLDEST {
        return Err(failure(format!("restic {}.{} is too old", version.0, version.1))
            .hint("install 0.14 or later from https://restic.net"));
    }
    Ok(version)
}
