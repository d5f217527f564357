//! The datastore settings of a Kubernetes server, for k3s and for kubeadm.
//!
//! The cluster commands write k3s's `bramble.yaml`, with elections on, if k3s has an endpoint on
//! this or another board, is a stopped server with the store's token and no data, or is about to
//! replace a server. A board without k3s, or with an agent, gets the drop-in
//! `k3s.service.d/bramble.conf`, which only a server reads.

use std::path::Path;

use super::roster::{CLIENT_PORT, RosterEntry};
use crate::board::machine::folder::{self, CA_CERT, CLIENT_CERT, CLIENT_KEY, NOTICE};
use crate::terminal::Result;

/// The endpoint at which a board's member serves its own server, or relays it.
pub const OWN_MEMBER: &str = "https://127.0.0.1:2379";
pub const K3S_SETTINGS: &str = "k3s.yaml";
/// k3s's settings that pass arguments to the components with an election.
pub const ELECTING_COMPONENTS: [&str; 3] =
    ["kube-controller-manager-arg", "kube-scheduler-arg", "kube-cloud-controller-manager-arg"];
/// The end of each line that extends the deadlines of an election.
pub const DEADLINES_COMMENT: &str = " # to outlast a dead member's connection";
/// The timings of a server with a member. They outlast a restart of that member, and the rarer
/// renewals spare the cards.
const DEADLINES: [(&str, &str); 3] =
    [(LEASE, "30s"), (RENEW_DEADLINE, "24s"), (RETRY_PERIOD, "5s")];
/// Those of a server without one. Its kube-apiserver sends requests to a dead endpoint for 10 s.
const REMOTE_DEADLINES: [(&str, &str); 3] =
    [(LEASE, "45s"), (RENEW_DEADLINE, "30s"), (RETRY_PERIOD, "5s")];
/// The flags that set the timings of an election.
pub const TIMING_FLAGS: [&str; 3] = [LEASE, RENEW_DEADLINE, RETRY_PERIOD];
const LEASE: &str = "leader-elect-lease-duration";
const RENEW_DEADLINE: &str = "leader-elect-renew-deadline";
pub const RETRY_PERIOD: &str = "leader-elect-retry-period";
/// The price of [`DEADLINES`], for a plan.
pub const ELECTIONS_NOTICE: &str = "k3s's elections get 30 s leases for slow cards, so a dead server's controllers move 15 s later.";

/// The members that a server connects to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Endpoints {
    OwnMember,
    /// All of them, from a shell on a board.
    All,
    /// All of them, from a machine without a member.
    Remote,
}

impl Endpoints {
    /// Go's resolver has no mDNS, so a board with only `.local` names is left out, and the own
    /// member takes its place.
    pub fn urls(self, boards: &[RosterEntry]) -> Vec<String> {
        let url = |board: &RosterEntry| {
            let address = board.addresses.iter().find(|address| !address.ends_with(".local"))?;
            Some(RosterEntry { addresses: vec![address.clone()], ..board.clone() }.url(CLIENT_PORT))
        };
        // A replacement reorders the roster, and k3s restarts at any change of its endpoints.
        let mut sorted: Vec<&RosterEntry> = boards.iter().collect();
        sorted.sort_by_key(|board| &board.name);
        let urls: Vec<String> = sorted.iter().copied().filter_map(url).collect();
        match self {
            Endpoints::OwnMember => vec![OWN_MEMBER.into()],
            Endpoints::All if urls.len() < boards.len() => [vec![OWN_MEMBER.into()], urls].concat(),
            // Without an endpoint, k3s would start on SQLite. These work once they are in
            // `/etc/hosts`.
            Endpoints::Remote if urls.is_empty() => {
                sorted.iter().map(|board| board.url(CLIENT_PORT)).collect()
            }
            Endpoints::All | Endpoints::Remote => urls,
        }
    }
}

/// Writes `k3s.yaml` and `kubeadm.yaml` into `dir`, for a server that has its certificates in
/// `installed`.
pub fn write(
    dir: &Path,
    installed: &str,
    endpoints: Endpoints,
    boards: &[RosterEntry],
) -> Result<()> {
    let urls = endpoints.urls(boards);
    let [ca, cert, key] =
        [CA_CERT, CLIENT_CERT, CLIENT_KEY].map(|name| format!("{installed}/{name}"));
    let mut k3s = format!(
        "{NOTICE}\ndatastore-endpoint: \"{}\"\ndatastore-cafile: {ca}\ndatastore-certfile: {cert}\ndatastore-keyfile: {key}\n",
        urls.join(",")
    );
    let mut kubeadm = format!(
        "{NOTICE}\napiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\netcd:\n  external:\n    \
         endpoints: [\"{}\"]\n    caFile: {ca}\n    certFile: {cert}\n    keyFile: {key}\n",
        urls.join("\", \"")
    );
    let deadlines = if endpoints == Endpoints::Remote { REMOTE_DEADLINES } else { DEADLINES };
    let flags = deadlines.map(|(name, value)| format!("{name}={value}")).join(", ");
    k3s.extend(
        ELECTING_COMPONENTS.map(|setting| format!("{setting}+: [{flags}]{DEADLINES_COMMENT}\n")),
    );
    if endpoints == Endpoints::Remote {
        let arguments = deadlines
            .map(|(name, value)| format!("    - {{name: {name}, value: {value}}}\n"))
            .concat();
        kubeadm.extend(
            ["controllerManager", "scheduler"]
                .map(|component| format!("{component}:\n  extraArgs:\n{arguments}")),
        );
    }
    folder::write(dir.join(K3S_SETTINGS), &k3s)?;
    folder::write(dir.join("kubeadm.yaml"), &kubeadm)
}
