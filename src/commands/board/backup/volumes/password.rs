//! Creates the volumes' repository and its password, and has a backup carry that.

use std::fs;
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bramble_core::error::IoContext as _;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::board::machine::folder;
use crate::board::machine::paths::VOLUMES_STATE;
use crate::board::model::backups::installed_destination;
use crate::board::model::description::ServiceRecord;
use crate::board::model::k3s::carried_files;
use crate::board::model::service::Service;
use crate::board::model::service::encryption::CHOICES;
use crate::board::model::volumes::copies::Catalog;
use crate::board::model::volumes::saved::{Saved, carried_digest};
use crate::board::model::volumes::settings::VARIABLE;
use crate::board::model::volumes::{PASSWORD, SETTINGS, Volumes};
use crate::board::steps::backups::carried;
use crate::board::steps::backups::change::back_up;
use crate::board::steps::volumes::restic::{self, Restic};
use crate::terminal::{Result, failure};

/// Returns the result of `read`, after it has created whatever is missing.
pub fn open(
    restic: &Restic,
    service: &Service,
    read: &dyn Fn() -> Result<Catalog>,
) -> Result<Catalog> {
    if !restic.password.exists() {
        check_can_carry_password(service)?;
        create_password(restic)?;
        println_lossy!(
            "Created {PASSWORD}. Keep a copy away from this board, because nothing else opens the repository."
        );
    }
    if !restic.repository.is_missing() {
        let catalog = read();
        if catalog.is_ok() || restic.is_reachable() {
            return catalog;
        }
    }
    create(restic, &format!("{PASSWORD} does not open it")).map(|()| Catalog::default())
}

/// Makes sure that a backup has the password, `restic.env` and an agent's name as they are now. Returns their
/// [`carried_digest`], or `None` if no backup off this card can have them.
pub fn carry(service: &Service, volumes: &Volumes) -> Result<Option<String>> {
    let node = || ServiceRecord::find(&carried_files(service)).volumes_node;
    let earlier_node = node();
    carried::refresh_or_warn(&service.config.dirs(), None);
    let digest = carried_digest(service);
    let is_carried = Saved::read(volumes).is_some_and(|saved| saved.carried == digest);
    if digest.is_none() || is_carried && node() == earlier_node {
        return Ok(digest);
    }
    // A stopped member takes that backup when it starts. After `k3s leave`, it stays off.
    if !service.is_running() || check_can_carry_password(service).is_err() {
        return Ok(None);
    }
    back_up(service)?;
    Saved::update(volumes, |saved| saved.carried.clone_from(&digest))?;
    Ok(digest)
}

/// Fails if the backups may leave a new password out, so that only the card would have it.
fn check_can_carry_password(service: &Service) -> Result<()> {
    match installed_destination(service) {
        Some(place) if service.key_policy().is_undecided(&place) => Err(failure(format!(
            "cannot create {PASSWORD}, because backups would have to carry it to {place} unencrypted"
        ))
        .remedy(CHOICES)),
        _ => Ok(()),
    }
}

/// A password becomes the board's only once it has created the repository. Until then, it is kept
/// aside for the next attempt.
fn create_password(restic: &Restic) -> Result<()> {
    let mut restic = restic.clone();
    restic.password = Path::new(VOLUMES_STATE).join("new-password");
    if !restic.password.exists() {
        let mut secret = [0; 24];
        SystemRandom::new().fill(&mut secret).map_err(|_| failure("cannot generate a password"))?;
        folder::write_private(&restic.password, &(BASE64_STANDARD.encode(secret) + "\n"))?;
    }
    if !restic.is_reachable() {
        create(&restic, &format!("put its password in {PASSWORD}"))?;
    }
    // Another line end within the file would make it another password.
    let password = fs::read(&restic.password).at("read", &restic.password)?;
    folder::write_with_mode(Path::new(PASSWORD), &password, 0o600)?;
    folder::remove(&restic.password)
}

/// restic refuses to overwrite a repository. `if_existing` ends the remedy for that case.
fn create(restic: &Restic, if_existing: &str) -> Result<()> {
    let finished = restic::execute(&mut restic.command(&["init"]), &|_| false)?;
    let remedy = format!(
        "If the repository exists, {if_existing}. If root may not write there, allow that, as by NFS's no_root_squash, or set {VARIABLE} in {SETTINGS}"
    );
    finished.into_output("init").map(drop).map_err(|error| error.remedy(remedy))
}
