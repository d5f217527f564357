//! Runs the planner of `k3s switch --ssh` and `k3s leave --ssh` on modelled boards, which fail
//! after any part of any step.
//!
//! Whatever could start after a reboot counts as running, and gets a write after every change. No
//! two stores may serve, each that serves must have every write, and either command must reach its
//! goal from every state.

use std::collections::BTreeSet;

use bramble_core::host::sim::{self, SimRandom};

use super::index;
use crate::board::k3s::several::plan;
use crate::board::k3s::several::protocol::{K3sServer, Report, Step};
use crate::board::model::journal::Direction;
use crate::board::model::k3s::{Handover, LogEnd, Stage};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// More than any step has.
const MAX_PARTS: u64 = 7;

/// A member's data.
#[derive(Clone, Copy, Debug)]
struct Member {
    cluster: usize,
    writes: u64,
}

#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // independent files
struct ModelBoard {
    record: Option<Handover>,
    is_held: bool,
    etcd: Option<Member>,
    retired: Option<Member>,
    has_endpoint: bool,
    joins: bool,
    store: Option<Member>,
    is_installed: bool,
    is_enabled: bool,
}

struct World {
    random: SimRandom,
    boards: Vec<ModelBoard>,
    /// The number of members of each cluster that has ever existed.
    sizes: Vec<usize>,
    writes: u64,
    /// Whether k3s writes to Bramble. Otherwise it fails before that.
    works_on_bramble: bool,
    /// The number of steps that succeed before the next failure, and of that step's parts.
    failure: Option<(u64, u64)>,
    parts_left: u64,
}

impl World {
    fn new(seed: u64, count: usize) -> World {
        let boards = vec![
            ModelBoard {
                etcd: Some(Member { cluster: 0, writes: 0 }),
                ..ModelBoard::default()
            };
            count
        ];
        World {
            random: SimRandom::new(seed),
            boards,
            sizes: vec![count],
            writes: 0,
            works_on_bramble: true,
            failure: None,
            parts_left: 0,
        }
    }

    fn record(&self, at: usize) -> Handover {
        let names = NAMES[..self.boards.len()].iter().map(|name| (*name).to_owned()).collect();
        let board = &self.boards[at];
        board.record.clone().unwrap_or(Handover::new(
            if board.is_installed { Direction::Leave } else { Direction::Switch },
            names,
        ))
    }

    fn reports(&self) -> Vec<Report> {
        let report = |at: usize| {
            let has_reached = Some(if self.boards[at].etcd.is_some() {
                Direction::Leave
            } else {
                Direction::Switch
            });
            let server =
                Some(K3sServer { has_joined: at != 1, has_reached, ..K3sServer::default() });
            Report { record: self.record(at), server, ..Report::default() }
        };
        (0..self.boards.len()).map(report).collect()
    }

    /// The running members of `cluster`, if they are a quorum. Only a bare majority is up to date
    /// afterwards.
    fn quorum(&mut self, cluster: usize) -> Option<Vec<&mut Member>> {
        let running = self.boards.iter_mut().flat_map(|board| {
            [
                board.etcd.as_mut().filter(|_| !board.is_held),
                board.store.as_mut().filter(|_| board.is_enabled),
            ]
        });
        let mut members =
            Vec::from_iter(running.flatten().filter(|member| member.cluster == cluster));
        while members.len() > self.sizes[cluster] / 2 + 1 {
            members.swap_remove(index(&self.random, members.len()));
        }
        Some(members).filter(|members| members.len() > self.sizes[cluster] / 2)
    }

    /// Checks the store that k3s would use now, writes to it, and returns it.
    fn serve(&mut self) -> Option<usize> {
        let bramble =
            self.boards.iter().filter(|board| board.is_enabled).find_map(|board| board.store);
        let mut used = BTreeSet::new();
        for board in self.boards.iter().filter(|board| !board.is_held) {
            assert!(
                board.etcd.is_some() || board.has_endpoint || board.joins,
                "k3s founds an empty store: {:#?}",
                self.boards
            );
            assert!(board.etcd.is_none() || !board.is_enabled, "Bramble takes etcd's ports");
            used.extend(
                board
                    .etcd
                    .or(bramble.filter(|_| board.has_endpoint && self.works_on_bramble))
                    .map(|member| member.cluster),
            );
        }
        assert!(used.len() <= 1, "two stores serve: {:#?}", self.boards);
        let cluster = used.pop_first()?;
        let writes = self.writes;
        let members = self.quorum(cluster)?;
        assert_eq!(
            members.iter().map(|member| member.writes).max(),
            Some(writes),
            "a write is lost"
        );
        members.into_iter().for_each(|member| member.writes = writes + 1);
        self.writes += 1;
        Some(cluster)
    }

    fn found(&mut self, from: Option<Member>) -> Member {
        self.sizes.push(1);
        Member { cluster: self.sizes.len() - 1, ..from.unwrap() }
    }

    /// Makes one durable change, unless the board fails first.
    fn part(&mut self, at: usize, change: impl FnOnce(&mut ModelBoard)) -> Option<()> {
        self.parts_left = self.parts_left.checked_sub(1)?;
        change(&mut self.boards[at]);
        for (cluster, size) in self.sizes.iter_mut().enumerate() {
            let members = self.boards.iter().flat_map(|board| [board.etcd, board.store]).flatten();
            *size = members.filter(|member| member.cluster == cluster).count().max(*size);
        }
        self.serve();
        Some(())
    }

    fn enter(&mut self, at: usize, stage: Stage, change: impl FnOnce(&mut Handover)) -> Option<()> {
        let mut record = self.record(at);
        record.stage = stage;
        change(&mut record);
        self.part(at, |board| board.record = Some(record))
    }

    fn take_towards_bramble(&mut self, at: usize, step: &Step) -> Option<()> {
        match step {
            Step::Prepare(_) => self.enter(at, Stage::Prepared, |_| {}),
            Step::Hold => {
                self.part(at, |board| board.is_held = true)?;
                let log_end = Some(LogEnd {
                    index: self.boards[at].etcd.unwrap().writes,
                    ..LogEnd::default()
                });
                self.enter(at, Stage::Held, |record| {
                    (record.log_end, record.etcd_member) = (log_end, Some("old".into()))
                })
            }
            Step::Convert => {
                let store = self.found(self.boards[at].etcd);
                self.part(at, |board| board.store = Some(store))?;
                self.enter(at, Stage::Converted, |record| {
                    record.converted = Some(store.writes as i64)
                })
            }
            Step::Retire => {
                self.part(at, |board| board.has_endpoint = true)?;
                self.part(at, |board| board.retired = board.etcd.take().or(board.retired))?;
                self.enter(at, Stage::Retired, |_| {})
            }
            Step::Install(founds, _) => {
                let source = if *founds {
                    &self.boards[at]
                } else {
                    self.boards.iter().find(|board| board.is_enabled).unwrap()
                };
                let store = Some(source.store.unwrap());
                self.part(at, |board| {
                    *board =
                        ModelBoard { store, is_installed: true, is_enabled: true, ..board.clone() }
                })?;
                self.enter(at, Stage::Installed, |_| {})
            }
            Step::Start => {
                self.enter(at, Stage::Started, |record| record.has_served = true)?;
                self.part(at, |board| board.is_held = false)?;
                self.serve()?;
                self.enter(at, Stage::Serving, |_| {})
            }
            Step::Finish => self.part(at, |board| board.record = None),
            Step::Resume => {
                self.enter(at, Stage::Paused, |_| {})?;
                self.part(at, |board| board.has_endpoint = true)?;
                self.part(at, |board| board.etcd = None)?;
                self.part(at, |board| board.is_enabled = true)?;
                self.enter(at, Stage::Installed, |_| {})
            }
            _ => self.take_towards_etcd(at, step),
        }
    }

    fn take_towards_etcd(&mut self, at: usize, step: &Step) -> Option<()> {
        match step {
            Step::Pause => {
                self.enter(at, Stage::Started, |_| {})?;
                self.part(at, |board| board.is_held = true)?;
                self.enter(at, Stage::Paused, |_| {})
            }
            Step::Drain(converted) => {
                self.part(at, |board| board.is_enabled = false)?;
                let index = self.boards[at].store.unwrap().writes;
                let end = LogEnd {
                    term: 0,
                    index,
                    contents: Some((index as i64, 0)),
                    is_unchanged: *converted == Some(index as i64),
                };
                self.enter(at, Stage::Drained, |record| record.log_end = Some(end))
            }
            Step::Restore => {
                self.enter(at, Stage::Drained, |record| record.etcd_member = None)?;
                self.part(at, |board| {
                    *board = ModelBoard { etcd: None, retired: None, ..board.clone() }
                })?;
                self.part(at, |board| board.has_endpoint = false)?;
                let etcd = self.found(self.boards[at].store);
                self.part(at, |board| board.etcd = Some(etcd))?;
                self.enter(at, Stage::Restored, |_| {})
            }
            Step::Revert => {
                self.enter(at, Stage::Reverting, |_| {})?;
                self.part(at, |board| board.is_enabled = false)?;
                self.part(at, |board| board.etcd = board.etcd.or(board.retired.take()))?;
                self.part(at, |board| board.has_endpoint = false)?;
                self.enter(at, Stage::Reverted, |_| {})
            }
            Step::Join(_) => {
                self.part(at, |board| {
                    *board = ModelBoard { joins: true, etcd: None, retired: None, ..board.clone() }
                })?;
                self.part(at, |board| board.has_endpoint = false)?;
                self.take_towards_etcd(at, &Step::Release)
            }
            Step::Release => {
                self.enter(at, Stage::Releasing, |_| {})?;
                self.part(at, |board| board.is_held = false)?;
                let running = self.serve().map(|cluster| Member { cluster, writes: self.writes });
                self.part(at, |board| board.etcd = Some(board.etcd.or(running).unwrap()))?;
                self.enter(at, Stage::Released, |_| {})
            }
            Step::Clean => {
                self.part(at, |board| {
                    *board = ModelBoard {
                        etcd: board.etcd,
                        record: board.record.take(),
                        ..ModelBoard::default()
                    }
                })?;
                self.part(at, |board| board.record = None)
            }
            _ => unreachable!(),
        }
    }

    /// Returns whether every step has succeeded. After a failure, each other board of the round may
    /// or may not take its step.
    fn run(&mut self, goal: Direction) -> bool {
        let goal = if plan::is_returning(&self.reports()) { Direction::Leave } else { goal };
        plan::check(&NAMES[..self.boards.len()], &self.reports(), goal)
            .unwrap_or_else(|why| panic!("{why}: {:#?}", self.boards));
        for _ in 0..50 {
            let Some((step, boards)) = plan::next(&self.reports(), goal).unwrap() else {
                return true;
            };
            let mut has_failed = false;
            for at in boards {
                assert!(
                    step.stages().contains(&self.record(at).stage),
                    "{step:?}: {:#?}",
                    self.boards
                );
                let failing = self.failure.take_if(|(steps, _)| *steps == 0);
                self.failure = self.failure.map(|(steps, parts)| (steps - 1, parts));
                self.parts_left = failing.map_or(
                    if has_failed { self.random.below(MAX_PARTS) } else { MAX_PARTS },
                    |(_, parts)| parts,
                );
                has_failed |= self.take_towards_bramble(at, &step).is_none() || failing.is_some();
            }
            if has_failed {
                return false;
            }
        }
        panic!("the plan does not end: {:#?}", self.boards);
    }

    /// The first run may have to complete a return.
    fn assert_reaches(&mut self, goal: Direction) {
        self.failure = None;
        self.works_on_bramble = true;
        assert!(self.run(goal) && self.run(goal) && self.serve().is_some());
        let is_there = |board: &ModelBoard| {
            board.record.is_none()
                && !board.is_held
                && board.etcd.is_some() == (goal == Direction::Leave)
        };
        assert!(self.boards.iter().all(is_there), "{:#?}", self.boards);
    }
}

const GOALS: [Direction; 2] = [Direction::Switch, Direction::Leave];

#[test]
fn each_board_fails_at_each_part_of_each_step() {
    for (count, works_on_bramble) in plan::SERVERS.flat_map(|count| [(count, true), (count, false)])
    {
        for (failure, goal) in
            (0..12 * count as u64 * MAX_PARTS).flat_map(|failure| GOALS.map(|goal| (failure, goal)))
        {
            let mut world = World {
                works_on_bramble,
                failure: Some((failure / MAX_PARTS, failure % MAX_PARTS)),
                ..World::new(failure, count)
            };
            world.run(Direction::Switch);
            if world.failure.is_some() {
                world.run(Direction::Leave);
            }
            world.assert_reaches(goal);
        }
    }
}

#[test]
fn failures_and_changes_of_mind_in_any_order() {
    for seed in sim::seeds(1000) {
        println!("seed {seed}");
        let mut world = World::new(seed, 2 + seed as usize % 4);
        for _ in 0..12 {
            let longest = [3, 10, 40][index(&world.random, 3)];
            world.failure = Some((world.random.below(longest), world.random.below(MAX_PARTS)));
            world.works_on_bramble = world.random.below(2) == 0;
            world.run(GOALS[usize::from(world.random.below(3) == 0)]);
        }
        world.assert_reaches(GOALS[seed as usize / 4 % 2]);
    }
}

fn reports_at(stages: [Stage; 3]) -> Vec<Report> {
    let mut reports = World::new(0, 3).reports();
    for (report, stage) in reports.iter_mut().zip(stages) {
        report.record.stage = stage;
        report.record.has_served = true;
        report.record.log_end = Some(LogEnd { contents: Some((1, 0)), ..LogEnd::default() });
    }
    reports
}

#[test]
fn stores_that_the_owner_has_both_started_are_refused() {
    let reports = reports_at([Stage::Releasing, Stage::Started, Stage::Drained]);
    for goal in GOALS {
        assert!(
            plan::check(&NAMES[..3], &reports, goal).unwrap_err().cause.contains("started by hand")
        );
    }
}

#[test]
fn return_needs_only_a_majority_of_readable_stores() {
    let mut reports = reports_at([Stage::Drained; 3]);
    reports[1].record.log_end = None;
    assert_eq!(plan::next(&reports, Direction::Leave), Ok(Some((Step::Restore, vec![0]))));
    reports[2].record.log_end = None;
    assert!(plan::next(&reports, Direction::Leave).unwrap_err().contains("too few"));
}

#[test]
fn server_joins_after_the_one_that_it_names_but_awaits_no_other() {
    for (last, follows, expected) in
        [(Stage::Drained, Some(2), 2), (Stage::Releasing, Some(2), 2), (Stage::Releasing, None, 1)]
    {
        let mut reports = reports_at([Stage::Released, Stage::Drained, last]);
        reports[1].server.as_mut().unwrap().follows = follows;
        assert_eq!(plan::next(&reports, Direction::Leave).unwrap().unwrap().1, [expected]);
    }
}

#[test]
fn servers_with_other_settings_or_datastores_are_refused() {
    let mut reports = reports_at([Stage::Bramble; 3]);
    reports[2].server.as_mut().unwrap().critical.push(("embedded-registry".into(), "true".into()));
    assert!(
        plan::check(&NAMES[..3], &reports, Direction::Leave)
            .unwrap_err()
            .cause
            .contains("embedded-registry differs between a and c")
    );
    assert!(
        plan::check(&NAMES[..3], &reports, Direction::Switch)
            .unwrap_err()
            .cause
            .contains("k3s on a has a datastore")
    );
}

#[test]
fn cluster_is_given_up_only_once_every_server_has_deserted_it() {
    for (stages, deserted, expected) in [
        ([Stage::Bramble; 3], [true, true, true], Some((Step::Abandon, vec![0, 1, 2]))),
        ([Stage::Bramble; 3], [true, true, false], Some((Step::Pause, vec![0, 1, 2]))),
        (
            [Stage::Released, Stage::Bramble, Stage::Bramble],
            [false, true, true],
            Some((Step::Abandon, vec![1, 2])),
        ),
        ([Stage::Released, Stage::Bramble, Stage::Bramble], [false, true, false], None),
    ] {
        let mut reports = reports_at(stages);
        for (report, is_deserted) in reports.iter_mut().zip(deserted) {
            report.is_deserted = is_deserted;
        }
        let checked = plan::check(&NAMES[..3], &reports, Direction::Leave).ok();
        assert_eq!(
            checked.and_then(|()| plan::next(&reports, Direction::Leave).unwrap()),
            expected
        );
    }
}
