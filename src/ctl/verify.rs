//! `verify`: checks a stopped member's data directory, and salvages a corrupt one.

use std::path::Path;

use super::Exit;
use super::flags::{Flag, Line, flag, switch};
use super::page::Format;
use super::progress::with_progress;
use crate::backup::{self, PendingFile, Salvage, StoppedMember, Verified};
use crate::config::value::Form;
use crate::error::Fault;

/// Exit code for corrupt data, as opposed to 1 for a check that could not run.
const CORRUPT: u8 = 3;

pub const WAL_DIR: Flag = flag("wal-dir", Form::Text, "", "the member's WAL directory, if it is outside the data directory");

/// Flags of `verify`.
pub const FLAGS: &[Flag] = &[
    flag("data-dir", Form::Text, "", "data directory of a stopped member; it is never changed"),
    WAL_DIR,
    flag("salvage", Form::Text, "", "write the newest consistent state to this new snapshot file, and report what was lost"),
    switch("allow-gaps", "with --salvage, skip unreadable rows instead of rolling back; keys may be missing or outdated"),
];

/// `verify --data-dir DIR [--salvage FILE]`
pub fn verify(line: &Line) -> Result<(), Exit> {
    if !line.args.is_empty() {
        return Err(Exit::bad_args("verify takes no arguments: name the directory with --data-dir"));
    }
    if Format::requested(line)? != Format::Simple {
        return Err(Exit::bad_feature("verify supports only --write-out=simple"));
    }
    if line.is_given("salvage") {
        return salvage(line, Path::new(line.text("salvage")));
    }
    if line.is_on("allow-gaps") {
        return Err(Exit::bad_args("--allow-gaps requires --salvage"));
    }
    let mut member = open_member(line, &std::env::temp_dir())?;
    report(&member.verify().map_err(suggest_salvage)?);
    Ok(())
}

/// Opens the member that `--data-dir` and `--wal-dir` name.
pub fn open_member(line: &Line, scratch_parent: &Path) -> Result<StoppedMember, Exit> {
    let path = |name| Some(line.text(name)).filter(|text| !text.is_empty()).map(Path::new);
    let data_dir = path("data-dir").ok_or_else(|| Exit::bad_args("--data-dir must name the member's data directory"))?;
    Ok(StoppedMember::open(data_dir, path("wal-dir"), scratch_parent)?)
}

pub fn suggest_salvage(fault: Fault) -> Exit {
    if !fault.is_corruption() {
        return fault.into();
    }
    Exit::new(CORRUPT, format!("{fault}. To save what is readable, run `bramble verify` with --salvage FILE"))
}

fn report(verified: &Verified) {
    let Verified { identity, stats, view, checkpoint_index, last_index, notes } = verified;
    say!("The data directory of {identity} is intact");
    say!("Log: checkpoint at index {checkpoint_index}, WAL up to index {last_index}");
    say!("Store: {} keys and {} leases at revision {}", stats.keys, view.leases.len(), stats.current);
    notes.iter().for_each(|note| say!("Note: {note}"));
}

fn salvage(line: &Line, path: &Path) -> Result<(), Exit> {
    // It could be the only good backup.
    if path.exists() {
        return Err(Exit::error(format!("{path:?} exists, and --salvage does not overwrite files")));
    }
    let mut member = open_member(line, backup::parent(path))?;
    let file = PendingFile::create(path)?;
    let Salvage { stats, view, losses } = match member.verify() {
        Ok(verified) => {
            report(&verified);
            Salvage { stats: verified.stats, view: verified.view, losses: Vec::new() }
        }
        Err(fault) if fault.is_corruption() => {
            say!("Corrupt: {}", fault.cause());
            member.salvage(line.is_on("allow-gaps"))?
        }
        Err(fault) => return Err(fault.into()),
    };
    with_progress(|progress| backup::save(view, file, progress))?;
    say!("Salvaged {} keys at revision {}", stats.keys, stats.current);
    if losses.is_empty() {
        say!("Lost: nothing");
    }
    losses.iter().for_each(|loss| say!("Lost: {loss}"));
    say!("Next: bramble snapshot restore {path:?} --data-dir NEW_DIR --bump-revision 1000000000 --mark-compacted");
    Ok(())
}
