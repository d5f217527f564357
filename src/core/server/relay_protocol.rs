//! The peer request by which a member that cannot serve finds another for the clients of its host.
//!
//! The field numbers are unused in `PeerQuestion` and `PeerAnswer`, so a release before 0.6 responds with no fields.

/// A `PeerQuestion` with only field 130, set to true.
pub(crate) const RELAY_QUESTION: &[u8] = &[0x90, 0x08, 0x01];

/// The response to [`RELAY_QUESTION`].
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RelayOffer {
    #[prost(uint64, tag = "130")]
    pub cluster_id: u64,
    #[prost(string, tag = "131")]
    pub name: String,
    #[prost(string, repeated, tag = "132")]
    pub client_urls: Vec<String>,
    /// The [`AccessPolicy`](crate::net::tls::AccessPolicy) of its client listeners; empty if they take no relayed connections.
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
    use prost::Message;

    use super::*;
    use crate::pb::etcdserverpb::PeerQuestion;

    #[test]
    fn encoding_is_stable_and_the_question_is_empty_to_an_earlier_release() {
        assert_eq!(PeerQuestion::decode(RELAY_QUESTION), Ok(PeerQuestion::default()));
        let offer = RelayOffer {
            cluster_id: 7,
            name: "n".into(),
            client_urls: vec!["u".into()],
            policy: vec![9],
            is_serving: true,
            has_leader: true,
            member_ids: vec![3],
        };
        assert_eq!(
            offer.encode_to_vec(),
            b"\x90\x08\x07\x9a\x08\x01n\xa2\x08\x01u\xaa\x08\x01\x09\xb0\x08\x01\xb8\x08\x01\xc2\x08\x08\x03\0\0\0\0\0\0\0"
        );
    }
}
