//! The steps of `k3s switch`, and its rollback.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::facts::{Board, classify};
use super::plan::{self, Own, StoreKind, Switch};
use super::{release, sqlite};
use crate::backup::{Destination, Identities, Staging, StoppedMember, new_cluster, scratch_dir};
use crate::board::backup::{DEFAULT_DIR, back_up_now, installed_destination};
use crate::board::folder;
use crate::board::k3s::journal::{Command, Journal, Source};
use crate::board::service::k3s;
use crate::board::store::{self, Aside, Store};
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::migrate::{self, EtcdMember, History, Options, Outcome};
use crate::pb::etcdserverpb::RangeRequest;
use crate::pending_file::{parent, sync_dir};
use crate::terminal::progress::{with_elapsed, with_steps};
use crate::terminal::{Consent, Exit};

/// Runs the command.
pub fn run(board: &Board, consent: Consent, timeout: Duration) -> Result<(), Exit> {
    let step = plan::switch(&board.facts)?;
    let mut journal = board.journal.clone().unwrap_or(Journal::new(Command::Switch, board.facts.is_serving));
    journal.command = Command::Switch;
    let journal = match step {
        Switch::Nothing => {
            println_lossy!("k3s is already set to use Bramble.");
            None
        }
        Switch::Select => select(board, consent, journal)?,
        Switch::Convert(own) => convert(board, consent, &own, journal)?,
        Switch::Finish => {
            println_lossy!("k3s is already set to use Bramble. Only the end of an interrupted command remains.");
            consent.is_given_to(&[])?.then_some(journal)
        }
    };
    journal.map_or(Ok(()), |journal| finish(board, journal, timeout))
}

/// Points a k3s without data at Bramble. Returns the journal, unless this is a dry run.
fn select(board: &Board, consent: Consent, mut journal: Journal) -> Result<Option<Journal>, Exit> {
    let text = board.text_for_bramble()?;
    println_escaped!("k3s has no data yet. Plan: point it at Bramble, in {}.", board.drop_in.path.display());
    if !consent.is_given_to(&[])? {
        return Ok(None);
    }
    board.service.start()?;
    journal.source = None;
    journal.save()?;
    if board.facts.is_installed {
        k3s::stop()?;
        board.check_k3s_is_unchanged().inspect_err(|_| _ = k3s::start())?;
    }
    board.drop_in.write(&text)?;
    Ok(Some(journal))
}

/// Converts `own`, and points k3s at the result. Returns the journal, unless this is a dry run.
fn convert(board: &Board, consent: Consent, own: &Own, mut journal: Journal) -> Result<Option<Journal>, Exit> {
    let text = board.text_for_bramble()?;
    let history = report_plan(board, own)?;
    if !consent.is_given_to(&risks(own))? {
        return Ok(None);
    }
    journal.save()?;
    let converted = release::stop_both(board).and_then(|()| fill_store(board, own, history, &mut journal));
    match converted.and_then(|()| commit(board, own, &text, &journal)) {
        Ok(()) => Ok(Some(journal)),
        Err(failure) => Err(release::recover(board, journal, failure)),
    }
}

/// Makes the stopped k3s select Bramble. `text` is that of the drop-in.
fn commit(board: &Board, own: &Own, text: &str, journal: &Journal) -> Result<(), Exit> {
    board.check_k3s_is_unchanged()?;
    // Once k3s has selected Bramble, a reboot must start it. Until then, an embedded etcd needs its ports.
    if matches!(own, Own::Sqlite(_)) {
        board.service.enable()?;
    }
    board.drop_in.write(text)?;
    println_escaped!("Pointed k3s at Bramble, in {}.", board.drop_in.path.display());
    if let (Own::Etcd(dir), Some(Source { etcd_member: Some(kept), .. })) = (own, &journal.source) {
        rename(&DataDir::at(dir).member, kept)?;
        println_escaped!("Moved etcd's data to {}.", kept.display());
    }
    Ok(())
}

/// Checks what can be checked while k3s runs, and prints the plan.
fn report_plan(board: &Board, own: &Own) -> Result<History, Exit> {
    let config = &board.service.config;
    let (name, path, bytes) = match own {
        Own::Sqlite(path) => {
            fs::metadata(path).map_err(|error| Fault::io("read", path, &error))?;
            ("SQLite", path, sqlite::size(path))
        }
        Own::Etcd(dir) => {
            plan::check_single_etcd(board.count_etcd_members(dir)?)?;
            ("its embedded etcd", dir, DataDir::at(dir).db.metadata().map_or(0, |db| db.len()))
        }
    };
    let check_space = |bytes| migrate::check_space(&config.data_dir, bytes, config.quota_backend_bytes);
    if check_space(0).is_err() {
        return Err(plan::refused(&format!("the disk of {} is full", config.data_dir.display())));
    }
    if config.dirs().staging().exists() && !board.facts.is_resumed {
        return Err(plan::refused("bramble.service awaits the end of a restore or a move"));
    }
    Staging::check_replaceable(&config.data_dir)?;
    let (history, sentence) = plan::history(own, bytes, check_space(bytes).is_ok());
    println_escaped!("k3s uses {name}, in {}. {sentence}", path.display());
    println_lossy!("Plan: stop k3s, convert and compare its data, start it on Bramble, and take a backup. The old data is kept.");
    Ok(history)
}

fn risks(own: &Own) -> Vec<String> {
    let lacks_program = matches!(own, Own::Sqlite(_)) && !sqlite::is_installed();
    let rollback = format!("if k3s fails after its first write, only the sqlite3 program can take it back: {}", sqlite::INSTALL);
    ["Kubernetes's API is down meanwhile".to_owned()].into_iter().chain(lacks_program.then_some(rollback)).collect()
}

/// Replaces the stopped service's store with a verified conversion of `own`, and records that in `journal`.
fn fill_store(board: &Board, own: &Own, history: History, journal: &mut Journal) -> Result<(), Exit> {
    let config = board.service.restore_config();
    let (from, cluster_id, etcd_member) = match own {
        Own::Sqlite(path) => (path, new_cluster(&config)?.0.cluster_id, None),
        Own::Etcd(dir) => {
            let member = DataDir::at(dir).member;
            let etcd = EtcdMember::open(&member, None, &config)?;
            plan::check_single_etcd(etcd.member_count())?;
            (dir, etcd.cluster_id(), Some(store::first_unused(&member, "old")))
        }
    };
    board.service.link_data_dir()?;
    // Clients could write until the stop.
    let kind = classify(&board.service, &Store::inspect(&config)?, Some(journal));
    plan::check_replaceable(kind)?;
    let aside = if kind == StoreKind::Empty { Aside::Unused } else { Aside::Old };
    store::move_aside(&config.data_dir, config.wal_dir.as_deref(), aside)?;
    journal.copy = Some(cluster_id);
    journal.save()?;
    let options = Options { from: from.clone(), ..Options::default() };
    let report = with_steps(|progress| migrate::migrate_with(&options, &Identities::default(), history, &config, progress))?;
    let Outcome::Migrated { revision, keys, .. } = report.outcome else {
        return Err(Exit::error("another command has filled the store meanwhile"));
    };
    println_lossy!("Converted {keys} keys at revision {revision}, and compared them with the original.");
    journal.source = Some(Source { revision, etcd_member });
    journal.save()
}

/// Starts both services, and takes a backup once k3s writes. Rolls back if it does not.
fn finish(board: &Board, journal: Journal, timeout: Duration) -> Result<(), Exit> {
    if let Err(Exit { text, .. }) = start(board, timeout) {
        let outcome =
            roll_back(board, journal, timeout).unwrap_or_else(|Exit { text, .. }| format!("The way back has failed: {text}"));
        return Err(Exit::error(format!("{text}. {outcome}")));
    }
    if !board.facts.is_installed {
        println_lossy!("k3s will use Bramble. Next, install it: https://docs.k3s.io/quick-start");
        return journal.remove();
    }
    println_lossy!("k3s runs on Bramble.");
    let destination = installed_destination(&board.service);
    let backed_up = destination.iter().try_for_each(|_| back_up_now(&board.service));
    if journal.source.as_ref().is_some_and(|source| source.etcd_member.is_some()) {
        println_lossy!(
            "k3s no longer takes etcd snapshots. Also follow \"After an embedded etcd\" in the manual's migration.md."
        );
    }
    journal.remove()?;
    backed_up.map_err(|Exit { text, .. }| Exit::error(format!("{text}. Remove the cause, and run `sudo bramble backup`")))?;
    if destination.is_none_or(|destination| matches!(destination, Destination::Directory(dir) if dir == Path::new(DEFAULT_DIR))) {
        println_lossy!("Next, send the backups to another disk or to a bucket: sudo bramble backup DIR|URL");
    }
    Ok(())
}

fn start(board: &Board, timeout: Duration) -> Result<(), Exit> {
    let service = &board.service;
    service.enable()?;
    let revision = service.start_and_ask(&|| service.local_status())?.header.unwrap_or_default().revision;
    if !board.facts.is_installed {
        return Ok(());
    }
    k3s::start()?;
    println_lossy!("Waiting for k3s to become ready and to write, for at most {timeout:?}.");
    let newer =
        RangeRequest { key: b"/"[..].into(), range_end: b"0"[..].into(), min_mod_revision: revision + 1, ..Default::default() };
    match k3s::wait_until(timeout, &|| board.list(newer.clone()).is_ok_and(|found| !found.kvs.is_empty())) {
        true => Ok(()),
        false => Err(Exit::error(format!("k3s has not come up on Bramble within {timeout:?}: see `sudo journalctl -u k3s`"))),
    }
}

/// Returns k3s to the datastore that it had, with any writes since then. Returns a sentence about the result.
fn roll_back(board: &Board, journal: Journal, timeout: Duration) -> Result<String, Exit> {
    // Since an interrupted run, the store may have been restored, or may have gained members.
    let is_copy = classify(&board.service, &Store::inspect(&board.service.config)?, Some(&journal)) == StoreKind::Copy;
    let Some(source) = journal.source.clone().filter(|_| is_copy && board.facts.obstacle.is_none()) else {
        journal.remove()?;
        return Ok("k3s stays set to use Bramble, which has all of its data".into());
    };
    println_lossy!("k3s has not come up. Going back to its own datastore.");
    if let Err(failure) = release::stop_both(board).and_then(|()| give_back(board, &source)) {
        return Err(release::recover(board, journal, failure));
    }
    release::finish(board, journal)?;
    let state = if k3s::wait_until(timeout, &|| true) { "runs" } else { "is starting" };
    Ok(format!("k3s {state} on its own datastore again, which has every write"))
}

/// Makes the stopped k3s select the datastore `source`, after bringing that up to date.
fn give_back(board: &Board, source: &Source) -> Result<(), Exit> {
    let has_writes = {
        let config = &board.service.config;
        let mut member = StoppedMember::open(&config.data_dir, config.wal_dir.as_deref(), &scratch_dir(&config.data_dir))?;
        with_elapsed("Reading the store", || migrate::has_writes_after(&mut member.verify()?, source.revision))?
    };
    let Some(kept) = &source.etcd_member else {
        // Since an interrupted run, the old database may have been deleted.
        if has_writes || !release::sqlite_path(board).exists() {
            release::export_to_sqlite(board)?;
        }
        return release::select_sqlite(board);
    };
    let member = if has_writes { update_etcd(board, kept)? } else { kept.clone() };
    // Otherwise Bramble would take etcd's ports after a reboot.
    board.service.disable()?;
    rename(&member, &DataDir::at(parent(kept)).member)
}

/// Copies etcd's member directory `kept`, with the stopped service's data in place of its own. Returns the copy.
fn update_etcd(board: &Board, kept: &Path) -> Result<PathBuf, Exit> {
    let copy = kept.with_extension("partial");
    // Only an interrupted run has left one.
    _ = fs::remove_dir_all(&copy);
    let fill = || {
        let original = EtcdMember::open(kept, None, &board.service.config)?;
        folder::create_dir(&copy, 0o700)?;
        let copied = store::copy_tree(kept, &copy).and_then(|()| Ok(rustix::fs::syncfs(fs::File::open(&copy)?)?));
        copied.map_err(|error| Fault::io("copy etcd's files to", &copy, &error))?;
        Ok(original.write_updated(&release::read_store(board)?, &DataDir::of_member(&copy).db)?)
    };
    fill().inspect_err(|_: &Exit| _ = fs::remove_dir_all(&copy))?;
    Ok(copy)
}

fn rename(from: &Path, to: &Path) -> Result<(), Exit> {
    fs::rename(from, to).map_err(|error| Fault::io("rename", from, &error))?;
    Ok(sync_dir(parent(to))?)
}
