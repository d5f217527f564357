//! Lives in which one cluster has several names: renames, new cards, members with gaps, and
//! strangers beside them.

use super::*;
use crate::backup::lineage::Lineage;
use crate::backup::timeline::Ancestry;
use crate::backup::timeline::related_histories::RelatedHistories;

const NAMES: [&str; 3] = ["pi", "pi2", "raspberrypi"];

fn new_card(name: &str) -> Requester {
    Requester { name: Some(name.to_owned()), ..Requester::default() }
}

/// The member and the revision of the newest state, or `None` for a question.
fn newest(chains: &[Chain], requester: &Requester) -> Option<(String, i64)> {
    match choose(chains, &Selection::default(), requester, time(START)) {
        Answer::Chosen(choice) => Some((choice.end().member, choice.end().revision)),
        Answer::Ambiguous(_) => None,
        Answer::None(why) => panic!("{why}"),
    }
}

/// The chains as release 0.5 would have written them for k3s.
fn as_released(chains: &[Chain]) -> Vec<Chain> {
    let convert = |chain: &Chain| {
        let recorded = chain.lineage.clone().unwrap();
        let token = recorded.kubernetes;
        Chain {
            token,
            has_unnamed_peers: !recorded.peers.is_empty(),
            lineage: Some(Lineage {
                handover: None,
                kubernetes: None,
                peers: Vec::new(),
                ..recorded
            }),
            ..chain.clone()
        }
    };
    chains.iter().map(convert).collect()
}

impl World {
    fn state(&self) -> Option<(String, i64)> {
        Some((self.name.to_owned(), self.card.revision))
    }

    fn requester(&self) -> Requester {
        Requester { written: self.card.ledger.last_file(), ..new_card(self.name) }
    }

    /// Continues with `card` on a board called `name`, whose clock is right.
    fn run(&mut self, name: &'static str, card: Card) {
        self.name = name;
        self.card = card;
        self.back_up();
        self.work(600);
    }

    fn converted(&self, revision: i64) -> Card {
        let mut ledger = Ledger::default();
        ledger.converted_at = Some(revision);
        Card { revision, ledger, line: self.card.line }
    }

    /// Every saved revision can be chosen, and is read by `registry deleted`.
    fn check_ancestry(&self) {
        let Answer::Chosen(choice) =
            choose(&self.chains, &Selection::default(), &self.requester(), time(self.now))
        else {
            panic!()
        };
        let ancestry =
            Ancestry::to(&choice, &Selection::default(), &RelatedHistories::of(&self.chains));
        let saved = &self.saved[self.random.below(self.saved.len() as u64) as usize];
        if self.is_kept(saved) {
            assert!(ancestry.chains.iter().any(|chain| {
                (chain.full.revision..=chain.highest_revision()).contains(&saved.revision)
            }));
            let selection =
                Selection { at: Some(At::Revision(saved.revision)), ..Selection::default() };
            let answer = choose(&self.chains, &selection, &self.requester(), time(self.now));
            assert!(
                matches!(answer, Answer::Chosen(choice) if choice.end().revision == saved.revision)
            );
        }
    }
}

#[test]
fn renames_restores_and_conversions_continue_one_timeline() {
    for seed in sim::seeds(40) {
        println!("seed {seed}");
        let mut world = World::of(seed, "pi", (seed % 2 == 0).then_some("home"));
        for _ in 0..12 {
            let name = NAMES[world.random.below(3) as usize];
            let card = match world.random.below(4) {
                0 if world.kubernetes.is_some() => {
                    world.converted(world.card.revision + world.random.below(3) as i64)
                }
                1 => {
                    world.name = name;
                    world.restored(world.card.revision)
                }
                _ if name == world.name => continue,
                _ => {
                    world.name = name;
                    world.card.clone()
                }
            };
            world.wanted.clear();
            world.replace_card(card);
            if world.random.below(3) == 0 {
                world.skip();
            }
            world.boot();
            for _ in 0..=world.random.below(8) {
                world.work(8 * HOUR);
            }
            world.work(60);
            world.check_newest();
            world.check_ancestry();
            let moment = &world.saved[world.random.below(world.saved.len() as u64) as usize];
            let states = world.ask_for_time(moment.time + 3);
            assert!(states.iter().all(|state| state.revision <= moment.revision));
            // The next store may have begun at any time after this one's last state, if its clock
            // was wrong.
            let is_last = world
                .saved
                .iter()
                .all(|saved| saved.line != moment.line || saved.time <= moment.time);
            if moment.is_clock_right && world.is_kept(moment) && !(is_last && states.is_empty()) {
                assert_eq!(states[0].revision, moment.revision);
            }
        }
    }
}

#[test]
fn members_with_gaps_yield_the_clusters_newest_state() {
    for seed in sim::seeds(40) {
        println!("seed {seed}");
        let mut world = World::of(seed, "pi", (seed % 2 == 0).then_some("home"));
        let mut ledgers = [world.card.ledger.clone(), Ledger::default(), Ledger::default()];
        for round in 0..12 {
            // One member reaches the destination at a time, and its card may be a replacement.
            let member = if round == 0 { 0 } else { world.random.below(3) as usize };
            let is_replaced = round > 0 && world.random.below(5) == 0;
            let ledger = if is_replaced { Ledger::default() } else { ledgers[member].clone() };
            world.peers = NAMES
                .into_iter()
                .filter(|name| *name != NAMES[member])
                .map(str::to_owned)
                .collect();
            world.run(NAMES[member], Card { ledger, ..world.card.clone() });
            ledgers[member] = world.card.ledger.clone();
            world.check_ancestry();
            for requester in ["pi", "pi2", "raspberrypi", "other"].map(new_card) {
                assert_eq!(newest(&world.chains, &requester), world.state());
                let released = newest(&as_released(&world.chains), &requester);
                assert!(
                    released == world.state() || released.is_none() && world.kubernetes.is_none()
                );
            }
        }
    }
}

#[test]
fn new_card_takes_a_peers_slightly_newer_backups() {
    let mut world = World::of(1, "pi", Some("home"));
    world.run("pi", Card { revision: 5000, ..world.card.clone() });
    let own = world.card.revision;
    world.name = "pi2";
    world.peers = vec!["pi".into()];
    world.card = Card { revision: own + 5, ledger: Ledger::default(), line: 0 };
    world.back_up();
    assert_eq!(newest(&world.chains, &new_card("pi")), world.state());
    assert_eq!(
        newest(&world.chains, &Requester { peers: vec!["pi2".into()], ..new_card("pi") }),
        world.state()
    );
}

#[test]
fn released_backups_are_followed_through_a_restore_and_renames() {
    for uid in [Some("home"), None] {
        let mut world = World::of(1, "first", uid);
        world.run("pi", world.card.clone());
        world.run("raspberrypi", world.restored(world.card.revision));
        world.run("pi", world.card.clone());
        assert_eq!(
            newest(&as_released(&world.chains), &new_card("raspberrypi")),
            uid.and(world.state())
        );
    }
}

#[test]
fn stranger_is_never_chosen_and_a_newer_one_is_a_question_on_a_new_card() {
    for (home, shop) in [(Some("home"), Some("shop")), (None, None)] {
        let mut world = World::of(1, "pi", home);
        let mut stranger = World::of(2, "shop", shop);
        world.work(HOUR);
        stranger.work(HOUR);
        let both = |stranger: &World| [&world.chains[..], &stranger.chains].concat();
        assert_eq!(newest(&both(&stranger), &new_card("pi")), world.state());
        assert_eq!(newest(&both(&stranger), &new_card("raspberrypi")), None);
        stranger.run("shop", stranger.restored(stranger.card.revision));
        assert_eq!(newest(&both(&stranger), &new_card("pi")), None);
        assert_eq!(newest(&both(&stranger), &world.requester()), world.state());
    }
}

#[test]
fn restore_under_a_strangers_name_does_not_replace_the_stranger() {
    let mut world = World::of(1, "pi", Some("home"));
    world.chains.extend(World::of(2, "raspberrypi", Some("shop")).chains);
    world.run("raspberrypi", world.restored(2));
    world.run("pi", world.card.clone());
    assert_eq!(newest(&world.chains, &new_card("pi")), world.state());
    assert_eq!(newest(&world.chains, &new_card("raspberrypi")), None);
}

#[test]
fn former_name_selects_no_cluster_among_several() {
    let mut world = World::of(1, "raspberrypi", Some("home"));
    world.run("pi", world.card.clone());
    assert_eq!(newest(&world.chains, &new_card("raspberrypi")), world.state());
    world.chains.extend(World::of(2, "shop", Some("shop")).chains);
    assert_eq!(newest(&world.chains, &new_card("raspberrypi")), None);
}

#[test]
fn copy_under_another_name_does_not_replace_its_original() {
    let copies: [fn(&World) -> Card; 3] = [
        |world| world.card.clone(),
        |world| world.restored(world.card.revision),
        |world| world.converted(world.card.revision),
    ];
    for copy in copies {
        let mut world = World::of(1, "pi", Some("home"));
        let original = world.card.clone();
        world.run("spare", copy(&world));
        world.run("pi", original);
        assert_eq!(newest(&world.chains, &new_card("pi")), None);
        assert_eq!(newest(&world.chains, &world.requester()), world.state());
    }
}

#[test]
fn old_state_is_a_question_even_after_a_power_cut() {
    for (name, is_converted) in [("pi2", false), ("pi2", true), ("pi", true)] {
        let mut world = World::of(1, "pi", Some("home"));
        let old = if is_converted { world.converted(2) } else { world.card.clone() };
        world.work(HOUR);
        world.card = old;
        world.skip();
        world.run(name, world.card.clone());
        assert_eq!(newest(&world.chains, &new_card(name)), None);
    }
}
