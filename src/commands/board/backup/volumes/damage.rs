//! Reads a part of the repository back, and repairs it.
//!
//! restic never writes a blob again while its index has that. A repair therefore takes the damaged
//! packs out of the repository, and the run that follows reads every file. The packs stay in the
//! directory `damaged`. Earlier copies then lack what no volume still has, until they expire.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use bramble_core::error::Fault;
use serde::{Deserialize, Serialize};

use super::ID_DIGITS;
use crate::board::machine::paths::VOLUMES_STATE;
use crate::board::model::volumes::repository::content_id;
use crate::board::model::volumes::restic::{self, Restic};
use crate::terminal::{Result, failure};

/// The most parts of a repository, of which each night reads one. Their number is a power of two,
/// so that a pack keeps its turn when that changes.
const MAX_PARTS: usize = 32;
/// A small repository has fewer parts, with at least this many packs each. A full pack has 16 MiB.
const MIN_PACKS_PER_PART: usize = 16;
/// The nights after a repair by which the earlier copies have expired.
const NIGHTS_TO_EXPIRE: i64 = 36;
/// The first version of restic that can salvage the intact blobs of a pack.
const HAS_REPAIR: (u32, u32) = (0, 17);
/// These begin restic's messages about a damaged pack, whose id follows.
const PACK_ERRORS: [&str; 3] = ["pack ", "Pack ID does not match, want ", "restic repair packs "];

/// The findings of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// The part that was read, as in `3/32`. The next check reads it again.
    part: String,
    /// The ids of the damaged packs. An index or a snapshot may be damaged too.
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
    let part = match last {
        Some(last) => last.part.clone(),
        None => part_of(night, list_packs(restic)?.lines().count()),
    };
    let Some(messages) = find_errors(restic, &part)? else { return Ok(Health::Intact) };
    let mut packs = damaged_packs(&messages);
    if packs.is_empty() {
        let is_recent = repaired_in.is_some_and(|then| night - then < NIGHTS_TO_EXPIRE);
        if is_recent && has_only_lost_blobs(&messages) {
            println_lossy!("Those errors concern only copies from before the last repair.");
            return Ok(Health::Repaired);
        }
        // A damaged directory's message does not name its pack.
        packs = damaged_packs(&find_errors(restic, "1/1")?.unwrap_or_default());
    }
    Ok(Health::Damaged(Damage { part, packs }))
}

/// The id of each pack, on a line of its own.
fn list_packs(restic: &Restic) -> Result<String> {
    restic.run(&["list", "packs", "--no-lock", "--quiet"])
}

fn part_of(night: i64, packs: usize) -> String {
    let parts = 1 << (packs / MIN_PACKS_PER_PART).clamp(1, MAX_PARTS).ilog2();
    format!("{}/{parts}", night.rem_euclid(parts) + 1)
}

/// restic's messages, if it finds errors in the structure or in `part`.
fn find_errors(restic: &Restic, part: &str) -> Result<Option<Vec<String>>> {
    restic.despite_locks(&|| {
        let mut command = restic.command(&["check", "--with-cache", "--read-data-subset", part]);
        let finished = restic::execute(&mut command, &|_| false)?;
        if finished.says("repository contains errors") || finished.says("LoadIndex returned errors")
        {
            return Ok(Some(finished.messages));
        }
        finished.into_output("check").map(|_| None)
    })
}

fn damaged_packs(messages: &[String]) -> BTreeSet<String> {
    let is_harmless =
        |line: &&String| line.contains("not referenced") || line.contains("several indexes");
    let errors = messages.iter().filter(|line| !is_harmless(line));
    let texts =
        errors.filter_map(|line| PACK_ERRORS.iter().find_map(|start| line.strip_prefix(start)));
    let ids = texts.flat_map(|text| {
        text.split(' ').map_while(|word| {
            let id = word.trim_end_matches([':', ',']);
            (id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
        })
    });
    ids.map(str::to_owned).collect()
}

/// restic indents the errors of each directory.
fn has_only_lost_blobs(messages: &[String]) -> bool {
    messages.iter().all(|line| match line.strip_prefix("  ") {
        Some(error) => error.contains(" not found in "),
        None => !line.to_lowercase().contains("load"),
    })
}

/// Takes the damaged files out of the repository.
pub fn repair(restic: &Restic, damage: &Damage) -> Result<()> {
    let repository = &restic.repository;
    let can_salvage = restic.version >= HAS_REPAIR;
    let aside = repository.dir().map_or(VOLUMES_STATE.into(), |dir| dir.join("damaged"));
    repository
        .access(|| fs::create_dir_all(&aside))
        .map_err(|error| Fault::io("create", &aside, &error))?;
    if let Some(dir) = repository.dir() {
        repository.access(|| -> Result<()> {
            let snapshots = fs::read_dir(dir.join("snapshots")).into_iter().flatten().flatten();
            let mut files = Vec::from_iter(snapshots.map(|entry| entry.path()));
            if !can_salvage {
                files
                    .extend(damage.packs.iter().map(|id| dir.join("data").join(&id[..2]).join(id)));
            }
            files.iter().try_for_each(|file| move_if_damaged(file, &aside))
        })?;
    } else if !can_salvage && !damage.packs.is_empty() {
        return Err(
            failure("that needs restic 0.17 or later").hint("install it, or use a new repository")
        );
    }
    let reindex: &[&str] = if can_salvage { &["repair", "index"] } else { &["rebuild-index"] };
    restic.despite_locks(&|| restic.run(reindex))?;
    if can_salvage {
        let existing = list_packs(restic)?;
        let packs = Vec::from_iter(existing.lines().filter(|id| damage.packs.contains(*id)));
        if !packs.is_empty() {
            // restic first saves each pack in its working directory, and overwrites none.
            let salvage = || {
                let kept = repository
                    .access(|| tempfile::TempDir::with_prefix_in("packs-", &aside))
                    .map_err(|error| Fault::io("create", &aside, &error))?
                    .keep();
                let mut command = restic.command(&["repair", "packs"]);
                command.args(&packs);
                repository
                    .access(|| restic::execute(command.current_dir(kept), &|_| false))?
                    .into_output("repair")
            };
            restic.despite_locks(&salvage)?;
        }
    }
    Ok(())
}

/// Moves one of the repository's files `aside`, unless it is missing or its hash is its name.
fn move_if_damaged(file: &Path, aside: &Path) -> Result<()> {
    let name = file.file_name().unwrap_or_default();
    let is_damaged = match fs::read(file) {
        Ok(bytes) => name.len() == ID_DIGITS && name != content_id(&bytes).as_str(),
        Err(error) => ![ErrorKind::NotFound, ErrorKind::PermissionDenied].contains(&error.kind()),
    };
    if is_damaged {
        fs::rename(file, aside.join(name)).map_err(|error| Fault::io("move", file, &error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_repository_is_read_each_night_and_a_large_one_in_32() {
        let parts = |packs| BTreeSet::from_iter((1..=32).map(|night| part_of(night, packs)));
        assert_eq!(parts(31), ["1/1".to_owned()].into());
        assert_eq!([parts(70).len(), parts(100_000).len()], [4, 32]);
    }

    #[test]
    fn only_errors_about_a_pack_name_one() {
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|digit| digit.repeat(ID_DIGITS));
        let lost = format!("  tree {d}: file \"load\" blob {d} not found in index");
        let messages = [
            format!("Pack ID does not match, want {a}, got {d}"),
            format!("pack {b} contains 2 errors: [blob {d}: decrypting]"),
            format!("restic repair packs {b} {c}"),
            format!("pack {d}: not referenced in any index"),
            lost.clone(),
        ];
        assert_eq!(damaged_packs(&messages), [a, b, c].into());
        assert!(has_only_lost_blobs(std::slice::from_ref(&lost)));
        assert!(!has_only_lost_blobs(&[lost, "error: failed to load snapshot".into()]));
    }
}
