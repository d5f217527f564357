//! The steps of `k3s leave`.

use std::time::Duration;

use bramble_core::go::format_bytes;
use bramble_core::host::{existing_ancestor, free_bytes};
use bramble_core::pending_file::parent;

use super::facts::Node;
use super::plan::{self, Leave};
use super::{release, sqlite};
use crate::board::model::journal::{Direction, SwitchRecord};
use crate::board::model::k3s::StoreKind;
use crate::board::model::service::{Unit, k3s};
use crate::board::operation::Operation;
use crate::board::report;
use crate::board::steps::restart::{Restart, restart_service};
use crate::terminal::{Plan, Result, failure};

/// Runs the command.
pub fn run(node: &Node, operation: &Operation, timeout: Duration) -> Result<()> {
    match plan::leave(&node.facts)? {
        Leave::Nothing => {
            println_lossy!("k3s already uses SQLite.");
            report::print_problem();
            Ok(())
        }
        Leave::Export => export(node, operation, timeout),
        Leave::Detach => detach(node, operation),
        Leave::Finish => {
            let line = "k3s already has its own datastore. Only the end of an interrupted command remains.";
            if operation.agree(&Plan::new(line))?.is_none() {
                return Ok(());
            }
            let journal = node.journal.clone().expect("a command was interrupted");
            release::finish(node, journal)?;
            await_k3s(node, timeout, &|| true)
        }
    }
}

fn detach(node: &Node, operation: &Operation) -> Result<()> {
    let drop_in = &node.k3s.drop_in;
    let line = format!(
        "No k3s server runs on this board. Plan: remove Bramble's settings from {}.",
        drop_in.path.display()
    );
    if operation.agree(&Plan::new(line))?.is_none() {
        return Ok(());
    }
    if node.facts.store.kind == StoreKind::Empty && node.service.tuning.is_from_switch() {
        node.service.tuning.without_switch().write()?;
        if node.facts.is_serving {
            restart_service(&node.service, Restart::Regardless)?;
        }
    }
    drop_in.write(&if node.service.boards.is_some() {
        drop_in.with_folder_variables()?
    } else {
        drop_in.without_datastore()
    })?;
    if node.k3s.settings.main_file.exists() {
        println_escaped!(
            "An agent also exits on any server's settings in {}.",
            node.k3s.settings.main_file.display()
        );
    }
    node.journal.clone().map_or(Ok(()), SwitchRecord::remove)
}

fn export(node: &Node, operation: &Operation, timeout: Duration) -> Result<()> {
    let database = node.k3s.sqlite_path();
    let line = format!(
        "Plan: write Bramble's data to {}, start k3s on it, and turn bramble.service off. No data is deleted.",
        database.display()
    );
    let lines = vec![line, format!("To come back: {}", Direction::Switch.line())];
    if operation.agree(&Plan { lines, risks: risks(node), ..Plan::default() })?.is_none() {
        return Ok(());
    }
    let mut journal = SwitchRecord::new(Direction::Leave, false);
    journal.save()?;
    let mut commit = || {
        release::stop_both(node)?;
        release::export_to_sqlite(node)?;
        journal.copy = node.store.as_ref().map(|store| store.cluster_id);
        journal.save()?;
        node.check_k3s_is_unchanged()?;
        if !Unit::query()?.is_stopped() {
            return Err(failure("bramble.service has been started meanwhile")
                .remedy("Run this command again"));
        }
        release::select_sqlite(node)
    };
    if let Err(error) = commit() {
        let error = release::recover(node, journal.clone(), error);
        // Without this record, a later loss of k3s's setting cannot make the store look like a
        // copy.
        _ = journal.remove();
        return Err(error);
    }
    let exported = sqlite::revision(&database);
    release::finish(node, journal)?;
    await_k3s(node, timeout, &|| sqlite::revision(&database) > exported)
}

fn risks(node: &Node) -> Vec<String> {
    let mut risks =
        vec!["Kubernetes's API is down meanwhile, and Bramble's backups end".to_owned()];
    let database = node.k3s.sqlite_path();
    // The database, and the temporary snapshot from which it is made, may share a disk.
    let needed =
        2 * node.service.local_status().map_or(0, |status| status.db_size_in_use.unsigned_abs());
    let free = existing_ancestor(parent(&database))
        .and_then(|dir| free_bytes(dir).ok())
        .unwrap_or(u64::MAX);
    if free < needed {
        risks.push(format!(
            "this may need {} of disk space, and {} are free",
            format_bytes(needed),
            format_bytes(free)
        ));
    }
    risks
}

fn await_k3s(node: &Node, timeout: Duration, has_written: &dyn Fn() -> bool) -> Result<()> {
    if node.facts.is_installed() && !k3s::wait_until(timeout, has_written) {
        return Err(failure(format!(
            "k3s has its own datastore, but has not come up within {timeout:?}"
        ))
        .hint(format!(
            "see `sudo journalctl -u k3s`. To return to Bramble, run `{}`",
            Direction::Switch.line()
        )));
    }
    println_lossy!("k3s uses its own datastore, of which Bramble takes no backups.");
    Ok(())
}
