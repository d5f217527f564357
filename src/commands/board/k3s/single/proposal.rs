//! Works out the details of a switch while k3s still runs, and describes them. It changes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bramble_core::backup::{Placement, Staging};
use bramble_core::config::server_config::server_config;
use bramble_core::data_dir::DataDir;
use bramble_core::error::IoContext as _;
use bramble_core::escape::shell_word;
use bramble_core::go::format_bytes;
use bramble_core::host::{MountOption, volatility};
use bramble_core::migrate::{self, History};
use bramble_core::pending_file::parent;
use bramble_core::plural::counted;

use super::facts::Node;
use super::inherit::{self, Wishes};
use super::plan::{self, Own, Switch, refused};
use super::{etcd_duties, sqlite};
use crate::board::disk::StoreDir;
use crate::board::machine::folder::existing_part;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::DISK_VARIABLES;
use crate::board::model::description;
use crate::board::model::journal::Direction;
use crate::board::model::k3s::{Datastore, Snapshots, StoreKind, carried_files, elections, state};
use crate::board::model::service::encryption::Encryption;
use crate::board::model::service::remount;
use crate::board::model::service::tuning::{METRICS, REQUEST_LIMIT, Tuning, setting_name};
use crate::board::new_card::{Arrival, Card, Incoming};
use crate::terminal::{Plan, Question, Result};

/// A switch that has been checked, but not started.
pub struct Proposal {
    pub step: Switch,
    /// The service's settings afterwards.
    pub tuning: Tuning,
    /// The store's new directory, on the disk that has k3s's data.
    pub place: Option<StoreDir>,
    pub history: History,
    /// The steps that let k3s continue the store's cluster.
    pub card: Option<Card>,
    /// The consequences to which the owner must agree.
    pub risks: Vec<String>,
    /// The effects on settings and data. The sentences of a topic make one point of the plan.
    effects: BTreeMap<Topic, Vec<String>>,
    /// The lines about what is left for the owner to do.
    pub warnings: Vec<String>,
}

/// The points of a plan, apart from the way back.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Access,
    Wear,
    Store,
    Backups,
}

impl Proposal {
    /// `asks` says that the owner will see the plan, and can decline it.
    pub fn make(node: &Node, step: Switch, mut wishes: Wishes, asks: bool) -> Result<Proposal> {
        node.texts_for_bramble()?;
        if node.service.is_open_by_default() && node.facts.store.kind != StoreKind::Shared {
            wishes.tls.get_or_insert(true);
        }
        if let Some(Own::Etcd(dir)) = step.source() {
            plan::check_single_etcd(&node.etcd_members(dir)?)?;
        }
        let mut proposal = Proposal::for_store(node, &step, wishes, asks)?;
        if matches!(step, Switch::Continue(_)) {
            let bootstrap = node.store.as_ref().and_then(|store| store.bootstrap.clone());
            let carried = description::Description::of(&carried_files(&node.service));
            let description = description::for_this_board(carried, true, None)?;
            let incoming = Incoming {
                arrival: Arrival::Continue,
                description,
                bootstrap,
                ..Incoming::default()
            };
            proposal.card = Some(Card::plan(&node.board(), incoming)?);
        }
        if node.facts.store.kind != StoreKind::Shared {
            proposal.describe_access(node);
            proposal.describe_wear(node);
        }
        proposal.describe_elections(node);
        proposal.add_risks(node);
        Ok(proposal)
    }

    /// The part that concerns only the store: its disk, its settings and its size. A switch of
    /// several servers needs no more.
    pub fn for_store(node: &Node, step: &Switch, wishes: Wishes, asks: bool) -> Result<Proposal> {
        let replaces_store = match step {
            Switch::Fresh(_) => true,
            Switch::Convert(_) => node.awaits_restore(),
            Switch::Adjust | Switch::Select | Switch::Continue(_) | Switch::Ask => false,
        };
        if node.service.config.dirs().staging().exists()
            && node.journal.is_none()
            && !replaces_store
        {
            return Err(refused(&format!(
                "bramble.service awaits the end of a restore or a move. Run `{}`, or give the old cluster up with `{}`",
                state::RESTORE,
                state::FRESH
            )));
        }
        let mut proposal = Proposal {
            step: step.clone(),
            tuning: node.service.tuning.clone(),
            place: None,
            history: History::Keep,
            card: None,
            risks: Vec::new(),
            effects: BTreeMap::new(),
            warnings: Vec::new(),
        };
        proposal.choose_disk(node, asks)?;
        proposal.choose_tuning(node, wishes)?;
        if let Some(own) = step.source() {
            proposal.check_source(node, own)?;
        }
        Ok(proposal)
    }

    /// Whether the service must stop.
    pub fn changes_service(&self, node: &Node) -> bool {
        let replaces_store = matches!(self.step, Switch::Convert(_) | Switch::Fresh(_));
        // An interrupted run may have written settings that the running service has not read.
        let is_resumed = node.journal.is_some() && node.facts.store.kind != StoreKind::Shared;
        replaces_store
            || is_resumed
            || self.tuning != node.service.tuning
            || !self.tuning.has_its_keys()
            || self.tuning.low_wear && !self.tuning.is_written()
    }

    /// The plan. An owner at a terminal is always asked.
    pub fn describe(&self, node: &Node) -> Plan {
        let uses = |own: &Own| {
            format!("k3s uses {}, in {}.", node.facts.datastore.name(), own.path().display())
        };
        let convert = "convert and compare k3s's data, start it on Bramble, and take a backup. The old data is kept.";
        let drop_in = node.k3s.drop_in.path.display();
        let headline = match &self.step {
            Switch::Adjust if node.journal.is_some() => {
                "k3s is already set to use Bramble. Only the end of an interrupted command remains.".into()
            }
            Switch::Adjust | Switch::Ask => "k3s is already set to use Bramble. Plan: restart it with these settings.".into(),
            Switch::Select if node.facts.store.bootstrap_key.is_none() && node.facts.datastore == Datastore::None => {
                format!("k3s has no data yet. Plan: point it at Bramble, in {drop_in}.")
            }
            Switch::Select => format!("Plan: point k3s at the cluster in Bramble's store, in {drop_in}."),
            Switch::Convert(own) => format!("{}\nPlan: stop k3s, {convert}", uses(own)),
            Switch::Continue(_) if node.facts.store.kind == StoreKind::Shared => "Plan: continue the boards' cluster.".into(),
            Switch::Continue(_) => "Plan: continue the cluster in Bramble's store. To start afresh instead, add --fresh.".into(),
            Switch::Fresh(Some(own)) => format!("{}\nPlan: stop k3s, move Bramble's store aside, {convert}", uses(own)),
            Switch::Fresh(None) => "Plan: move Bramble's store and k3s's CAs aside, so that k3s founds a new cluster.".into(),
        };
        let mut lines = Vec::from_iter(headline.lines().map(str::to_owned));
        lines.extend(
            self.points().iter().chain(&self.way_back(node)).map(|point| format!("- {point}")),
        );
        lines.extend_from_slice(&self.warnings);
        let question = if self.risks.is_empty() { Question::IfAttended } else { Question::IfRisky };
        let mut plan = Plan { lines, risks: self.risks.clone(), question };
        if let Some(card) = &self.card {
            card.describe(&mut plan);
        }
        plan
    }

    /// The points of the plan.
    pub fn points(&self) -> Vec<String> {
        self.effects.values().map(|sentences| sentences.join(" ")).collect()
    }

    fn way_back(&self, node: &Node) -> Option<String> {
        if self.step == Switch::Adjust {
            return Some("To take a setting back, repeat this with the opposite flag, such as --no-low-wear.".to_owned());
        }
        let is_single = node.facts.store.kind != StoreKind::Shared;
        let target = if matches!(self.step.source(), Some(Own::Sqlite(_))) {
            "go back to SQLite"
        } else {
            "leave for SQLite"
        };
        is_single.then(|| format!("To {target}: {}", Direction::Leave.line()))
    }

    fn note(&mut self, topic: Topic, sentence: impl Into<String>) {
        self.effects.entry(topic).or_default().push(sentence.into());
    }

    fn data_dir<'a>(&'a self, node: &'a Node) -> &'a Path {
        self.place.as_ref().map_or(&node.service.config.data_dir, |place| &place.dir)
    }

    /// The mount option that would help the store after the switch.
    fn mount_option(&self, node: &Node) -> Option<MountOption> {
        remount::helpful_option(&existing_part(
            node.service.config.wal_dir.as_deref().unwrap_or(self.data_dir(node)),
        ))
    }

    /// Keeps the data on k3s's disk, unless the owner has chosen one for the store.
    fn choose_disk(&mut self, node: &Node, asks: bool) -> Result<()> {
        let config = &node.service.config;
        let data = existing_part(
            &self.step.source().map_or(node.k3s.sqlite_path(), |own| own.path().to_owned()),
        );
        let store = existing_part(&config.data_dir);
        let mounts = Mounts::current()?;
        let is_apart = |one: &Path, other: &Path| {
            Placement::of(one)
                .zip(Placement::of(other))
                .is_some_and(|(one, other)| !one.shares_file_system(&other))
        };
        let own_disk = if is_apart(&data, &store) && volatility(&data).is_none() {
            mounts.holding(&data)
        } else {
            None
        };
        let Some(mount) = own_disk else { return Ok(()) };
        let command = format!("sudo bramble disk {}", shell_word(&mount.point));
        let is_chosen = Path::new(DISK_VARIABLES).exists()
            || config.wal_dir.is_some()
            || is_apart(&store, Path::new("/var/lib"));
        if is_chosen || self.step.source().is_none() {
            self.note(
                Topic::Store,
                format!(
                    "The store stays in {}, unless you run `{command}`.",
                    config.data_dir.display()
                ),
            );
            return Ok(());
        }
        let is_within_k3s =
            mount.point.starts_with(existing_part(parent(&node.k3s.settings.server_dir())));
        match StoreDir::resolve(&mount.point) {
            Ok(place) if DataDir::at(&place.found).member.exists() => {
                return Err(refused(&format!("k3s's disk has a store of Bramble, which may be newer: run `{command}` first")));
            }
            Ok(_) if is_within_k3s && !asks => self.risks.push(format!(
                "the data moves to {}, because k3s's uninstaller would empty its disk. To keep it there nevertheless: {command}",
                config.data_dir.display()
            )),
            Ok(place) => {
                self.note(Topic::Store, format!("The data stays on its disk, in {}.", place.dir.display()));
                if is_within_k3s {
                    self.risks
                        .push("the disk is mounted within k3s's directory, so k3s's uninstaller would delete the store".into());
                }
                self.warnings.extend(place.warnings(&node.board())?);
                self.place = Some(place);
            }
            Err(error) => self.risks.push(format!(
                "the data moves from k3s's disk to {}, because {error}. To choose a disk first: sudo bramble disk DIR",
                config.data_dir.display()
            )),
        }
        Ok(())
    }

    fn choose_tuning(&mut self, node: &Node, mut wishes: Wishes) -> Result<()> {
        let present = &node.service.tuning;
        if node.service.boards.is_some() && wishes.tls.take() == Some(false) {
            return Err(refused(
                "this board is a member of a Bramble cluster, which always uses mutual TLS",
            ));
        }
        let needs_control = match wishes.tls {
            Some(true) => !present.tls || node.facts.is_open,
            // Settings that have no effect can always be removed.
            Some(false) => present.tls && node.facts.obstacle.is_some(),
            None => false,
        };
        if needs_control && let Some(conflict) = tls_conflict(node) {
            let alternative =
                if present.tls { "" } else { ". To leave the store open, add --no-tls" };
            return Err(refused(&format!(
                "the TLS settings cannot be changed, because {conflict}{alternative}"
            )));
        }
        if node.facts.store.kind == StoreKind::Shared {
            return match wishes.low_wear {
                Some(true) => Err(refused(
                    "this board is a member of a Bramble cluster, which syncs every write",
                )),
                Some(false) | None => Ok(()),
            };
        }
        self.tuning = inherit::tuning(
            present,
            wishes,
            self.mount_option(node) == Some(MountOption::LongCommit),
        );
        if matches!(self.step.source(), Some(Own::Etcd(_)))
            || node.k3s.has_had_etcd() && !present.is_from_switch()
        {
            let dropped = inherit::add_etcd_settings(&mut self.tuning, &node.k3s.settings);
            let Snapshots { variables, destination, missing, .. } =
                Snapshots::of(&node.k3s.settings);
            self.tuning
                .variables
                .extend(variables.into_iter().map(|(name, value)| (name.to_owned(), value)));
            self.note(Topic::Backups, "Bramble's backups replace k3s's etcd snapshots.");
            if self.step.source().is_some()
                && node.service.has_default_backups()
                && let Some(place) = destination
            {
                let card = etcd_duties::plan_card(&node.board(), place.clone(), Encryption::Off)?;
                match card.why_backups_stay() {
                    Some(why) => {
                        self.risks.push(format!("backups cannot go to {place}, because {why}"))
                    }
                    None => self.note(Topic::Backups, etcd_duties::announce(&card, &place)),
                }
            }
            self.warnings.extend(
                missing.iter().map(|setting| format!("Warning: not carried over: {setting}")),
            );
            self.warnings.extend(
                dropped
                    .iter()
                    .map(|flag| format!("Warning: not carried over: the etcd-arg {flag}.")),
            );
        }
        self.describe_variables(node);
        Ok(())
    }

    fn describe_access(&mut self, node: &Node) {
        let present = &node.service.tuning;
        // A listener of the owner's overrides the one with TLS.
        if self.tuning.tls && !(present.tls && node.facts.is_open) {
            self.note(
                Topic::Access,
                "Only root can use the store. To let other programs in, add --no-tls.",
            );
        } else if node.facts.is_open || present.tls {
            self.note(
                Topic::Access,
                "Every user of this board, and every pod on its network, can read and change Kubernetes's Secrets.",
            );
        }
    }

    fn describe_wear(&mut self, node: &Node) {
        let present = &node.service.tuning;
        if self.tuning.low_wear {
            let option = self.mount_option(node);
            let times =
                if option == Some(MountOption::Lazytime) { ", and recent file times" } else { "" };
            self.note(
                Topic::Wear,
                format!(
                    "To spare the disk, a power cut may lose 30 s of Events and Kubernetes's heartbeats{times}."
                ),
            );
            if self.tuning.long_commit && option == Some(MountOption::LongCommit) {
                self.note(Topic::Wear, remount::long_commit_notice());
            }
            self.note(Topic::Wear, "To sync every write, add --no-low-wear.");
        } else if present.low_wear {
            self.note(Topic::Wear, "Every write is synced again.");
            if present.long_commit {
                self.note(Topic::Wear, "Low wear's mount option ends at the next boot.");
            }
        } else {
            self.note(
                Topic::Wear,
                "Every write is synced. To spare the card Events and heartbeats, add --low-wear.",
            );
        }
    }

    /// The request limit and the metrics port only keep what k3s had, so they need no mention.
    fn describe_variables(&mut self, node: &Node) {
        let present = &node.service.tuning;
        let mut inherited = Vec::new();
        for (name, value) in self
            .tuning
            .variables
            .iter()
            .filter(|(name, value)| present.variables.get(*name) != Some(value))
        {
            match owners_value(node, name).filter(|own| own != value) {
                Some(own) => self.warnings.push(format!(
                    "Warning: your {} of {own} stays, instead of {value}.",
                    setting_name(name)
                )),
                None if [REQUEST_LIMIT, METRICS].contains(&(name.as_str(), value.as_str())) => {}
                None => inherited.push(setting_name(name)),
            }
        }
        if !inherited.is_empty() {
            self.note(
                Topic::Store,
                format!("These settings carry over: {}.", inherited.join(", ")),
            );
        }
    }

    /// On SQLite, k3s holds no elections either.
    fn describe_elections(&mut self, node: &Node) {
        if let Some(warning) = elections::discarded(&node.k3s.settings, &node.k3s.drop_in.origin())
        {
            self.warnings.push(format!("Warning: {warning}"));
        }
        if !node.facts.is_sole_server() {
            self.note(
                Topic::Wear,
                "Leader elections are on, because other servers can reach the store. A long stall of the card then restarts k3s.",
            );
        } else if node.k3s.has_had_etcd()
            || self.step == Switch::Adjust && !node.facts.stops_elections
        {
            self.note(Topic::Wear, "Leader elections are off while this is the only server.");
        }
    }

    /// Checks what can be checked while k3s runs.
    fn check_source(&mut self, node: &Node, own: &Own) -> Result<()> {
        let quota = self.quota(node);
        let bytes = match own {
            Own::Sqlite(path) => {
                fs::metadata(path).at("read", path)?;
                if let Some(program) = sqlite::other_reader(path, node.k3s.unit.as_ref()) {
                    return Err(refused(&format!(
                        "{program} has k3s's database open: stop it first"
                    )));
                }
                if let Some(quota) = quota {
                    self.note(
                        Topic::Store,
                        format!("Unlike SQLite, the store has a quota: {}.", format_bytes(quota)),
                    );
                }
                sqlite::size(path)
            }
            Own::Etcd(dir) => DataDir::at(dir).db.metadata().map_or(0, |db| db.len()),
        };
        let data_dir = self.data_dir(node);
        let check_space = |bytes| migrate::check_space(data_dir, bytes, quota);
        if check_space(0).is_err() {
            return Err(refused(&format!("the disk of {} is full", data_dir.display())));
        }
        Staging::check_replaceable(data_dir)?;
        let (history, sentence) = plan::history(own, bytes, check_space(bytes).is_ok());
        self.history = history;
        if let Some(sentence) = sentence {
            self.note(Topic::Store, sentence);
        }
        Ok(())
    }

    /// The quota that the service will have.
    fn quota(&self, node: &Node) -> Option<u64> {
        let name = "ETCD_QUOTA_BACKEND_BYTES";
        let inherited =
            if owners_value(node, name).is_none() { self.tuning.variables.get(name) } else { None };
        let config =
            inherited.and_then(|value| server_config(&[], &[(name.into(), value.clone())]).ok());
        config.as_ref().unwrap_or(&node.service.config).quota_backend_bytes
    }

    fn add_risks(&mut self, node: &Node) {
        let facts = &node.facts;
        if self.step.source().is_some() || facts.is_running() && node.journal.is_none() {
            self.risks.push("Kubernetes's API is down meanwhile".into());
        }
        if matches!(self.step, Switch::Continue(Some(_)))
            || facts.serves_sqlite && self.step.source().is_none()
        {
            self.risks.push("k3s's own datastore is moved aside, and Kubernetes loses the changes that only it has".into());
        }
        if matches!(self.step, Switch::Fresh(_)) {
            let keys = node.store.as_ref().map_or(0, |store| store.keys);
            self.risks.push(format!(
                "Kubernetes loses the store's {}. The old store and its backups are kept",
                counted(keys, "key")
            ));
        } else if let (Switch::Select, Some(obstacle)) =
            (&self.step, state::token_obstacle(facts.fit()))
        {
            self.warnings.push(format!(
                "Warning: {obstacle} before you install k3s. Otherwise it will not start."
            ));
        }
    }
}

/// Why mutual TLS on loopback would have no effect, or would lock k3s out, as a clause.
fn tls_conflict(node: &Node) -> Option<String> {
    let variable =
        Tuning::tls_conflict(&node.service).map(|name| format!("bramble.service sets {name}"));
    let others = (!node.facts.is_sole_server()).then(|| "other servers use the store".to_owned());
    variable.or(node.facts.obstacle.clone()).or(others)
}

/// The value of a variable that the service has from elsewhere than its tuning.
fn owners_value<'a>(node: &'a Node, name: &str) -> Option<&'a str> {
    node.service
        .variable(name)
        .filter(|value| node.service.tuning.variables.get(name).is_none_or(|own| own != value))
}
