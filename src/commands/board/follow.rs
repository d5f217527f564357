//! Gives k3s the service's new endpoints and certificates. A k3s with another datastore is left
//! alone: it would lose sight of its data.
//!
//! In a cluster, the same change turns the leader elections on, so no server shares the store
//! without them.

use std::path::Path;
use std::time::Duration;

use super::model::k3s::config::{ENDPOINT, Origin};
use super::model::k3s::datastore::Datastore;
use super::model::k3s::elections;
use super::model::k3s::facts::{K3sFacts, ask_for_bootstrap};
use super::model::k3s::handover::is_held;
use super::model::k3s::installation::{Installation, Role, names_a_board};
use super::model::k3s::state::State;
use super::model::k3s::token::Fit;
use super::report;
use crate::board::machine::folder::{self, NOTICE};
use crate::board::machine::paths::{K3S_DROP_IN, RESTART_MARKER};
use crate::board::model::board::Board;
use crate::board::model::pki::kubernetes::DEADLINES_COMMENT;
use crate::board::model::pki::roster::RosterEntry;
use crate::board::model::service::k3s;
use crate::terminal::{Plan, Result};

/// How long k3s's start is awaited. Its unit has no limit.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// The line of a plan that ends with [`restart_on_new_store`].
pub const RESTART_NOTICE: &str = "k3s on this board then restarts. Its pods keep running.";

/// Where k3s gets the settings.
#[derive(Debug, PartialEq, Eq)]
enum Channel {
    Config,
    /// Only a server reads them there.
    Variables,
    Nowhere,
}

/// Updates k3s's drop-ins, and restarts a running k3s if that changes them. `boards` has the
/// present and the previous addresses. With `waits`, it returns when k3s is ready, so that servers
/// restart one at a time.
pub fn follow(board: &Board, boards: &[&RosterEntry], waits: bool) -> Result<()> {
    let Installation { role, settings, drop_in, .. } = board.k3s()?;
    let own = drop_in.origin();
    let origin = settings.origin(ENDPOINT);
    let uses_variables = drop_in.selects_by_variable(settings);
    let is_generated =
        uses_variables || drop_in.texts.config.starts_with(NOTICE) && origin == Some(&own);
    let datastore = Datastore::detect(settings, &|urls| {
        is_generated || urls.split(',').any(|url| names_a_board(url, boards))
    });
    // An endpoint overrides both settings, which the servers of the store's cluster may have from
    // their time with etcd.
    let wants_etcd = ["cluster-init", "server"].iter().any(|name| settings.get(name).is_some())
        && !has_stores_token(board);
    let has_other_plans = origin.is_some() || wants_etcd;
    // The deadlines of the elections have no variables.
    let needs_config = matches!(role, Role::Server(_))
        && drop_in.with_folder()?.config.contains(DEADLINES_COMMENT);
    let (texts, path) =
        match choose(role, &datastore, uses_variables && !needs_config, has_other_plans) {
            Channel::Config => (drop_in.with_folder()?, &*drop_in.path),
            Channel::Variables => (drop_in.with_folder_variables()?, Path::new(K3S_DROP_IN)),
            Channel::Nowhere if origin.is_none() && belongs_to_store(board) => {
                (drop_in.with_folder()?, &*drop_in.path)
            }
            Channel::Nowhere => {
                report::print_findings();
                return Ok(());
            }
        };
    if origin.is_some_and(|origin: &Origin| *origin > own) {
        println_escaped!(
            "Warning: k3s.service or a later file overrides {}. Remove the datastore settings there, and restart k3s.",
            path.display()
        );
    }
    if elections::are_off_by_hand(settings, &own) {
        println_escaped!(
            "Warning: k3s's settings have leader-elect=false. Remove that before you add a second k3s server."
        );
    }
    if texts != drop_in.texts {
        folder::write(RESTART_MARKER, "")?;
        println_detail!("Writing k3s's datastore settings to {}.", path.display());
    }
    drop_in.write(&texts)?;
    if Path::new(RESTART_MARKER).exists() && !is_held() && role.has_process() {
        println_detail!("Restarting k3s. Its pods keep running.");
        k3s::restart()?;
        if waits && !k3s::wait_until(START_TIMEOUT, &|| true) {
            println_lossy!("Warning: k3s is not ready yet: see `sudo journalctl -u k3s`.");
        }
    }
    report::publish();
    folder::remove_unsynced(RESTART_MARKER).map(drop)
}

/// The plan of [`restart_on_new_store`]. It is empty unless this board has a k3s server that is not
/// stopped, and can start on the store.
pub fn restart_plan(board: &Board) -> Plan {
    let is_attached = board.k3s().ok().zip(board.service().ok()).is_some_and(|(k3s, service)| {
        k3s.role.has_process() && State::of(&K3sFacts::ask(k3s, service)) == State::Switched
    });
    if is_attached { Plan::new(RESTART_NOTICE) } else { Plan::default() }
}

/// Restarts a k3s that has run on a replaced store, whose caches and keys it still has, and returns
/// when it is ready. It does nothing if the [`restart_plan`] is empty.
pub fn restart_on_new_store(board: &Board) -> Result<()> {
    let board = board.reinspect();
    board.service()?;
    if restart_plan(&board).lines.is_empty() {
        return Ok(());
    }
    println_detail!("Restarting k3s.");
    k3s::restart()?;
    k3s::await_start("the new store", START_TIMEOUT, &|| true)
}

/// Points k3s at the store, if it fits the cluster there and has no other data. This takes effect
/// at k3s's next start.
///
/// A failure is only a warning: the caller's own job has succeeded, and the step that it prints
/// next is the remedy.
pub fn connect(board: &Board) {
    if let Err(error) = try_connect(&board.reinspect()) {
        println_escaped!("Warning: cannot point k3s at the store: {error}");
    }
}

fn try_connect(board: &Board) -> Result<()> {
    let service = board.service()?;
    let k3s = board.k3s()?;
    let facts = K3sFacts::ask(k3s, service);
    let is_shut_out = service.has_loopback_tls()
        && facts.datastore == Datastore::Bramble
        && facts.is_misconnected;
    let is_new = is_idle_and_fits(&facts) && (facts.has_record || facts.is_installed());
    // The restored leases of API servers say nothing about a store that only this board can reach.
    let is_sole_server = if is_new { facts.is_local } else { facts.stops_elections };
    if (is_shut_out || is_new)
        && matches!(facts.role, Role::Server(_) | Role::Absent)
        && let Some(texts) = k3s.drop_in.with_service(service, &k3s.settings, is_sole_server)?
    {
        service.enable()?;
        k3s.drop_in.write(&texts)?;
        println_escaped!("Pointed k3s at the store, in {}.", k3s.drop_in.path.display());
    }
    Ok(())
}

/// Whether an installed server has no data of its own, and has the token of the store's cluster.
fn belongs_to_store(board: &Board) -> bool {
    confirmed_facts(board).is_some_and(|facts| facts.is_installed() && is_idle_and_fits(&facts))
}

fn has_stores_token(board: &Board) -> bool {
    confirmed_facts(board).is_some_and(|facts| facts.fit() == Fit::Fits)
}

/// `None` unless the service itself tells which cluster its store holds.
fn confirmed_facts(board: &Board) -> Option<K3sFacts> {
    let service = board.service().ok()?;
    let k3s = board.k3s().ok()?;
    ask_for_bootstrap(service).is_ok().then(|| K3sFacts::ask(k3s, service))
}

fn is_idle_and_fits(facts: &K3sFacts) -> bool {
    let has_no_data = matches!(facts.datastore, Datastore::None | Datastore::Missing);
    has_no_data && !facts.is_running() && facts.obstacle.is_none() && facts.fit() == Fit::Fits
}

/// `has_other_plans` says that the settings would lead a new server to a datastore of the owner's
/// choice.
fn choose(
    role: &Role,
    datastore: &Datastore,
    uses_variables: bool,
    has_other_plans: bool,
) -> Channel {
    match (role, datastore) {
        // The board may be installed again as a server.
        (Role::Agent, _) => Channel::Variables,
        (_, Datastore::Bramble) if uses_variables => Channel::Variables,
        (_, Datastore::Bramble) => Channel::Config,
        (Role::Absent, Datastore::None) if !has_other_plans => Channel::Variables,
        _ => Channel::Nowhere,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::board::model::k3s::installation::Activity;

    #[test]
    fn only_a_k3s_that_uses_bramble_or_has_no_datastore_yet_is_changed() {
        let server = || Role::Server(Activity::Running);
        for (role, datastore, uses_variables, has_other_plans, expected) in [
            (server(), Datastore::Bramble, false, true, Channel::Config),
            (server(), Datastore::Bramble, true, true, Channel::Variables),
            (server(), Datastore::Sqlite("s".into()), false, false, Channel::Nowhere),
            (server(), Datastore::External("https".into()), false, true, Channel::Nowhere),
            (Role::Agent, Datastore::Bramble, false, true, Channel::Variables),
            (Role::Absent, Datastore::None, false, false, Channel::Variables),
            (Role::Absent, Datastore::None, false, true, Channel::Nowhere),
            (Role::Kubeadm, Datastore::None, false, false, Channel::Nowhere),
        ] {
            assert_eq!(
                choose(&role, &datastore, uses_variables, has_other_plans),
                expected,
                "{role:?}, {datastore:?}"
            );
        }
    }

    #[test]
    fn boards_are_recognised_by_scheme_host_and_port() {
        let board = RosterEntry::parse("pi1=fd00::1").unwrap();
        for url in [
            "http://127.0.0.1:2379",
            "https://[fd00::1]:2379",
            "https://pi1:2379",
            "http://localhost:2379",
        ] {
            assert!(names_a_board(url, &[&board]), "{url}");
        }
        for url in ["https://nas:2379", "http://127.0.0.1:12379", "postgres://127.0.0.1:2379"] {
            assert!(!names_a_board(url, &[&board]), "{url}");
        }
    }
}
