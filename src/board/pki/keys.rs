//! The lists of a cluster's issued and revoked keys.
//!
//! A renewal keeps the key, so a lost card may hold certificates of which no record is left. Revoking the key covers them
//! all. Both lists only grow.

use std::path::Path;

use super::certificates::fingerprints;
use crate::board::folder::{self, REVOKED};
use crate::net::tls::key_list::KeyList;
use crate::terminal::Exit;

/// Reads a list. It is empty if the file does not exist, as in the directories of release 0.2.0.
pub fn read(path: &Path) -> Result<KeyList, Exit> {
    let Some(text) = folder::read_if_exists(path)? else { return Ok(KeyList::default()) };
    KeyList::parse(&text).map_err(|why| Exit::error(format!("cannot use {}: {why}. Put a good copy back", path.display())))
}

/// Adds `keys` to the list at `path`, which it creates if necessary. Returns how many of them are new to it.
pub fn extend(path: &Path, keys: &KeyList) -> Result<usize, Exit> {
    let known = read(path)?;
    let known_count = known.0.len();
    let mut all = keys.clone();
    all.0.extend(known.0);
    folder::write(path, &all.to_text())?;
    Ok(all.0.len() - known_count)
}

/// Adds the revoked keys of the folder `source` to those of `target`. Returns how many of them are new to it.
pub fn merge_revoked(source: &Path, target: &Path) -> Result<usize, Exit> {
    extend(&target.join(REVOKED), &read(&source.join(REVOKED))?)
}

/// Fails if a key in the folder `dir` is revoked there or in `installed`.
pub fn check_not_revoked(dir: &Path, installed: &Path) -> Result<(), Exit> {
    let own = fingerprints(dir)?;
    for path in [dir.join(REVOKED), installed.join(REVOKED)] {
        let revoked = read(&path)?;
        if own.iter().any(|key| revoked.contains(key)) {
            return Err(Exit::error(format!(
                "the keys in {} are revoked by {}: install the folder that `bramble cluster revoke` has written instead",
                dir.display(),
                path.display()
            )));
        }
    }
    Ok(())
}
