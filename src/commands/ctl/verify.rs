//! `verify`: checks a stopped member's data directory, and salvages a corrupt one.
//!
//! A read-only mount works, and `--data-dir` may also name a `member` directory. A possible loss at
//! a power cut is reported as a note, not as corruption. So is damage to WAL entries that the
//! checkpoint already contains. `--salvage` exits with 0, and its file's name and `--recipient`
//! select compression and encryption. A `Lost:` line starts with `possibly` or `any` if the files
//! cannot show whether there were such writes. The last line names up to 50 affected keys, as far
//! as the damaged rows and the readable WAL frames show them.

use std::path::Path;

use argh::{ArgsInfo, FromArgs};
use bramble_core::backup::{self, SnapshotWriter, Target};
use bramble_core::config::lossless;
use bramble_core::pending_file::{PendingFile, parent};
use bramble_core::plural::counted;
use bramble_core::server::offline::{Salvage, Verified};

use super::snapshot::encoding_for;
use super::stopped::{open_member, suggest_salvage};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::output::Format;
use crate::terminal::progress::with_progress;
use crate::terminal::{CommandError, failure, misuse, print_lines};

/// Check a stopped member's data directory, or salvage a corrupt one.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "{command_name} --data-dir /var/lib/bramble\n{command_name} --data-dir /var/lib/bramble --salvage rescued.db",
    error_code(1, "The check could not run."),
    error_code(3, "The data is corrupt.")
)]
pub struct Verify {
    /// data directory or member directory of a stopped member (required); it is never changed
    #[argh(option, arg_name = "dir", default = "String::new()")]
    data_dir: String,
    /// the member's WAL directory, if it is outside the data directory
    #[argh(option, arg_name = "dir", default = "String::new()")]
    wal_dir: String,
    /// write the newest consistent state to this new snapshot file, and report what was lost
    #[argh(option, arg_name = "file")]
    salvage: Option<String>,
    /// with --salvage, encrypt the file to this age public key; may be repeated
    #[argh(option, arg_name = "key")]
    recipient: Vec<String>,
    /// with --salvage, skip unreadable rows instead of rolling back; keys may be missing or
    /// outdated
    #[argh(switch)]
    allow_gaps: bool,
    // Collected so that the error can point to `--data-dir`.
    #[argh(positional, hidden_help)]
    unexpected: Vec<String>,
}

impl Run for Verify {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        if !self.unexpected.is_empty() {
            return Err(misuse(
                "verify takes no arguments: name the directory with --data-dir. To check a backup, run `bramble snapshot status FILE`",
            ));
        }
        Format::require_simple(line, "verify")?;
        if let Some(path) = &self.salvage {
            return salvage(&self, &lossless::path(path));
        }
        if self.allow_gaps {
            return Err(misuse("--allow-gaps requires --salvage"));
        }
        if !self.recipient.is_empty() {
            return Err(misuse("--recipient requires --salvage"));
        }
        let mut member = open_member(&self.data_dir, &self.wal_dir, &std::env::temp_dir())?;
        report(&member.verify().map_err(suggest_salvage)?);
        Ok(())
    }
}

fn report(verified: &Verified) {
    let Verified { identity, stats, view, checkpoint_index, last_index, notes, .. } = verified;
    println_escaped!("The data directory of {identity} is intact");
    println_escaped!("Log: checkpoint at index {checkpoint_index}, WAL up to index {last_index}");
    println_escaped!(
        "Store: {} and {} at revision {}",
        counted(stats.keys, "key"),
        counted(view.leases.len(), "lease"),
        stats.current
    );
    print_lines("Note: ", notes);
}

fn salvage(args: &Verify, path: &Path) -> Result<(), CommandError> {
    // An existing file could be the only good backup.
    if path.exists() {
        return Err(failure(format!("{path:?} exists, and --salvage does not overwrite files")));
    }
    if path == Path::new(backup::STANDARD_STREAM) {
        return Err(misuse("--salvage needs a file, because the report goes to standard output"));
    }
    let encoding = encoding_for(path, &args.recipient, &[])?;
    let mut member = open_member(&args.data_dir, &args.wal_dir, parent(path))?;
    let file = SnapshotWriter::new(Target::File(PendingFile::create(path)?), path, &encoding)?;
    match member.verify() {
        Ok(verified) => report(&verified),
        Err(fault) if fault.is_corruption() => println_escaped!("Corrupt: {}", fault.diagnosis()),
        Err(fault) => return Err(fault.into()),
    }
    // Even a member that would start may have lost writes.
    let Salvage { stats, view, losses, has_peers } = member.salvage(args.allow_gaps)?;
    with_progress(|progress| backup::save(view, file, progress))?;
    println_escaped!("Salvaged {} at revision {}", counted(stats.keys, "key"), stats.current);
    if losses.is_empty() {
        println_escaped!("Lost: nothing");
    }
    print_lines("Lost: ", &losses);
    if has_peers {
        println_escaped!(
            "Note: this covers one member's files. The other members may have acknowledged later writes"
        );
    }
    println_escaped!(
        "Next: bramble snapshot restore {path:?} --data-dir NEW_DIR --bump-revision 50000000 --mark-compacted"
    );
    Ok(())
}
