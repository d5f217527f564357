//! Refuses a state if a better one may be saved elsewhere: in a destination to which the backups have
//! moved, or in an earlier card's store on a disk.

use std::path::Path;

use bramble_core::backup::{Answer, At, BackupFile, Requester, Timeline};

use super::arguments::RestoreArgs;
use super::facts::RestoreFacts;
use super::histories::Histories;
use crate::board::model::backups::readable_destination;
use crate::board::model::saved_states::{self, Place, SavedState};
use crate::board::model::service::Service;
use crate::terminal::Result;
use crate::terminal::progress::with_elapsed;

/// The state that a restore would write.
pub struct Chosen<'a> {
    pub revision: i64,
    /// The scheduled backup that it comes from or continues.
    pub file: Option<&'a BackupFile>,
    /// The directory of k3s's snapshot, if that has the state.
    pub k3s_copy: Option<&'a Path>,
}

/// Checks a state that was chosen from `timeline`.
pub fn check_chosen(
    Chosen { revision, file, k3s_copy }: Chosen<'_>,
    timeline: &Timeline,
    request: &RestoreArgs,
    facts: &RestoreFacts,
    service: &Service,
) -> Result<()> {
    let mut others = Vec::new();
    if facts.is_new_card() && !request.names_state() {
        let read = || saved_states::read_stores(&service.config.data_dir);
        others = with_elapsed("Reading the disks", read)?;
    }
    if let Some(file) = file {
        others.extend(backups_after(timeline, file, request));
    }
    let anyway = match k3s_copy {
        Some(dir) => request_for(dir, request),
        None => RestoreArgs { at: Some(At::Revision(revision).into()), ..request.clone() },
    };
    check(revision, others, request, &anyway)
}

/// Checks the present store or its salvage, which has won against the backups of `histories`.
pub fn check_present(
    histories: Histories<'_>,
    request: &RestoreArgs,
    service: &Service,
) -> Result<()> {
    let Histories { timeline, present, .. } = histories;
    // An intact store that has made the move has itself written the later backups.
    if present.is_intact() && !readable_destination(service).is_same(&timeline.destination) {
        return Ok(());
    }
    let Some((contents, file)) = present.contents().zip(histories.requester().written) else {
        return Ok(());
    };
    let anyway = request_for(&service.config.data_dir, request);
    check(contents.revision, backups_after(timeline, &file, request), request, &anyway)
}

fn check(
    revision: i64,
    others: Vec<SavedState>,
    request: &RestoreArgs,
    anyway: &RestoreArgs,
) -> Result<()> {
    let instead = |place: &Place| match place {
        Place::Store(_) => format!("run `{}`", place.command()),
        Place::Backups { location, .. } => {
            // Each destination numbers its own histories.
            let moved =
                RestoreArgs { source: vec![location.clone()], history: None, ..request.clone() };
            format!("run `{}`", moved.command())
        }
    };
    saved_states::check_is_furthest(
        revision,
        others,
        instead,
        &format!("run `{}`", anyway.command()),
    )
}

/// The destinations to which the history of `file` has moved before the requested state.
fn backups_after(timeline: &Timeline, file: &BackupFile, request: &RestoreArgs) -> Vec<SavedState> {
    match timeline.choose(&request.selecting(file).to_selection(), &Requester::default()) {
        Answer::Chosen(choice) => saved_states::backups_after(&timeline.destination, &choice),
        // A clock has jumped, and the owner has chosen one of the saved revisions.
        Answer::Ambiguous(_) | Answer::None(_) => Vec::new(),
    }
}

/// The same `request` for a directory with a single state.
fn request_for(dir: &Path, request: &RestoreArgs) -> RestoreArgs {
    RestoreArgs { source: vec![dir.display().to_string()], member: None, ..request.clone() }
}
