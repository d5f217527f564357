//! Lists the copies in the repository.

use std::path::Path;

use bramble_core::pending_file::parent;

use super::restic::{self, Restic};
use crate::board::model::volumes::copies::{Catalog, SavedCopy, Snapshot, TREES};
use crate::board::model::volumes::repository::with_password_remedy;
use crate::board::model::volumes::{Volume, VolumeSet, Volumes, parents};
use crate::terminal::Result;

/// Reads all copies. `claimed` tells where format 1 has nested volumes.
pub fn read(restic: &Restic, volumes: &Volumes, claimed: &VolumeSet) -> Result<Catalog> {
    let mut command = restic.command(&["snapshots", "--json", "--no-lock"]);
    let listing = restic::execute(&mut command, &|_| false)?;
    let has_warned = !listing.messages.is_empty();
    let snapshots: Option<Vec<Snapshot>> = if listing.code == Some(1) && restic.is_reachable() {
        Some(load_intact(restic, &restic.ids("snapshots")?))
    } else {
        restic::parse(&listing.into_output("snapshots").map_err(with_password_remedy)?)?
    };
    let parents = parents(claimed);
    let list = |whole: &SavedCopy| {
        let dirs = Vec::from_iter(parents.iter().map(|parent| whole.path.join(parent)));
        let entries = restic.list(&whole.id, &dirs).ok()?.into_iter();
        let below = entries.filter(|entry| entry.kind == "dir" && !dirs.contains(&entry.path));
        Some(below.map(|entry| entry.path).collect())
    };
    let snapshots = snapshots.unwrap_or_default();
    let mut catalog = Catalog::of(&snapshots, volumes, &list);
    // Before 0.20, restic skips a snapshot that it cannot load, and succeeds.
    catalog.has_unreadable |= has_warned && restic.ids("snapshots")?.len() > snapshots.len();
    Ok(catalog)
}

fn load(restic: &Restic, ids: &[&str]) -> Result<Vec<Snapshot>> {
    restic::parse(&restic.run(&[&["snapshots", "--json", "--no-lock"], ids].concat())?)
}

/// Those of the snapshots `ids` that restic can load. Since 0.20, one corrupt file fails a whole list.
fn load_intact(restic: &Restic, ids: &[String]) -> Vec<Snapshot> {
    let (first, second) = ids.split_at(ids.len() / 2);
    let load_half = |half: &[String]| {
        load(restic, &Vec::from_iter(half.iter().map(String::as_str)))
            .unwrap_or_else(|_| if half.len() > 1 { load_intact(restic, half) } else { Vec::new() })
    };
    [first, second].into_iter().filter(|half| !half.is_empty()).flat_map(load_half).collect()
}

/// The tag that vouches for the present contents of the snapshots `ids`.
pub fn trees_tag(restic: &Restic, ids: &[&str]) -> Result<String> {
    let snapshots = load(restic, ids)?;
    Ok(format!("{TREES}{}", Vec::from_iter(snapshots.iter().map(Snapshot::short_tree)).join(".")))
}

/// The copies of the directory `name` within the `board`'s volumes without a claim. An agent knows
/// no claims, so it saves all volumes of a provisioner's `pathPattern` as their top directory.
pub fn within(
    copies: &[SavedCopy],
    name: &str,
    board: &str,
    restic: &Restic,
) -> Result<Vec<SavedCopy>> {
    let mut parts = Vec::new();
    for whole in copies.iter().filter(|copy| copy.board == board && copy.volume.claim.is_none()) {
        let Ok(part) = Path::new(name).strip_prefix(&whole.volume.name) else { continue };
        let path = whole.path.join(part);
        let entries = restic.list(&whole.id, &[parent(&path).to_owned()])?;
        if entries.iter().any(|entry| entry.kind == "dir" && entry.path == path) {
            let below = |paths: &[String]| {
                let relative =
                    paths.iter().filter_map(|path| Path::new(path).strip_prefix(part).ok());
                relative.map(|path| path.display().to_string()).collect()
            };
            parts.push(SavedCopy {
                volume: Volume::unclaimed(name),
                bytes: None,
                sparse_files: below(&whole.sparse_files),
                left_out: below(&whole.left_out),
                path,
                ..whole.clone()
            });
        }
    }
    Ok(parts)
}
