//! The tags of a volume's copy, and which of a repository's snapshots are copies.
//!
//! # Format 2
//!
//! A snapshot has one volume's directory as its path, and `bramble@NODE` as its host. Release 0.9.0
//! would take one with the plain name of the node for a copy of all volumes, and expire it. The name
//! has the suffix of k3s's `with-node-id`, if that is on.
//!
//! | Tag | Meaning |
//! |---|---|
//! | `bramble-incomplete` | Each snapshot is taken with it, and keeps it after a read error or an interruption |
//! | `bramble-volumes` | It takes that tag's place if restic has read everything, and no file has changed meanwhile |
//! | `bramble-in-use` | It takes that place if files have changed during every attempt |
//! | `bramble-trees=ID.ID…` | Beside those two: the starts of the ids of some trees of the run, including its own. `restic repair snapshots` cuts files and keeps the tags, but changes the tree |
//! | `bramble-awaits=PATH` | Beside the first tag: the volume awaited its files, so these are not its own |
//! | `bramble-copy-2=NUMBER` | The sequence number. All copies of one run have the same, which is higher than that of any earlier copy of the board or its volumes, also in its earlier repositories |
//! | `bramble-night=NUMBER` | Counts the runs that were the first of their date |
//! | `bramble-repaired=NUMBER` | The night of the repository's last repair, for as long as earlier copies lack what that has dropped |
//! | `bramble-name=PATH` | The directory, relative to the storage directory if it is below that |
//! | `bramble-pv=NAME`, `bramble-claim=NAMESPACE/NAME` | The PersistentVolume and its claim, if there was one |
//! | `bramble-assumed` | The store did not confirm those two, so the volume may have moved to another board |
//! | `bramble-bytes=NUMBER` | The space that the files took |
//! | `bramble-sparse=PATH` | One for each file with large holes |
//! | `bramble-left-out=PATH` | One for each directory that was left out. The empty path is the volume. The twentieth counts the rest, if there are more |
//! | `bramble-deleted=PATH` | One for each volume that has copies, but that the run has seen to be gone |
//!
//! A value has `%`, commas and white space percent-encoded.
//!
//! # Format 1
//!
//! Releases up to 0.9.0 saved the whole storage directory in one snapshot, with the node as its
//! host. Each of its directories counts as a copy. Their order follows from the dates, and their
//! numbers are zero or negative. 0.9.0 set the first two tags, and `bramble-awaits`.
//! Earlier releases set none.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bramble_core::backup::format_time;
use bramble_core::go::format_bytes;
use bramble_core::host::system_time;
use bramble_core::time_text::span;
use jiff::Timestamp;
use jiff::civil::Date;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use super::{Volume, Volumes};

pub const COMPLETE: &str = "bramble-volumes";
pub const INCOMPLETE: &str = "bramble-incomplete";
pub const IN_USE: &str = "bramble-in-use";
const SEQUENCE: &str = "bramble-copy-2=";
const NIGHT: &str = "bramble-night=";
const REPAIRED: &str = "bramble-repaired=";
const NAME: &str = "bramble-name=";
const PERSISTENT_VOLUME: &str = "bramble-pv=";
const CLAIM: &str = "bramble-claim=";
const ASSUMED: &str = "bramble-assumed";
const BYTES: &str = "bramble-bytes=";
const SPARSE: &str = "bramble-sparse=";
const LEFT_OUT: &str = "bramble-left-out=";
const DELETED: &str = "bramble-deleted=";
const AWAITS: &str = "bramble-awaits=";
pub(crate) const TREES: &str = "bramble-trees=";
/// The digits of a tree's id that such a tag has.
const TREE_DIGITS: usize = 8;
const HOST_PREFIX: &str = "bramble@";
/// The job of release 0.7.0's guide has saved its own units too.
const GUIDES_UNITS: [&str; 2] =
    ["/etc/systemd/system/volume-backup.service", "/etc/systemd/system/volume-backup.timer"];

/// An entry of `restic snapshots --json`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Snapshot {
    id: String,
    /// RFC 3339, in the board's time zone.
    time: String,
    hostname: String,
    tree: String,
    paths: Vec<PathBuf>,
    tags: Option<Vec<String>>,
}

/// One volume in one snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedCopy {
    /// The snapshot's id.
    pub id: String,
    /// The name of the Node that has saved it.
    pub board: String,
    pub volume: Volume,
    /// Whether its PersistentVolume was taken from an earlier copy, because the store was off.
    #[serde(skip)]
    pub is_assumed: bool,
    /// The volume's directory in the snapshot.
    pub path: PathBuf,
    pub quality: Quality,
    pub run: Run,
    /// Since 1970. It and the date are labels, because the clock may have been wrong.
    pub time: Duration,
    #[serde(skip)]
    pub date: Date,
    /// `None` in format 1.
    pub bytes: Option<u64>,
    #[serde(skip)]
    pub sparse_files: Vec<String>,
    /// The relative paths of the directories that the owner has left out.
    pub left_out: Vec<String>,
    /// The names of the volumes that had been deleted before its run.
    #[serde(skip)]
    pub deleted: Vec<String>,
}

/// The place of one run of the job among the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub sequence: i64,
    pub night: i64,
    /// The night of the last repair. Unlike the job's record, this outlasts the card.
    pub repaired_in: Option<i64>,
}

/// From the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Quality {
    /// A state that the volume has had.
    Complete,
    /// An earlier release has taken the snapshot, and has not recorded any read error.
    Unchecked,
    /// It has every file, but from different moments.
    InUse,
    #[default]
    Incomplete,
    /// It has what an application has written while the volume awaited its files.
    Awaited,
}

/// The parsed list of a repository's snapshots.
#[derive(Default)]
pub(crate) struct Catalog {
    /// From the newest. They are all boards' copies in format 2, and this board's in format 1.
    pub copies: Vec<SavedCopy>,
    /// The boards that have any.
    pub boards: BTreeSet<String>,
    /// Whether a snapshot is corrupt, which may hide a copy.
    pub has_unreadable: bool,
}

impl Catalog {
    /// `list` returns the volumes' directories in a snapshot of format 1.
    pub fn of(
        snapshots: &[Snapshot],
        volumes: &Volumes,
        list: &dyn Fn(&SavedCopy) -> Option<Vec<PathBuf>>,
    ) -> Catalog {
        let mut catalog = Catalog {
            copies: snapshots.iter().filter_map(Snapshot::as_copy).collect(),
            boards: snapshots.iter().filter_map(Snapshot::board).map(str::to_owned).collect(),
            has_unreadable: false,
        };
        // Release 0.10.0 labelled its copies without the node's id.
        for copy in catalog.copies.iter_mut().filter(|copy| copy.board == volumes.full_name()) {
            copy.board.clone_from(&volumes.node);
        }
        if catalog.boards.remove(volumes.full_name()) {
            catalog.boards.insert(volumes.node.clone());
        }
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
                    board: volumes.node.clone(),
                    volume: Volume::unclaimed(name),
                    quality: if is_awaited { Quality::Awaited } else { whole.quality },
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
        let unescape = |value| percent_decode_str(value).decode_utf8_lossy().into_owned();
        self.tags.iter().flatten().filter_map(move |tag| tag.strip_prefix(key)).map(unescape)
    }

    pub fn short_tree(&self) -> &str {
        self.tree.get(..TREE_DIGITS).unwrap_or_default()
    }

    /// Whether its files have been changed since the job has marked it.
    fn is_rewritten(&self) -> bool {
        self.values(TREES).any(|trees| trees.split('.').all(|tree| tree != self.short_tree()))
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
            Some(_) if self.is_rewritten() => Quality::Incomplete,
            Some((_, quality)) => *quality,
            None if self.tags.as_ref().is_none_or(Vec::is_empty) => Quality::Unchecked,
            None => return None,
        };
        let copy = SavedCopy {
            id: self.id.clone(),
            path: path.clone(),
            quality,
            time: parse_time(&self.time)?,
            date: self.time.get(..10)?.parse().ok()?,
            ..SavedCopy::default()
        };
        let is_plain =
            path.is_absolute() && path.components().all(|part| part != Component::ParentDir);
        (is_plain && self.id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(copy)
    }

    /// The snapshot, if it has format 2.
    fn as_copy(&self) -> Option<SavedCopy> {
        let common = self.common_fields()?;
        let is_awaited = self.values(AWAITS).next().is_some();
        let number = |key| self.values(key).next()?.parse::<u32>().ok().map(i64::from);
        Some(SavedCopy {
            board: self.hostname.strip_prefix(HOST_PREFIX)?.to_owned(),
            quality: if is_awaited { Quality::Awaited } else { common.quality },
            volume: Volume {
                name: self.values(NAME).next()?,
                persistent_volume: self.values(PERSISTENT_VOLUME).next(),
                claim: self.values(CLAIM).next(),
                ..Volume::default()
            },
            is_assumed: self.has_tag(ASSUMED),
            run: Run {
                sequence: number(SEQUENCE)?,
                night: number(NIGHT)?,
                repaired_in: number(REPAIRED),
            },
            bytes: self.values(BYTES).find_map(|bytes| bytes.parse().ok()),
            sparse_files: self.values(SPARSE).filter(|path| is_below(path)).collect(),
            left_out: self.values(LEFT_OUT).collect(),
            deleted: self.values(DELETED).collect(),
            ..common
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
    /// Whether it is a state that its volume has had, as far as its release has recorded.
    pub(crate) fn is_complete(&self) -> bool {
        self.quality <= Quality::Unchecked
    }

    /// Whether the whole volume was left out.
    pub(crate) fn is_left_out(&self) -> bool {
        self.left_out == [""]
    }

    pub(crate) fn system_time(&self) -> SystemTime {
        UNIX_EPOCH + self.time
    }

    /// The value of `--at` that selects it. A time is rounded up to a second.
    pub(crate) fn selector(&self) -> String {
        match self.run.sequence {
            1.. => self.run.sequence.to_string(),
            _ => format_time(self.system_time() + Duration::from_secs(1)),
        }
    }

    /// Its number, time, age, any defect and its size, as in `copy 3 of 2027-01-05T03:10:00Z, 9 h old, with 2 MB`.
    pub(crate) fn describe(&self) -> String {
        let time = self.system_time();
        let age = match system_time().duration_since(time) {
            Ok(age) => format!("{} old", span(age)),
            Err(_) => "dated ahead of this clock".to_owned(),
        };
        let defect = match self.quality {
            Quality::Complete => "",
            Quality::Unchecked => ", by a release that recorded no read errors",
            Quality::InUse => ", taken while in use",
            Quality::Incomplete => ", incomplete",
            Quality::Awaited => ", taken while the volume awaited its files",
        };
        let number = self.run.sequence;
        let noun = if number > 0 { format!("copy {number}") } else { "the copy".to_owned() };
        let size = self.bytes.map(|bytes| format!(", with {}", format_bytes(bytes)));
        format!("{noun} of {}, {age}{defect}{}", format_time(time), size.unwrap_or_default())
    }

    /// The flags of `restic backup` that label it as a new, incomplete snapshot.
    #[must_use]
    pub fn labels(&self) -> Vec<String> {
        let SavedCopy { volume, run, .. } = self;
        let mut tags = vec![
            (INCOMPLETE, String::new()),
            (SEQUENCE, run.sequence.to_string()),
            (NIGHT, run.night.to_string()),
            (NAME, volume.name.clone()),
        ];
        tags.extend((self.quality == Quality::Awaited).then(|| (AWAITS, volume.name.clone())));
        tags.extend(self.bytes.map(|bytes| (BYTES, bytes.to_string())));
        tags.extend(run.repaired_in.map(|night| (REPAIRED, night.to_string())));
        tags.extend(volume.persistent_volume.clone().map(|name| (PERSISTENT_VOLUME, name)));
        tags.extend(volume.claim.clone().map(|name| (CLAIM, name)));
        tags.extend(self.is_assumed.then(|| (ASSUMED, String::new())));
        tags.extend(self.sparse_files.iter().map(|path| (SPARSE, path.clone())));
        tags.extend(self.left_out.iter().map(|path| (LEFT_OUT, path.clone())));
        tags.extend(self.deleted.iter().map(|name| (DELETED, name.clone())));
        let flags = tags.into_iter().map(|(key, value)| format!("--tag={key}{}", escape(&value)));
        flags.chain([format!("--host={HOST_PREFIX}{}", self.board)]).collect()
    }
}

/// One of restic's times, since 1970. An earlier one counts as that year's start.
pub(crate) fn parse_time(text: &str) -> Option<Duration> {
    Some(text.parse::<Timestamp>().ok()?.as_duration().try_into().unwrap_or_default())
}

/// restic splits a tag at commas, and trims its white space.
fn escape(value: &str) -> String {
    let mut escaped = String::new();
    for sign in value.chars() {
        if sign.is_whitespace() || ['%', ',', '\0'].contains(&sign) {
            escaped.extend(utf8_percent_encode(sign.encode_utf8(&mut [0; 4]), NON_ALPHANUMERIC));
        } else {
            escaped.push(sign);
        }
    }
    escaped
}

/// Whether `path` is relative, and stays within its directory.
pub(crate) fn is_below(path: &str) -> bool {
    Path::new(path).components().all(|part| matches!(part, Component::Normal(_)))
}

/// The copies that the board `node` finds in the output of `restic snapshots --json`. For the fuzz
/// target, a snapshot of format 1 has the one volume `a`.
#[must_use]
pub fn parse(listing: &str, node: &str) -> Vec<SavedCopy> {
    let snapshots: Vec<Snapshot> = serde_json::from_str(listing).unwrap_or_default();
    let volumes = Volumes { node: node.to_owned(), ..Volumes::default() };
    Catalog::of(&snapshots, &volumes, &|whole| Some(vec![whole.path.join("a")])).copies
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(day: usize, host: &str, paths: &[&str], tags: &[&str]) -> Snapshot {
        Snapshot {
            id: day.to_string(),
            time: format!("2027-01-{day:02}T03:30:00.5+01:00"),
            hostname: host.into(),
            tree: "0123456789".into(),
            paths: paths.iter().map(PathBuf::from).collect(),
            tags: Some(tags.iter().map(ToString::to_string).collect()),
        }
    }

    fn pi() -> Volumes {
        let hosts = vec!["host".into()];
        Volumes { node: "pi".into(), hosts, former_dirs: vec!["/s".into()], ..Volumes::default() }
    }

    fn copies(snapshots: &[Snapshot]) -> Vec<SavedCopy> {
        let mut all =
            Catalog::of(snapshots, &pi(), &|whole| Some(vec![whole.path.join("a, 1%")])).copies;
        all.retain(|copy| copy.board == "pi");
        all
    }

    #[test]
    fn only_tagged_snapshots_of_the_node_and_untagged_ones_of_its_path_are_its_own() {
        let own = [COMPLETE, "bramble-copy-2=1", "bramble-night=1", "bramble-name=a"];
        let with = |tag| [&own[..], &[tag]].concat();
        for (host, paths, tags, expected) in [
            ("bramble@pi", &["/s/a"][..], &own[..], Some(Quality::Complete)),
            (
                "bramble@pi",
                &["/s/a"],
                &with("bramble-trees=ffffffff.01234567"),
                Some(Quality::Complete),
            ),
            ("bramble@pi", &["/s/a"], &with("bramble-trees=ffffffff"), Some(Quality::Incomplete)),
            ("bramble@pi2", &["/s/a"], &own, None),
            ("bramble@pi", &["/s/a"], &own[..3], None),
            ("bramble@pi", &["/s/a"], &[own[0], own[1], own[2], "bramble-name=../a"], None),
            ("pi", &["/moved"], &[COMPLETE, "mine"], Some(Quality::Complete)),
            ("pi", &["/s"], &[INCOMPLETE], Some(Quality::Incomplete)),
            ("pi", &["/s"], &[COMPLETE, "bramble-awaits=a%2C%201%25"], Some(Quality::Awaited)),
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
    fn boards_with_one_host_name_are_told_apart_by_their_ids() {
        let tags = [COMPLETE, "bramble-copy-2=1", "bramble-night=1", "bramble-name=a"];
        let hosts = ["bramble@pi", "bramble@pi-aa", "bramble@pi-bb"];
        let snapshots = hosts.map(|host| snapshot(1, host, &["/s/a"], &tags));
        let volumes = Volumes { node_with_id: Some("pi-aa".into()), ..pi() };
        let copies = Catalog::of(&snapshots, &volumes, &|_| None).copies;
        assert_eq!(Vec::from_iter(copies.iter().map(|copy| &*copy.board)), ["pi", "pi", "pi-bb"]);
    }

    #[test]
    fn labels_are_read_back_and_numbers_outrank_dates() {
        let volume = Volume {
            name: "a, 1%".into(),
            persistent_volume: Some("pvc-1".into()),
            claim: Some("shop/data".into()),
            ..Volume::default()
        };
        let sparse_files = vec!["vm/a b\u{a0}".to_owned(), "é\r".to_owned()];
        let labelled = |day, sequence| {
            let copy = SavedCopy {
                volume: volume.clone(),
                run: Run { sequence, night: 1, repaired_in: Some(1) },
                bytes: Some(7),
                sparse_files: sparse_files.clone(),
                ..SavedCopy::default()
            };
            let flags = copy.labels();
            assert!(!flags.concat().contains(|sign: char| sign.is_whitespace() || sign == ','));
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
        assert_eq!(all[0].sparse_files, sparse_files);
    }
}
