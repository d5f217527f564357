//! This board's local volumes, and their copies in restic's repository. restic does all the copying.
//!
//! ```text
//! restic.rs     finds the repository, and runs restic
//! snapshots.rs  which snapshots are this board's, hold a volume's good copy, and expire, without I/O
//! claims.rs     reads the store's PersistentVolumes
//! awaited.rs    the record that a new card's volumes await their files
//! coverage.rs   compares the volumes with what is saved
//! timer.rs      whether the nightly job is on, and works
//! ```
//!
//! A volume is a directory directly below k3s's storage directory, and each snapshot holds all of
//! them.

pub mod awaited;
pub mod claims;
pub mod coverage;
pub mod restic;
pub mod snapshots;
pub mod timer;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use super::k3s::installation::host_name;
use super::k3s::{Installation, K3sRecord, Settings, carried_files, storage};
use super::service::Service;
use crate::board::machine::mounts::Mounts;
use crate::terminal::{Result, failure};
use awaited::Awaited;
use restic::Restic;
use snapshots::{SavedCopy, Snapshot};

/// These two are in k3s's directory, so that the backups carry them to a new card.
pub const PASSWORD: &str = "/etc/rancher/k3s/restic-password";
pub const SETTINGS: &str = "/etc/rancher/k3s/restic.env";
/// The command that brings the files back.
pub const RESTORE: &str = "sudo bramble restore --volumes";
/// The directory, among the volumes, in which a volume is filled before it gets its name.
pub const STAGING: &str = ".bramble-partial";

/// The place of a board's volumes, and the names by which its snapshots are known.
#[derive(Clone, Debug, Default)]
pub struct Volumes {
    /// The storage directory, as k3s's settings and the PersistentVolumes name it.
    pub named_dir: PathBuf,
    /// The same without links, because restic would save a link and not its target.
    pub dir: PathBuf,
    /// The name of the Node. Unlike the host's name, it outlasts the card.
    pub node: String,
    /// The host names under which releases before 0.9.0 may have saved the volumes.
    pub hosts: Vec<String>,
    /// The paths under which they may have.
    pub former_dirs: Vec<PathBuf>,
    /// The paths in the storage directory that are Bramble's own or the file system's.
    pub excluded: Vec<PathBuf>,
}

impl Volumes {
    /// Until k3s is installed, its flags are those of the record that has come with the store.
    pub fn of(k3s: &Installation, service: &Service) -> Result<Volumes> {
        let record = K3sRecord::find(&carried_files(service));
        let mut hosts = vec![host_name()];
        hosts.extend(record.as_ref().and_then(|record| record.host_name.clone()));
        hosts.extend(Awaited::read().and_then(|awaited| awaited.host));
        let recorded = match &record {
            Some(record) if k3s.unit.is_none() => Some(record.settings_here()?),
            _ => None,
        };
        let settings = recorded.as_ref().unwrap_or(&k3s.settings);
        let mut volumes = Volumes { hosts, ..Volumes::at(settings, record.as_ref()) };
        let backups = service.variable("ETCD_BACKUP_DIR").map(Path::new);
        let own = backups.into_iter().chain([&*service.config.data_dir]).map(Path::to_owned);
        volumes.excluded.extend(own.chain(Restic::local_repository(service)));
        Ok(volumes)
    }

    /// The volumes of a k3s with these `settings`, whose earlier card has the `record`.
    pub fn at(settings: &Settings, record: Option<&K3sRecord>) -> Volumes {
        let named_dir = storage::volumes_dir(settings);
        let dir = storage::resolve(&named_dir);
        let links = record.iter().flat_map(|record| &record.links);
        let linked = links
            .filter_map(|(link, target)| Some(target.join(named_dir.strip_prefix(link).ok()?)));
        Volumes {
            node: settings.node_name(&host_name()),
            hosts: Vec::new(),
            former_dirs: linked.chain([named_dir.clone(), dir.clone()]).collect(),
            excluded: vec![dir.join(STAGING), dir.join("lost+found")],
            named_dir,
            dir,
        }
    }

    /// The names of the volumes that exist. Fails if the directory cannot be read.
    pub fn list(&self) -> std::io::Result<BTreeSet<String>> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            entries => entries?.collect::<Result<_, _>>()?,
        };
        let dirs = entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let names = dirs.map(|entry| entry.file_name().to_string_lossy().into_owned());
        Ok(names.filter(|name| self.is_volume(name)).collect())
    }

    /// Whether `name`, which may come from a snapshot, can be that of a volume.
    pub fn is_volume(&self, name: &str) -> bool {
        let path = self.dir.join(name);
        path.file_name() == Some(name.as_ref()) && !self.excluded.contains(&path)
    }

    /// Whether the volume `name` is anything but a missing or an empty directory.
    pub fn has_files(&self, name: &str) -> bool {
        let path = self.dir.join(name);
        match fs::read_dir(&path) {
            _ if path.is_symlink() => true,
            Ok(mut entries) => entries.next().is_some(),
            Err(error) => error.kind() != std::io::ErrorKind::NotFound,
        }
    }

    /// The good copy of each volume that the newest complete snapshot knows, or that is `claimed`.
    pub fn copies(
        &self,
        restic: &Restic,
        snapshots: &[Snapshot],
        claimed: BTreeSet<String>,
    ) -> Result<BTreeMap<String, SavedCopy>> {
        let mut copies =
            snapshots::good_copies(snapshots, claimed, &|snapshot| restic.list(snapshot))?;
        copies.retain(|name, _| self.is_volume(name));
        Ok(copies)
    }

    /// Fails if a disk is missing, which must not pass for a board without volumes.
    pub fn check_are_mounted(&self) -> Result<()> {
        let current = Mounts::current()?;
        let configured = Mounts::configured()?;
        let mut points = configured.above(&self.dir).map(|mount| &*mount.point);
        let unmounted =
            points.find(|point| current.above(&self.dir).all(|mount| mount.point != *point));
        let dangling = || self.named_dir.ancestors().find(|dir| dir.is_symlink() && !dir.exists());
        let Some(place) = unmounted.or_else(dangling) else { return Ok(()) };
        Err(failure(format!("the volumes are below {}, which is missing", place.display()))
            .hint("mount its disk"))
    }
}
