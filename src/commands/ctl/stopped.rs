//! Opens a stopped member, for `verify` and `snapshot save`.

use std::path::Path;

use bramble_core::config::lossless;
use bramble_core::error::Fault;
use bramble_core::server::offline::StoppedMember;

use crate::terminal::{CommandError, misuse};

/// Exit code for corrupt data, as opposed to 1 for a check that could not run.
const CORRUPT: u8 = 3;

/// Opens a stopped member, given the values of `--data-dir` and `--wal-dir` (empty if not set).
pub fn open_member(
    data_dir: &str,
    wal_dir: &str,
    scratch_parent: &Path,
) -> Result<StoppedMember, CommandError> {
    if data_dir.is_empty() {
        return Err(misuse("--data-dir must name the member's data directory"));
    }
    let wal_dir = (!wal_dir.is_empty()).then(|| lossless::path(wal_dir));
    Ok(StoppedMember::open(&lossless::path(data_dir), wal_dir.as_deref(), scratch_parent)?)
}

/// Converts a fault to an exit. Corruption gets its own exit code and a pointer to `--salvage`.
pub fn suggest_salvage(fault: Fault) -> CommandError {
    if !fault.is_corruption() {
        return fault.into();
    }
    CommandError::new(
        CORRUPT,
        format!("{fault}. To save what is readable, run `bramble verify` with --salvage FILE"),
    )
}
