//! Drives the writer's and the readers' decisions through seeded lives of a board, beside a model
//! that knows the truth.

mod names;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::choice::choose;
use super::{Answer, At, Requester, Selection, locate};
use crate::backup::changes::{Chain, Piece};
use crate::backup::ledger::{Ledger, Mark, Written};
use crate::backup::lineage::{Fingerprint, Origin};
use crate::backup::names::BackupFile;
use crate::backup::retention;
use crate::backup::succession::{NextState, Standing, Succession};
use crate::config::KeptPeriods;
use crate::host::Random as _;
use crate::host::sim::{self, SimRandom};
use crate::server::{RESTORE_MARGIN, Skip};

const START: u64 = 1_800_000_000;
const HOUR: u64 = 3600;
const INTERVAL: u64 = 12 * HOUR;
const RETENTION: usize = 4;
const POWER_CUT_SKIP: i64 = 1_000_000;

fn time(secs: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(secs)
}

/// The contents of a card.
#[derive(Clone)]
struct Card {
    revision: i64,
    ledger: Ledger,
    /// The model's identity of an unbroken series of writes.
    line: usize,
}

/// The truth about a saved state.
#[derive(Debug)]
struct Saved {
    chain: String,
    revision: i64,
    line: usize,
    time: u64,
    is_clock_right: bool,
}

struct World {
    random: SimRandom,
    now: u64,
    /// The board's date, while its clock is wrong.
    wrong_date: Option<u64>,
    name: &'static str,
    peers: Vec<String>,
    kubernetes: Option<Fingerprint>,
    card: Card,
    image: Option<Card>,
    lines: usize,
    /// The lines that nobody has given up on purpose.
    wanted: Vec<usize>,
    scheduled_at: u64,
    backed_up_at: u64,
    chains: Vec<Chain>,
    saved: Vec<Saved>,
}

impl World {
    fn new(seed: u64) -> World {
        World::of(seed, "pi", None)
    }

    /// A board called `name`, which has taken one backup of the Kubernetes cluster `uid`.
    fn of(seed: u64, name: &'static str, uid: Option<&str>) -> World {
        let card = Card { revision: 2, ledger: Ledger::default(), line: 0 };
        let mut world = World {
            random: SimRandom::new(seed),
            now: START,
            wrong_date: None,
            name,
            peers: Vec::new(),
            kubernetes: uid.map(Fingerprint::of),
            card,
            image: None,
            lines: 0,
            wanted: vec![0],
            scheduled_at: START,
            backed_up_at: START,
            chains: Vec::new(),
            saved: Vec::new(),
        };
        world.back_up();
        world
    }

    fn date(&self) -> SystemTime {
        time(self.wrong_date.unwrap_or(self.now))
    }

    fn last_chain(&mut self) -> &mut Chain {
        self.chains.iter_mut().rfind(|chain| chain.full.is_of(self.name)).unwrap()
    }

    fn record(&mut self) {
        let chain = self.last_chain().full.name.clone();
        let Card { revision, line, .. } = self.card;
        self.saved.push(Saved {
            chain,
            revision,
            line,
            time: self.now,
            is_clock_right: self.wrong_date.is_none(),
        });
    }

    fn back_up(&mut self) {
        self.now += 10;
        let revision = self.card.revision;
        let state = NextState {
            revision,
            is_empty: false,
            peers: self.peers.clone(),
            kubernetes: self.kubernetes,
            now: self.date(),
            interval: Duration::from_secs(INTERVAL),
            waited: Duration::from_secs(self.now - self.scheduled_at),
            random: self.random.next_u64(),
        };
        let ledger = &mut self.card.ledger;
        let fulls = Vec::from_iter(self.chains.iter().map(|chain| chain.full.clone()));
        let last_before_rename = ledger.last_before_rename(self.name, "usb", &fulls);
        let standing = Standing {
            revision,
            has_diverged: false,
            relaxed: None,
            destination: "usb",
            last_before_rename,
        };
        let named =
            self.chains.iter().filter(|chain| chain.full.is_of(self.name)).cloned().collect();
        let mut claimed = Succession::claim(ledger, named, &standing);
        let (sequence, lineage) = claimed.next(ledger, &state);
        let full = BackupFile::new(self.name, sequence, state.now, revision, false);
        ledger.add(
            Written {
                name: full.name.clone(),
                destination: Some("usb".into()),
                ..Written::default()
            },
            lineage.clone(),
            &[],
        );
        if lineage.is_scheduled {
            self.scheduled_at = self.now;
        }
        self.backed_up_at = self.now;
        self.chains.push(Chain { lineage: Some(lineage), ..Chain::of(full) });
        claimed.own.extend(self.chains.last().cloned());
        let expired = retention::expired(&claimed.own, RETENTION, KeptPeriods::default());
        assert!(claimed.own.len() - expired.len() <= 3 * RETENTION - 2);
        assert!(
            claimed.own.iter().rev().take(RETENTION).all(|newest| !expired.contains(&&newest.full))
        );
        for backup in expired {
            assert!(
                self.saved
                    .iter()
                    .all(|saved| saved.chain != backup.name || saved.line == self.card.line),
                "{backup:?}"
            );
            assert!(backup.is_of(self.name), "{backup:?}");
            ledger.forget(&backup.name);
            self.chains.retain(|chain| chain.full != *backup);
        }
        self.chains.sort_by(|a, b| a.full.member.cmp(&b.full.member));
        assert!(self.chains.is_sorted_by_key(|chain| &chain.full));
        self.record();
    }

    /// Writes for `secs`, and sends a piece.
    fn work(&mut self, secs: u64) {
        self.now += secs;
        self.card.revision += 1 + self.random.below(500) as i64;
        let date = self.date();
        let revision = self.card.revision;
        let chain = self.last_chain();
        let name =
            Piece::name(chain.last_number() + 1, date, revision, Mark { row: 0, tables: 0 }, false);
        chain.pieces.extend(Piece::parse(&name, 1));
        self.record();
        if self.now >= self.backed_up_at + INTERVAL {
            self.back_up();
        }
    }

    fn skip(&mut self) {
        let from = self.card.revision;
        self.card.revision += POWER_CUT_SKIP;
        self.card.ledger.note_skips(&[Skip { from, to: self.card.revision, is_deliberate: false }]);
    }

    /// Starts the member, at times with an unset or old clock, which is corrected a minute later.
    fn boot(&mut self) {
        let last_right = self.saved.iter().rfind(|saved| saved.is_clock_right).unwrap().time;
        self.wrong_date =
            [None, None, Some(60), Some(last_right - 10 - self.random.below(30 * HOUR))]
                [self.random.below(4) as usize];
        self.scheduled_at = self.now;
        self.back_up();
        self.work(60);
        self.wrong_date = None;
    }

    fn replace_card(&mut self, card: Card) {
        self.lines += 1;
        self.wanted.push(self.lines);
        self.card = Card { line: self.lines, ..card };
    }

    fn restored(&self, from: i64) -> Card {
        let revision = super::guess::highest_revision(&self.chains) + i64::from(RESTORE_MARGIN);
        let mut ledger = Ledger::default();
        ledger.set_origin(Origin::Restored { from, to: revision });
        Card { revision, ledger, line: self.card.line }
    }

    fn event(&mut self) {
        match self.random.below(24) {
            0..3 => {
                for _ in 0..=self.random.below(8) {
                    self.skip();
                    self.boot();
                }
            }
            // A burst of writes, or of requested backups.
            3 => {
                for _ in 0..10 {
                    self.work(300);
                    self.back_up();
                }
            }
            // An outage of the destination.
            4 => {
                self.now += self.random.below(30 * HOUR);
                self.card.revision += 1000;
                self.back_up();
            }
            5 => {
                self.wrong_date = Some(self.now + 3650 * 24 * HOUR);
                self.backed_up_at += 10;
                self.work(10);
                self.wrong_date = None;
            }
            6 | 7 => self.image = Some(self.card.clone()),
            8 if self.image.is_some() => {
                self.replace_card(self.image.clone().unwrap());
                if self.random.below(2) == 0 {
                    self.skip();
                }
                self.boot();
            }
            9 => {
                self.replace_card(Card {
                    revision: 2 + self.random.below(40) as i64 * POWER_CUT_SKIP,
                    ledger: Ledger::default(),
                    line: 0,
                });
                self.boot();
            }
            10 => {
                self.wanted.clear();
                self.replace_card(self.restored(self.chains[0].full.revision));
                self.boot();
            }
            // A store in RAM restores itself.
            11 => {
                let Answer::Chosen(choice) =
                    choose(&self.chains, &Selection::default(), &Requester::default(), self.date())
                else {
                    return;
                };
                let mut card = self.restored(choice.end().revision);
                for chain in choice.history.0 {
                    card.ledger.inherit(&chain.full.name, chain.lineage.clone());
                }
                self.card = card;
                self.boot();
            }
            _ => {
                for _ in 0..self.random.below(8) {
                    self.work(3 * HOUR);
                }
            }
        }
        self.work(60);
    }

    /// The answer that `snapshot restore`, `restore` and `--restore-if-empty` share: the states,
    /// and whether it is a question.
    fn ask(&self, at: Option<At>) -> (Vec<&Saved>, bool) {
        let member = self
            .chains
            .iter()
            .all(|chain| chain.full.is_of(self.name))
            .then(|| self.name.to_owned());
        let answers =
            [(None, None), (None, Some("pi".to_owned())), (member, Some(self.name.to_owned()))]
                .map(|(member, name)| {
                    match choose(
                        &self.chains,
                        &Selection { member, history: None, at },
                        &Requester { name, ..Requester::default() },
                        time(self.now),
                    ) {
                        Answer::Chosen(choice) => (vec![choice.end()], false),
                        Answer::Ambiguous(options) => {
                            (options.iter().map(|option| option.end()).collect(), true)
                        }
                        Answer::None(_) => (Vec::new(), false),
                    }
                });
        assert!(answers.iter().all(|answer| *answer == answers[0]));
        let find = |end: &BackupFile| {
            self.saved
                .iter()
                .find(|saved| saved.chain == end.name && saved.revision >= end.revision)
                .unwrap()
        };
        (answers[0].0.iter().map(find).collect(), answers[0].1)
    }

    /// The state for a time, if any. One store has run at a time, so a question can add only the
    /// revisions that a wrong clock has dated.
    fn ask_for_time(&self, secs: u64) -> Vec<&Saved> {
        let (mut states, is_question) = self.ask(Some(At::Time(time(secs))));
        let is_misdated = |state: &Saved| {
            let mut same = self.saved.iter().filter(|saved| saved.revision == state.revision);
            same.any(|saved| !saved.is_clock_right)
        };
        if is_question {
            assert!(states.split_off(1).into_iter().all(is_misdated));
            // A question names a revision, which a later full backup may have too.
            let wanted = (states[0].line, states[0].revision);
            states[0] =
                self.saved.iter().find(|saved| (saved.line, saved.revision) == wanted).unwrap();
            states.retain(|state| state.time <= secs || !is_misdated(state));
        }
        states
    }

    fn is_kept(&self, saved: &Saved) -> bool {
        self.chains.iter().any(|chain| chain.full.name == saved.chain)
    }

    fn check_newest(&self) {
        let (states, is_question) = self.ask(None);
        assert_eq!(is_question, self.wanted.len() > 1);
        let last = |line: &usize| {
            (*line, self.saved.iter().rfind(|saved| saved.line == *line).unwrap().revision)
        };
        assert_eq!(
            Vec::from_iter(states.iter().rev().map(|saved| (saved.line, saved.revision))),
            Vec::from_iter(self.wanted.iter().map(last))
        );
    }

    fn check_moment(&self, moment: &Saved) {
        let states = self.ask_for_time(moment.time + 3);
        let nearest = self.saved.iter().rfind(|saved| {
            saved.line == moment.line
                && saved.time <= moment.time
                && saved.is_clock_right
                && self.is_kept(saved)
        });
        for state in &states {
            assert!(state.time <= moment.time, "a later write is included: {state:?} {moment:?}");
        }
        // If the next store began under a wrong clock and those backups have expired, it may have
        // been running by then.
        let is_last =
            self.saved.iter().all(|saved| saved.line != moment.line || saved.time <= moment.time);
        if moment.is_clock_right && !(is_last && moment.line != self.card.line && states.is_empty())
        {
            assert_eq!(
                states.first().map(|state| (state.line, state.revision)),
                nearest.map(|state| (state.line, state.revision))
            );
        }
        let (states, is_question) = self.ask(Some(At::Revision(moment.revision)));
        if self.is_kept(moment) {
            assert!(
                states
                    .iter()
                    .any(|state| (state.line, state.revision) == (moment.line, moment.revision))
            );
        } else if moment.line == self.card.line {
            assert!(is_question || states.iter().all(|state| state.line == moment.line));
        }
    }

    fn check_span(&self) {
        let line = || self.saved.iter().filter(|saved| saved.line == self.card.line);
        let promised =
            line().next().unwrap().time.max(self.now - (RETENTION as u64 - 1) * INTERVAL);
        assert!(
            line().any(|saved| saved.time <= promised && self.is_kept(saved)),
            "the span is too short"
        );
    }
}

#[test]
fn every_reader_gets_the_models_answer_and_the_span_is_kept() {
    for seed in sim::seeds(100) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..40 {
            world.event();
            world.check_newest();
            world.check_span();
            world.check_moment(&world.saved[world.random.below(world.saved.len() as u64) as usize]);
        }
    }
}

#[test]
fn time_is_found_among_dates_that_jump_either_way() {
    const YEAR: i64 = 365 * 24 * 3600;
    // The dates are in seconds from the wanted time, which was two hours ago. The result has the
    // indexes of the last state before it, and of its rivals.
    for (case, dates, last, rivals) in [
        ("a steady clock", &[-20, -10, 5, 15][..], Some(1), &[][..]),
        ("a late start", &[5, 15], None, &[]),
        ("a date in the future", &[-40, YEAR, -20, -5, 5], Some(3), &[]),
        ("a server that is ahead", &[-20, 9000, -10, 9010, 1, 9020], Some(2), &[]),
        ("a jump ahead that time has overtaken", &[-900, -500, -800, -600, -20, 5], Some(4), &[]),
        ("a jump across the time", &[-40, 3600, -20, -5, 5], Some(0), &[3]),
        ("the same without writes since", &[-4000, 3600, -3000], Some(0), &[2]),
        ("the same between rare backups", &[-4000, 3600, -3000, 7000], Some(0), &[2]),
        ("a wrong first date", &[3600, -20, 5], None, &[1]),
        ("three passes", &[-5, 600, -9, 5, 700, -2, 8], Some(0), &[2, 5]),
        ("a boot in 1970", &[-10, 5, -(START as i64), 600], Some(0), &[]),
        ("a boot with an old time", &[-10, 5, -3000, -2990, 600], Some(0), &[]),
        ("the same after an outage", &[-900, -3000, 600], Some(0), &[]),
        ("a boot at about the time", &[-10, 500, -30, -3000, 600], Some(0), &[2]),
        ("clocks that nearly agree", &[-9, 2, -4, 6, -1, 9], Some(0), &[]),
    ] {
        let date = |offset: &i64| time(START.checked_add_signed(*offset).unwrap());
        let dates = dates.iter().enumerate().map(|(index, offset)| (Some(index), date(offset)));
        let located = locate(dates, time(START), time(START + 2 * HOUR));
        assert_eq!((located.last, &located.rivals[..]), (last, rivals), "{case}");
    }
}

#[test]
fn time_that_a_clock_has_passed_twice_is_a_question_among_revisions() {
    let mut world = World::new(1);
    world.work(60);
    let before = world.card.revision;
    world.wrong_date = Some(world.now + HOUR);
    world.work(60);
    world.wrong_date = None;
    world.work(60);
    let wanted = world.card.revision;
    let at = Some(At::Time(time(world.now + 5)));
    for (secs, expected) in [(60, vec![wanted]), (2 * HOUR, vec![before, wanted])] {
        world.work(secs);
        let (states, is_question) = world.ask(at);
        assert_eq!(Vec::from_iter(states.iter().map(|state| state.revision)), expected);
        assert_eq!(is_question, expected.len() > 1);
    }
}

/// The full backup that a board called pi1, whose peer is pi2, gets among backups without a
/// lineage.
fn guessed(backups: &[(&str, u64, u64, i64, u64)]) -> String {
    let chain = |&(member, sequence, day, revision, bytes): &(&str, u64, u64, i64, u64)| {
        Chain::of(BackupFile {
            bytes,
            ..BackupFile::new(member, sequence, time(START + day * 24 * HOUR), revision, false)
        })
    };
    let chains = Vec::from_iter(backups.iter().map(chain));
    let requester =
        Requester { name: Some("pi1".into()), peers: vec!["pi2".into()], ..Requester::default() };
    match choose(&chains, &Selection::default(), &requester, time(START)) {
        Answer::Chosen(choice) => format!("{}-{}", choice.end().member, choice.end().sequence),
        Answer::Ambiguous(_) => "question".into(),
        Answer::None(_) => "none".into(),
    }
}

#[test]
fn older_backups_are_chosen_only_if_they_seem_to_continue_the_others() {
    let restored = 80_000 + i64::from(RESTORE_MARGIN);
    for (day, revision, bytes, expected) in [
        (11, restored, 1, "pi1-10001"),
        (11, 90_000, 2000, "pi1-10001"),
        (9, restored, 1000, "question"),
        (11, 1_000_002, 400, "question"),
        (11, 400, 2000, "question"),
    ] {
        assert_eq!(
            guessed(&[("pi1", 5, 10, 80_000, 1000), ("pi1", 10_001, day, revision, bytes)]),
            expected,
            "{day} {revision}"
        );
    }
    assert_eq!(guessed(&[("pi1", 1, 900, 10, 500), ("pi1", 2, 0, 20, 9)]), "pi1-2");
    assert_eq!(guessed(&[("pi1", 2, 1, 5, 9), ("pi1", 2, 1, 6, 9)]), "question");
    assert_eq!(guessed(&[]), "none");
}

#[test]
fn other_members_are_not_guessed_between() {
    let own = ("pi1", 1, 10, 5, 3);
    let other = |sequence, day| ("lab", sequence, day, 80_000, 1000);
    assert_eq!(guessed(&[own, ("pi2", 1, 4, 6, 3)]), "pi2-1");
    assert_eq!(guessed(&[own, ("pi2", 1, 4, 80_000, 3)]), "question");
    assert_eq!(guessed(&[other(1, 9)]), "lab-1");
    assert_eq!(guessed(&[other(1, 9), ("shop", 1, 9, 5, 3)]), "question");
    assert_eq!(guessed(&[other(1, 9), other(2, 10), own]), "pi1-1");
    assert_eq!(guessed(&[other(1, 9), other(2, 11), own]), "question");
    assert_eq!(guessed(&[other(1, 9), own]), "question");
}

#[test]
fn rehearsed_restore_replaces_no_history_that_goes_on() {
    let mut world = World::new(1);
    world.replace_card(world.restored(2));
    world.back_up();
    assert!(!world.ask(None).1);
    world.chains[0].pieces.extend(Piece::parse(
        &Piece::name(1, time(world.now), 3, Mark { row: 0, tables: 0 }, false),
        1,
    ));
    assert!(matches!(
        choose(&world.chains, &Selection::default(), &Requester::default(), world.date()),
        Answer::Ambiguous(_)
    ));
}

#[test]
fn lost_relaxed_writes_begin_no_history() {
    for (relaxed, pieces, is_continued) in
        [(None, 1, false), (Some(60), 2, true), (Some(60), 4, false)]
    {
        let mut world = World::new(1);
        let synced = world.card.clone();
        (0..pieces).for_each(|_| world.work(40));
        world.card = synced;
        world.skip();
        let Card { revision, ledger, .. } = &mut world.card;
        let standing = Standing {
            revision: *revision,
            has_diverged: false,
            relaxed: relaxed.map(Duration::from_secs),
            destination: "usb",
            last_before_rename: None,
        };
        assert_eq!(
            Succession::claim(ledger, world.chains, &standing).abandoned(ledger).is_none(),
            is_continued,
            "{relaxed:?} {pieces}"
        );
    }
}
