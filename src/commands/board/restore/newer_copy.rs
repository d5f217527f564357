//! Prefers the snapshot in k3s's `server/db` to the chosen backup, if it continues that backup, as
//! after an outage of the backup disk. The carried files still come from the backup.
//!
//! Revisions order only the states of one history, so a higher one does not suffice:
//!
//! | The snapshot was taken after | It continues the backup if |
//! |---|---|
//! | A backup at the same destination | That one is of the same history |
//! | Any other | Both have the same bootstrap data of k3s |

use std::path::PathBuf;

use bramble_core::backup::{BackupFile, Destination, Timeline};
use bramble_core::config::lossless;
use bramble_core::escape::shell_word;

use super::arguments::RestoreArgs;
use super::candidate::Candidate;
use super::encryption;
use super::present::Present;
use super::source::{Checked, Reader};
use crate::board::machine::store::Store;
use crate::board::model::board::Board;
use crate::board::model::description::Description;
use crate::board::model::service::Service;
use crate::board::steps::backups::k3s_copy::{self, K3sCopy};
use crate::terminal::Result;
use crate::terminal::progress::with_progress;

/// Returns `chosen`, with the state of a newer snapshot if there is one. `listed` has all backups
/// at its destination.
pub fn prefer(
    mut chosen: Candidate,
    listed: &[BackupFile],
    present: &Present,
    request: &RestoreArgs,
    board: &Board,
    reader: &Reader,
) -> Result<Candidate> {
    let service = board.service()?;
    let copies = places(&chosen, request).into_iter().filter_map(|dir| K3sCopy::at(&dir, service));
    // An intact store has just lost against the backups, and its own snapshot loses with it.
    let is_intact = present.is_intact();
    let newest = copies
        .chain(k3s_copy::find(board))
        .filter(|copy| !(is_intact && copy.is_of_present_store))
        // The note of 0.10.0 has no revision, so only the file tells.
        .filter(|copy| copy.revision == 0 || copy.revision > chosen.state.revision)
        .max_by_key(|copy| copy.revision);
    let Some(copy) = newest else { return Ok(chosen) };
    let base = listed.iter().find(|backup| backup.name == copy.taken_after);
    let may_continue = match (&chosen.file, base) {
        (Some(file), Some(base)) => base.member == file.member && base.history() == file.history(),
        (Some(_), None) => true,
        (None, _) => copy.is_of_present_store,
    };
    if may_continue {
        let Candidate { backup, state, lines, .. } =
            open(&copy, &chosen, request, service, reader)?;
        if state.revision <= chosen.state.revision {
            return Ok(chosen);
        }
        let mut newer = backup.expect("a file has a backup");
        let bootstrap =
            |state: &Checked| with_progress(|progress| state.backup.bootstrap(progress));
        let continues = match &chosen.backup {
            Some(older) if base.is_none() => bootstrap(older)? == bootstrap(&newer)?,
            _ => true,
        };
        if continues {
            // The owner may have chosen a key since the backup.
            if copy.name.ends_with(".age") {
                let carried = &newer.backup.attachments;
                chosen.encryption = encryption::of_backup(carried, true, &reader.identities);
            }
            if let Some(older) = &chosen.backup {
                newer.backup.attachments = older.backup.attachments.clone();
            }
            return Ok(Candidate {
                backup: Some(newer),
                rolls_forward: false,
                k3s_copy: Some(copy.dir),
                state,
                lines,
                ..chosen
            });
        }
    }
    let dir = shell_word(&copy.dir);
    chosen.lines.push(format!("Not chosen: {dir}, which does not continue this state"));
    chosen.lines.push(format!("  To restore it instead: sudo bramble restore {dir}"));
    Ok(chosen)
}

/// The places that may have a snapshot, besides this card's `server/db`: the named one, and the
/// directory that k3s had on the old card, which may be on a disk.
fn places(chosen: &Candidate, request: &RestoreArgs) -> Vec<PathBuf> {
    let named = request.source().filter(|text| !Destination::is_url(text));
    let carried = chosen.backup.as_ref().map(|state| Description::of(&state.backup.attachments));
    let recorded = carried.and_then(|carried| Some(carried.settings()?.server_dir()));
    named.map(lossless::path).into_iter().chain(recorded).collect()
}

/// Reads and checks `copy`. The error names the command that restores `chosen` without it.
fn open(
    copy: &K3sCopy,
    chosen: &Candidate,
    request: &RestoreArgs,
    service: &Service,
    reader: &Reader,
) -> Result<Candidate> {
    let timeline =
        Timeline { destination: Destination::Directory(copy.dir.clone()), chains: Vec::new() };
    Candidate::file(&timeline, &copy.name, None, &Present::Found(Store::Missing), service, reader)
        .map_err(|error| {
            let command = match chosen.backup {
                Some(_) => format!("{} --at {}", request.command(), chosen.state.revision),
                None => format!("sudo bramble restore {}", shell_word(&service.config.data_dir)),
            };
            error
                .remedy(format!("That file may have the newest state. To do without it: {command}"))
        })
}
