//! Runs `switch`, `leave` and `restore`, whole or interrupted, between k3s's own actions. The
//! decisions are the real ones; k3s and the commands' steps are models.
//!
//! - k3s runs on the store's cluster, or the status has a finding. It has no warning otherwise.
//! - The steps that the status prints lead to a k3s that runs on that cluster, with every write.
//! - Backups carry a token that fits.

use std::collections::BTreeSet;

use bramble_core::host::sim::SimRandom;

use super::index;
use crate::board::k3s::single::plan::{self, Choice, Leave, Switch};
use crate::board::model::journal::Direction;
use crate::board::model::k3s::facts::StoreFacts;
use crate::board::model::k3s::installation::Activity;
use crate::board::model::k3s::state::{self, LEAVE, RESTART, RESTORE, SHOW_INSTALLER, SWITCH};
use crate::board::model::k3s::token::Token;
use crate::board::model::k3s::{Datastore, Fit, K3sFacts, Role, State, StoreKind, Tokens};

const EVENTS: usize = 25;
/// The number of steps of a command that is not interrupted.
const WHOLE: usize = usize::MAX;
/// The password in a playbook's inventory.
const FIXED_PASSWORD: u64 = 0;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Cluster {
    password: u64,
    ca: u64,
    /// The key that encrypts Secrets.
    key: u64,
    writes: u64,
}

/// The state that k3s's uninstaller removes.
#[derive(Clone, Debug, Default)]
struct K3s {
    role: Option<Role>,
    password: Option<u64>,
    /// Present with Bramble's drop-in: whether that has certificates.
    drop_in: Option<bool>,
    token: Option<Cluster>,
    /// The state from which the CAs and keys come.
    extracted: Option<Cluster>,
    sqlite: Option<Cluster>,
    has_tombstone: bool,
    serves_sqlite: bool,
}

#[derive(Clone, Debug, Default)]
struct ModelBoard {
    k3s: K3s,
    store: Option<Cluster>,
    is_closed: bool,
    has_unit_drop_in: bool,
    carried: Option<Cluster>,
    /// The unfinished command, and whether the store is a copy.
    journal: Option<(Direction, bool)>,
    backups: Vec<(Cluster, bool)>,
    last_id: u64,
}

impl Cluster {
    fn token(self) -> Token {
        Token::parse(format!("K10{}::server:{}", self.ca, self.password).as_bytes()).unwrap()
    }

    fn has_keys_of(self, other: Cluster) -> bool {
        (self.ca, self.key) == (other.ca, other.key)
    }
}

impl ModelBoard {
    fn facts(&self) -> K3sFacts {
        let k3s = &self.k3s;
        let datastore = match k3s {
            K3s { drop_in: Some(_), .. } => Datastore::Bramble,
            K3s { sqlite: Some(_), .. } => Datastore::Sqlite("state.db".into()),
            K3s { has_tombstone: true, .. } | K3s { token: Some(_), extracted: Some(_), .. } => {
                Datastore::Missing
            }
            _ if self.is_running() => Datastore::Missing,
            _ => Datastore::None,
        };
        let kind = match (self.store, self.journal) {
            (None, _) => StoreKind::Empty,
            (_, Some((_, true))) => StoreKind::Copy,
            _ => StoreKind::Data,
        };
        let store = StoreFacts {
            kind,
            bootstrap_key: self.store.map(|store| store.token().key),
            api_servers: self.runs_on_store().into(),
        };
        K3sFacts {
            tokens: Tokens {
                configured: k3s
                    .password
                    .and_then(|password| Token::parse(password.to_string().as_bytes())),
                file: k3s.token.map(Cluster::token),
                carried: self.carried.map(Cluster::token),
                has_cas: k3s.extracted.is_some(),
            },
            unfinished: self.journal.map(|(command, _)| command),
            is_open: false,
            has_lost_drop_in: self.has_unit_drop_in && k3s.drop_in.is_none(),
            has_record: self.carried.is_some(),
            is_misconnected: k3s.drop_in != Some(self.is_closed),
            serves_sqlite: self.is_running() && k3s.serves_sqlite,
            ..K3sFacts::sample(k3s.role.clone().unwrap_or(Role::Absent), datastore, store)
        }
    }

    fn is_running(&self) -> bool {
        self.k3s.role == Some(Role::Server(Activity::Running))
    }

    fn runs_on_store(&self) -> bool {
        self.is_running() && !self.k3s.serves_sqlite
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn set_activity(&mut self, activity: Activity) -> bool {
        let Some(Role::Server(present)) = &mut self.k3s.role else { return false };
        *present = activity;
        true
    }

    /// k3s's start, after `pkg/cluster/bootstrap.go`.
    fn restart(&mut self) {
        let id = self.new_id();
        if !self.set_activity(Activity::Failing) {
            return;
        }
        let k3s = &mut self.k3s;
        let datastore = match k3s.drop_in {
            Some(has_certificates) if has_certificates == self.is_closed => &mut self.store,
            None if !k3s.has_tombstone => &mut k3s.sqlite,
            _ => return,
        };
        let password = k3s.password.or(k3s.token.map(|token| token.password)).unwrap_or(id);
        let new = Cluster {
            password,
            writes: 0,
            ..k3s.extracted.unwrap_or(Cluster { password, ca: id, key: id, writes: 0 })
        };
        let cluster = datastore.get_or_insert(new);
        let extracted =
            k3s.extracted.get_or_insert(if cluster.password == password { *cluster } else { new });
        if cluster.password == password && extracted.has_keys_of(*cluster) {
            cluster.writes += 1;
            k3s.token = Some(*cluster);
            k3s.serves_sqlite = k3s.drop_in.is_none();
            self.set_activity(Activity::Running);
        }
        self.follow_files();
    }

    fn install(&mut self, password: Option<u64>) {
        self.k3s.role = Some(Role::Server(Activity::Stopped));
        self.k3s.password = password;
        self.restart();
    }

    /// `bramble-files.service`.
    fn follow_files(&mut self) {
        if self.facts().carries_token() {
            self.carried = self.k3s.token.or(self.carried);
        }
    }

    /// Runs the first `count` steps. After an interruption, the board reboots.
    fn run(&mut self, command: Direction, steps: &[&dyn Fn(&mut ModelBoard)], count: usize) {
        self.journal = Some((command, self.journal.is_some_and(|(_, is_copy)| is_copy)));
        self.set_activity(Activity::Stopped);
        for step in steps.iter().take(count) {
            step(self);
        }
        if count > steps.len() {
            self.journal = None;
        }
        self.restart();
    }

    fn select(&mut self, drop_in: Option<bool>) {
        self.k3s.drop_in = drop_in;
        self.has_unit_drop_in = drop_in.is_some();
    }

    /// Whether k3s's own database is one on which it cannot start, as a stale one after a rotation.
    fn has_unusable_sqlite(&self) -> bool {
        let mut restarted = self.clone();
        restarted.restart();
        self.facts().datastore.is_own() && !restarted.is_running()
    }

    fn recover(&mut self, is_extracted: bool) {
        let facts = self.facts();
        let recovery = facts.tokens.recovery(facts.store.bootstrap_key.as_deref(), is_extracted);
        self.k3s.extracted.take_if(|_| recovery.resets_cas);
        if recovery.writes_token {
            self.k3s.token = self.carried;
        }
    }

    fn switch(&mut self, choice: Option<Choice>, tls: bool, count: usize) -> bool {
        let Ok(step) = plan::switch(&self.facts(), choice, false) else { return false };
        // The command would roll back.
        if step.source().is_some() && self.has_unusable_sqlite() {
            return false;
        }
        let prepare = |board: &mut ModelBoard| {
            if matches!(step, Switch::Convert(_) | Switch::Fresh(_)) {
                board.store = step.source().and(board.k3s.sqlite);
                board.carried = step.source().and(board.k3s.token);
            }
            if step != Switch::Adjust {
                board.journal = Some((Direction::Switch, step.source().is_some()));
            }
            if step == Switch::Fresh(None) {
                board.k3s = K3s { token: None, extracted: None, ..board.k3s.clone() };
            }
            board.is_closed |= tls;
        };
        let commit = |board: &mut ModelBoard| board.select(Some(board.is_closed));
        let put_back = |board: &mut ModelBoard| {
            if matches!(step, Switch::Continue(_)) {
                board.recover(false);
            }
        };
        let retire = |board: &mut ModelBoard| {
            board.k3s.has_tombstone |= board.k3s.sqlite.take().is_some() || board.k3s.role.is_some()
        };
        self.run(Direction::Switch, &[&prepare, &commit, &put_back, &retire], count);
        true
    }

    fn leave(&mut self, count: usize) -> bool {
        let export = |board: &mut ModelBoard| {
            board.k3s.sqlite = board.store;
            board.k3s.has_tombstone = false;
            board.journal = Some((Direction::Leave, true));
        };
        let select = |board: &mut ModelBoard| board.select(None);
        let finish = |board: &mut ModelBoard| {
            board.store.take_if(|_| board.journal.is_some_and(|(_, is_copy)| is_copy));
            board.is_closed &= board.store.is_some();
        };
        match plan::leave(&self.facts()) {
            Ok(Leave::Export) => self.run(Direction::Leave, &[&export, &select, &finish], count),
            Ok(Leave::Finish) => self.run(Direction::Leave, &[&finish], count),
            Ok(Leave::Detach) => self.run(Direction::Leave, &[&select], WHOLE),
            Ok(Leave::Nothing) | Err(_) => return false,
        }
        true
    }

    /// Also restarts k3s if the command says so.
    fn restore(&mut self, (state, is_closed): (Cluster, bool)) {
        let is_extracted =
            self.store.is_some_and(|old| old.has_keys_of(state) && old.password == state.password);
        self.store = Some(state);
        self.carried = Some(state);
        self.is_closed |= is_closed;
        // The restored store has a new cluster id.
        self.journal = self.journal.map(|(command, _)| (command, false));
        if !self.facts().datastore.is_own() && self.k3s.role != Some(Role::Agent) {
            self.recover(is_extracted);
        }
        if self.runs_on_store() {
            self.set_activity(Activity::Stopped);
        }
        if State::of(&self.facts()) == State::Switched {
            self.restart();
        }
    }

    /// `k3s token rotate`, `k3s certificate rotate-ca` or `k3s secrets-encrypt rotate-keys`.
    fn rotate(&mut self, random: &SimRandom) {
        let id = self.new_id();
        if let Some(mut cluster) = self.store.filter(|_| self.facts().runs_on_store()) {
            *[&mut cluster.password, &mut cluster.ca, &mut cluster.key][index(random, 3)] = id;
            self.store = Some(cluster);
            self.k3s.token = self.store;
            self.k3s.extracted = self.store;
        }
    }

    fn event(&mut self, random: &SimRandom) {
        let count = if random.below(4) == 0 { index(random, 5) } else { WHOLE };
        let kind = random.below(20);
        match kind {
            0..=2 if self.k3s.role.is_none() => self.install((kind == 0).then_some(FIXED_PASSWORD)),
            0..=3 => self.restart(),
            4 => self.k3s = K3s::default(),
            5 if self.k3s.role.is_none() => self.k3s.role = Some(Role::Agent),
            5 => _ = self.set_activity(Activity::Stopped),
            6 => self.k3s.drop_in = None,
            7 | 8 => self.rotate(random),
            9..=13 => {
                _ = self.switch(
                    [None, None, Some(Choice::Continue), Some(Choice::Fresh)][index(random, 4)],
                    kind == 9,
                    count,
                )
            }
            14 => _ = self.leave(count),
            15 | 16 if !self.backups.is_empty() => {
                self.restore(self.backups[index(random, self.backups.len())])
            }
            // A new card. k3s's directory survives if it is on another disk.
            17 => {
                let on_disk = K3s { role: None, password: None, drop_in: None, ..self.k3s.clone() };
                let k3s = if random.below(2) == 0 { on_disk } else { K3s::default() };
                *self = ModelBoard {
                    k3s,
                    backups: self.backups.clone(),
                    last_id: self.last_id,
                    ..ModelBoard::default()
                };
            }
            // Release 0.4.0 has left the converted database in place.
            18 if self.k3s.has_tombstone && self.runs_on_store() => {
                self.k3s.sqlite = self.store;
                self.k3s.has_tombstone = false;
            }
            _ => {}
        }
        self.follow_files();
        self.backups.extend(self.store.map(|store| (store, self.is_closed)));
        println!(
            "event {kind} with {count} steps: {:?}, {:?}, {:?}",
            self.k3s, self.store, self.journal
        );
    }

    fn check_status(&self) {
        let report = state::assess(&self.facts());
        if let Some(store) = self.store {
            assert_eq!(
                self.carried.map(|token| token.password),
                Some(store.password),
                "the token that fits is lost"
            );
            let is_stopped = self.k3s.role == Some(Role::Server(Activity::Stopped));
            assert!(
                self.runs_on_store()
                    || report.problem().is_some()
                    || is_stopped && !report.findings.is_empty(),
                "{report:?}"
            );
        }
        let mut restarted = self.clone();
        restarted.restart();
        if self.runs_on_store() && self.journal.is_none() {
            assert_eq!(report.problem().is_none(), restarted.runs_on_store(), "{report:?}");
        }
    }

    /// Obeys the status until it has no warning. Where it offers a choice, the owner keeps the
    /// store's cluster.
    fn follow_status(mut self) {
        let is_copy = self.store.is_some() && State::of(&self.facts()) == State::NotSwitched;
        assert!(
            !is_copy || self.k3s.sqlite.unwrap().writes >= self.store.unwrap().writes,
            "a stale database counts as the original"
        );
        let newest = if is_copy { self.k3s.sqlite } else { self.store };
        for _ in 0..6 {
            let facts = self.facts();
            let report = state::assess(&facts);
            let Some(finding) = report.findings.first() else {
                let served = if self.k3s.drop_in.is_some() { self.store } else { self.k3s.sqlite };
                let has_newest = |newest: Cluster| {
                    served.is_some_and(|served| {
                        served.ca == newest.ca && served.writes >= newest.writes
                    })
                };
                return assert!(
                    newest.is_none_or(has_newest) && (self.is_running() || self.store.is_none()),
                    "{self:?}"
                );
            };
            // k3s's own datastore is broken, and Bramble has no other data.
            if State::of(&facts) == State::NotSwitched
                && facts.is_installed()
                && self.has_unusable_sqlite()
            {
                return assert!(matches!(facts.store.kind, StoreKind::Empty | StoreKind::Copy));
            }
            println!("obeying {finding:?}");
            if facts.fit() == Fit::Overridden {
                self.k3s.password = None;
                continue;
            }
            let choice = (plan::switch(&self.facts(), None, true) == Ok(Switch::Ask))
                .then_some(Choice::Continue);
            match finding.command.as_deref().unwrap() {
                SWITCH => assert!(
                    self.switch(choice, false, WHOLE),
                    "{:?}",
                    plan::switch(&self.facts(), choice, false)
                ),
                LEAVE => assert!(self.leave(WHOLE), "{:?}", plan::leave(&self.facts())),
                RESTORE => self.restore(*self.backups.last().unwrap()),
                RESTART => self.restart(),
                SHOW_INSTALLER => self.install(None),
                _ if facts.role == Role::Agent => return assert_eq!(self.k3s.drop_in, None),
                _ if finding.message.contains(state::CONTINUE) => {
                    assert!(self.switch(Some(Choice::Continue), false, WHOLE))
                }
                command => panic!("unknown step: {command}"),
            }
        }
        panic!("the steps go in a circle");
    }
}

#[test]
fn status_leads_k3s_back_to_the_newest_data() {
    let mut states = BTreeSet::new();
    for seed in super::seeds() {
        println!("SEED={seed}");
        let random = SimRandom::new(seed);
        let mut board = ModelBoard::default();
        for _ in 0..EVENTS {
            board.event(&random);
            board.check_status();
            states.insert(State::of(&board.facts()).name());
        }
        board.follow_status();
    }
    assert!(
        super::seeds().count() < 100 || states.len() == 8,
        "the sequences reach only {states:?}"
    );
}
