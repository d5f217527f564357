//! Reads a part of the repository back, and repairs a local one.
//!
//! The name of each of restic's files is the SHA-256 hash of its contents, so a local repository is
//! read directly. For a remote one, `restic check` tells by its exit code only that there is damage.
//!
//! restic never writes a blob again while its index has that. A repair therefore takes the damaged
//! packs out of the repository, and the run that follows reads every file. The packs stay in the
//! directory `damaged`. Earlier copies then lack what no volume still has, until they expire.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bramble_core::error::Fault;
use serde::{Deserialize, Serialize};

use crate::board::model::volumes::repository::content_id;
use crate::board::steps::volumes::restic::{self, ID_DIGITS, Restic};
use crate::terminal::Result;

/// The most parts of a repository, of which each night reads one. Their number is a power of two,
/// so that a pack keeps its turn when that changes.
const MAX_PARTS: usize = 32;
/// A small repository has fewer parts, with at least this many packs each. A full pack has 16 MiB.
const MIN_PACKS_PER_PART: usize = 16;
/// The nights after a repair by which the earlier copies have expired.
const NIGHTS_TO_EXPIRE: i64 = 36;
/// The first version of restic that can salvage the intact blobs of a pack.
const MIN_RESTIC_FOR_REPAIR: (u32, u32) = (0, 17);
/// The part that is the whole repository.
const WHOLE: &str = "1/1";

/// The findings of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// The part that was read, as in `3/32`. The next check reads it again.
    part: String,
    /// The ids of the damaged packs, as far as they are known.
    packs: BTreeSet<String>,
}

pub enum Health {
    Intact,
    /// Only copies from before the last repair lack something.
    Repaired,
    Damaged(Damage),
}

/// Checks the repository's structure, and reads this `night`'s part, or that with the `last` damage.
pub fn check(
    restic: &Restic,
    night: i64,
    last: Option<&Damage>,
    repaired_in: Option<i64>,
) -> Result<Health> {
    let repository = &restic.repository;
    let all = restic.ids("packs")?;
    let part = last.map_or_else(|| part_of(night, all.len()), |last| last.part.clone());
    let damage = |packs| Health::Damaged(Damage { part: part.clone(), packs });
    let Some(dir) = repository.dir() else {
        // The unit's cache is new in each run. The owner's would hide damage to the files that it has,
        // so restic makes a temporary one there.
        let cache = match repository.variables.get(restic::CACHE) {
            Some(dir) => format!("--cache-dir={dir}"),
            None => "--with-cache".to_owned(),
        };
        let is_intact = passes(restic, &["check", &cache, "--read-data-subset", &part])?;
        return Ok(if is_intact { Health::Intact } else { damage(BTreeSet::new()) });
    };
    let damaged_packs = |part: &str| -> BTreeSet<String> {
        let ids = all.iter().filter(|id| is_in_part(id, part));
        repository.access(|| ids.filter(|id| is_damaged(&pack_path(dir, id))).cloned().collect())
    };
    let packs = damaged_packs(&part);
    if !packs.is_empty() || !repository.access(|| damaged_metadata(dir)).is_empty() {
        return Ok(damage(packs));
    }
    if repaired_in.is_some_and(|then| night - then < NIGHTS_TO_EXPIRE) {
        if restic.run(&["check"]).is_ok() {
            return Ok(Health::Intact);
        }
        println_lossy!(
            "Such errors are expected until the copies from before the last repair expire."
        );
        return Ok(Health::Repaired);
    }
    // A directory may be in a damaged pack of another part.
    Ok(if passes(restic, &["check"])? { Health::Intact } else { damage(damaged_packs(WHOLE)) })
}

/// Whether one of restic's checks finds no error. Fails if it cannot look.
fn passes(restic: &Restic, arguments: &[&str]) -> Result<bool> {
    let finished = restic.run_locking(arguments)?;
    if finished.code == Some(1) && restic.is_reachable() {
        return Ok(false);
    }
    finished.into_output("check").map(|_| true)
}

fn part_of(night: i64, packs: usize) -> String {
    let parts = 1 << (packs / MIN_PACKS_PER_PART).clamp(1, MAX_PARTS).ilog2();
    format!("{}/{parts}", night.rem_euclid(parts) + 1)
}

/// As in restic's `--read-data-subset`, the first byte of a pack's `id` selects its part.
fn is_in_part(id: &str, part: &str) -> bool {
    let compare = || {
        let (number, parts) = part.split_once('/')?;
        let first = u8::from_str_radix(id.get(..2)?, 16).ok()?;
        Some(first.checked_rem(parts.parse().ok()?)? + 1 == number.parse::<u8>().ok()?)
    };
    compare().unwrap_or(true)
}

fn pack_path(dir: &Path, id: &str) -> PathBuf {
    dir.join("data").join(id.get(..2).unwrap_or_default()).join(id)
}

/// The damaged snapshots and indexes of the repository in `dir`.
fn damaged_metadata(dir: &Path) -> Vec<PathBuf> {
    let list = |kind| fs::read_dir(dir.join(kind)).into_iter().flatten().flatten();
    let files = list("snapshots").chain(list("index")).map(|entry| entry.path());
    files.filter(|file| is_damaged(file)).collect()
}

/// Whether one of the repository's files cannot be read, or has another hash than its name.
fn is_damaged(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default();
    let is_damaged = match fs::read(file) {
        Ok(bytes) => name.len() == ID_DIGITS && name != content_id(&bytes).as_str(),
        Err(error) => ![ErrorKind::NotFound, ErrorKind::PermissionDenied].contains(&error.kind()),
    };
    if is_damaged {
        println_escaped!("{} is damaged.", file.display());
    }
    is_damaged
}

/// Takes the damaged files out of the local repository in `dir`, and the missing ones out of its index.
pub fn repair(restic: &Restic, dir: &Path, damage: Option<&Damage>) -> Result<()> {
    let repository = &restic.repository;
    let aside = dir.join("damaged");
    let failed = |error| Fault::io("move damaged files to", &aside, &error);
    let move_aside =
        |file: &PathBuf| fs::rename(file, aside.join(file.file_name().unwrap_or_default()));
    let mut salvageable = Vec::new();
    repository.access(|| {
        fs::create_dir_all(&aside).map_err(failed)?;
        let mut files = damaged_metadata(dir);
        for id in damage.iter().flat_map(|damage| &damage.packs) {
            let file = pack_path(dir, id);
            // restic would retry an unreadable sector for a quarter of an hour, and then fail.
            if restic.version >= MIN_RESTIC_FOR_REPAIR && fs::read(&file).is_ok() {
                salvageable.push(id);
            } else if is_damaged(&file) {
                files.push(file);
            }
        }
        files.iter().try_for_each(move_aside).map_err(failed)
    })?;
    let reindex: &[&str] = if restic.version >= MIN_RESTIC_FOR_REPAIR {
        &["repair", "index"]
    } else {
        &["rebuild-index"]
    };
    restic.run_locking(reindex)?.into_output("repair")?;
    if salvageable.is_empty() {
        return Ok(());
    }
    // restic first saves each pack in its working directory, and overwrites none.
    let mut salvage = || {
        let kept = repository.access(|| tempfile::TempDir::with_prefix_in("packs-", &aside));
        let mut command = restic.command(&["repair", "packs"]);
        command.args(&salvageable).current_dir(kept.map_err(failed)?.keep());
        repository.access(|| restic::execute(&mut command, &|_| false))
    };
    restic.despite_locks(&mut salvage)?.into_output("repair").map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_repository_is_read_each_night_and_a_large_one_in_32() {
        let parts = |packs| BTreeSet::from_iter((1..=32).map(|night| part_of(night, packs)));
        assert_eq!(parts(31), [WHOLE.to_owned()].into());
        assert_eq!([parts(70).len(), parts(100_000).len()], [4, 32]);
        for id in (0..=u8::MAX).map(|first| format!("{first:02x}00")) {
            assert_eq!(parts(100_000).iter().filter(|part| is_in_part(&id, part)).count(), 1);
        }
    }

    #[test]
    fn file_is_damaged_if_it_is_unreadable_or_its_hash_is_not_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(content_id(b"pack"));
        assert!(!is_damaged(&file));
        for (contents, expected) in [("pack", false), ("pick", true)] {
            fs::write(&file, contents).unwrap();
            assert_eq!(is_damaged(&file), expected);
        }
        assert!(is_damaged(dir.path()));
    }
}
