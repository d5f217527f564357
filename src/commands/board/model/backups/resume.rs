//! Continues the backups of a lost card on its successor.

use std::path::{Path, PathBuf};

use bramble_core::backup::{BackupFile, Destination};
use bramble_core::escape::shell_word;

use super::change::Change;
use super::{installed_destination, settings};
use crate::board::machine::access::check_can_enter;
use crate::board::machine::disks;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::model::description::BackupTarget;
use crate::board::model::service::Service;
use crate::board::model::service::encryption::Encryption;
use crate::terminal::{CommandError, Plan, Result, failure};

const HOW_TO_SET_UP: &str = "So that they outlive the card, name a mounted disk or a bucket, as in: sudo bramble backup /mnt/usb";

/// The place of the backups of a board that has joined a cluster.
pub enum Place {
    /// The operator has chosen this destination on the board, or turned backups off.
    Settled(Option<Destination>),
    Found {
        destination: Destination,
        /// Whether the newest backup of this board there is known to be encrypted.
        is_encrypted: bool,
    },
    /// Another board's backups go to this directory, and this board has no disk there.
    Unmounted(PathBuf),
    Unknown,
}

impl Place {
    /// Prefers the bucket of a `peer`, then a disk with backups under this board's names,
    /// `members`, and then the peer's directory.
    pub fn find(service: &Service, members: &[String], peer: Option<Destination>) -> Result<Place> {
        if !service.has_default_backups() && !settings::is_first_trial() {
            return Ok(Place::Settled(installed_destination(service)));
        }
        Ok(match (peer, find_on_disks(members)?) {
            (Some(destination @ Destination::Bucket(_)), _) => {
                Place::Found { destination, is_encrypted: false }
            }
            (_, Some((dir, backup))) => Place::Found {
                destination: Destination::Directory(dir),
                is_encrypted: backup.is_encrypted,
            },
            (Some(Destination::Directory(dir)), None)
                if Mounts::current()?.disk_holding(&dir).is_none() =>
            {
                Place::Unmounted(dir)
            }
            (Some(destination), None) => Place::Found { destination, is_encrypted: false },
            (None, None) => Place::Unknown,
        })
    }

    /// The destination that may have the board's earlier backups. The error is a clause with its
    /// remedy.
    pub fn destination(&self) -> Result<Option<&Destination>, String> {
        match self {
            Place::Settled(destination) => Ok(destination.as_ref()),
            Place::Found { destination, .. } => Ok(Some(destination)),
            Place::Unmounted(dir) => {
                Err(format!("no disk is mounted for {}. Mount its backup disk", dir.display()))
            }
            Place::Unknown => Ok(None),
        }
    }
}

/// The effect of a restore on the scheduled backups.
pub enum Resumption {
    /// The operator has already chosen a destination, or turned backups off.
    Settled,
    Possible(Box<Change>),
    /// The backups stay on the card, for this reason, if there was a destination to resume.
    Impossible(Option<CommandError>),
}

impl Resumption {
    /// Plans to continue after a backup in a destination. `recorded` is the target that it
    /// describes.
    pub fn plan(
        service: &Service,
        earlier: Option<(&Destination, &BackupFile)>,
        encryption: &Encryption,
        recorded: &BackupTarget,
    ) -> Resumption {
        // The trial of an interrupted run would end with the next reboot.
        if !service.has_default_backups() && !settings::is_first_trial() {
            return Resumption::Settled;
        }
        let Some((destination, backup)) = earlier else {
            return Resumption::Impossible(
                recorded
                    .destination
                    .as_ref()
                    .map(|place| failure(format!("they used to go to {place}"))),
            );
        };
        let members = vec![service.config.name.clone(), backup.member.clone()];
        match encryption
            .recipients()
            .and_then(|recipients| Change::to(service, destination.clone(), recipients, members))
        {
            Ok(Change { destination: Some(Destination::Directory(dir)), .. })
                if dir == Path::new(DEFAULT_BACKUP_DIR) =>
            {
                Resumption::Impossible(None)
            }
            Ok(change) => Resumption::Possible(Box::new(change)),
            Err(error) => Resumption::Impossible(Some(error)),
        }
    }

    /// Plans to send the backups to the place that had k3s's snapshots.
    pub fn after_snapshots(service: &Service, destination: Destination) -> Resumption {
        let encryption = service.encryption();
        let access = if let Destination::Directory(dir) = &destination {
            check_can_enter(dir)
        } else {
            Ok(())
        };
        match access.and_then(|()| {
            Change::to(
                service,
                destination,
                encryption.recipients()?,
                vec![service.config.name.clone()],
            )
        }) {
            Ok(change) => Resumption::Possible(Box::new(change)),
            Err(error) => Resumption::Impossible(Some(error)),
        }
    }

    /// Plans the backups of a board that has joined a cluster. `members` are the names that it has
    /// had.
    pub fn at(
        place: Place,
        service: &Service,
        members: Vec<String>,
        encryption: &Encryption,
    ) -> Resumption {
        let refused = |why: String| Resumption::Impossible(Some(failure(why)));
        let destination = match place {
            Place::Settled(_) => return Resumption::Settled,
            Place::Found { destination, is_encrypted: true } if *encryption == Encryption::Off => {
                return refused(format!(
                    "those in {destination} were encrypted, so they need --recipient"
                ));
            }
            Place::Found { destination, .. } => destination,
            Place::Unmounted(dir) => {
                return refused(format!(
                    "the other board's go to {}, where this one has no disk",
                    dir.display()
                ));
            }
            Place::Unknown if members.len() > 1 => {
                return refused(format!("no mounted disk has backups of {}", members[0]));
            }
            Place::Unknown => return Resumption::Settled,
        };
        match encryption
            .recipients()
            .and_then(|recipients| Change::to(service, destination, recipients, members))
        {
            Ok(change) => Resumption::Possible(Box::new(change)),
            Err(error) => Resumption::Impossible(Some(error)),
        }
    }

    /// Says what [`Resumption::apply`] would do.
    pub fn describe(&self, plan: &mut Plan) {
        if let Resumption::Possible(change) = self
            && let Some(destination) = &change.destination
        {
            plan.say(format!("Backups will resume to {destination}. If this is only a rehearsal, add --no-resume."));
        }
    }

    /// Changes the settings of the running service, or says what the backups need. The restore has
    /// succeeded either way.
    pub fn apply(self, service: &Service) {
        match self {
            Resumption::Settled => {}
            Resumption::Impossible(why) => report_not_resumed(why),
            Resumption::Possible(change) => {
                let outcome = change.plan(service).and_then(|plan| match plan.risks.first() {
                    Some(risk) => Err(failure(risk.clone())),
                    None => change.apply(service, &plan),
                });
                outcome.unwrap_or_else(|error| report_not_resumed(Some(error)));
            }
        }
    }
}

/// Finds the earlier backups of `member` on the mounted disks, and makes the next start continue
/// them. Otherwise prints what they need. It restarts nothing.
pub fn resume_on_new_card(service: &Service, member: &str, encryption: &Encryption) {
    if service.has_default_backups()
        && let Err(why) = resume_found(service, member, encryption)
    {
        report_not_resumed(Some(why));
    }
}

fn resume_found(service: &Service, member: &str, encryption: &Encryption) -> Result<()> {
    let newest = find_on_disks(&[member.to_owned()])?;
    let (dir, backup) =
        newest.ok_or_else(|| failure(format!("no mounted disk has backups of {member}")))?;
    let recipients = encryption.recipients()?;
    let word = shell_word(&dir);
    if backup.is_encrypted && recipients.is_empty() {
        println_escaped!(
            "The earlier backups are encrypted. To resume them, add your public key to: sudo bramble backup {word} --recipient"
        );
        return Ok(());
    }
    Change::to(service, Destination::Directory(dir), recipients, vec![member.to_owned()])?
        .write()?;
    println_escaped!("Backups resume to {word}, which has the earlier ones of {member}.");
    Ok(())
}

/// The newest backup of one of `members` on the mounted disks, with its directory.
fn find_on_disks(members: &[String]) -> Result<Option<(PathBuf, BackupFile)>> {
    disks::newest_backup(|backup| members.iter().any(|member| backup.is_of(member)))
}

fn report_not_resumed(why: Option<CommandError>) {
    let why = why.map(|why| format!(": {why}")).unwrap_or_default();
    println_escaped!("Backups stay on this card{why}.");
    println_lossy!("{HOW_TO_SET_UP}");
}
