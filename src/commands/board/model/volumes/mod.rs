//! This board's local volumes, and their copies in restic's repository. restic does all the copying.
//!
//! ```text
//! claims.rs      reads the store's PersistentVolumes
//! host_paths.rs  finds the other directories that Pods write to
//! tree.rs        measures a volume's files, and tells whether they have changed
//! repository.rs  finds the repository, and the user who may write there
//! settings.rs    reads `restic.env`
//! program.rs     whether a usable restic is installed
//! copies.rs      the tags of a copy, and the list of a repository's copies
//! selection.rs   which copies belong to a volume, without I/O
//! retention.rs   which copies expire, without I/O
//! awaited.rs     the record that volumes await their files
//! saved.rs       the record of what the repository has
//! coverage.rs    compares the volumes with that record
//! timer.rs       whether the nightly job is on, and works
//! ```
//!
//! A volume is the directory of a PersistentVolume that is below k3s's storage directory, or that
//! k3s's provisioner has created elsewhere. Each other directory there is a volume without a claim.
//! A copy is a snapshot of one volume.

pub mod awaited;
pub mod claims;
pub mod copies;
pub mod coverage;
mod host_paths;
pub mod program;
pub mod repository;
pub mod retention;
pub mod saved;
pub mod selection;
pub mod settings;
pub mod timer;
pub mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::{fmt, fs, io};

use serde::{Deserialize, Serialize};
use walkdir::WalkDir;

use super::k3s::installation::host_name;
use super::k3s::{K3sRecord, Role, Settings, carried_files, storage};
use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::model::board::Board;
use crate::terminal::{Result, failure};
use awaited::Awaited;
use claims::Claim;
use repository::Repository;

/// These two are in k3s's directory, so that the backups carry them to a new card.
pub const PASSWORD: &str = bramble_core::backup::VOLUMES_PASSWORD;
pub const SETTINGS: &str = "/etc/rancher/k3s/restic.env";
/// The command that brings the files back.
pub const RESTORE: &str = "sudo bramble restore --volumes";
/// The directory, beside a volume, in which that is filled before it gets its name.
pub const STAGING: &str = ".bramble-partial";
/// This is in the name of a copy that is restored beside its volume, which the job does not save.
pub const BESIDE: &str = ".bramble-copy-";
/// The entries that a directory has without having files.
pub const NO_FILES: [&str; 2] = [STAGING, "lost+found"];
/// The kubelet's own directory, and that of its images.
const KUBELET_DIRS: [&str; 2] = ["/var/lib/kubelet", "/var/lib/rancher/k3s/agent"];
/// k3s's kubelet evicts Pods once less than this part of such a disk is free.
const EVICTION_PERCENT: u64 = 5;
/// The suffix that k3s gives the Node's name under `with-node-id`.
const NODE_ID: &str = "/etc/rancher/node/id";

/// One directory that is saved as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Its path below the storage directory, or else its absolute path.
    pub name: String,
    pub persistent_volume: Option<String>,
    /// `NAMESPACE/NAME`.
    pub claim: Option<String>,
    /// These two are as in [`Claim`]. A copy does not record them.
    #[serde(skip)]
    pub is_provisioned: bool,
    #[serde(skip)]
    pub is_released: bool,
}

impl Volume {
    pub fn unclaimed(name: &str) -> Volume {
        Volume { name: name.to_owned(), ..Volume::default() }
    }

    /// Whether `name` is that of its claim, its PersistentVolume or its directory.
    pub fn is_named(&self, name: &str) -> bool {
        let names = [self.claim.as_ref(), self.persistent_volume.as_ref(), Some(&self.name)];
        // An agent knows no claims, but the provisioner ends a directory's name with its claim.
        let has_claim_in_name = |(namespace, claim)| {
            self.name.starts_with("pvc-") && self.name.ends_with(&format!("_{namespace}_{claim}"))
        };
        names.into_iter().flatten().any(|known| known == name)
            || self.claim.is_none() && name.split_once('/').is_some_and(has_claim_in_name)
    }
}

/// The name by which the owner knows it.
impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.claim.as_ref().unwrap_or(&self.name))
    }
}

/// Volumes by their names.
pub type VolumeSet = BTreeMap<String, Volume>;

/// The place of a board's volumes, and the names by which its snapshots are known.
#[derive(Clone, Debug, Default)]
pub struct Volumes {
    /// The storage directory, as k3s's settings and the PersistentVolumes name it.
    pub named_dir: PathBuf,
    /// The same without links, because restic would save a link and not its target.
    pub dir: PathBuf,
    /// The name of the Node. Unlike the host's name, it outlasts the card.
    pub node: String,
    /// That name with the suffix of `with-node-id`.
    pub node_with_id: Option<String>,
    /// The host names under which releases before 0.9.0 may have saved the volumes.
    pub hosts: Vec<String>,
    /// The paths under which they may have.
    pub former_dirs: Vec<PathBuf>,
    /// The directories of the store, its backups and the repository, which are never saved.
    pub excluded: Vec<PathBuf>,
}

impl Volumes {
    /// Until k3s is installed, its flags are those of the record that has come with the store.
    pub fn of(board: &Board) -> Result<Volumes> {
        let service = board.service()?;
        let k3s = board.k3s()?;
        let record = K3sRecord::find(&carried_files(service));
        let mut hosts = vec![host_name()];
        hosts.extend(record.as_ref().and_then(|record| record.host_name.clone()));
        hosts.extend(Awaited::read().and_then(|awaited| awaited.host));
        let recorded = match &record {
            _ if k3s.role == Role::Agent && k3s.unit.is_none() => k3s.agent_settings(),
            Some(record) if k3s.unit.is_none() => Some(record.settings_here()?),
            _ => None,
        };
        let settings = recorded.as_ref().unwrap_or(&k3s.settings);
        let backups = service.variable("ETCD_BACKUP_DIR").map(Path::new);
        let own = backups.into_iter().chain([&*service.config.data_dir]);
        let mut excluded = Vec::from_iter(own.map(Path::to_owned));
        excluded.extend(Repository::unverified(service).iter().flat_map(Repository::own_dirs));
        let mut volumes = Volumes { hosts, excluded, ..Volumes::at(settings, record.as_ref()) };
        // The server's settings place an agent's volumes. Its own `data-dir` matters only if they agree.
        let is_server = record.is_some() || matches!(k3s.role, Role::Server(_));
        let is_unused = !volumes.dir.exists() && volumes.check_is_mounted("").is_ok();
        if !is_server && is_unused && settings.get(storage::VOLUMES_SETTING).is_none() {
            volumes.named_dir = storage::default_volumes_dir();
            volumes.dir = storage::resolve(&volumes.named_dir);
        }
        Ok(volumes)
    }

    /// The volumes of a k3s with these `settings`, whose earlier card has the `record`.
    pub fn at(settings: &Settings, record: Option<&K3sRecord>) -> Volumes {
        let named_dir = storage::volumes_dir(settings);
        let dir = storage::resolve(&named_dir);
        let links = record.iter().flat_map(|record| &record.links);
        let linked = links
            .filter_map(|(link, target)| Some(target.join(named_dir.strip_prefix(link).ok()?)));
        let node = settings.node_name(&host_name());
        let id = if settings.is_on("with-node-id") { folder::read(NODE_ID).ok() } else { None };
        Volumes {
            node_with_id: id.map(|id| format!("{node}-{}", id.trim())),
            node,
            hosts: Vec::new(),
            former_dirs: linked.chain([named_dir.clone(), dir.clone()]).collect(),
            excluded: Vec::new(),
            named_dir,
            dir,
        }
    }

    /// The same place, for the volumes of the board `node`.
    pub fn of_other_node(self, node: &str) -> Volumes {
        Volumes { node: node.to_lowercase(), node_with_id: None, hosts: Vec::new(), ..self }
    }

    /// The name that labels new copies. Unlike `node`, no other board of the cluster has it.
    pub fn full_name(&self) -> &str {
        self.node_with_id.as_ref().unwrap_or(&self.node)
    }

    /// The directory of the volume `name`, without links.
    pub fn path(&self, name: &str) -> PathBuf {
        storage::resolve(&self.dir.join(name))
    }

    /// The volumes that the `claims` have on this board, whether their directories exist or not.
    /// Of several PersistentVolumes with one directory, a bound one stands for all.
    pub fn claimed(&self, claims: &[Claim]) -> VolumeSet {
        let mut volumes = Vec::from_iter(claims.iter().filter_map(|claim| claim.volume(self)));
        volumes.sort_by_key(|volume| !volume.is_released);
        volumes.into_iter().map(|volume| (volume.name.clone(), volume)).collect()
    }

    /// The volumes that may exist: the `claimed` ones, the other directories beside those, and each
    /// parent of a nested volume that has files of its own. Fails if a directory cannot be listed.
    pub fn present(&self, claimed: &VolumeSet) -> io::Result<VolumeSet> {
        let mut present = claimed.clone();
        present.retain(|name, _| self.may_be_dir(name));
        let parents = parents(claimed);
        for parent in &parents {
            let entries = match fs::read_dir(self.dir.join(parent)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                let path = parent.join(entry.file_name());
                let name = path.to_string_lossy();
                if parents.contains(&path) || !self.is_volume(&name) {
                    continue;
                }
                // A link within the storage directory is only another name for a volume.
                let is_alias = entry.file_type()?.is_symlink() && entry.path().exists() && {
                    let target = self.path(&name);
                    target.starts_with(&self.dir)
                        || self.dir.starts_with(&target)
                        || self.excluded.contains(&target)
                };
                let volume = if self.may_be_dir(&name) { &path } else { parent }.to_string_lossy();
                if !is_alias && self.is_volume(&volume) {
                    present.entry(volume.to_string()).or_insert_with(|| Volume::unclaimed(&volume));
                }
            }
        }
        Ok(present)
    }

    /// Whether `name` leads to a directory, or else a read error or a missing disk hides what it is.
    fn may_be_dir(&self, name: &str) -> bool {
        match self.dir.join(name).metadata() {
            Ok(entry) => entry.is_dir(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.check_is_mounted(name).is_err()
            }
            Err(error) => error.kind() != io::ErrorKind::NotADirectory,
        }
    }

    /// Whether `name`, which may come from a snapshot, can be that of a volume.
    pub fn is_volume(&self, name: &str) -> bool {
        let path = Path::new(name);
        let is_plain = |part| matches!(part, Component::Normal(_) | Component::RootDir);
        let is_special = |last: &str| NO_FILES.contains(&last) || last.contains(BESIDE);
        path.components().all(is_plain)
            && path.file_name().is_some_and(|last| !is_special(&last.to_string_lossy()))
            && !self.excluded.contains(&self.dir.join(path))
    }

    /// Whether the volume `name` is anything but a missing or an empty directory.
    pub fn has_files(&self, name: &str) -> bool {
        has_files(&self.dir.join(name))
    }

    /// Whether the volume `name` has files that can be all of its own. A disk that is mounted within it
    /// may have outlived the rest.
    pub fn has_survived(&self, name: &str) -> bool {
        let path = self.path(name);
        let is_within = |point: &PathBuf| point.starts_with(&path) && *point != path;
        let has_inner_disk = Mounts::current()
            .is_ok_and(|mounts| mounts.0.iter().any(|mount| is_within(&mount.point)));
        let mut entries = WalkDir::new(&path).same_file_system(true).into_iter().flatten();
        self.has_files(name)
            && (!has_inner_disk || entries.any(|entry| !entry.file_type().is_dir()))
    }

    /// Fails if the disk of the volume `name` is missing, which must not pass for an empty one. The
    /// empty name stands for the storage directory.
    pub fn check_is_mounted(&self, name: &str) -> Result<()> {
        let path = self.path(name);
        let absent = Mounts::absent()?;
        let unmounted = absent.iter().map(PathBuf::as_path).find(|point| path.starts_with(point));
        // A slash at the end would hide a link.
        let named = PathBuf::from_iter(self.named_dir.join(name).components());
        let dangling = || named.ancestors().find(|dir| dir.is_symlink() && !dir.exists());
        let Some(place) = unmounted.or_else(dangling) else { return Ok(()) };
        Err(failure(format!("the volumes are below {}, which is missing", place.display()))
            .hint("mount its disk"))
    }
}

/// Whether `path` is anything but a missing or an empty directory.
pub fn has_files(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| {
            !entry.is_ok_and(|entry| NO_FILES.iter().any(|name| entry.file_name() == *name))
        }),
        Err(error) => error.kind() != io::ErrorKind::NotFound || path.is_symlink(),
    }
}

/// Whether `path` is one of the two files that lead to the repository.
pub fn is_repository_file(path: &Path) -> bool {
    [PASSWORD, SETTINGS].iter().any(|known| path == Path::new(known))
}

/// Whether two paths, which need not exist, are on one file system.
pub fn shares_file_system(one: &Path, other: &Path) -> bool {
    let device = |path: &Path| folder::existing_part(path).metadata().map(|dir| dir.dev()).ok();
    device(one) == device(other)
}

/// The free bytes below which the kubelet evicts Pods, or 0 if it does not use the disk of `dir`.
pub fn eviction_threshold(dir: &Path) -> u64 {
    let is_kubelets = KUBELET_DIRS.iter().any(|other| shares_file_system(dir, Path::new(other)));
    if is_kubelets { disk_bytes(dir) / 100 * EVICTION_PERCENT } else { 0 }
}

/// The size of the file system of `dir`, or 0 if that is unknown.
pub fn disk_bytes(dir: &Path) -> u64 {
    rustix::fs::statvfs(folder::existing_part(dir)).map_or(0, |disk| disk.f_blocks * disk.f_frsize)
}

/// The storage directory, as the empty path, and the directories in it that only lead to `claimed`
/// volumes. A provisioner with a `pathPattern` creates such directories.
pub fn parents(claimed: &VolumeSet) -> BTreeSet<PathBuf> {
    let is_claimed = |path: &Path| claimed.contains_key(&*path.to_string_lossy());
    let nested = claimed.keys().map(Path::new).filter(|path| path.is_relative());
    let above = nested.flat_map(|path| path.ancestors().skip(1));
    let parents = above.filter(|path| !path.ancestors().any(is_claimed));
    parents.chain([Path::new("")]).map(Path::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_claims_are_volumes_of_their_own() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["shop/data/x", "shop/old", "other/x", "store", "lost+found", "a/inner/x"] {
            fs::create_dir_all(dir.path().join(name)).unwrap();
        }
        let excluded = vec![dir.path().join("store")];
        let volumes = Volumes { dir: dir.path().into(), excluded, ..Volumes::default() };
        let claimed = ["shop/data", "shop/missing", "a", "a/inner/x"];
        let claimed = claimed.map(|name| (name.into(), Volume::unclaimed(name))).into();
        let present = Vec::from_iter(volumes.present(&claimed).unwrap().into_keys());
        assert_eq!(present, ["a", "a/inner/x", "other", "shop/data", "shop/old"]);
        assert!(!["", "/", "../etc", "a/../../b"].iter().any(|name| volumes.is_volume(name)));
    }

    #[test]
    fn linked_and_unreachable_volumes_and_files_beside_nested_ones_are_listed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().canonicalize().unwrap().join("storage");
        for name in ["media/films", "../ssd"] {
            fs::create_dir_all(dir.join(name)).unwrap();
        }
        fs::write(dir.join("media/library.db"), "").unwrap();
        for (link, target) in [
            ("linked", "../ssd"),
            ("unplugged", "../usb"),
            ("alias", "media"),
            ("unreadable", "unreadable"),
        ] {
            std::os::unix::fs::symlink(target, dir.join(link)).unwrap();
        }
        let volumes = Volumes { named_dir: dir.clone(), dir, ..Volumes::default() };
        let claimed =
            ["media/films", "unreadable"].map(|name| (name.into(), Volume::unclaimed(name)));
        let present = Vec::from_iter(volumes.present(&claimed.into()).unwrap().into_keys());
        assert_eq!(present, ["linked", "media", "media/films", "unplugged", "unreadable"]);
    }

    #[test]
    fn bound_claim_stands_for_a_shared_directory() {
        let volumes = Volumes { named_dir: "/s".into(), ..Volumes::default() };
        let claim = |name: &str, is_released| Claim {
            name: name.into(),
            is_released,
            path: Some("/s/a".into()),
            ..Claim::default()
        };
        let claims = [claim("first", true), claim("bound", false), claim("last", true)];
        assert_eq!(volumes.claimed(&claims)["a"].to_string(), "bound");
    }
}
