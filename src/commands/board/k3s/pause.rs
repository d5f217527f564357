//! Stops a sole k3s server for an undo, and starts it again.

use std::time::Duration;

use crate::board::model::board::Board;
use crate::board::model::k3s::installation::Activity;
use crate::board::model::k3s::{Datastore, Role, elections};
use crate::board::model::pki::kubernetes::ELECTING_COMPONENTS;
use crate::board::model::service::k3s::{self, DeferredStart};
use crate::board::operation::{self, Invocation, Kind};
use crate::terminal::progress::with_elapsed;
use crate::terminal::{Plan, Result, failure};

const START_TIMEOUT: Duration = Duration::from_secs(300);

/// This board's k3s server.
#[derive(Clone, Copy, Debug)]
pub struct LocalServer {
    /// Whether its settings give the controller manager a leader election.
    pub holds_election: bool,
    pub is_stopped: bool,
}

impl LocalServer {
    /// Returns `None` unless the server uses the store with this `cluster_id`, and this user may
    /// stop it.
    pub fn of_store(cluster_id: u64) -> Option<LocalServer> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let board = Board::inspect();
        let k3s = board.k3s().ok()?;
        let Role::Server(activity) = k3s.role else { return None };
        let service = board.service().ok()?;
        let uses_store = k3s.datastore(service) == Datastore::Bramble
            && service.local_status().ok()?.header?.cluster_id == cluster_id;
        let [controller_manager, ..] = ELECTING_COMPONENTS;
        let holds_election = elections::remaining(&k3s.settings).contains(&controller_manager);
        uses_store
            .then_some(LocalServer { holds_election, is_stopped: activity == Activity::Stopped })
    }
}

/// Runs `work` while k3s is stopped, and waits until k3s is ready again. It also starts if `work`
/// fails or this process dies.
pub fn while_stopped(work: impl FnOnce() -> Result<()>) -> Result<()> {
    let start = DeferredStart::new()?;
    // The progress line ends only once the terminal accepts output, so k3s starts before that.
    let (result, started) =
        with_elapsed("Stopping k3s", || (k3s::stop().and_then(|()| work()), start.now()));
    started.map_err(|error| error.hint("k3s is stopped, so run `sudo systemctl start k3s`"))?;
    result?;
    if with_elapsed("Starting k3s", || k3s::wait_until(START_TIMEOUT, &|| true)) {
        return Ok(());
    }
    Err(failure("k3s has not become ready again, and `journalctl -u k3s` has the cause"))
}

/// Starts the k3s that an interrupted undo may have left stopped, and removes that undo's note.
pub fn close_interrupted(invocation: &Invocation) -> Result<()> {
    if invocation.consent.dry_run {
        return Ok(());
    }
    operation::run(Kind::Undo, None, invocation, |_, operation| {
        operation.agree(&Plan::default())?;
        if k3s::query().is_some_and(|unit| unit.is_stopped()) {
            println_lossy!("Starting k3s.");
            k3s::start()?;
        }
        Ok(())
    })
}
