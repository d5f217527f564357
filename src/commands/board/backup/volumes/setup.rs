//! The part of `backup DIR` that turns the volumes' job on.

use bramble_core::backup::Destination;
use bramble_core::go::format_bytes;
use bramble_core::plural::counted;

use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::model::k3s::Installation;
use crate::board::model::service::Service;
use crate::board::model::volumes::coverage::Saved;
use crate::board::model::volumes::repository::Repository;
use crate::board::model::volumes::timer::{self, Choice, FREEZE_NOTICE};
use crate::board::model::volumes::tree::Tree;
use crate::board::model::volumes::{Volumes, claims, restic};
use crate::board::operation::Agreement;
use crate::terminal::progress::with_elapsed;
use crate::terminal::{Plan, Result, failure};

/// The plan for the volumes' job, given a new destination of the store's backups.
pub struct VolumeSetup {
    choice: Choice,
    repository: Result<Repository>,
    has_restic: bool,
    /// The bytes of each volume.
    sizes: Vec<u64>,
}

impl VolumeSetup {
    /// `None` for the package's own directory, which is no place for the volumes' copies.
    pub fn inspect(service: &Service, destination: &Destination) -> Option<VolumeSetup> {
        let dir = match destination {
            Destination::Directory(dir) if dir.as_os_str() == DEFAULT_BACKUP_DIR => return None,
            Destination::Directory(dir) => Some(&**dir),
            Destination::Bucket(_) => None,
        };
        let choice = Choice::read();
        let sizes = if choice == Choice::Declined {
            None
        } else {
            with_elapsed("Measuring the volumes", || sizes(service))
        };
        Some(VolumeSetup {
            choice,
            repository: Repository::beside(dir),
            has_restic: restic::is_installed(),
            sizes: sizes.unwrap_or_default(),
        })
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
                if !self.has_restic {
                    plan.say(format!("For that, run: {}", restic::INSTALL));
                }
            }
            Err(_) if self.sizes.is_empty() => {}
            Err(error) => plan.say(format!("The volumes are not saved, because {error}.")),
        }
    }

    /// Enables the timer, and starts the first run.
    pub fn apply(&self, agreement: Agreement<'_>) -> Result<()> {
        let (Ok(repository), Choice::On | Choice::Open) = (&self.repository, self.choice) else {
            return Ok(());
        };
        // The status cannot tell that a share has been emptied.
        if repository.is_missing() {
            Saved::disown()?;
        }
        timer::turn_on()?;
        timer::start_run()?;
        if self.sizes.is_empty() {
            return Ok(());
        }
        if self.has_restic {
            println_lossy!(
                "The volumes are being saved. `sudo bramble status` counts those that are done."
            );
        } else {
            let remedy =
                format!("Run: {} && sudo systemctl start bramble-volumes", restic::INSTALL);
            agreement.leave_undone(
                failure("the volumes are not saved, because restic is missing").remedy(remedy),
            );
        }
        Ok(())
    }
}

fn sizes(service: &Service) -> Option<Vec<u64>> {
    let volumes = Volumes::of(&Installation::read().ok()?, service).ok()?;
    let claimed = volumes.claimed(&claims::read(service).unwrap_or_default());
    let size = |name: String| Tree::scan(&volumes.path(&name), &volumes.excluded).bytes;
    Some(volumes.present(&claimed).ok()?.into_keys().map(size).collect())
}
