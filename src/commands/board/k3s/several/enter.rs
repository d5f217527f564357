//! One board's steps from the embedded etcd to Bramble.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::backup::{Encoding, SnapshotWriter, Target, save};
use bramble_core::config::Config;
use bramble_core::data_dir::DataDir;
use bramble_core::host::crc32c::crc32c;
use bramble_core::migrate::{EtcdMember, History};
use bramble_core::net::local::is_local;
use bramble_core::plural::counted;

use super::inspect::{lock_held_etcd, propose};
use crate::board::cluster::member::arguments::InstallArgs;
use crate::board::cluster::member::install;
use crate::board::disk::relocate_without_store;
use crate::board::k3s::single::facts::{EMBEDDED_ETCD_URL, Node};
use crate::board::k3s::single::rollback::rename;
use crate::board::k3s::single::{enter, etcd_duties, sqlite};
use crate::board::machine::folder::{self, CA_CERT, CREATED};
use crate::board::machine::paths::HANDOVER_DIR;
use crate::board::machine::store::{self, Aside, discard_staging, open_stopped};
use crate::board::model::board::Board;
use crate::board::model::k3s::datastore::is_tombstone;
use crate::board::model::k3s::facts::{self, API_SERVERS};
use crate::board::model::k3s::installation::host_name;
use crate::board::model::k3s::{Datastore, Handover, LogEnd, Role, Settings, Stage, handover};
use crate::board::model::pki::certificates;
use crate::board::model::pki::roster::{RosterEntry, RosterFile};
use crate::board::model::service::encryption::Encryption;
use crate::board::model::service::{Service, k3s};
use crate::board::operation::Operation;
use crate::board::steps::service::{ServiceSteps as _, without_busy_listener};
use crate::terminal::{Result, failure};

/// A directory beside k3s's datastore for temporary copies of the data. Dropping it removes them.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Names the directory. An interrupted step may have left it.
    pub fn of(settings: &Settings) -> Scratch {
        Scratch(settings.server_dir().join("db/bramble-scratch"))
    }

    /// Creates the directory empty.
    pub fn create(settings: &Settings) -> Result<Scratch> {
        drop(Scratch::of(settings));
        let scratch = Scratch::of(settings);
        folder::create_dir(&scratch.0, 0o700).map(|()| scratch)
    }

    /// Saves the stopped member of `config` as a plain snapshot, with the whole of its log.
    pub fn save(&self, config: &Config) -> Result<PathBuf> {
        let path = self.0.join("snapshot.db");
        let mut member = open_stopped(config)?;
        save(
            member.verify()?.view,
            SnapshotWriter::new(Target::open(&path)?, &path, &Encoding::default())?,
            &|_, _, _| {},
        )?;
        Ok(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.0);
    }
}

fn staged_folder() -> PathBuf {
    Path::new(HANDOVER_DIR).join("folder")
}

/// Keeps the board's folder, so that no later step needs the CA.
pub fn prepare(record: &mut Handover, files: &[(String, String)]) -> Result<()> {
    let dir = staged_folder();
    Handover::remove()?;
    folder::create_dir(HANDOVER_DIR, 0o755)?;
    folder::create_dir(&dir, 0o700)?;
    // The time of creation would let the first board found an empty cluster.
    for (name, text) in files.iter().filter(|(name, _)| name != CREATED && !name.contains('/')) {
        folder::write(dir.join(name), text)?;
    }
    certificates::check(&dir)?;
    record.boards =
        RosterFile::read(&dir)?.roster.boards.iter().map(RosterEntry::argument).collect();
    record.ca = crc32c(folder::read(dir.join(CA_CERT))?.as_bytes());
    record.enter(Stage::Prepared)
}

/// Stops k3s and with it etcd, and gives the service its disk and its settings.
pub fn hold(board: &Board, record: &mut Handover) -> Result<()> {
    // The record of an earlier hold, which the owner has lifted, must not become valid again.
    record.enter(Stage::Prepared)?;
    if record.converted.take().is_some() {
        clear_store(board.service()?)?;
    }
    let node = Node::inspect(&board.reinspect())?;
    let (dir, proposal) = propose(&node)?;
    let service = &node.service;
    clear_store(service)?;
    handover::hold()?;
    let member = DataDir::at(&dir).member;
    let etcd = EtcdMember::open(&member, None, &service.config)?;
    if etcd.members().len() != record.boards.len() {
        return Err(failure("etcd's members have changed since the boards were prepared"));
    }
    if let Some(place) = &proposal.place {
        relocate_without_store(place, service)?;
    }
    without_busy_listener(proposal.tuning).write()?;
    record.log_end = Some(LogEnd::of_etcd(&etcd));
    record.etcd_member = Some(store::first_unused(&member, "old"));
    record.enter(Stage::Held)
}

/// Turns the service off, and moves a store that has never served out of its way.
fn clear_store(service: &Service) -> Result<()> {
    service.disable()?;
    service.stop()?;
    service.link_data_dir()?;
    service.move_store_aside(Aside::Unused)?;
    discard_staging(&service.config)
}

/// Converts etcd's member, and then makes that state a cluster of its own. Each conversion is
/// compared with its source.
pub fn convert(board: &Board, record: &mut Handover) -> Result<()> {
    let service = board.service()?;
    let settings = &board.k3s()?.settings;
    clear_store(service)?;
    let scratch = Scratch::create(settings)?;
    let convert = |from: PathBuf, config: &Config| {
        enter::convert(&from, History::Keep, config, &|_, _, _| {})
    };
    let mut member = service.restore_config();
    member.data_dir = scratch.0.join("converted");
    member.wal_dir = None;
    let (revision, keys) = convert(settings.server_dir().join("db/etcd"), &member)?;
    if convert(scratch.save(&member)?, &service.restore_config())? != (revision, keys) {
        return Err(failure("the new store differs from etcd's data"));
    }
    println_escaped!(
        "Converted {} at revision {revision}, and compared them with the original.",
        counted(keys, "key")
    );
    record.converted = Some(revision);
    record.enter(Stage::Converted)
}

/// Makes k3s select Bramble. The endpoint comes first, because without one and without its data k3s
/// would found an empty etcd.
pub fn retire(board: &Board, record: &mut Handover) -> Result<()> {
    let service = board.service()?;
    let k3s = board.k3s()?;
    let _etcd = lock_held_etcd(board, record)?;
    // Bramble takes etcd's address. `cluster install` adds the other members and the certificates.
    k3s.drop_in.write(&k3s.drop_in.with_endpoint(EMBEDDED_ETCD_URL))?;
    if let (Datastore::Etcd(dir), Some(kept)) = (k3s.datastore(service), &record.etcd_member) {
        rename(&DataDir::at(&dir).member, kept)?;
        println_escaped!("Moved etcd's data to {}.", kept.display());
    }
    record.enter(Stage::Retired)
}

/// Installs the folder. `--new-cluster` is safe only on the converted store, so that must still be
/// there.
///
/// Records the store's base revision: `converted`, or without a coordinator the revision at which
/// this board has joined.
pub fn install(
    board: &Board,
    record: &mut Handover,
    founds: bool,
    converted: Option<i64>,
    operation: &Operation,
) -> Result<()> {
    if founds && !board.service()?.config.dirs().member.exists() {
        return Err(failure("the converted store is missing"));
    }
    let options = InstallArgs { new_cluster: founds, yes: !founds, ..InstallArgs::default() };
    install::install(&staged_folder(), &options, board, operation)?;
    let base = converted.map_or_else(|| board.reinspect().service()?.start_for_revision(), Ok)?;
    record.log_end.get_or_insert_default().contents = Some((base, 0));
    record.enter(Stage::Installed)
}

/// Starts k3s, and waits until this very server has written.
pub fn start(board: &Board, record: &mut Handover, timeout: Duration) -> Result<()> {
    let service = board.service()?;
    let k3s = board.k3s()?;
    service.enable()?;
    let revision = service.start_for_revision()?;
    let is_server = matches!(k3s.role, Role::Server(_));
    if is_server
        && (k3s.datastore(service) != Datastore::Bramble
            || !matches!(facts::ask_for_bootstrap(service), Ok(Some(_))))
    {
        return Err(failure("k3s would not find its cluster in Bramble's store"));
    }
    record.has_served = true;
    record.enter(Stage::Started)?;
    handover::release()?;
    if is_server {
        k3s::await_start("Bramble", timeout, &|| has_written(service, &k3s.settings, revision))?;
    }
    record.enter(Stage::Serving)
}

/// Whether this board's API server or kubelet has renewed its lease after `revision`.
fn has_written(service: &Service, settings: &Settings, revision: i64) -> bool {
    let renewed = |prefix: &str| facts::written_after(service, prefix, revision);
    let is_own = |address: &String| {
        let mut named = ["advertise-address", "node-external-ip"]
            .into_iter()
            .flat_map(|name| settings.list(name, None));
        address.parse().is_ok_and(is_local)
            || named.any(|setting| setting.value.split(',').any(|own| own == address))
    };
    let node = settings.node_name(&host_name());
    renewed(API_SERVERS).iter().any(is_own)
        || renewed(&format!("/registry/leases/kube-node-lease/{node}")).iter().any(String::is_empty)
}

/// Takes over etcd's duties, and takes a backup. `recipient` is the public key that the owner has
/// created for it, or empty.
pub fn finish(board: &Board, recipient: &str, operation: &Operation) -> Result<()> {
    let k3s = board.k3s()?;
    if matches!(k3s.role, Role::Server(_)) && !is_tombstone(&k3s.sqlite_path()) {
        sqlite::retire(&k3s.sqlite_path())?;
    }
    // Only a switch has staged a folder.
    if staged_folder().exists() {
        etcd_duties::assume(board, Encryption::of(recipient), operation)?;
    }
    enter::back_up(&board.reinspect())?;
    Handover::remove()
}
