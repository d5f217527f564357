//! Restarts a running member whose settings, key or binary are no longer the installed ones.
//!
//! The comparison is with the process, not with the files that `install` replaces, so an
//! interrupted run still restarts the member the next time. The server transfers its leadership
//! when it is asked to stop.
//!
//! `install` restarts a running member only if its address, key, generated settings or binary
//! differ from the installed ones, or if it has no quorum and its peers have moved.
//!
//! - If the cluster keeps its quorum without the member, or has none, the member restarts.
//! - With one or two voters it restarts too, and the cluster pauses meanwhile.
//! - If the cluster needs the member because another is down, it keeps running, and `install`
//!   fails. A member that has moved restarts anyway.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bramble_core::pb::etcdserverpb::Member;

use super::settings::{KEY_CREDENTIAL, MemberSettings};
use crate::board::machine::folder::{self, INSTALLED, MEMBER_KEY};
use crate::board::model::pki::roster::{PEER_PORT, Roster};
use crate::board::model::remote::probe::{self, Probe};
use crate::board::model::service::{Service, Unit};
use crate::board::steps::restart::{Restart, restart_service};
use crate::terminal::Result;

const OWN_URL: &str = "ETCD_INITIAL_ADVERTISE_PEER_URLS";
const PEER_URLS: &str = "ETCD_INITIAL_CLUSTER";

/// The environment, key and binary of the service's running process.
pub struct StartedWith {
    environment: BTreeMap<String, String>,
    key: Option<String>,
    /// Whether the binary has been replaced since.
    is_binary_outdated: bool,
}

impl StartedWith {
    /// Inspects the running service. Call it before the installed files change: they supply
    /// the settings that `/proc` does not show.
    pub fn inspect(unit: &Unit) -> Result<StartedWith> {
        let installed_key = folder::read_if_exists(Path::new(INSTALLED).join(MEMBER_KEY))?;
        Ok(StartedWith {
            environment: unit.process_environment()?,
            key: fs::read_to_string(KEY_CREDENTIAL).ok().or(installed_key),
            is_binary_outdated: unit.is_binary_outdated(),
        })
    }

    /// Restarts the member if it needs that for the files that are now installed. Fails if the
    /// cluster cannot spare it.
    pub fn restart_if_outdated(
        &self,
        settings: &MemberSettings,
        roster: &Roster,
        service: &Service,
    ) -> Result<()> {
        let wanted: BTreeMap<String, String> = Unit::query()?.environment()?.into_iter().collect();
        let differs = |name: &str| {
            wanted.get(name) != self.environment.get(name).filter(|value| !value.is_empty())
        };
        // A member with a quorum learns of new and moved boards from the cluster.
        let mut names =
            settings.variables().map(|(name, _)| name).filter(|name| !name.starts_with(PEER_URLS));
        let causes = [
            (differs(OWN_URL), "its new address"),
            (
                self.key != folder::read_if_exists(Path::new(INSTALLED).join(MEMBER_KEY))?,
                "its new key",
            ),
            (names.any(differs), "its new settings"),
            (self.is_binary_outdated, "the new binary"),
            (
                probe::local(&service.tls).is_ok_and(|own| self.has_lost_peers(&own, roster)),
                "the new addresses of its peers",
            ),
        ];
        let Some((_, what)) = causes.into_iter().find(|(is_found, _)| *is_found) else {
            println_detail!(
                "Updated {INSTALLED}. The running member reloads its certificates and the revoked keys."
            );
            return Ok(());
        };
        // The new certificate is not valid at the old address, so a member that has moved cannot go
        // on as it is.
        let condition = if differs(OWN_URL) { Restart::Regardless } else { Restart::IfSpare };
        println_lossy!("Restarting the member for {what}.");
        restart_service(service, condition)
            .map_err(|error| error.within("the folder is installed, but"))
    }

    /// Whether the member has no quorum, and dials some peer at no URL that the roster gives for
    /// it.
    fn has_lost_peers(&self, own: &Probe, roster: &Roster) -> bool {
        let configured = self.environment.get(PEER_URLS).map_or("", String::as_str);
        let is_lost = |member: &Member| {
            roster.get(&member.name).map(|board| board.url(PEER_PORT)).is_some_and(|url| {
                !member.peer_ur_ls.contains(&url)
                    && !configured.split(',').any(|pair| pair == format!("{}={url}", member.name))
            })
        };
        !own.has_quorum && own.members.iter().any(is_lost)
    }
}
