//! Decides the next step of a start from the facts alone.
//!
//! # Decision
//!
//! The first row that matches applies. A test compares this table with the code, for every
//! combination of the facts.
//!
//! | Files | Verdict | Conditions | Step |
//! |---|---|---|---|
//! | any | rival, second-cluster, conflict, clone | | Hold |
//! | any | any | replacement requested, peers may repair | Replace |
//! | WrongDisk | any | | Refuse |
//! | Empty | none | restore wanted, no peers | Restore |
//! | Empty | none | restore wanted | Refuse |
//! | Empty | none | | Create |
//! | Intact | none | | Open |
//! | LostTail | none | forced | Open |
//! | BadCheckpoint, BadWal | none | repairs on, rebuild not tried | Rebuild |
//! | BadCheckpoint | none | repairs on, no peers, anchored | RollForward |
//! | any | any | peers may not repair | Refuse |
//! | BadCheckpoint | none | | Fetch |
//! | Intact, BadCheckpoint | outdated | | CatchUp |
//! | any | any | | Replace |
//!
//! A start is *forced* by `--force-new-cluster` or by the marker of `cluster recover`. The marker
//! overrules every verdict. The flag, which may have been left in the settings, overrules all but
//! `rival` and `second-cluster`. *Peers may repair* a member that has peers, is not forced, and has
//! *repairs on* (`--on-corruption=repair`). A member is *anchored* if backups are scheduled and it
//! has an anchor (`server/storage/anchor.rs`). A *restore is wanted* with `--restore-if-empty`,
//! unless the member is joining a cluster. The packaged service does not get as far as this table
//! with an empty store beside its backups of a Kubernetes (`backup/empty_start.rs`).
//!
//! # Files
//!
//! - `Empty`: no WAL, no checkpoint, and no sign of former data: `repair.json`, `boot`, `db.head`,
//!   or a `db` over 256 KiB.
//! - `Intact`: the checkpoint passes verification, and the WAL continues it.
//! - `WrongDisk`: the WAL is another member's. Or it is missing or behind the checkpoint, and was
//!   kept apart by `--wal-dir`, a link or a mount point.
//! - `BadCheckpoint`: the state cannot be loaded, but the WAL's newest segments, and so its hard
//!   state and last entries, are intact.
//! - `LostTail`: the files load, but the WAL has provably lost synced frames on which other voters
//!   may rely.
//! - `BadWal`: the state cannot be loaded, and the WAL is missing, corrupt in its newest segment,
//!   or behind the checkpoint.
//!
//! A checkpoint that was deleted to make room (`server/run/space/reclaim.rs`) counts as
//! `BadCheckpoint`, with the rebuild already tried.
//!
//! # Verdicts
//!
//! A *verdict* is a conclusion from the peers that the files do not show. It is an empty file,
//! `member/verdict.NAME`, so it fits on a full disk.
//!
//! - `rival`: a forced or restored sole voter finds its former cluster with a quorum
//!   (`server/startup/guard.rs`). It is lifted when `cluster rejoin` on another board names this
//!   one.
//! - `second-cluster`: a cluster of one is dialed by an unknown member with its cluster id. Only
//!   the operator lifts it.
//! - `conflict`: the leader's entries or read index (`raft/replication.rs`), or the state offered
//!   for a repair, lack a committed entry. It is lifted when the responding peers are a majority
//!   with this member, and each of their logs is a prefix or an extension of its own.
//! - `clone`: a peer has had a health answer from this id since the process started, but the
//!   process was never asked. It is lifted when a peer dials this process.
//! - `diverged`: a majority of independent voters (`server/run/consistency.rs`) has another hash.
//!   It is lifted when the member is replaced.
//! - `outdated`: a heartbeat shows that this id has acknowledged entries beyond its log. It is
//!   lifted when the member has caught up.
//!
//! # Steps
//!
//! `Step` describes each. `Open` looks for a rival if the member was forced or restored, recovers
//! the WAL, and appends any forced removal or revision skip. `Rebuild` and `RollForward` succeed
//! only if they provably lose nothing. `Restore` waits for a backup that it cannot read yet.
//! `Fetch` and `CatchUp` keep the member's id.

use crate::error::Verdict;

/// Everything that the decision depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    pub files: Files,
    pub mode: Mode,
    pub verdict: Option<Verdict>,
    /// An earlier start has asked the leader to replace this member, and has not set its files
    /// aside.
    pub is_replacement_requested: bool,
    /// `--on-corruption` is `repair`.
    pub may_repair: bool,
    pub has_peers: bool,
    /// A rebuild of the checkpoint from these files has failed, and nothing has changed since.
    pub has_tried_rebuild: bool,
    /// Backups are scheduled, and the position of one in the WAL is known.
    pub has_anchor: bool,
    /// `--restore-if-empty` is set, and the member is not joining a cluster.
    pub wants_restore: bool,
}

/// The condition of the checkpoint and the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Files {
    /// There is no data, and no sign of former data.
    Empty,
    Intact,
    /// The WAL is another member's, or its separate disk holds none or an outdated one.
    WrongDisk,
    /// The state cannot be loaded, but the WAL has its hard state and its last entries.
    BadCheckpoint,
    /// The files can be loaded, but the WAL has lost synced frames on which other members may rely.
    LostTail,
    /// The state cannot be loaded, and the WAL is missing, corrupt at its end, or behind the
    /// checkpoint.
    BadWal,
}

/// The kind of start that the operator has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Normal,
    /// `--force-new-cluster`, which may have been left in the flags.
    Force,
    /// The marker of `cluster recover`, which acts once.
    Recover,
}

impl Mode {
    pub fn forces_new_cluster(self) -> bool {
        self != Mode::Normal
    }

    /// A member with a rival already is a cluster of one, so the flag would only repeat an earlier
    /// choice.
    fn overrules(self, verdict: Verdict) -> bool {
        self == Mode::Recover
            || self == Mode::Force && !matches!(verdict, Verdict::Rival | Verdict::SecondCluster)
    }
}

/// The next step. After any but the first three, startup gathers the facts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Bootstrap or join a cluster.
    Create,
    /// Start from the files.
    Open,
    /// Exit, and change nothing.
    Refuse,
    /// Wait until the cause of the verdict is gone, or the operator chooses.
    Hold(Verdict),
    /// Rebuild the checkpoint from this member's files.
    Rebuild,
    /// Rebuild the checkpoint from this member's backup and its WAL.
    RollForward,
    /// Restore this member's newest backup.
    Restore,
    /// Fetch a state that the WAL continues, from any peer.
    Fetch,
    /// Fetch a state that covers the logs of all peers.
    CatchUp,
    /// Have the leader replace this member by an empty one with a new id.
    Replace,
}

pub(super) fn decide(facts: Facts) -> Step {
    let verdict = facts.verdict.filter(|verdict| !facts.mode.overrules(*verdict));
    let may_ask_peers = facts.may_repair && facts.has_peers && facts.mode == Mode::Normal;
    match (facts.files, verdict) {
        (_, Some(verdict)) if !verdict.is_repairable() => Step::Hold(verdict),
        _ if facts.is_replacement_requested && may_ask_peers => Step::Replace,
        (Files::WrongDisk, _) => Step::Refuse,
        (Files::Empty, None) if facts.wants_restore && facts.has_peers => Step::Refuse,
        (Files::Empty, None) if facts.wants_restore => Step::Restore,
        (Files::Empty, None) => Step::Create,
        (Files::Intact, None) => Step::Open,
        (Files::LostTail, None) if facts.mode.forces_new_cluster() => Step::Open,
        (Files::BadCheckpoint | Files::BadWal, None)
            if facts.may_repair && !facts.has_tried_rebuild =>
        {
            Step::Rebuild
        }
        (Files::BadCheckpoint, None)
            if facts.may_repair && !facts.has_peers && facts.has_anchor =>
        {
            Step::RollForward
        }
        _ if !may_ask_peers => Step::Refuse,
        (Files::BadCheckpoint, None) => Step::Fetch,
        (Files::Intact | Files::BadCheckpoint, Some(Verdict::Outdated)) => Step::CatchUp,
        _ => Step::Replace,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn all_facts() -> Vec<Facts> {
        let mut all = Vec::new();
        for files in [
            Files::Empty,
            Files::Intact,
            Files::WrongDisk,
            Files::BadCheckpoint,
            Files::LostTail,
            Files::BadWal,
        ] {
            for mode in [Mode::Normal, Mode::Force, Mode::Recover] {
                for verdict in Verdict::ALL.map(Some).into_iter().chain([None]) {
                    all.extend((0..64).map(|bits| {
                        let [
                            is_replacement_requested,
                            may_repair,
                            has_peers,
                            has_tried_rebuild,
                            has_anchor,
                            wants_restore,
                        ] = [1, 2, 4, 8, 16, 32].map(|bit| bits & bit != 0);
                        Facts {
                            files,
                            mode,
                            verdict,
                            is_replacement_requested,
                            may_repair,
                            has_peers,
                            has_tried_rebuild,
                            has_anchor,
                            wants_restore,
                        }
                    }));
                }
            }
        }
        all
    }

    /// Whether a row of the published table applies.
    fn applies(row: &[&str], facts: Facts) -> bool {
        let lists =
            |cell: &str, name: &str| cell == "any" || cell.split(", ").any(|listed| listed == name);
        let verdict = match (facts.verdict.map_or("none", Verdict::name), facts.mode) {
            (name, Mode::Normal) | (name @ ("rival" | "second-cluster"), Mode::Force) => name,
            _ => "none",
        };
        let peers = facts.may_repair && facts.has_peers && facts.mode == Mode::Normal;
        let holds = |condition| match condition {
            "" => true,
            "replacement requested" => facts.is_replacement_requested,
            "peers may repair" => peers,
            "peers may not repair" => !peers,
            "forced" => facts.mode != Mode::Normal,
            "repairs on" => facts.may_repair,
            "rebuild not tried" => !facts.has_tried_rebuild,
            "no peers" => !facts.has_peers,
            "anchored" => facts.has_anchor,
            "restore wanted" => facts.wants_restore,
            other => panic!("unknown condition {other}"),
        };
        lists(row[1], &format!("{:?}", facts.files))
            && lists(row[2], verdict)
            && row[3].split(", ").all(holds)
    }

    #[test]
    fn every_combination_follows_the_published_table() {
        let lines = include_str!("plan.rs")
            .lines()
            .map_while(|line| line.strip_prefix("//!"))
            .map(str::trim)
            .skip_while(|line| !line.starts_with("| Files | Verdict |"))
            .skip(2)
            .take_while(|line| !line.is_empty());
        let rows: Vec<Vec<&str>> =
            lines.map(|line| line.split('|').map(str::trim).collect()).collect();
        let mut used = BTreeSet::new();
        for facts in all_facts() {
            let row = rows.iter().position(|row| applies(row, facts)).unwrap();
            assert_eq!(
                format!("{:?}", decide(facts)).split('(').next(),
                Some(rows[row][4]),
                "{facts:?}"
            );
            used.insert(row);
        }
        assert_eq!(used.len(), rows.len(), "a row is unreachable");
    }

    #[test]
    fn no_step_exceeds_what_the_facts_allow() {
        for facts in all_facts() {
            let is_sound = match decide(facts) {
                Step::Create => facts.files == Files::Empty && !facts.wants_restore,
                Step::Restore => {
                    facts.files == Files::Empty && facts.wants_restore && !facts.has_peers
                }
                Step::RollForward => {
                    facts.files == Files::BadCheckpoint && facts.may_repair && !facts.has_peers
                }
                Step::Open => {
                    facts.mode.forces_new_cluster()
                        || facts.files == Files::Intact && facts.verdict.is_none()
                }
                Step::Refuse | Step::Hold(_) => true,
                Step::Rebuild => facts.may_repair && !facts.has_tried_rebuild,
                Step::Fetch | Step::CatchUp => {
                    facts.may_repair && matches!(facts.files, Files::Intact | Files::BadCheckpoint)
                }
                Step::Replace => {
                    let has_forgotten = matches!(facts.files, Files::LostTail | Files::BadWal)
                        || facts.verdict.is_some();
                    facts.may_repair
                        && (has_forgotten || facts.is_replacement_requested)
                        && facts.verdict.is_none_or(Verdict::is_repairable)
                }
            };
            assert!(is_sound, "{facts:?}");
        }
    }
}
