//! One board's steps from Bramble to the embedded etcd: to its old members if nothing was written
//! since, or else to a new one.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bramble_core::config::Config;
use bramble_core::data_dir::DataDir;
use bramble_core::migrate::has_writes_after;
use bramble_core::pending_file::parent;

use super::enter::Scratch;
use super::inspect::{join_file, stopped_store_has_writes};
use crate::board::k3s::single::facts::Node;
use crate::board::k3s::single::rollback::rename;
use crate::board::machine::folder::{self, INSTALLED};
use crate::board::machine::paths::CLUSTER_DROP_IN;
use crate::board::machine::store::{Aside, discard_staging, move_files_aside, open_stopped};
use crate::board::model::board::Board;
use crate::board::model::k3s::{
    Datastore, Handover, Installation, LogEnd, Origin, Role, Settings, Stage, handover,
};
use crate::board::model::remote::membership::resolve;
use crate::board::model::service::tuning::Tuning;
use crate::board::model::service::{Service, k3s};
use crate::board::steps::backups::k3s_copy;
use crate::board::steps::service::ServiceSteps as _;
use crate::terminal::{CommandError, Result, failure};

/// Holds k3s down.
pub fn pause(record: &mut Handover) -> Result<()> {
    record.enter(Stage::Started)?;
    handover::hold()?;
    record.enter(Stage::Paused)
}

/// Turns Bramble off, and records how far its member has come. `converted` is the revision with
/// which the cluster began.
pub fn drain(board: &Board, record: &mut Handover, converted: Option<i64>) -> Result<()> {
    let service = turn_off(board)?;
    record.log_end = None;
    match read_log_end(&service.config, converted) {
        Ok(end) => record.log_end = Some(end),
        Err(error) => println_escaped!("Warning: this board's store cannot be used: {error}."),
    }
    record.enter(Stage::Drained)
}

fn read_log_end(config: &Config, converted: Option<i64>) -> Result<LogEnd> {
    let mut member = open_stopped(config)?;
    let mut store = member.verify()?;
    let hash = store
        .view
        .hash_kv()?
        .map_err(|_| failure("cannot hash the store: its last revision is unavailable"))?
        .hash;
    let is_unchanged =
        converted.map(|revision| has_writes_after(&mut store, revision)).transpose()?
            == Some(false);
    let last = store.view.applied;
    Ok(LogEnd {
        term: last.term.0,
        index: last.index.0,
        contents: Some((store.stats.current, hash)),
        is_unchanged,
    })
}

/// After a reboot, Bramble would take etcd's ports.
fn turn_off(board: &Board) -> Result<&Service> {
    let service = board.directories()?;
    service.disable()?;
    service.stop()?;
    Ok(service)
}

/// Gives up the return before k3s has started on etcd.
pub fn resume(board: &Board, record: &mut Handover) -> Result<()> {
    record.enter(Stage::Paused)?;
    let service = board.service()?;
    let k3s = board.k3s()?;
    if matches!(k3s.role, Role::Server(_)) {
        k3s.drop_in.write(&k3s.drop_in.with_folder()?)?;
        if record.etcd_member.is_none() {
            clear_datastore(&k3s.settings)?;
        }
    }
    service.enable()?;
    // It is ready only once the others have started too.
    service.start_in_background()?;
    record.enter(Stage::Installed)
}

/// Has k3s found a new etcd with the store's data and revisions, by its own restore.
pub fn restore(board: &Board, record: &mut Handover, timeout: Duration) -> Result<()> {
    let service = turn_off(board)?;
    let k3s = board.k3s()?;
    let scratch = Scratch::create(&k3s.settings)?;
    let snapshot = scratch.save(&service.config)?;
    record.etcd_member = None;
    record.enter(Stage::Drained)?;
    clear_datastore(&k3s.settings)?;
    k3s.drop_in.write(&k3s.drop_in.without_datastore())?;
    let board = board.reinspect();
    let k3s = board.k3s()?;
    reset_cluster(k3s, &snapshot, timeout)?;
    if !matches!(k3s.datastore(service), Datastore::Etcd(_)) {
        return Err(failure("k3s's restore has created no etcd"));
    }
    record.enter(Stage::Restored)
}

/// Runs k3s with its unit's flags and variables. It refuses `server`, and with S3 on would take the
/// path for an object.
///
/// The flags may hold the token, which k3s hides from `ps`, but a wrapper such as `timeout` would
/// not.
fn reset_cluster(k3s: &Installation, snapshot: &Path, timeout: Duration) -> Result<()> {
    let settings = &k3s.settings;
    // k3s refuses two forms of one flag.
    let is_overridden =
        |word: &str| matches!(word.trim_start_matches('-').split_once('='), Some(("s" | "l", _)));
    let mut command = Command::new(settings.program().map_err(failure)?);
    command.args(settings.command[1..].iter().filter(|word| !is_overridden(word)));
    command.args(["--server=", "--log=", "--etcd-s3=false", "--cluster-reset"]);
    command.arg(format!("--cluster-reset-restore-path={}", snapshot.display()));
    command.args(missing_token(k3s).map(|file| format!("--token-file={}", file.display())));
    command.envs(settings.environment.iter().cloned());
    let (status, log) = run_logged(command, &snapshot.with_extension("log"), timeout)
        .map_err(|error| failure(format!("cannot run k3s: {error}")))?;
    // k3s exits with 0 after a signal too.
    if status.success() && log.contains("membership has been reset") {
        return Ok(());
    }
    let last_line = log.lines().last().unwrap_or_default();
    Err(failure(format!("`k3s server --cluster-reset` has not finished ({status}): {last_line}")))
}

/// Runs `command` with its output in the file `log`, which it returns too. Kills it after
/// `timeout`.
fn run_logged(
    mut command: Command,
    log: &Path,
    timeout: Duration,
) -> io::Result<(ExitStatus, String)> {
    let file = File::create(log)?;
    let mut child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?;
    let started = Instant::now();
    while child.try_wait()?.is_none() && started.elapsed() < timeout {
        sleep(Duration::from_millis(100));
    }
    child.kill()?;
    Ok((child.wait()?, String::from_utf8_lossy(&fs::read(log)?).into_owned()))
}

/// The file with the token, unless k3s's settings name one.
fn missing_token(k3s: &Installation) -> Option<PathBuf> {
    let own = Origin::DropIn(join_file(&k3s.settings));
    ["token", "token-file"]
        .iter()
        .all(|name| k3s.settings.get_without(name, &own).is_none())
        .then(|| k3s.token_path())
}

/// Moves aside all that k3s would take for a datastore, or for a finished reset.
fn clear_datastore(settings: &Settings) -> Result<()> {
    let db = settings.server_dir().join("db");
    move_files_aside(
        &["etcd", "state.db", "state.db-wal", "state.db-shm", "reset-flag"]
            .map(|name| db.join(name)),
        &db.join("datastore"),
    )?;
    Ok(())
}

/// The refusal to revert a board on which a client may have used Bramble.
pub fn outdated_etcd() -> CommandError {
    failure("the old etcd may lack writes").remedy("Return with `bramble k3s leave --ssh`")
}

/// Makes k3s select its old member of etcd, unless a client has written to Bramble in spite of the
/// hold.
pub fn revert(board: &Board, record: &mut Handover) -> Result<()> {
    if let (Stage::Installed, Some(base)) = (record.stage, record.base_revision()) {
        let service = board.directories()?;
        service.stop()?;
        if stopped_store_has_writes(service, base).inspect_err(|_| service.undo_stop())? {
            service.undo_stop();
            record.has_served = true;
            record.enter(Stage::Started)?;
            return Err(outdated_etcd());
        }
    }
    record.enter(Stage::Reverting)?;
    let service = turn_off(board)?;
    if let Some(kept) =
        record.etcd_member.as_ref().filter(|kept| DataDir::of_member(kept).wal.exists())
    {
        rename(kept, &DataDir::at(parent(kept)).member)?;
    }
    let board = board.reinspect();
    let k3s = board.k3s()?;
    if !matches!(k3s.datastore(service), Datastore::Etcd(_)) {
        return Err(failure("etcd's old data is missing").hint("mount its disk"));
    }
    k3s.drop_in.write(&k3s.drop_in.without_datastore())?;
    record.enter(Stage::Reverted)
}

/// Starts k3s on etcd, and waits until it is ready.
pub fn release(board: &Board, record: &mut Handover, timeout: Duration) -> Result<()> {
    record.enter(Stage::Releasing)?;
    handover::release()?;
    if matches!(board.k3s()?.role, Role::Server(_)) {
        k3s::await_start("etcd", timeout, &|| true)?;
    }
    record.enter(Stage::Released)
}

/// Starts k3s without data, so that it joins the etcd of `server`. Without that setting, it would
/// found a cluster of its own.
pub fn join(board: &Board, record: &mut Handover, server: &str, timeout: Duration) -> Result<()> {
    turn_off(board)?;
    let k3s = board.k3s()?;
    if matches!(k3s.role, Role::Server(_)) {
        // k3s's certificate has its addresses, but may lack the owner's name for the board.
        let address = resolve(server)
            .map_err(failure)?
            .into_iter()
            .min()
            .ok_or_else(|| failure(format!("{server} has no address")))?;
        let token = missing_token(k3s).map(|file| {
            format!("token-file: {}\n", bramble_core::json::to_string(&file.to_string_lossy()))
        });
        folder::write(
            join_file(&k3s.settings),
            &format!("server: \"https://{address}\"\n{}", token.unwrap_or_default()),
        )?;
        if !board.reinspect().k3s()?.settings.is_on("server") {
            return Err(failure("k3s has an empty `server` setting that overrides Bramble's file")
                .hint("remove it"));
        }
        clear_datastore(&k3s.settings)?;
    }
    k3s.drop_in.write(&k3s.drop_in.without_datastore())?;
    release(board, record, timeout)
}

/// Lets the next k3s on this board have a datastore of its own.
pub fn abandon(board: &Board, record: &mut Handover) -> Result<()> {
    let node = Node::inspect(board)?;
    if !node.facts.has_deserted_store() {
        return Err(failure("a k3s server uses the store"));
    }
    node.k3s.drop_in.write(&node.k3s.drop_in.without_datastore())?;
    record.enter(Stage::Released)
}

/// Moves Bramble's store aside, and removes the settings of its cluster.
pub fn clean(board: &Board) -> Result<()> {
    let service = turn_off(board)?;
    let settings = &board.k3s()?.settings;
    drop(Scratch::of(settings));
    folder::remove(join_file(settings))?;
    service.move_store_aside(Aside::Old)?;
    k3s_copy::remove(settings)?;
    discard_staging(&service.config)?;
    folder::remove(CLUSTER_DROP_IN)?;
    Tuning::packaged().write()?;
    // The folder may never have been installed.
    _ = fs::remove_dir_all(INSTALLED);
    Handover::remove()
}
