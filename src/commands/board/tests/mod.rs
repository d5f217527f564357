//! Runs the planners through random sequences of commands, dead boards, new cards and stale
//! directories.
//!
//! - No store with data is replaced unasked, and `--ssh` ends no quorum unasked.
//! - After a command that reports nothing, no serving member accepts a key that the command or
//!   another member has revoked.
//! - From every state, the manual's steps lead back to a full cluster with the data.
//!
//! `k3s.rs` does the same for one board and its k3s, and `servers.rs` for a switch of several.
//! `SEED` selects the first sequence, and `RUNS` their number.
//!
//! The models have no Raft and no files. `board-sim` kills the real commands at every step, and
//! `e2e::operation` follows a killed one with each other one. `e2e::cluster::setup` also runs the
//! binary in namespaces, and the lab runs the package under systemd.

mod boards;
mod k3s;
mod laptop;
mod servers;

use bramble_core::host::sim::{self, SimRandom};
use bramble_core::net::tls::key_list::Fingerprint;

use super::cluster::coordinator::facts::Survey;
use super::cluster::coordinator::plan::{Command, plan};
use super::model::pki::roster::RosterEntry;
use boards::{Boards, COUNT, number};
use laptop::{Laptop, Run, WHOLE};

const EVENTS: usize = 12;

#[derive(Default)]
struct World {
    boards: Boards,
    laptop: Laptop,
    copies: Vec<Laptop>,
}

impl World {
    fn new(random: &SimRandom) -> World {
        let mut world = World::default();
        (0..COUNT).for_each(|at| world.boards.hosts[at].address = format!("10.0.0.{at}"));
        world.start_over(index(random, 3));
        world
    }

    /// Every card is new, and a backup is restored on `holder`.
    fn start_over(&mut self, holder: usize) {
        (0..COUNT).for_each(|at| self.boards.new_card(at));
        self.boards.new_store(holder, true);
        self.laptop = Laptop::default();
        self.run(&Command::Init((0..3).map(|at| self.boards.board(at)).collect())).unwrap();
        assert!((0..3).all(|at| self.boards.serves_data(at)), "init has passed over the data");
        self.copies.push(self.laptop.clone());
    }

    fn run(&mut self, command: &Command) -> Result<(), String> {
        self.laptop.run(command, WHOLE, &mut self.boards)
    }

    /// Runs `command` without `--ssh`, and takes none of its printed steps.
    fn begin(&mut self, command: &Command) {
        let run = Run { has_ssh: false, installs: 0 };
        let report = self.laptop.run(command, run, &mut self.boards).unwrap_err();
        assert!(report.contains("interrupted"), "{report}");
    }

    /// Returns whether the event was a command that has succeeded.
    fn event(&mut self, random: &SimRandom) -> bool {
        let at = index(random, COUNT);
        let name = format!("pi{at}");
        let kind = random.below(20);
        println!("event {kind} on {name}");
        let command = match kind {
            0 | 1 => Command::Add(vec![self.boards.board(at)]),
            2 | 3 => {
                let successor = (kind == 3).then(|| self.boards.board(index(random, COUNT)));
                Command::Replace { dead: name, successor }
            }
            4 => Command::Remove(vec![name]),
            5 => Command::Revoke { name, keeps_card: random.below(3) == 0 },
            6 => Command::Revoke { name: "app".into(), keeps_card: false },
            7 => Command::Renew,
            8 => Command::Sync(Vec::new()),
            9 => {
                self.boards.hosts[at].address = format!("10.0.{}.{at}", random.below(200));
                Command::Move(vec![self.boards.board(at)])
            }
            10 => {
                self.laptop = Laptop::default();
                Command::NewCa(vec![self.boards.hosts[at].address.clone()])
            }
            _ => {
                self.accident(kind, at, random);
                return false;
            }
        };
        let run = Run {
            has_ssh: random.below(5) > 0,
            installs: if random.below(5) == 0 { index(random, 3) } else { usize::MAX },
        };
        let outcome = self.laptop.run(&command, run, &mut self.boards);
        self.copies.push(self.laptop.clone());
        outcome.is_ok()
    }

    fn accident(&mut self, kind: u64, at: usize, random: &SimRandom) {
        match kind {
            11 => self.boards.hosts[at].is_off = true,
            12 => self.boards.hosts.iter_mut().for_each(|host| host.is_off = false),
            13 | 14 => self.boards.new_card(at),
            // A new card, with the old store on another disk.
            15 => self.boards.hosts[at].installed = None,
            16 => println!("recover: {:?}", self.boards.recover(at)),
            17 => println!("rejoin: {:?}", self.boards.rejoin(at)),
            _ => self.laptop = self.copies[index(random, self.copies.len())].clone(),
        }
    }

    /// The board to continue with: it has the data, and no other knows it as revoked or removed.
    fn survivor(&self) -> Option<usize> {
        let Boards { hosts, .. } = &self.boards;
        let is_usable = |&at: &usize| {
            let mut records =
                hosts.iter().filter_map(|host| Some(&host.installed.as_ref()?.record));
            let is_valid = hosts[at]
                .installed
                .as_ref()
                .is_some_and(|own| records.all(|record| !record.revoked.contains(&own.keys[0])));
            is_valid && self.boards.is_listed(at) && self.boards.cluster(at).has_data
        };
        (0..COUNT).filter(is_usable).max_by_key(|&at| self.boards.has_quorum(at))
    }

    /// Follows the manual. Returns whether a store has survived, so that no backup was needed.
    fn find_the_way_back(&mut self) -> bool {
        self.boards.hosts.iter_mut().for_each(|host| host.is_off = false);
        let Some(survivor) = self.survivor() else {
            self.start_over(1);
            return false;
        };
        println!("the way back, from pi{survivor}");
        self.boards.hosts[survivor].is_stopped = false;
        let cluster = self.boards.hosts[survivor].cluster;
        for at in (0..COUNT).filter(|&at| at != survivor) {
            if !self.boards.has_quorum(at) || self.boards.hosts[at].cluster != cluster {
                self.boards.new_card(at);
            }
        }
        if !self.boards.has_quorum(survivor) {
            self.boards.recover(survivor).unwrap();
        }
        // These commands report the boards that are still missing.
        let address = vec![self.boards.hosts[survivor].address.clone()];
        let directory = &self.laptop.directory;
        let own = self.boards.running(survivor).unwrap();
        let has_pending_removal = directory.record.roster.get(&own.board.name).is_none()
            || (0..COUNT)
                .filter_map(|at| self.boards.running(at))
                .any(|card| directory.record.revoked.contains(&card.keys[0]));
        if directory.ca.as_ref() != Some(&own.ca) || has_pending_removal {
            self.laptop = Laptop::default();
            _ = self.run(&Command::NewCa(address.clone()));
        }
        _ = self.run(&Command::Sync(address));
        _ = self.run(&Command::Move(
            self.listed().into_iter().map(|at| self.boards.board(at)).collect(),
        ));
        for member in self.boards.cluster(survivor).members.clone() {
            if !self.listed().contains(&number(&member.name)) {
                _ = self.run(&Command::Add(vec![self.boards.board(number(&member.name))]));
            }
        }
        for at in self.listed() {
            if !self.boards.serves_data(at) {
                _ = self.run(&Command::Replace { dead: format!("pi{at}"), successor: None });
            }
        }
        self.run(&Command::Sync(Vec::new())).unwrap();
        let listed = self.listed();
        assert!(listed.iter().all(|&at| self.boards.serves_data(at)
            && self.boards.cluster(at).members.len() == listed.len()));
        true
    }

    fn listed(&self) -> Vec<usize> {
        self.laptop.directory.record.roster.boards.iter().map(|board| number(&board.name)).collect()
    }
}

fn seeds() -> std::ops::Range<u64> {
    sim::seeds(3000)
}

/// An index into `len` items, which must not be 0.
fn index(random: &SimRandom, len: usize) -> usize {
    random.below(len as u64) as usize
}

#[test]
fn removal_that_has_reached_no_member_is_cancelled_by_sync_and_completed_by_remove() {
    let remove = Command::Remove(vec!["pi2".into()]);
    let mut world = World::new(&SimRandom::new(0));
    let interrupt = |world: &mut World| {
        world.laptop.run(&remove, Run { installs: 0, ..WHOLE }, &mut world.boards).unwrap_err();
    };
    interrupt(&mut world);
    world.run(&Command::Sync(Vec::new())).unwrap();
    assert!((0..3).all(|at| world.boards.serves_data(at)));

    interrupt(&mut world);
    world.run(&remove).unwrap();
    assert!(world.boards.hosts[2].is_stopped);
    assert_eq!(world.boards.cluster(0).members.len(), 2);
}

#[test]
fn running_board_that_ssh_cannot_reach_keeps_its_keys() {
    let remove = Command::Remove(vec!["pi2".into()]);
    let mut world = World::new(&SimRandom::new(0));
    world.boards.hosts[2].refuses_ssh = true;
    let refusal = world.run(&remove).unwrap_err();
    assert!(refusal.starts_with("cannot inspect pi2, whose keys may be in use"), "{refusal}");

    world.boards.hosts[2].refuses_ssh = false;
    world.laptop.run(&remove, Run { installs: 0, ..WHOLE }, &mut world.boards).unwrap_err();
    world.boards.hosts[2].refuses_ssh = true;
    world.run(&Command::Sync(Vec::new())).unwrap();
    assert!((0..3).all(|at| world.boards.serves_data(at)));

    world.run(&Command::Revoke { name: "pi2".into(), keeps_card: false }).unwrap();
    world.run(&remove).unwrap();
    assert_eq!(world.boards.cluster(0).members.len(), 2);
}

#[test]
fn cancelled_removal_leaves_the_keys_of_an_earlier_card_revoked() {
    let mut world = World::new(&SimRandom::new(0));
    let old_key = world.boards.running(2).unwrap().keys[0].clone();
    world.begin(&Command::Replace { dead: "pi2".into(), successor: None });
    world.begin(&Command::Remove(vec!["pi2".into()]));
    let report = world.run(&Command::Sync(Vec::new())).unwrap_err();
    assert!(report.contains("pi2 gets no folder, because its card has revoked keys"), "{report}");
    assert!((0..2).all(|at| world.boards.running(at).unwrap().record.revoked.contains(&old_key)));
}

#[test]
fn repeated_removal_waits_for_a_server_that_is_off() {
    let remove = Command::Remove(vec!["pi2".into()]);
    let mut world = World::new(&SimRandom::new(0));
    world.run(&remove).unwrap();
    let client_key = Fingerprint::of_key(b"the server's new key");
    world.laptop.directory.record.issued.0.insert(client_key.clone(), "pi2".into());
    world.boards.hosts[2].is_off = true;
    let refusal = world.run(&remove).unwrap_err();
    assert!(refusal.starts_with("cannot inspect pi2, whose keys may be in use"), "{refusal}");
    assert!(!world.laptop.directory.record.revoked.contains(&client_key));
}

#[test]
fn sync_advises_to_repeat_the_unfinished_add_of_a_removed_board() {
    let mut world = World::new(&SimRandom::new(0));
    world.run(&Command::Remove(vec!["pi2".into()])).unwrap();
    world.begin(&Command::Add(vec![world.boards.board(2)]));
    let sync = Command::Sync(Vec::new());
    let survey = world.laptop.survey(&sync, &world.boards);
    let notes = plan(&sync, &world.laptop.directory, &survey).unwrap().notes.concat();
    assert!(notes.contains("run `bramble cluster add pi2=10.0.0.2 --ssh`"), "{notes}");
}

#[test]
fn folder_of_a_removed_server_omits_an_address_that_another_board_has_taken() {
    let board = |text| RosterEntry::parse(text).unwrap();
    let remove = Command::Remove(vec!["pi2".into()]);
    let mut world = World::new(&SimRandom::new(0));
    world.run(&Command::Move(vec![board("pi2=10.0.0.2,10.0.1.9")])).unwrap();
    world.run(&remove).unwrap();
    world.run(&Command::Move(vec![board("pi1=10.0.0.1,10.0.1.9")])).unwrap();
    let rollout = plan(&remove, &world.laptop.directory, &Survey::new()).unwrap();
    let roster = rollout.servers[0].roster.join(" ", &RosterEntry::argument);
    assert_eq!(roster, "pi0=10.0.0.0 pi1=10.0.0.1,10.0.1.9 pi2=10.0.0.2");
}

#[test]
fn commands_hold_in_any_order() {
    let runs = seeds().end - seeds().start;
    let mut successes = 0;
    let mut survivals = 0;
    let mut failed = Vec::new();
    for seed in seeds() {
        println!("SEED={seed}");
        let outcome = std::panic::catch_unwind(|| {
            let random = SimRandom::new(seed);
            let mut world = World::new(&random);
            ((0..EVENTS).filter(|_| world.event(&random)).count() as u64, world.find_the_way_back())
        });
        match outcome {
            Ok((commands, has_survived)) => {
                successes += commands;
                survivals += u64::from(has_survived);
            }
            Err(_) => failed.push(seed),
        }
    }
    println!(
        "{runs} sequences: {successes} commands without a report, {survivals} ways back without a backup"
    );
    assert_eq!(failed, [0; 0], "replay one with SEED and RUNS=1");
    assert!(
        runs < 100 || successes > runs && survivals > runs / 2,
        "the sequences hardly exercise the commands"
    );
}
