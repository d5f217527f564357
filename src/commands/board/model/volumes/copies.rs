//! The tags of a volume's copy, and which of a repository's snapshots are this board's copies.
//!
//! # Format 2
//!
//! A snapshot has one volume's directory as its path, and `bramble@NODE` as its host. Release 0.9.0
//! would take one with the plain name of the node for a copy of all volumes, and expire it.
//!
//! | Tag | Meaning |
//! |---|---|
//! | `bramble-incomplete` | Each snapshot is taken with it, and keeps it after a read error or an interruption |
//! | `bramble-volumes` | It takes that tag's place if restic has read everything, and no file has changed meanwhile |
//! | `bramble-in-use` | It takes that place if files have changed during every attempt |
//! | `bramble-copy-2=NUMBER` | The sequence number. All copies of one run have the same, and each run in a repository has a higher one |
//! | `bramble-night=NUMBER` | Counts the runs that were the first of their date |
//! | `bramble-repaired=NUMBER` | The night of the repository's last repair, for as long as earlier copies lack what that has dropped |
//! | `bramble-name=PATH` | The directory, relative to the storage directory if it is below that |
//! | `bramble-pv=NAME`, `bramble-claim=NAMESPACE/NAME` | The PersistentVolume and its claim, if there was one |
//! | `bramble-bytes=NUMBER` | The space that the files took |
//! | `bramble-sparse=PATH` | One for each file with large holes |
//!
//! # Format 1
//!
//! Releases up to 0.9.0 saved the whole storage directory in one snapshot, with the node as its
//! host. Each of its directories counts as a copy. Their order follows from the dates, and their
//! numbers are zero or negative. 0.9.0 set the first two tags, and `bramble-awaits=NAME` for a volume
//! that lacked its files. Earlier releases set none.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use bramble_core::backup::format_time;
use bramble_core::go::format_bytes;
use bramble_core::host::system_time;
use bramble_core::time_text::span;
use jiff::Timestamp;
use jiff::civil::Date;
use serde::Deserialize;

use super::restic::{self, Restic};
use super::tree::Tree;
use super::{Volume, VolumeSet, Volumes, parents};
use crate::terminal::Result;

pub const COMPLETE: &str = "bramble-volumes";
pub const INCOMPLETE: &str = "bramble-incomplete";
pub const IN_USE: &str = "bramble-in-use";
const SEQUENCE: &str = "bramble-copy-2=";
const NIGHT: &str = "bramble-night=";
const REPAIRED: &str = "bramble-repaired=";
const NAME: &str = "bramble-name=";
const PERSISTENT_VOLUME: &str = "bramble-pv=";
const CLAIM: &str = "bramble-claim=";
const BYTES: &str = "bramble-bytes=";
const SPARSE: &str = "bramble-sparse=";
const AWAITS: &str = "bramble-awaits=";
const HOST_PREFIX: &str = "bramble@";
/// restic splits a tag at commas, and trims its white space.
const ESCAPES: [(&str, &str); 5] =
    [("%", "%25"), (",", "%2C"), (" ", "%20"), ("\t", "%09"), ("\n", "%0A")];
/// The job of release 0.7.0's guide has saved its own units too.
const GUIDES_UNITS: [&str; 2] =
    ["/etc/systemd/system/volume-backup.service", "/etc/systemd/system/volume-backup.timer"];

/// An entry of `restic snapshots --json`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Snapshot {
    id: String,
    /// RFC 3339, in the board's time zone.
    time: String,
    hostname: String,
    paths: Vec<PathBuf>,
    tags: Option<Vec<String>>,
}

/// One volume in one snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedCopy {
    /// The snapshot's id.
    pub id: String,
    pub volume: Volume,
    /// The volume's directory in the snapshot.
    pub path: PathBuf,
    pub quality: Quality,
    pub run: Run,
    /// These two are labels, because the clock may have been wrong.
    pub time: Timestamp,
    pub date: Date,
    /// `None` in format 1.
    pub bytes: Option<u64>,
    pub sparse_files: Vec<String>,
}

/// The place of one run of the job among the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Run {
    pub sequence: i64,
    pub night: i64,
    /// The night of the last repair. Unlike the job's record, this outlasts the card.
    pub repaired_in: Option<i64>,
}

/// From the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quality {
    /// A state that the volume has had.
    Complete,
    /// An earlier release has taken the snapshot, and has not recorded any read error.
    Unchecked,
    /// It has every file, but from different moments.
    InUse,
    #[default]
    Incomplete,
}

/// The parsed list of a repository's snapshots.
#[derive(Default)]
pub struct Catalog {
    /// This board's copies, from the newest.
    pub copies: Vec<SavedCopy>,
    /// The boards that have any.
    pub boards: BTreeSet<String>,
    /// Whether a snapshot is corrupt, which may hide a copy.
    pub has_unreadable: bool,
}

impl Catalog {
    /// `claimed` tells where format 1 has nested volumes.
    pub fn read(restic: &Restic, volumes: &Volumes, claimed: &VolumeSet) -> Result<Catalog> {
        let mut command = restic.command(&["snapshots", "--json", "--no-lock"]);
        let listing = restic::execute(&mut command, &|_| false)?;
        let has_unreadable = listing.says("load snapshot");
        let snapshots: Option<Vec<Snapshot>> = restic::parse(&listing.into_output("snapshots")?)?;
        let parents = parents(claimed);
        let list = |whole: &SavedCopy| {
            let dirs = Vec::from_iter(parents.iter().map(|parent| whole.path.join(parent)));
            let entries = restic.list(&whole.id, &dirs).ok()?.into_iter();
            let below = entries.filter(|entry| entry.kind == "dir" && !dirs.contains(&entry.path));
            Some(below.map(|entry| entry.path).collect())
        };
        let mut catalog = Catalog::of(&snapshots.unwrap_or_default(), volumes, &list);
        catalog.has_unreadable |= has_unreadable;
        Ok(catalog)
    }

    /// `list` returns the volumes' directories in a snapshot of format 1.
    fn of(
        snapshots: &[Snapshot],
        volumes: &Volumes,
        list: &dyn Fn(&SavedCopy) -> Option<Vec<PathBuf>>,
    ) -> Catalog {
        let mut catalog = Catalog {
            copies: snapshots.iter().filter_map(|snapshot| snapshot.as_copy(volumes)).collect(),
            boards: snapshots.iter().filter_map(Snapshot::board).map(str::to_owned).collect(),
            has_unreadable: false,
        };
        let with_whole = |snapshot| Some((Snapshot::as_whole(snapshot, volumes)?, snapshot));
        let mut wholes = Vec::from_iter(snapshots.iter().filter_map(with_whole));
        wholes.sort_by_key(|(whole, _)| Reverse(whole.time));
        for ((whole, snapshot), age) in wholes.iter().zip(0..) {
            let night = (whole.date - wholes[0].0.date).get_days().into();
            let paths = list(whole);
            catalog.has_unreadable |= paths.is_none();
            for path in paths.unwrap_or_default() {
                let Some(name) = path.strip_prefix(&whole.path).ok().and_then(Path::to_str) else {
                    continue;
                };
                let is_awaited =
                    snapshot.values(AWAITS).any(|top| Path::new(name).starts_with(top));
                catalog.copies.push(SavedCopy {
                    volume: Volume::unclaimed(name),
                    quality: if is_awaited { Quality::Incomplete } else { whole.quality },
                    run: Run { sequence: -age, night, repaired_in: None },
                    path,
                    ..whole.clone()
                });
            }
        }
        catalog.copies.retain(|copy| volumes.is_volume(&copy.volume.name));
        catalog
            .copies
            .sort_by_key(|copy| (Reverse(copy.run.sequence), copy.quality, Reverse(copy.time)));
        catalog
    }
}

impl Snapshot {
    fn has_tag(&self, wanted: &str) -> bool {
        self.tags.iter().flatten().any(|tag| tag == wanted)
    }

    /// The values of the tags that begin with `key`.
    fn values(&self, key: &str) -> impl Iterator<Item = String> {
        let unescape = |value: &str| {
            ESCAPES
                .iter()
                .rev()
                .fold(value.to_owned(), |text, (sign, code)| text.replace(code, sign))
        };
        self.tags.iter().flatten().filter_map(move |tag| tag.strip_prefix(key)).map(unescape)
    }

    /// The fields that both formats have.
    fn common_fields(&self) -> Option<SavedCopy> {
        let is_guides = |path: &&PathBuf| GUIDES_UNITS.iter().any(|unit| *path == Path::new(unit));
        let [path] = Vec::from_iter(self.paths.iter().filter(|path| !is_guides(path)))[..] else {
            return None;
        };
        let qualities = [
            (INCOMPLETE, Quality::Incomplete),
            (IN_USE, Quality::InUse),
            (COMPLETE, Quality::Complete),
        ];
        let quality = match qualities.iter().find(|(tag, _)| self.has_tag(tag)) {
            Some((_, quality)) => *quality,
            None if self.tags.as_ref().is_none_or(Vec::is_empty) => Quality::Unchecked,
            None => return None,
        };
        let copy = SavedCopy {
            id: self.id.clone(),
            path: path.clone(),
            quality,
            time: self.time.parse().ok()?,
            date: self.time.get(..10)?.parse().ok()?,
            ..SavedCopy::default()
        };
        let is_plain =
            path.is_absolute() && path.components().all(|part| part != Component::ParentDir);
        (is_plain && self.id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(copy)
    }

    /// The snapshot, if it has format 2 and is of the board with these `volumes`.
    fn as_copy(&self, volumes: &Volumes) -> Option<SavedCopy> {
        if self.hostname != host(volumes) {
            return None;
        }
        let number = |key| self.values(key).next()?.parse::<u32>().ok().map(i64::from);
        Some(SavedCopy {
            volume: Volume {
                name: self.values(NAME).next()?,
                persistent_volume: self.values(PERSISTENT_VOLUME).next(),
                claim: self.values(CLAIM).next(),
            },
            run: Run {
                sequence: number(SEQUENCE)?,
                night: number(NIGHT)?,
                repaired_in: number(REPAIRED),
            },
            bytes: self.values(BYTES).find_map(|bytes| bytes.parse().ok()),
            sparse_files: self.values(SPARSE).filter(|path| is_below(path)).collect(),
            ..self.common_fields()?
        })
    }

    /// The same for format 1. Its path is the storage directory.
    fn as_whole(&self, volumes: &Volumes) -> Option<SavedCopy> {
        let whole = self.common_fields()?;
        let host = self.hostname.to_lowercase();
        let is_own = match whole.quality {
            Quality::Unchecked => {
                (host == volumes.node || volumes.hosts.contains(&host))
                    && volumes.former_dirs.contains(&whole.path)
            }
            _ => host == volumes.node,
        };
        is_own.then_some(whole)
    }

    /// The name of the board, if the snapshot is one of Bramble's that has all its files.
    fn board(&self) -> Option<&str> {
        let board = self.hostname.trim_prefix(HOST_PREFIX);
        (self.has_tag(COMPLETE) || self.has_tag(IN_USE)).then_some(board)
    }
}

impl SavedCopy {
    /// Whether it has every file of its volume.
    pub fn is_whole(&self) -> bool {
        self.quality != Quality::Incomplete
    }

    /// Like [`SavedCopy::describe`], and its size if that is known.
    pub fn describe_for_plan(&self) -> String {
        let size = self.bytes.map(|bytes| format!(", with {}", format_bytes(bytes)));
        self.describe() + &size.unwrap_or_default()
    }

    /// Its number, time, age and any defect, as in `copy 3 of 2027-01-05T03:10:00Z, 9 h old`.
    pub fn describe(&self) -> String {
        let time = restic::to_system_time(self.time);
        let age = match system_time().duration_since(time) {
            Ok(age) => format!("{} old", span(age)),
            Err(_) => "dated ahead of this clock".to_owned(),
        };
        let defect = match self.quality {
            Quality::Complete => "",
            Quality::Unchecked => ", by a release that recorded no read errors",
            Quality::InUse => ", taken while in use",
            Quality::Incomplete => ", incomplete",
        };
        let number = self.run.sequence;
        let noun = if number > 0 { format!("copy {number}") } else { "the copy".to_owned() };
        format!("{noun} of {}, {age}{defect}", format_time(time))
    }
}

/// Whether `path` is relative, and stays within its directory.
fn is_below(path: &str) -> bool {
    Path::new(path).components().all(|part| matches!(part, Component::Normal(_)))
}

fn host(volumes: &Volumes) -> String {
    format!("{HOST_PREFIX}{}", volumes.node)
}

/// The flags of `restic backup` that label a new copy of `volume`, which has the files of `tree`.
pub fn labels(volumes: &Volumes, volume: &Volume, run: Run, tree: &Tree) -> Vec<String> {
    let mut tags = vec![
        (INCOMPLETE, String::new()),
        (SEQUENCE, run.sequence.to_string()),
        (NIGHT, run.night.to_string()),
        (NAME, volume.name.clone()),
        (BYTES, tree.bytes.to_string()),
    ];
    tags.extend(run.repaired_in.map(|night| (REPAIRED, night.to_string())));
    tags.extend(volume.persistent_volume.clone().map(|name| (PERSISTENT_VOLUME, name)));
    tags.extend(volume.claim.clone().map(|name| (CLAIM, name)));
    tags.extend(tree.sparse_files.iter().map(|path| (SPARSE, path.clone())));
    let escape =
        |value| ESCAPES.iter().fold(value, |text: String, (sign, code)| text.replace(sign, code));
    let flags = tags.into_iter().map(|(key, value)| format!("--tag={key}{}", escape(value)));
    flags.chain([format!("--host={}", host(volumes))]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(day: usize, host: &str, paths: &[&str], tags: &[&str]) -> Snapshot {
        Snapshot {
            id: day.to_string(),
            time: format!("2027-01-{day:02}T03:30:00.5+01:00"),
            hostname: host.into(),
            paths: paths.iter().map(PathBuf::from).collect(),
            tags: Some(tags.iter().map(ToString::to_string).collect()),
        }
    }

    fn pi() -> Volumes {
        let hosts = vec!["host".into()];
        Volumes { node: "pi".into(), hosts, former_dirs: vec!["/s".into()], ..Volumes::default() }
    }

    fn copies(snapshots: &[Snapshot]) -> Vec<SavedCopy> {
        Catalog::of(snapshots, &pi(), &|whole| Some(vec![whole.path.join("a, 1%")])).copies
    }

    #[test]
    fn only_tagged_snapshots_of_the_node_and_untagged_ones_of_its_path_are_its_own() {
        let own = [COMPLETE, "bramble-copy-2=1", "bramble-night=1", "bramble-name=a"];
        for (host, paths, tags, expected) in [
            ("bramble@pi", &["/s/a"][..], &own[..], Some(Quality::Complete)),
            ("bramble@pi2", &["/s/a"], &own, None),
            ("bramble@pi", &["/s/a"], &own[..3], None),
            ("bramble@pi", &["/s/a"], &[own[0], own[1], own[2], "bramble-name=../a"], None),
            ("pi", &["/moved"], &[COMPLETE, "mine"], Some(Quality::Complete)),
            ("pi", &["/s"], &[INCOMPLETE], Some(Quality::Incomplete)),
            ("pi", &["/s"], &[COMPLETE, "bramble-awaits=a%2C%201%25"], Some(Quality::Incomplete)),
            ("Host", &["/s/"], &[], Some(Quality::Unchecked)),
            ("pi", &[GUIDES_UNITS[0], "/s"], &[], Some(Quality::Unchecked)),
            ("host", &["/s"], &[COMPLETE], None),
            ("laptop", &["/s"], &[], None),
            ("pi", &["/s"], &["mine"], None),
            ("pi", &["/home"], &[], None),
            ("pi", &["/home", "/s"], &[], None),
            ("pi", &["/s/../etc"], &[COMPLETE], None),
        ] {
            let quality =
                copies(&[snapshot(1, host, paths, tags)]).first().map(|copy| copy.quality);
            assert_eq!(quality, expected, "{host} {paths:?} {tags:?}");
        }
    }

    #[test]
    fn labels_are_read_back_and_numbers_outrank_dates() {
        let volume = Volume {
            name: "a, 1%".into(),
            persistent_volume: Some("pvc-1".into()),
            claim: Some("shop/data".into()),
        };
        let tree = Tree { bytes: 7, sparse_files: vec!["vm/a b".into()], ..Tree::default() };
        let labelled = |day, sequence| {
            let flags =
                labels(&pi(), &volume, Run { sequence, night: 1, repaired_in: Some(1) }, &tree);
            let tags = Vec::from_iter(flags.iter().filter_map(|flag| flag.strip_prefix("--tag=")));
            snapshot(day, "bramble@pi", &["/s/a, 1%"], &tags)
        };
        let old = |day| snapshot(day, "pi", &["/s"], &[]);
        let all = copies(&[old(20), labelled(30, 1), old(23), labelled(2, 2)]);
        let order = all.iter().map(|copy| (&*copy.id, copy.run.sequence, copy.run.night));
        assert_eq!(
            Vec::from_iter(order),
            [("2", 2, 1), ("30", 1, 1), ("23", 0, 0), ("20", -1, -3)]
        );
        assert_eq!((&all[0].volume, all[0].bytes), (&volume, Some(7)));
        assert_eq!(all[0].run.repaired_in, Some(1));
        assert_eq!(all[0].sparse_files, tree.sparse_files);
    }
}
