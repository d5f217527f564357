//! Decides how the controller manager can be restarted, so that it forgets the deletions that it
//! has seen.
//!
//! A Lease counts as an election if it was renewed within six minutes of the API server's own.
//!
//! On a single k3s server, undo takes the lock and leaves the note of the board commands
//! (`board/operation/pending.rs`). A child process starts k3s when its pipe from undo closes, which
//! also covers SIGKILL.

use std::time::Duration;

use bramble_core::host::system_time;
use serde_json::Value;

use super::super::View;
use super::super::decode::Undecodable;
use super::super::fields::time;
use super::super::names::{self, Name, PREFIX};
use super::super::source::{KeySource, Keys};
use super::election;
use super::formats::encode_at;
use crate::board::k3s::pause::LocalServer;
use crate::board::model::k3s::keyring::Key;
use crate::terminal::Result;

/// An API server renews its Lease every 10 seconds.
const MAX_API_SERVER_LEASE_AGE: Duration = Duration::from_secs(60);
/// An older Lease is left from an election that has been turned off. A kubelet delays a restart by
/// up to five minutes.
const MAX_ELECTION_LEASE_AGE: Duration = Duration::from_secs(360);

/// The way to write while no controller manager runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControllerRestart {
    /// Hold the Lease of its election. The leader exits within this time.
    Election(Duration),
    /// Stop this board's k3s, and start it again.
    K3s,
    /// There is none.
    Unavailable,
    /// No controller manager runs, so there is nothing to stop or to observe.
    AlreadyStopped,
}

/// The facts about the control plane.
#[derive(Default)]
pub struct ControlPlane {
    /// The number of running API servers.
    api_servers: usize,
    /// The [`election::exit_time`], if the controller managers hold an election whose Lease can be
    /// rewritten.
    election: Option<Duration>,
    k3s: Option<LocalServer>,
    /// Whether an undo was interrupted while the controller manager may have been stopped.
    pub is_interrupted: bool,
    /// The key with which the API server has last written a Lease, if it can be used here.
    pub lease_key: Option<Key>,
}

impl ControlPlane {
    /// Reads the Leases, and inspects this board's k3s.
    pub fn survey(source: &mut KeySource, view: &View) -> Result<ControlPlane> {
        let prefix = &view.prefix;
        let keyring = view.keyring.borrow().clone().unwrap_or_default();
        let mut has_unreadable_lease = false;
        let mut plane = ControlPlane::default();
        let mut api_server_renewal = None;
        let mut election = Value::Null;
        source.list(
            &Keys::under(&format!("{}kube-system/", names::path("leases", prefix))),
            0,
            &mut |write| {
                let Some(name) = Name::parse(&write.kv.key, prefix) else { return Ok(()) };
                let path = name.key(prefix);
                let stored = &write.kv.value;
                let decoded = view.decode(&name, stored);
                if name.name.starts_with("apiserver-") {
                    has_unreadable_lease |= matches!(decoded, Err(Undecodable::Wrapped(_)));
                    let renewal = time(&decoded.unwrap_or_default()["spec"]["renewTime"]);
                    if renewal > api_server_renewal {
                        api_server_renewal = renewal;
                        plane.lease_key = keyring.key_of(&path, stored);
                    }
                } else if name == election::lease_name()
                    && let Ok(lease) = decoded
                    && encode_at(&keyring, &path, lease.clone(), stored).is_ok()
                {
                    election = lease;
                }
                Ok(())
            },
        )?;
        source.list(&Keys::under(&names::path("masterleases", prefix)), 0, &mut |_| {
            plane.api_servers += 1;
            Ok(())
        })?;
        // An API server without an endpoint reconciler has no such key.
        if has_unreadable_lease
            || api_server_renewal > system_time().checked_sub(MAX_API_SERVER_LEASE_AGE)
        {
            plane.api_servers = plane.api_servers.max(1);
        }
        // This machine's clock may differ from the cluster's.
        let now = api_server_renewal.unwrap_or_else(system_time);
        if time(&election["spec"]["renewTime"]) > now.checked_sub(MAX_ELECTION_LEASE_AGE) {
            plane.election = election::exit_time(&election);
            plane.is_interrupted = election::is_held_by_undo(&election);
        }
        if prefix == PREFIX {
            plane.k3s = LocalServer::of_store(
                source
                    .get(&election::lease_name().key(prefix), 0)?
                    .header
                    .unwrap_or_default()
                    .cluster_id,
            );
        }
        Ok(plane)
    }

    pub fn restart(&self) -> ControllerRestart {
        let sole_server = if self.api_servers <= 1 { self.k3s } else { None };
        // Its settings overrule a Lease from before a switch.
        let election =
            if sole_server.is_some_and(|k3s| !k3s.holds_election) { None } else { self.election };
        match (election, sole_server) {
            (Some(exit_time), _) if self.api_servers > 0 => ControllerRestart::Election(exit_time),
            (_, Some(k3s)) if k3s.is_stopped && !self.is_interrupted => {
                ControllerRestart::AlreadyStopped
            }
            (_, Some(_)) => ControllerRestart::K3s,
            _ if self.api_servers == 0 => ControllerRestart::AlreadyStopped,
            _ => ControllerRestart::Unavailable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ControllerRestart::*;
    use super::*;

    #[test]
    fn only_a_sole_server_without_an_election_is_stopped() {
        let time = Duration::from_secs(17);
        let k3s = |holds_election, is_stopped| Some(LocalServer { holds_election, is_stopped });
        for (api_servers, election, k3s, is_interrupted, expected) in [
            (1, Some(time), None, false, Election(time)),
            (1, Some(time), k3s(true, false), false, Election(time)),
            (1, Some(time), k3s(true, true), false, Election(time)),
            (1, Some(time), k3s(false, false), false, K3s),
            (0, None, k3s(false, false), false, K3s),
            (1, None, k3s(false, true), false, AlreadyStopped),
            (0, None, k3s(false, true), true, K3s),
            (2, None, k3s(false, false), false, Unavailable),
            (1, None, None, false, Unavailable),
            (0, Some(time), None, false, AlreadyStopped),
        ] {
            let plane =
                ControlPlane { api_servers, election, k3s, is_interrupted, lease_key: None };
            assert_eq!(plane.restart(), expected, "{api_servers} {election:?} {k3s:?}");
        }
    }
}
