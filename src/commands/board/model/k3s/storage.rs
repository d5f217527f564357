//! Finds the disks that hold k3s's data and its local volumes, and the links that lead there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::pending_file::parent;

use super::config::Settings;
use super::files::DEFAULT_SERVER_DIR;
use crate::board::machine::mounts::Mounts;

/// The server's setting that moves the volumes of all nodes.
pub const VOLUMES_SETTING: &str = "default-local-storage-path";

/// The directory of the local volumes under k3s's default settings.
pub fn default_volumes_dir() -> PathBuf {
    Path::new(DEFAULT_SERVER_DIR).with_file_name("storage")
}

/// The directory of the local volumes, as the settings name it.
pub fn volumes_dir(settings: &Settings) -> PathBuf {
    let configured = settings.get(VOLUMES_SETTING);
    configured
        .map_or(settings.server_dir().with_file_name("storage"), |path| path.value.as_str().into())
}

/// The mount points that hold the data and the volumes.
pub fn mounts(settings: &Settings) -> BTreeSet<PathBuf> {
    let Ok(mounts) = Mounts::current() else { return BTreeSet::new() };
    places(settings)
        .iter()
        .filter_map(|dir| Some(mounts.holding(&resolve(dir))?.point.clone()))
        .collect()
}

/// The symbolic links on the way to them, each with its absolute target.
pub fn links(settings: &Settings) -> BTreeMap<PathBuf, PathBuf> {
    let link = |path: &Path| {
        Some((path.to_owned(), resolve(&parent(path).join(fs::read_link(path).ok()?))))
    };
    places(settings).iter().flat_map(|dir| dir.ancestors()).filter_map(link).collect()
}

/// Follows the links in the part of `path` that exists.
pub fn resolve(path: &Path) -> PathBuf {
    let within = |above: &Path| {
        Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?).components().collect())
    };
    path.ancestors().find_map(within).unwrap_or_else(|| path.to_owned())
}

fn places(settings: &Settings) -> [PathBuf; 2] {
    [settings.server_dir(), volumes_dir(settings)]
}
