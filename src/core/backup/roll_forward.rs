//! Reads the backup that a single member's anchor names, and brings it up to date with that
//! member's WAL.

use std::path::Path;

use super::Progress;
use super::changes::{Chain, Stop, open_full};
use super::checksum::Checksum;
use super::destination::Destination;
use super::import::import_member;
use super::input::{OpenError, ReadOptions};
use super::transfer::digest_text;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::server::Anchor;
use crate::server::offline::{RollForward, RolledForward, Salvage};

/// The newest state of the member in `dirs`, whatever its checkpoint holds. It changes none of the
/// member's files. Returns `None` if the member has no anchor.
pub fn salvage_with_backup(
    dirs: &DataDir,
    destination: &Destination,
    options: ReadOptions<'_>,
    progress: Progress<'_>,
) -> Result<Option<Salvage>, OpenError> {
    let Some(anchor) = Anchor::load(dirs) else { return Ok(None) };
    let rolled =
        roll_forward(dirs, &anchor, destination, options, Some(options.scratch), progress)?;
    Ok(Some(rolled.into_salvage()))
}

/// Returns the member's newest state, in a checkpoint in `scratch` if that is given, and otherwise
/// beside the old one.
pub fn roll_forward(
    dirs: &DataDir,
    anchor: &Anchor,
    destination: &Destination,
    options: ReadOptions<'_>,
    scratch: Option<&Path>,
    progress: Progress<'_>,
) -> Result<RolledForward, OpenError> {
    let all = destination.backups().map_err(OpenError::Unavailable)?;
    // A copy that the operator has decrypted sorts first.
    let file = all.iter().find(|file| {
        file.name == anchor.name || Some(&*file.name) == anchor.name.strip_suffix(".age")
    });
    let file = file.ok_or_else(|| {
        OpenError::Unavailable(Fault::new(format!(
            "{} is missing",
            destination.locate(&anchor.name)
        )))
    })?;
    let chain = Chain::list(destination, file).map_err(OpenError::Unavailable)?;
    let from_full = match RollForward::check(dirs, anchor, anchor.applied()) {
        Err(gap) if chain.piece_count() == 0 => return Err(gap.into()),
        checked => checked,
    };
    let backup = open_full(destination, file, options, progress)?;
    let database = &backup.database;
    // Opening has verified this trailer.
    if digest_text(&database.value_at(database.size(), size_of::<Checksum>())?) != anchor.digest {
        return Err(Fault::new(format!(
            "{} holds another state than this member saved",
            destination.locate(&file.name)
        ))
        .into());
    }
    let (plan, backup) = match from_full {
        Ok(plan) => (plan, backup),
        Err(gap) => {
            // The log bridges the gap, unless the membership, which it lacks, has changed since the
            // anchor.
            let end = chain.replay(destination, backup, Stop::End, options, progress)?;
            let start = end
                .applied
                .filter(|_| end.membership == Some(anchor.membership().digest()))
                .ok_or(gap)?;
            (RollForward::check(dirs, anchor, start)?, end.backup)
        }
    };
    let mut builder = plan.builder(backup.database.size(), scratch)?;
    let state = import_member(&backup.database, anchor.membership(), &mut builder, progress)?.state;
    drop(backup);
    let rolled = plan.replay(builder, state)?;
    // Only the later backups show that the anchor and the WAL are both from an old image of the
    // card.
    let history =
        all.iter().filter(|other| other.member == file.member && other.history() == file.history());
    rolled.check_reaches(
        history.map(|other| other.revision).fold(chain.highest_revision(), i64::max),
    )?;
    Ok(rolled)
}
