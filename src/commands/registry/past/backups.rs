//! Finds the chains of backups that lead up to the running cluster.

use std::time::Duration;

use bramble_core::backup::{self, Ancestry, Answer, At, Selection, Timeline};
use bramble_core::host::system_time;

use super::super::View;
use crate::frontend::flags::CommandLine;
use crate::frontend::saved_state::{Named, print_warnings};
use crate::terminal::{CommandError, failure, misuse};

/// The scheduled backups that a command's flags name.
pub struct Backups {
    pub named: Named,
    pub timeline: Timeline,
    lacks_identity: bool,
}

impl Backups {
    /// Ignores `--at`.
    pub fn list(view: &View, line: &CommandLine) -> Result<Backups, CommandError> {
        let named = Named::new(
            view.backup.as_deref(),
            Selection { at: None, ..view.selection.clone() },
            line,
        )?;
        let backup::Source::Scheduled(destination) = &named.source else {
            return Err(misuse(
                "this command needs a directory or URL with scheduled backups. For a file, use `registry diff FILE`",
            ));
        };
        let timeline =
            Timeline::list(destination, named.selection.member.as_deref(), view.identities()?)?;
        let lacks_identity = view.identity_files.is_empty()
            && timeline.chains.iter().any(|chain| chain.full.is_encrypted);
        Ok(Backups { named, timeline, lacks_identity })
    }

    /// The chains of all members of the running cluster.
    pub fn ancestry(&self) -> Result<Ancestry<'_>, CommandError> {
        let Backups { named, timeline, .. } = self;
        let now = Selection {
            at: Some(At::Time(system_time() + Duration::from_secs(2))),
            ..named.selection.clone()
        };
        let running = timeline
            .choose_or_refuse(&named.selection, &named.requester)
            .or_else(|refusal| match timeline.choose(&named.selection, &named.requester) {
                // The running store's own history is meant, whatever else the destination has.
                Answer::Ambiguous(options) => {
                    options.into_iter().find(|option| option.is_of(&named.requester)).ok_or(refusal)
                }
                _ => Err(refusal),
            })
            .or_else(|_| timeline.choose_or_refuse(&now, &named.requester));
        // Without the key, the headers that tell which backups belong together are unreadable too.
        let hint = if self.lacks_identity {
            "they are encrypted, so add --identity FILE. Without it, "
        } else {
            ""
        };
        let running = running.map_err(|fault| {
            failure(format!("cannot read the backups in {}: {hint}{fault}", timeline.destination))
        })?;
        Ok(Ancestry::to(&running, &named.selection, &timeline.related_histories()))
    }

    /// The revision of the last saved state of `ancestry` before `at`, or 0.
    pub fn revision_before(&self, ancestry: &Ancestry<'_>, at: At) -> i64 {
        let starts = ancestry.histories.iter().filter_map(|history| {
            let then = Selection {
                member: Some(history.member().to_owned()),
                history: Some(history.number()),
                at: Some(at),
            };
            if let Answer::Chosen(start) = self.timeline.choose(&then, &self.named.requester) {
                Some(start)
            } else {
                None
            }
        });
        let Some(start) = starts.max_by_key(|start| start.end().revision) else { return 0 };
        print_warnings(&start.warnings);
        start.end().revision
    }
}
