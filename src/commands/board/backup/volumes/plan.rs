//! Decides what one run of the job saves. This module does no I/O.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use super::damage::{Damage, Health};
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::copies::{Quality, Run, SavedCopy};
use crate::board::model::volumes::{Volume, VolumeSet, Volumes, retention, selection};

/// The job's persistent state, in format 1. Without it, the next run reads every file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRecord {
    /// The first three are as in [`NightFacts`].
    repository: Option<String>,
    boot: Option<String>,
    power_cuts: Option<String>,
    /// The first sequence number whose copies may vouch for a file with the same size and times.
    trusted_from: i64,
    pub damage: Option<Damage>,
    /// The night of the last repair, for as long as earlier copies lack what that has dropped.
    pub repaired_in: Option<i64>,
    /// Whether the run has synced after its scan. Release 0.10.0's copies may have torn files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_synced: bool,
}

/// The results of the job's inspection.
#[derive(Default)]
pub struct NightFacts {
    pub present: VolumeSet,
    /// While the store is off, these are the volumes that had claims when they were saved.
    pub claimed: VolumeSet,
    /// Whether the store has told all of them.
    pub knows_claims: bool,
    pub awaited: Option<Awaited>,
    /// From the newest.
    pub copies: Vec<SavedCopy>,
    /// The last sequence number that this card knows, which may be of another repository.
    pub known_sequence: Option<i64>,
    pub today: Date,
    pub last: JobRecord,
    /// The repository's identity.
    pub repository: Option<String>,
    /// The kernel's boot id.
    pub boot: Option<String>,
    /// A value that changes with each power cut that the store has seen.
    pub power_cuts: Option<String>,
}

pub struct NightPlan {
    pub run: Run,
    pub saves: Vec<Save>,
    pub record: JobRecord,
}

/// One volume's part of a run.
#[derive(Clone)]
pub struct Save {
    pub volume: Volume,
    /// The snapshot from which restic takes the files that look unchanged. Without one, it reads all.
    pub parent: Option<String>,
    /// The volume awaits its files, so this copy displaces none.
    pub is_awaited: bool,
    /// These two are as in [`SavedCopy`].
    pub is_assumed: bool,
    pub deleted: Vec<String>,
    /// The snapshots that expire early if the volume does not fit, from the oldest.
    pub expendable: Vec<String>,
}

impl NightFacts {
    /// The volumes that exist or are claimed.
    pub fn known(&self) -> VolumeSet {
        self.present.clone().into_iter().chain(self.claimed.clone()).collect()
    }
}

impl JobRecord {
    /// Takes in the result of a check.
    pub fn update(&mut self, health: Health) {
        self.damage = None;
        match health {
            Health::Intact => self.repaired_in = None,
            Health::Repaired => {}
            Health::Damaged(damage) => self.damage = Some(damage),
        }
    }
}

pub fn decide(facts: &NightFacts, place: &Volumes) -> NightPlan {
    let known = facts.known();
    // A volume may have come from another board, or this board may have had another name.
    let mut earlier = Vec::from_iter(facts.copies.iter().filter(|copy| copy.board == place.node));
    for volume in known.values() {
        earlier.extend(selection::fitting(&facts.copies, volume, place));
    }
    let last_sequence = earlier.iter().map(|copy| copy.run.sequence).max().unwrap_or_default();
    // The copies of deleted volumes age by this board's nights, so another board's must not count.
    if earlier.iter().any(|copy| copy.board == place.node) {
        earlier.retain(|copy| copy.board == place.node);
    }
    let newest =
        earlier.iter().map(|copy| copy.run).max_by_key(|run| run.sequence).unwrap_or_default();
    let last_night = earlier.iter().map(|copy| copy.run.night).max().unwrap_or_default();
    let is_extra = newest.sequence > 0 && earlier.iter().any(|copy| copy.date == facts.today);
    let last = if facts.last.repository == facts.repository {
        facts.last.clone()
    } else {
        JobRecord { repaired_in: newest.repaired_in, ..JobRecord::default() }
    };
    let run = Run {
        sequence: last_sequence.max(facts.known_sequence.unwrap_or_default()) + 1,
        night: last_night + i64::from(!is_extra),
        repaired_in: last.repaired_in,
    };

    // A power cut can keep a file's new contents, but lose its new times.
    let is_unchanged = |then: &Option<String>, now: &Option<String>| then.is_some() && then == now;
    let has_kept_power =
        is_unchanged(&last.boot, &facts.boot) || is_unchanged(&last.power_cuts, &facts.power_cuts);
    let trusts_copies = has_kept_power && last.damage.is_none() && last.is_synced;
    let record = JobRecord {
        repository: facts.repository.clone(),
        boot: facts.boot.clone(),
        power_cuts: facts.power_cuts.clone(),
        trusted_from: if trusts_copies {
            last.trusted_from.min(run.sequence)
        } else {
            run.sequence
        },
        is_synced: true,
        ..last
    };
    let awaits = |name: &str| Awaited::includes(facts.awaited.as_ref(), name);
    // A restore without the store, or on an agent, has no PersistentVolumes that would tell it this.
    let remaining = selection::remaining(&facts.copies, &known, place);
    let vanished = remaining.iter().map(|group| &group[0].volume);
    let is_unclaimed = |volume: &&Volume| volume.claim.is_none() || facts.knows_claims;
    let is_gone = |volume: &&Volume| !awaits(&volume.name) && !known.contains_key(&volume.name);
    let deleted = vanished.filter(is_unclaimed).filter(is_gone);
    let deleted = Vec::from_iter(deleted.map(|volume| volume.name.clone()));
    let save = |volume: &Volume| {
        let fitting = selection::fitting(&facts.copies, volume, place);
        let is_trusted = |copy: &&&SavedCopy| {
            let is_here = copy.board == place.node && copy.volume.name == volume.name;
            is_here && copy.quality == Quality::Complete && copy.run.sequence >= record.trusted_from
        };
        let is_awaited = awaits(&volume.name) && selection::newest(&fitting).is_some();
        let mut own = fitting.clone();
        own.retain(|copy| selection::is_certain(copy, volume, place));
        let expendable = if is_awaited { Vec::new() } else { retention::expendable(&own) };
        Save {
            volume: volume.clone(),
            parent: fitting.iter().find(is_trusted).map(|copy| copy.id.clone()),
            is_awaited,
            deleted: deleted.clone(),
            is_assumed: !facts.knows_claims,
            expendable: expendable.into_iter().map(str::to_owned).collect(),
        }
    };
    NightPlan { run, saves: facts.present.values().map(save).collect(), record }
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;
    use crate::board::model::volumes::selection::tests::copy;

    const RECORD: &str = include_str!("../../../../../tests/compat/fixtures/volumes-job-1.json");

    fn decide(facts: &NightFacts) -> NightPlan {
        super::decide(facts, &Volumes::default())
    }

    /// The facts one night after the fixture's run, whose damage is mended.
    fn facts() -> NightFacts {
        let last =
            JobRecord { damage: None, is_synced: true, ..serde_json::from_str(RECORD).unwrap() };
        NightFacts {
            present: [("a".into(), Volume::unclaimed("a"))].into(),
            copies: vec![SavedCopy { date: date(2027, 1, 5), ..copy(9, 4, None) }],
            today: date(2027, 1, 6),
            repository: last.repository.clone(),
            boot: last.boot.clone(),
            power_cuts: last.power_cuts.clone(),
            last,
            ..NightFacts::default()
        }
    }

    #[test]
    fn format_1_is_read_and_written() {
        let record: JobRecord = serde_json::from_str(RECORD).unwrap();
        assert!(record.damage.is_some());
        assert_eq!(bramble_core::json::to_string(&record), RECORD.trim_end());
    }

    #[test]
    fn only_a_new_date_begins_a_night_and_no_date_changes_the_order() {
        for (today, night) in [(date(2027, 1, 5), 4), (date(2027, 1, 6), 5), (date(1970, 1, 1), 5)]
        {
            assert_eq!(
                decide(&NightFacts { today, ..facts() }).run,
                Run { sequence: 10, night, repaired_in: Some(2) }
            );
        }
    }

    #[test]
    fn files_are_read_again_after_a_power_cut_or_damage_and_in_another_repository() {
        let other = || Some("other".to_owned());
        let damaged = serde_json::from_str(RECORD).unwrap();
        for (facts, rereads) in [
            (facts(), false),
            (NightFacts { boot: other(), ..facts() }, false),
            (NightFacts { power_cuts: None, ..facts() }, false),
            (NightFacts { boot: other(), power_cuts: other(), ..facts() }, true),
            (NightFacts { boot: other(), power_cuts: None, ..facts() }, true),
            (NightFacts { repository: other(), ..facts() }, true),
            (NightFacts { last: JobRecord { is_synced: true, ..damaged }, ..facts() }, true),
            (NightFacts { last: JobRecord { is_synced: false, ..facts().last }, ..facts() }, true),
            (
                NightFacts {
                    copies: vec![SavedCopy { quality: Quality::InUse, ..copy(9, 4, None) }],
                    ..facts()
                },
                true,
            ),
        ] {
            let plan = decide(&facts);
            assert_eq!(plan.saves[0].parent.is_none(), rereads);
            // The same holds for the next run, if this one fails to save the volume.
            let next = decide(&NightFacts { last: plan.record, ..facts });
            assert_eq!(next.saves[0].parent.is_none(), rereads);
        }
    }

    #[test]
    fn moved_volume_raises_the_sequence_number_but_not_the_night() {
        let moved = SavedCopy { board: "pi2".into(), ..copy(60, 60, Some("pv")) };
        let mut facts = facts();
        facts.copies[0].volume = Volume::unclaimed("deleted");
        facts.present.insert("a".into(), moved.volume.clone());
        facts.copies.insert(0, moved);
        let run = decide(&facts).run;
        assert_eq!((run.sequence, run.night), (61, 5));
    }

    #[test]
    fn vanished_directory_is_deleted_unless_it_is_awaited() {
        let mut facts = facts();
        facts.copies.push(SavedCopy {
            volume: Volume::unclaimed("old"),
            path: "/old".into(),
            ..copy(8, 3, None)
        });
        assert_eq!(decide(&facts).saves[0].deleted, ["old"]);
        facts.copies[1].volume.claim = Some("shop/old".into());
        assert!(decide(&facts).saves[0].deleted.is_empty());
        facts.knows_claims = true;
        assert_eq!(decide(&facts).saves[0].deleted, ["old"]);
        facts.awaited = Some(Awaited::default());
        assert!(decide(&facts).saves[0].deleted.is_empty());
    }
}
