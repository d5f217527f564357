//! Encodes the requests that members send each other besides Raft messages (`pb/peer.proto`).
//! A request gets at most one response. Without a response, the sender may not know
//! whether the request was handled.

use bytes::Bytes;
use prost::Message;

use crate::auth::{AuthError, Caller};
use crate::error::Error;
use crate::pb::etcdserverpb::RequestHeader;
use crate::pb::peerpb::{ClusterState, PeerAnswer, PeerQuestion};

/// Why a peer request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoResponse {
    /// The request was certainly not delivered, so it is safe to retry.
    Unheard,
    /// The request may or may not have been handled.
    Unknown,
}

/// Defines both directions of the mapping from one list. The match on `Error` is exhaustive, so a
/// new variant does not compile until it is listed here.
macro_rules! error_codes {
    ($($code:literal => $error:ident,)* local: $($local:ident),* $(,)?) => {
        /// The wire code of an error.
        pub(super) fn error_code(error: &Error) -> u32 {
            match error {
                $(Error::$error => $code,)*
                $(Error::$local)|* => error_code(&Error::Timeout),
            }
        }

        /// The error for a wire code; `None` for 0. A code from a newer version becomes `Timeout`.
        pub(super) fn error_from_code(code: u32) -> Option<Error> {
            match code {
                0 => None,
                $($code => Some(Error::$error),)*
                _ => Some(Error::Timeout),
            }
        }
    };
}

// Members of different versions talk to each other, so a code must never be reused.
error_codes! {
    1 => NotLeader,
    2 => NoLeader,
    3 => LeaderChanged,
    4 => TooManyRequests,
    5 => NoSpace,
    6 => RequestTooLarge,
    7 => Corrupt,
    8 => Stopped,
    9 => Timeout,
    10 => TimeoutLeaderFailed,
    11 => TimeoutConnectionLost,
    12 => LeaseNotFound,
    13 => MemberNotFound,
    14 => MemberExists,
    15 => PeerUrlExists,
    16 => MemberNotEnoughStarted,
    17 => MemberNotLearner,
    18 => LearnerNotReady,
    19 => TooManyLearners,
    20 => Unhealthy,
    21 => BadLeaderTransferee,
    22 => TransferTimeout,
    23 => Compacted,
    24 => FutureRevision,
    25 => MemberBadUrls,
    // No peer request fails with these. They would be sent as `Timeout`: the outcome is unknown.
    local: EmptyKey, KeyNotFound, ValueProvided, LeaseProvided, TooManyOps, DuplicateKey, InvalidClientApiVersion,
    InvalidSortOption, UnknownAlarmAction, LeaseTtlTooLarge, AnswerTooLarge, LeaseExists, LearnerNotSupported,
    TimeoutWaitAppliedIndex, NotDefragmented, StreamSort, StreamRevisionFilter, Canceled, DeadlineExceeded,
}

/// The denials that a peer request can get, and their wire codes. Any other is sent as the first.
const DENIALS: [(u32, AuthError); 3] =
    [(1, AuthError::PermissionDenied), (2, AuthError::UserEmpty), (3, AuthError::UserNotFound)];

/// The response that denies a request.
pub(super) fn denial(error: AuthError) -> PeerAnswer {
    let (denial, _) = DENIALS.into_iter().find(|(_, known)| *known == error).unwrap_or(DENIALS[0]);
    PeerAnswer { denial, ..PeerAnswer::default() }
}

/// Takes a result from a response with `extract`, unless the response is a denial.
pub(super) fn unless_denied<T>(
    response: PeerAnswer,
    extract: impl FnOnce(PeerAnswer) -> Option<T>,
) -> Option<Result<T, AuthError>> {
    match response.denial {
        0 => extract(response).map(Ok),
        code => {
            Some(Err(DENIALS.into_iter().find(|(known, _)| *known == code).unwrap_or(DENIALS[0]).1))
        }
    }
}

/// An empty request on behalf of `caller`. The sender has checked the caller's revision, so only
/// the name is sent.
pub(super) fn request_of(caller: &Caller) -> PeerQuestion {
    let header =
        || RequestHeader { username: caller.name().to_owned(), ..RequestHeader::default() };
    PeerQuestion { caller: (!caller.is_anonymous()).then(header), ..PeerQuestion::default() }
}

/// The client on whose behalf a request was sent.
pub(super) fn caller_of(request: &PeerQuestion) -> Caller {
    request
        .caller
        .as_ref()
        .map_or_else(Caller::anonymous, |header| Caller::from_header(&header.username, u64::MAX))
}

/// The ids of a cluster's voters.
pub(super) fn voters_of(cluster: &ClusterState) -> impl Iterator<Item = u64> + '_ {
    cluster.members.iter().filter(|member| !member.is_learner).map(|member| member.id)
}

pub(super) fn encode_request(request: &PeerQuestion) -> Bytes {
    request.encode_to_vec().into()
}

pub(super) fn encode_response(result: Result<PeerAnswer, Error>) -> Bytes {
    let response = result.unwrap_or_else(|error| PeerAnswer {
        refusal: error_code(&error),
        ..PeerAnswer::default()
    });
    response.encode_to_vec().into()
}

/// Decodes a response or its error. Malformed input becomes `Timeout`, as if there were no
/// response.
pub(super) fn decode_response(bytes: Bytes) -> Result<PeerAnswer, Error> {
    let response = PeerAnswer::decode(bytes).map_err(|error| {
        log::warn!(error:% = error; "cannot decode peer response");
        Error::Timeout
    })?;
    error_from_code(response.refusal).map_or(Ok(response), Err)
}

/// The cluster state in an encoded peer response, if it has one.
pub fn read_cluster(bytes: Bytes) -> Option<ClusterState> {
    decode_response(bytes).ok()?.cluster
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are those that 0.10.0 sends and expects.
    #[test]
    fn encodings_are_fixed() {
        use crate::pb::peerpb::*;

        let empty = PeerQuestion::default;
        let log = LogQuery { state: "clone".into(), last_index: 4, commit_index: 5, base: None };
        let chunk = ChunkRequest { transfer: 6, offset: 7 };
        let questions: [(PeerQuestion, &[u8]); 4] = [
            (PeerQuestion { health: true, ..empty() }, b"\xa0\x06\x01"),
            (
                PeerQuestion { relay: true, drain: vec!["a".into()], ..empty() },
                b"\x90\x08\x01\x9a\x08\x01a",
            ),
            (
                PeerQuestion { log: Some(log), ..empty() },
                b"\xc2\x07\x0b\x0a\x05clone\x10\x04\x18\x05",
            ),
            (PeerQuestion { chunk: Some(chunk), ..empty() }, b"\xca\x07\x04\x08\x06\x10\x07"),
        ];
        for (question, bytes) in questions {
            assert_eq!(encode_request(&question), bytes);
        }

        let answer = PeerAnswer { is_copy: true, ..PeerAnswer::default() };
        assert_eq!(answer.encode_to_vec(), b"\xf0\x06\x01");
        let health = HealthAnswer {
            version: "1".into(),
            committed: 2,
            applied: 3,
            is_disk_stalled: true,
            is_disk_full: true,
            can_send_state: true,
            requester_silence_ms: Some(0),
            defrag: 2,
            protection: Some(Protection {
                backups: 3,
                bootstrap_keys: vec!["k".into()],
                revoked_count: 1,
                revoked_keys: vec![7],
                is_encrypted: Some(true),
                recipients: None,
            }),
            is_unavailable: true,
            has_headroom: true,
            used_bytes: 4,
            mean_sync_us: 5,
            campaign_term: Some(6),
            cannot_dial_leader: true,
            uncommitted: Some(Uncommitted { age_ms: 7, awaited: vec![8] }),
            unix_time: Some(9),
        };
        assert_eq!(health.encode_to_vec(), b"\xa2\x06\x011\xa8\x06\x02\xb0\x06\x03\xb8\x06\x01\xc0\x06\x01\xc8\x06\x01\xd0\x06\x00\xe0\x06\x02\
              \xea\x06\x0f\x08\x03\x12\x01k\x18\x01\x22\x04\x07\0\0\0\x28\x01\xf0\x06\x01\xf8\x06\x01\x80\x07\x04\x88\x07\x05\
              \x90\x07\x06\x98\x07\x01\xa2\x07\x0c\x08\x07\x12\x08\x08\0\0\0\0\0\0\0\xa8\x07\x09");
        let offer = RelayOffer {
            cluster_id: 7,
            name: "n".into(),
            client_urls: vec!["u".into()],
            policy: vec![9].into(),
            is_serving: true,
            has_leader: true,
            member_ids: vec![3],
        };
        assert_eq!(offer.encode_to_vec(), b"\x90\x08\x07\x9a\x08\x01n\xa2\x08\x01u\xaa\x08\x01\x09\xb0\x08\x01\xb8\x08\x01\xc2\x08\x08\x03\0\0\0\0\0\0\0");
        let digest = Some(EntryDigest::default());
        let applied = Some(EntryDigest { term: 1, index: 2, checksum: Some(3) });
        let repair = RepairResponse {
            log: Some(LogReport { term: 8, last: digest, applied: digest, ..LogReport::default() }),
            chunk: Some(Chunk { applied, data: "x".into() }),
        };
        assert_eq!(repair.encode_to_vec(), b"\xc2\x07\x06\x08\x08\x12\0\x1a\0\xca\x07\x0e\x0a\x09\x08\x01\x10\x02\x1d\x03\0\0\0\x12\x01x");
    }

    #[test]
    fn error_codes_round_trip() {
        for code in 1..=25 {
            let error = error_from_code(code).unwrap();
            assert_eq!(error_code(&error), code);
            assert_eq!(decode_response(encode_response(Err(error.clone()))), Err(error));
        }
        assert_eq!(error_code(&Error::EmptyKey), 9);
        assert_eq!(error_from_code(0), None);
        assert_eq!(error_from_code(9999), Some(Error::Timeout), "a code from a newer version");
        assert_eq!(
            decode_response(encode_response(Ok(PeerAnswer::default()))),
            Ok(PeerAnswer::default())
        );
        assert_eq!(decode_response(Bytes::from_static(b"\xff")), Err(Error::Timeout));
    }
}
