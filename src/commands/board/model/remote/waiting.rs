//! Talks to members that wait at startup. They serve no clients, and respond only at their peer
//! URLs.

use bramble_core::config::Tls;
use bramble_core::error::Verdict;
use bytes::Bytes;
use serde::Deserialize;

use super::probe::{connect, http};

/// A waiting member's report on itself.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Waiting {
    state: String,
    pub last_index: u64,
    /// A description that follows the member's name.
    pub text: String,
}

impl Waiting {
    /// The report of the member at `peer_url`, if one waits there.
    pub fn at(peer_url: &str, tls: &Tls) -> Option<Waiting> {
        serde_json::from_slice(&request("GET", peer_url, tls)?).ok()
    }

    /// Whether the member was restored or recovered, and waits for the operator to choose between
    /// it and its former cluster.
    pub fn has_rival(&self) -> bool {
        self.state == Verdict::Rival.name()
    }
}

/// Tells the member at `peer_url` that the operator has chosen it over its rival. Returns whether
/// it has accepted that.
pub fn choose(peer_url: &str, tls: &Tls) -> bool {
    request("DELETE", peer_url, tls).is_some()
}

fn request(method: &str, peer_url: &str, tls: &Tls) -> Option<Bytes> {
    http(&mut connect(peer_url, tls).ok()?, method, "/waiting").ok()?
}
