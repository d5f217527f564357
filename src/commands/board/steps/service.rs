//! Starts the service, and prepares its user and its listeners.

use std::net::TcpListener;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Instant;

use bramble_core::config::Url;
use bramble_core::host::Owner;

use super::store::move_store;
use crate::board::machine::access::{USER, create_user, find_user};
use crate::board::machine::store::{self, Aside};
use crate::board::model::service::tuning::{METRICS, Tuning};
use crate::board::model::service::{Service, Unit, UnitState};
use crate::board::{CATCH_UP_TIMEOUT, CHANGE_TIMEOUT, RETRY_DELAY, SEE_LOG};
use crate::terminal::{Result, failure};

/// The steps of the service that print.
pub trait ServiceSteps {
    /// Starts the service, and returns when it is ready. Fails if the server exits.
    fn start(&self) -> Result<()>;

    /// Like [`Service::start`], and returns the store's revision.
    fn start_for_revision(&self) -> Result<i64>;

    /// Starts the service, and waits until it is ready and `ask` succeeds. Fails if the server
    /// exits.
    fn start_and_ask<T>(&self, ask: &dyn Fn() -> Result<T, String>) -> Result<T>;

    /// Moves the stopped service's store aside. Returns the data directory that now holds it, if
    /// there was one. The next start may then be empty, unless a staging directory exists.
    fn move_store_aside(&self, kind: Aside) -> Result<Option<PathBuf>>;

    /// Tells the operator how the other boards, if there are any, join this one's new cluster.
    fn print_rejoin_step(&self);
}

impl ServiceSteps for Service {
    fn start(&self) -> Result<()> {
        self.start_and_ask(&|| Ok(()))
    }

    fn start_for_revision(&self) -> Result<i64> {
        Ok(self.start_and_ask(&|| self.local_status())?.header.unwrap_or_default().revision)
    }

    fn start_and_ask<T>(&self, ask: &dyn Fn() -> Result<T, String>) -> Result<T> {
        let was_running = self.is_running();
        self.start_in_background()?;
        if !was_running {
            println_detail!("Starting bramble.service. For its progress, {SEE_LOG}.");
        }
        let start = Instant::now();
        loop {
            sleep(RETRY_DELAY);
            let unit = Unit::query()?;
            let why = if unit.is_running() {
                match ask() {
                    Ok(answer) => return Ok(answer),
                    Err(why) => why,
                }
            } else if unit.state == UnitState::Restarting {
                "it has exited".into()
            } else {
                "it has not started".into()
            };
            // A start can wait for the network or a mount, during which the service counts as
            // stopped.
            if unit.state == UnitState::Restarting
                || start.elapsed()
                    > if unit.is_starting() { CATCH_UP_TIMEOUT } else { CHANGE_TIMEOUT }
            {
                return Err(failure(format!("bramble.service does not serve: {why}"))
                    .remedy(format!("For the cause, {SEE_LOG}")));
            }
        }
    }

    fn move_store_aside(&self, kind: Aside) -> Result<Option<PathBuf>> {
        self.link_data_dir()?;
        // A full disk must not end a restore. Without the marker, the service waits and says why.
        _ = store::allow_empty_start(&self.config.data_dir);
        Ok(move_store(&self.config.data_dir, self.config.wal_dir.as_deref(), kind)?)
    }

    fn print_rejoin_step(&self) {
        let names: Vec<String> = self.other_boards().into_iter().map(|board| board.name).collect();
        if !names.is_empty() {
            println_lossy!(
                "Next, on {}: sudo bramble cluster rejoin {}",
                names.join(" and "),
                self.config.name
            );
        }
        if names.len() > 1 {
            println_escaped!(
                "Switch on and rejoin one board at a time. Together they could serve their old data again."
            );
        }
    }
}

/// Leaves out a metrics listener on which the server could not start. The service and k3s's
/// embedded etcd must be stopped.
pub fn without_busy_listener(mut tuning: Tuning) -> Tuning {
    let urls =
        tuning.variables.get(METRICS.0).and_then(|urls| Url::list(urls).ok()).unwrap_or_default();
    if let Some((url, error)) =
        urls.iter().find_map(|url| Some((url, TcpListener::bind(&url.host).err()?)))
    {
        println_escaped!(
            "Warning: cannot serve the metrics at {}: {error}. Set {} to another URL.",
            url.text,
            METRICS.0
        );
        tuning.variables.remove(METRICS.0);
    }
    tuning
}

/// The fixed user, which is created if it is missing: with `preferred_id`, if that is free.
pub fn ensure_user(preferred_id: Option<u32>) -> Result<Owner> {
    if let Some(owner) = find_user() {
        return Ok(owner);
    }
    let owner = create_user(preferred_id)?;
    println_detail!("Created the system user {USER}, which owns the service's files.");
    Ok(owner)
}
