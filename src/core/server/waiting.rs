//! The state of a member that waits at startup, as its peers, the status and the board commands see
//! it.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Mutex, MutexGuard};

use crate::error::Verdict;
use crate::transport::Identity;

/// The members that may be asked to take this one's clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RelayPeers {
    pub cluster_id: u64,
    /// The member that asks.
    pub member_id: u64,
    pub peer_urls: Vec<String>,
}

/// Most identities to remember from the peers' connection attempts. A lagging peer may still dial a
/// former id.
const MAX_DIALED: usize = 8;

/// Why a member waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitState {
    /// It needs a state that its WAL continues.
    CorruptCheckpoint,
    /// It needs a majority that replaces it.
    CorruptWal,
    /// It is empty, and needs a backup that `--restore-if-empty` can use. No peer learns of this
    /// state.
    Empty,
    /// Its disk is read-only, full or failing. No peer learns of this state.
    UnusableDisk,
    Verdict(Verdict),
}

impl WaitState {
    /// The name in peer messages and JSON.
    pub fn name(self) -> &'static str {
        match self {
            WaitState::CorruptCheckpoint => "corrupt-checkpoint",
            WaitState::CorruptWal => "corrupt-wal",
            WaitState::Empty => "empty",
            WaitState::UnusableDisk => "unusable-disk",
            WaitState::Verdict(verdict) => verdict.name(),
        }
    }

    pub fn parse(name: &str) -> Option<WaitState> {
        let mut all = [WaitState::CorruptCheckpoint, WaitState::CorruptWal]
            .into_iter()
            .chain(Verdict::ALL.map(WaitState::Verdict));
        all.find(|state| state.name() == name)
    }
}

/// A waiting member's report on itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WaitReport {
    pub state: WaitState,
    /// The highest log index that its files show.
    pub last_index: u64,
}

impl fmt::Display for WaitReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.state {
            WaitState::CorruptCheckpoint => "its checkpoint is corrupt",
            WaitState::CorruptWal => "its WAL is corrupt",
            WaitState::Empty => "it has no data",
            WaitState::UnusableDisk => "it cannot use its disk",
            WaitState::Verdict(verdict) => verdict.reason(),
        };
        write!(f, "waits at startup, because {reason}")
    }
}

/// Connects the startup thread with the peer listeners, which run before the member does.
#[derive(Default)]
pub(crate) struct WaitStatus(Mutex<Status>);

#[derive(Default)]
struct Status {
    report: Option<WaitReport>,
    dialed: VecDeque<Identity>,
    is_chosen: bool,
    peers: RelayPeers,
}

impl WaitStatus {
    pub fn report(&self) -> Option<WaitReport> {
        self.lock().report
    }

    pub(super) fn set_report(&self, report: Option<WaitReport>) {
        self.lock().report = report;
    }

    /// The members that may take this one's clients while it starts.
    pub fn relay_peers(&self) -> RelayPeers {
        self.lock().peers.clone()
    }

    pub(super) fn set_relay_peers(&self, peers: RelayPeers) {
        self.lock().peers = peers;
    }

    /// Records that a peer has tried to reach `identity` at this process.
    pub fn on_dialed(&self, identity: Identity) {
        let dialed = &mut self.lock().dialed;
        dialed.retain(|known| *known != identity);
        dialed.push_front(identity);
        dialed.truncate(MAX_DIALED);
    }

    pub(super) fn is_dialed(&self, identity: Identity) -> bool {
        self.lock().dialed.contains(&identity)
    }

    /// Records that the operator has chosen this member's data over its rival's. Returns false if
    /// it awaits no such choice.
    pub fn choose(&self) -> bool {
        let mut status = self.lock();
        status.is_chosen =
            status.report.is_some_and(|report| report.state == WaitState::Verdict(Verdict::Rival));
        status.is_chosen
    }

    pub(super) fn is_chosen(&self) -> bool {
        self.lock().is_chosen
    }

    fn lock(&self) -> MutexGuard<'_, Status> {
        self.0.lock().expect("a panic aborts the process")
    }
}
