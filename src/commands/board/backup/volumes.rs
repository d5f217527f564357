//! The job of `bramble-volumes.service`: has restic back the local volumes up.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bramble_core::ext::ConfigExt as _;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::VOLUMES_STATE;
use crate::board::machine::{access, folder};
use crate::board::model::backups::change::back_up;
use crate::board::model::backups::{carried, directory};
use crate::board::model::k3s::{Installation, Settings, storage};
use crate::board::model::service::Service;
use crate::board::model::volumes::{self, PASSWORD, REPOSITORY, SETTINGS};
use crate::terminal::{Result, failure};

/// Keeps a daily copy for a week, and a weekly one for a month.
const FORGET: [&str; 6] = ["forget", "--keep-daily", "7", "--keep-weekly", "4", "--prune"];

/// Creates the repository and its password if they are missing, saves the volumes, and removes the
/// expired copies.
pub fn back_up_volumes() -> Result<()> {
    access::check_is_root("only root can read the volumes")?;
    let service = Service::inspect()?;
    let settings = Installation::read()?.settings;
    // restic would save a link, and not its target.
    let dir = storage::resolve(&storage::volumes_dir(&settings));
    check_volumes_are_mounted(&dir, &settings)?;
    let restic = Restic { repository: repository(&service)?, password: Path::new(PASSWORD) };
    if !restic.password.exists() {
        create_password(&restic.repository)?;
        println_lossy!(
            "Created {PASSWORD}. Keep a copy away from this board, because nothing else opens the repository."
        );
        carried::refresh_or_warn(&service.config.dirs(), None);
        service.config.backups.iter().try_for_each(|_| back_up(&service))?;
    } else {
        restic.open_or_create(&format!("{PASSWORD} does not open it"))?;
    }
    if !volumes::has_entries(&dir) {
        println_escaped!("{} has no volumes to back up.", dir.display());
        return Ok(());
    }
    // A power cut leaves a lock.
    restic.run(&["unlock"])?;
    restic.run(&["backup", &dir.to_string_lossy()])?;
    restic.run(&FORGET)
}

/// A missing disk must not pass for a board without volumes.
fn check_volumes_are_mounted(dir: &Path, settings: &Settings) -> Result<()> {
    let current = Mounts::current()?;
    let configured = Mounts::configured()?;
    let unmounted = configured
        .above(dir)
        .map(|mount| mount.point.clone())
        .find(|point| current.above(dir).all(|mount| mount.point != *point));
    match unmounted
        .or_else(|| storage::links(settings).into_values().find(|target| !target.exists()))
    {
        Some(place) => {
            Err(failure(format!("the volumes are below {}, which is missing", place.display()))
                .hint("mount its disk"))
        }
        None => Ok(()),
    }
}

/// The unit has read the variable from the owner's settings.
fn repository(service: &Service) -> Result<OsString> {
    let Some(named) = std::env::var_os(REPOSITORY).filter(|named| !named.is_empty()) else {
        return Ok(volumes::default_repository(service)?.0.into());
    };
    if directory::is_unmounted(Path::new(&named), &Mounts::current()?) {
        return Err(failure(format!(
            "no disk is mounted for {}, which {SETTINGS} names",
            named.display()
        ))
        .hint("mount it"));
    }
    Ok(named)
}

/// A password becomes the board's only once it has created the repository. Until then, it is kept
/// aside for the next attempt.
fn create_password(repository: &OsString) -> Result<()> {
    let candidate = Path::new(VOLUMES_STATE).join("new-password");
    if !candidate.exists() {
        let mut secret = [0; 24];
        SystemRandom::new().fill(&mut secret).map_err(|_| failure("cannot generate a password"))?;
        folder::write_private(&candidate, &(BASE64_STANDARD.encode(secret) + "\n"))?;
    }
    let restic = Restic { repository: repository.clone(), password: &candidate };
    restic.open_or_create(&format!("put its password in {PASSWORD}"))?;
    folder::write_private(PASSWORD, &folder::read(&candidate)?)?;
    folder::remove(&candidate).map(drop)
}

/// A repository, with the file of its password.
struct Restic<'a> {
    repository: OsString,
    password: &'a Path,
}

impl Restic<'_> {
    /// restic refuses to overwrite a repository. `if_existing` ends the remedy for that case.
    fn open_or_create(&self, if_existing: &str) -> Result<()> {
        if succeeds(
            self.command(&["--no-lock", "cat", "config"])
                .stdout(Stdio::null())
                .stderr(Stdio::null()),
        )? {
            return Ok(());
        }
        self.run(&["init"])
            .map_err(|error| error.remedy(format!("If the repository exists, {if_existing}")))
    }

    fn run(&self, arguments: &[&str]) -> Result<()> {
        if succeeds(&mut self.command(arguments))? {
            Ok(())
        } else {
            Err(failure(format!("`restic {}` has failed", arguments[0])))
        }
    }

    /// The repository is in a variable, because a URL may have a password. A cache would wear the
    /// card.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("restic");
        command
            .env(REPOSITORY, &self.repository)
            .arg("--no-cache")
            .arg("--password-file")
            .arg(self.password);
        command.args(arguments).stdin(Stdio::null());
        command
    }
}

fn succeeds(restic: &mut Command) -> Result<bool> {
    let status = restic.status().map_err(|error| {
        failure(format!("cannot run restic: {error}")).hint("run `sudo apt install restic`")
    })?;
    Ok(status.success())
}
