//! Decides which of a repository's snapshots are this board's, which of those holds a volume's good
//! copy, and which expire. This module does no I/O.
//!
//! | Tag | Meaning |
//! |---|---|
//! | `bramble-incomplete` | Each snapshot is taken with it, and keeps it after a read error or an interruption |
//! | `bramble-volumes` | It takes that tag's place once restic has read everything |
//! | `bramble-awaits=NAME` | That volume still awaited its files, so its good copy is in an earlier snapshot |
//!
//! Releases before 0.9.0 set no tag. Their snapshots count as complete.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::Date;
use serde::Deserialize;

use super::Volumes;
use crate::terminal::Result;

pub const COMPLETE: &str = "bramble-volumes";
pub const INCOMPLETE: &str = "bramble-incomplete";
const AWAITS: &str = "bramble-awaits=";
/// restic splits a tag at commas, and trims its spaces.
const ESCAPES: [(&str, &str); 3] = [("%", "%25"), (",", "%2C"), (" ", "%20")];
/// The job of release 0.7.0's guide has saved its own units too.
const GUIDES_UNITS: [&str; 2] =
    ["/etc/systemd/system/volume-backup.service", "/etc/systemd/system/volume-backup.timer"];
const KEPT_DAYS: usize = 7;
const KEPT_WEEKS: usize = 4;

/// An entry of `restic snapshots --json`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Listed {
    id: String,
    /// RFC 3339, in the board's time zone.
    time: String,
    hostname: String,
    paths: Vec<PathBuf>,
    tags: Option<Vec<String>>,
}

/// One of this board's snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub id: String,
    pub time: Timestamp,
    day: Date,
    /// The storage directory at that time.
    pub dir: PathBuf,
    pub completeness: Completeness,
    awaits: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completeness {
    Complete,
    Incomplete,
    /// An earlier release has taken the snapshot, and has not recorded any read error.
    Unknown,
}

/// The size of a volume in a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeSize {
    /// The files, directories and links within it.
    pub entries: u64,
    pub bytes: u64,
}

/// The volumes in a snapshot, by their names.
pub type Listing = BTreeMap<String, VolumeSize>;

/// A volume's good copy.
#[derive(Clone, Debug)]
pub struct SavedCopy {
    pub snapshot: Snapshot,
    pub size: VolumeSize,
    /// Whether the volume still awaited this copy when the newest snapshot was taken.
    pub was_awaited: bool,
}

/// The snapshots of the board with these `volumes`, from the newest.
pub fn own(listed: &[Listed], volumes: &Volumes) -> Vec<Snapshot> {
    let mut own = Vec::from_iter(listed.iter().filter_map(|listed| listed.of(volumes)));
    own.sort_by_key(|snapshot| Reverse(snapshot.time));
    own
}

impl Listed {
    fn of(&self, volumes: &Volumes) -> Option<Snapshot> {
        let tags = self.tags.as_deref().unwrap_or_default();
        let has_tag = |wanted: &str| tags.iter().any(|tag| tag == wanted);
        let host = self.hostname.to_lowercase();
        let is_guides = |path: &&PathBuf| GUIDES_UNITS.iter().any(|unit| *path == Path::new(unit));
        let [dir] = Vec::from_iter(self.paths.iter().filter(|path| !is_guides(path)))[..] else {
            return None;
        };
        let is_of_host = host == volumes.node || volumes.hosts.contains(&host);
        let completeness = match (host == volumes.node, tags.is_empty()) {
            (_, true) if is_of_host && volumes.former_dirs.contains(dir) => Completeness::Unknown,
            (true, false) if has_tag(INCOMPLETE) => Completeness::Incomplete,
            (true, false) if has_tag(COMPLETE) => Completeness::Complete,
            _ => return None,
        };
        let is_plain =
            dir.is_absolute() && dir.components().all(|part| part != Component::ParentDir);
        let unescape = |name: &str| {
            ESCAPES
                .iter()
                .rev()
                .fold(name.to_owned(), |name, (sign, code)| name.replace(code, sign))
        };
        let snapshot = Snapshot {
            id: self.id.clone(),
            time: self.time.parse().ok()?,
            day: self.time.get(..10)?.parse().ok()?,
            dir: dir.clone(),
            completeness,
            awaits: tags.iter().filter_map(|tag| tag.strip_prefix(AWAITS)).map(unescape).collect(),
        };
        (is_plain && self.id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(snapshot)
    }

    /// The name of the board, if the snapshot is one of Bramble's complete ones.
    pub fn board(&self) -> Option<&str> {
        self.tags.as_ref()?.iter().any(|tag| tag == COMPLETE).then_some(&self.hostname)
    }
}

/// The tag that says that the volume `name` awaits its files.
pub fn awaits_tag(name: &str) -> String {
    ESCAPES.iter().fold(format!("{AWAITS}{name}"), |tag, (sign, code)| tag.replace(sign, code))
}

/// The good copy of each volume that is `wanted`, or that the newest complete snapshot has or
/// awaits. It lists only as many of the `snapshots` as it needs.
pub fn good_copies(
    snapshots: &[Snapshot],
    mut wanted: BTreeSet<String>,
    list: &dyn Fn(&Snapshot) -> Result<Listing>,
) -> Result<BTreeMap<String, SavedCopy>> {
    let usable =
        snapshots.iter().filter(|snapshot| snapshot.completeness != Completeness::Incomplete);
    let awaited = usable.clone().next().map(|newest| newest.awaits.clone()).unwrap_or_default();
    wanted.extend(awaited.iter().cloned());
    let mut copies = BTreeMap::new();
    for (age, snapshot) in usable.enumerate() {
        if age > 0 && wanted.is_empty() {
            break;
        }
        for (name, size) in list(snapshot)? {
            if snapshot.awaits.contains(&name) || !wanted.remove(&name) && age > 0 {
                continue;
            }
            // A directory that could not be read looks empty, so an earlier copy is preferred.
            if size.entries == 0 && snapshot.completeness == Completeness::Unknown {
                wanted.insert(name.clone());
            }
            let was_awaited = awaited.contains(&name);
            copies.insert(name, SavedCopy { snapshot: snapshot.clone(), size, was_awaited });
        }
    }
    Ok(copies)
}

/// The ids of the `snapshots` that expire, unless they are `held`. The complete ones keep the newest
/// of each of seven days and four weeks. An incomplete one counts only among the incomplete ones,
/// and expires once a complete one follows it.
pub fn expired<'a>(snapshots: &'a [Snapshot], held: &BTreeSet<&str>) -> Vec<&'a str> {
    let is_incomplete = |snapshot: &&Snapshot| snapshot.completeness == Completeness::Incomplete;
    let complete = Vec::from_iter(snapshots.iter().filter(|snapshot| !is_incomplete(snapshot)));
    let latest = Vec::from_iter(snapshots.iter().take_while(is_incomplete));
    let mut kept = held.clone();
    for series in [complete, latest] {
        let week = |day: Date| (day.iso_week_date().year(), day.iso_week_date().week());
        let days = series.chunk_by(|one, other| one.day == other.day).take(KEPT_DAYS);
        let weeks = series.chunk_by(|one, other| week(one.day) == week(other.day)).take(KEPT_WEEKS);
        kept.extend(days.chain(weeks).map(|period| period[0].id.as_str()));
    }
    snapshots.iter().map(|snapshot| snapshot.id.as_str()).filter(|id| !kept.contains(id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(day: usize, host: &str, paths: &[&str], tags: &[&str]) -> Listed {
        Listed {
            id: day.to_string(),
            time: format!("2027-01-{day:02}T03:30:00.5+01:00"),
            hostname: host.into(),
            paths: paths.iter().map(PathBuf::from).collect(),
            tags: Some(tags.iter().map(ToString::to_string).collect()),
        }
    }

    fn of_pi(listed: &[Listed]) -> Vec<Snapshot> {
        let hosts = vec!["host".into()];
        own(
            listed,
            &Volumes {
                node: "pi".into(),
                hosts,
                former_dirs: vec!["/s".into()],
                ..Volumes::default()
            },
        )
    }

    #[test]
    fn only_tagged_snapshots_of_the_node_and_untagged_ones_of_its_path_are_its_own() {
        for (host, paths, tags, expected) in [
            ("pi", &["/moved"][..], &[COMPLETE, "mine"][..], Some(Completeness::Complete)),
            ("pi", &["/s"], &[INCOMPLETE], Some(Completeness::Incomplete)),
            ("Host", &["/s/"], &[], Some(Completeness::Unknown)),
            ("pi", &[GUIDES_UNITS[0], "/s"], &[], Some(Completeness::Unknown)),
            ("host", &["/s"], &[COMPLETE], None),
            ("laptop", &["/s"], &[], None),
            ("pi", &["/s"], &["mine"], None),
            ("pi", &["/home"], &[], None),
            ("pi", &["/home", "/s"], &[], None),
            ("pi", &["/s/../etc"], &[COMPLETE], None),
        ] {
            let own = of_pi(&[listed(1, host, paths, tags)]);
            assert_eq!(
                own.first().map(|own| own.completeness),
                expected,
                "{host} {paths:?} {tags:?}"
            );
        }
    }

    #[test]
    fn incomplete_snapshots_displace_no_complete_one() {
        let tag = |day| if (2..=19).contains(&day) { COMPLETE } else { INCOMPLETE };
        let all =
            of_pi(&Vec::from_iter((1..=29).map(|day| listed(day, "pi", &["/s"], &[tag(day)]))));
        // The 3rd, the 10th and the 17th are Sundays.
        let expected = ["22", "21", "20", "12", "11", "9", "8", "7", "6", "4", "2", "1"];
        assert_eq!(expired(&all, &BTreeSet::from(["5"])), expected);
    }

    #[test]
    fn good_copy_is_the_newest_that_is_complete_and_not_awaited() {
        let all = of_pi(&[
            listed(1, "pi", &["/s"], &[]),
            listed(2, "pi", &["/s"], &[]),
            listed(3, "pi", &["/s"], &[COMPLETE, &awaits_tag("a, 1%"), &awaits_tag("unread")]),
            listed(4, "pi", &["/s"], &[INCOMPLETE]),
        ]);
        let list = |snapshot: &Snapshot| {
            let volumes = match snapshot.id.as_str() {
                "1" => [("a, 1%", 1), ("b", 1), ("unread", 1), ("claimed", 1)],
                "2" => [("a, 1%", 1), ("b", 1), ("unread", 0), ("deleted", 1)],
                _ => [("a, 1%", 1), ("b", 0), ("c", 1), ("d", 1)],
            };
            Ok(volumes
                .map(|(name, entries)| (name.into(), VolumeSize { entries, bytes: 0 }))
                .into())
        };
        let copies =
            good_copies(&all, BTreeSet::from(["claimed".into(), "new".into()]), &list).unwrap();
        let found = Vec::from_iter(
            copies.iter().map(|(name, copy)| format!("{name}:{}", copy.snapshot.id)),
        );
        assert_eq!(found, ["a, 1%:2", "b:3", "c:3", "claimed:1", "d:3", "unread:1"]);
    }
}
