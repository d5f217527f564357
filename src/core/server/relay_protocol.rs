//! The peer request by which a member that cannot serve finds another for the clients of its host.
//!
//! The field numbers are unused in `PeerQuestion` and `PeerAnswer`, so a release before 0.6
//! responds with no fields.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::net::tls::TlsAcceptor;

/// Field 130, set to true, with which every [`RelayQuestion`] starts. Release 0.6 recognises only
/// these exact bytes.
const QUESTION_PREFIX: &[u8] = &[0x90, 0x08, 0x01];

/// Asks a member whether it takes relayed connections.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RelayQuestion {
    /// The source addresses of relayed connections that the member should drain. Empty unless
    /// [`RelayOffer::can_drain`].
    #[prost(string, repeated, tag = "131")]
    pub drain: Vec<String>,
}

impl RelayQuestion {
    pub fn to_request(&self) -> Bytes {
        [QUESTION_PREFIX, &self.encode_to_vec()].concat().into()
    }

    /// `None` for any other peer request.
    pub fn from_request(request: &[u8]) -> Option<RelayQuestion> {
        RelayQuestion::decode(request.strip_prefix(QUESTION_PREFIX)?).ok()
    }
}

/// The client listeners that take relayed connections.
pub(super) struct RelayListeners {
    pub tls: Arc<TlsAcceptor>,
    /// Drains the connection from this address.
    pub drain: Box<dyn Fn(SocketAddr) + Send + Sync>,
}

/// The response to a [`RelayQuestion`].
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RelayOffer {
    #[prost(uint64, tag = "130")]
    pub cluster_id: u64,
    #[prost(string, tag = "131")]
    pub name: String,
    #[prost(string, repeated, tag = "132")]
    pub client_urls: Vec<String>,
    /// The [`AccessPolicy`](crate::net::tls::AccessPolicy) of its client listeners; empty if they
    /// take no relayed connections.
    #[prost(bytes = "vec", tag = "133")]
    pub policy: Vec<u8>,
    /// It is a voter that has caught up, is in service, and is not shutting down.
    #[prost(bool, tag = "134")]
    pub is_serving: bool,
    #[prost(bool, tag = "135")]
    pub has_leader: bool,
    /// A recovered cluster keeps its id, but lacks the members that have the former history.
    #[prost(fixed64, repeated, tag = "136")]
    pub member_ids: Vec<u64>,
    /// It knows [`RelayQuestion::drain`], as it does from release 0.7 on.
    #[prost(bool, tag = "137")]
    pub can_drain: bool,
}

/// The members that may be asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RelayPeers {
    pub cluster_id: u64,
    /// The member that asks.
    pub member_id: u64,
    pub peer_urls: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::PeerQuestion;

    #[test]
    fn encoding_is_stable_and_the_question_is_empty_to_an_earlier_release() {
        assert_eq!(RelayQuestion::default().to_request(), b"\x90\x08\x01"[..]);
        let question = RelayQuestion { drain: vec!["a".into()] };
        assert_eq!(question.to_request(), b"\x90\x08\x01\x9a\x08\x01a"[..]);
        assert_eq!(PeerQuestion::decode(question.to_request()), Ok(PeerQuestion::default()));
        assert_eq!(RelayQuestion::from_request(&question.to_request()), Some(question));
        let offer = RelayOffer {
            cluster_id: 7,
            name: "n".into(),
            client_urls: vec!["u".into()],
            policy: vec![9],
            is_serving: true,
            has_leader: true,
            member_ids: vec![3],
            can_drain: true,
        };
        assert_eq!(
            offer.encode_to_vec(),
            b"\x90\x08\x07\x9a\x08\x01n\xa2\x08\x01u\xaa\x08\x01\x09\xb0\x08\x01\xb8\x08\x01\xc2\x08\x08\x03\0\0\0\0\0\0\0\
              \xc8\x08\x01"
        );
    }
}
