//! The part of `backup DIR` that turns the volumes' job on.

use std::path::Path;

use bramble_core::backup::Destination;
use bramble_core::go::format_bytes;
use bramble_core::host::free_bytes;
use bramble_core::plural::counted;

use crate::board::machine::folder;
use crate::board::model::backups::plan::is_default_dir;
use crate::board::model::board::Board;
use crate::board::model::service::Service;
use crate::board::model::volumes::awaited::{self, Awaited};
use crate::board::model::volumes::program as restic_program;
use crate::board::model::volumes::repository::Repository;
use crate::board::model::volumes::saved::Saved;
use crate::board::model::volumes::timer::{self, Choice, FREEZE_NOTICE};
use crate::board::model::volumes::tree::{MARKERS, Tree};
use crate::board::model::volumes::{PASSWORD, Volumes, claims};
use crate::board::operation::Agreement;
use crate::terminal::progress::with_elapsed;
use crate::terminal::{Plan, Result, failure};

/// The plan for the volumes' job, given a new destination of the store's backups.
pub struct VolumeSetup {
    choice: Choice,
    repository: Result<Repository>,
    /// The repository that has the copies so far, if that is another one.
    earlier: Option<Repository>,
    version: Result<(u32, u32)>,
    volumes: Option<Volumes>,
    /// The bytes of each volume.
    sizes: Vec<u64>,
}

impl VolumeSetup {
    /// `None` for the package's own directory, which is no place for the volumes' copies.
    pub fn inspect(board: &Board, destination: &Destination) -> Option<VolumeSetup> {
        let service = board.service().ok()?;
        if is_default_dir(destination) {
            return None;
        }
        let choice = Choice::read();
        let volumes = Volumes::of(board).ok();
        let sizes = match &volumes {
            Some(volumes) if choice != Choice::Declined => {
                with_elapsed("Measuring the volumes", || sizes(volumes, board))
            }
            _ => None,
        };
        let repository = Repository::beside(Some(destination));
        let has_copies =
            volumes.as_ref().and_then(Saved::read).is_some_and(|saved| !saved.copies.is_empty());
        let is_other = |earlier: &Repository| {
            repository.as_ref().is_ok_and(|new| new.label() != earlier.label())
        };
        let earlier =
            if has_copies { Repository::unverified(service).ok().filter(is_other) } else { None };
        let sizes = sizes.unwrap_or_default();
        Some(VolumeSetup {
            choice,
            repository,
            earlier,
            version: restic_program::version(),
            volumes,
            sizes,
        })
    }

    /// Fails if volumes await files that only the present repository has. Their new ones would pass
    /// for those in the next repository.
    pub fn check_none_is_awaited(&self, service: &Service) -> Result<()> {
        let (Some(_), Ok(new)) = (Awaited::read(), &self.repository) else { return Ok(()) };
        match Repository::of(service) {
            Ok(present) if present.label() != new.label() && !present.is_missing() => {
                Err(failure(format!("the volumes await their files from {}", present.label()))
                    .remedy(format!(
                        "First run `{}`, or give that up with `sudo rm {}`",
                        awaited::command(),
                        Awaited::path().display()
                    )))
            }
            _ => Ok(()),
        }
    }

    pub fn describe(&self, plan: &mut Plan) {
        let size = match self.sizes.len() {
            0 => "k3s's volumes, once there are any,".to_owned(),
            count => format!(
                "{}, with {},",
                counted(count, "volume"),
                format_bytes(self.sizes.iter().sum())
            ),
        };
        match &self.repository {
            _ if self.choice == Choice::Declined => {
                plan.say(
                    "The volumes are not saved, because you have turned bramble-volumes.timer off.",
                );
            }
            Ok(repository) => {
                plan.say(format!(
                    "restic saves {size} to {}, now and every night. {FREEZE_NOTICE}",
                    repository.label()
                ));
                if let Err(error) = &self.version {
                    plan.say(format!("However, {error}."));
                }
                plan.lines.extend(self.lack_of_space(repository));
                if let Some(earlier) = &self.earlier {
                    plan.say(format!(
                        "The earlier copies stay where they are. To restore one, run: {}",
                        earlier.restore_command()
                    ));
                }
            }
            Err(_) if self.sizes.is_empty() => {}
            Err(error) => plan.say(format!("The volumes are not saved, because {error}.")),
        }
    }

    /// The warning if the volumes exceed the free space of a new `repository`.
    fn lack_of_space(&self, repository: &Repository) -> Option<String> {
        let free = free_bytes(&folder::existing_part(repository.dir()?)).ok()?;
        let spare = free.saturating_sub(super::RESERVED_BYTES);
        (repository.is_missing() && self.sizes.iter().sum::<u64>() > spare).then(|| format!(
            "Warning: the volumes may not fit, because that disk has room for only {}. To leave a directory out, create {} in it.",
            format_bytes(spare),
            MARKERS[0]
        ))
    }

    /// Enables the timer, and starts the first run.
    pub fn apply(&self, agreement: Agreement<'_>) -> Result<()> {
        if self.choice == Choice::Declined {
            return Ok(());
        }
        if let Ok(repository) = &self.repository {
            // The status cannot tell that a share has been emptied.
            if let Some(volumes) = &self.volumes
                && repository.is_missing()
            {
                Saved::update(volumes, |saved| saved.repository = Some(String::new()))?;
            }
            timer::turn_on()?;
            timer::start_run()?;
        }
        match self.repository.as_ref().and(self.version.as_ref()) {
            _ if self.sizes.is_empty() => {}
            Ok(_) => println_lossy!(
                "The volumes are being saved. `sudo bramble status` counts those that are done."
            ),
            Err(error) => {
                agreement.leave_undone(error.clone().within("the volumes are not saved, because"))
            }
        }
        Ok(())
    }
}

/// Keeps the present repository in use once the backups no longer lead to it. The job records it too,
/// but may not have run yet on this card.
pub fn keep_repository(service: &Service) {
    if let Ok(repository) = Repository::of(service)
        && Path::new(PASSWORD).exists()
        && !repository.is_missing()
    {
        // A full card must not keep the owner from turning the backups off. The job then fails.
        _ = repository.remember();
    }
}

fn sizes(volumes: &Volumes, board: &Board) -> Option<Vec<u64>> {
    let claimed = volumes.claimed(&claims::read(board).unwrap_or_default());
    let size = |name: String| Tree::scan(&volumes.path(&name), &volumes.excluded, None).bytes;
    Some(volumes.present(&claimed).ok()?.into_keys().map(size).collect())
}
