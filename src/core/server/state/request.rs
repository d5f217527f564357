//! A normal log entry: a command and its caller, encoded as etcd's `InternalRaftRequest`.
//! `--max-request-bytes` applies to this encoding.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encoded_len_varint, key_len};

use super::command::Command;
use crate::auth::{AuthChange, Caller};
use crate::error::Fault;
use crate::mvcc::Revision;
use crate::pb::etcdserverpb::{
    InternalRaftRequest, MemberUpdateRequest, RequestHeader, TxnRequest,
};
use crate::pb::field::write_varint;
use crate::raft::MemberId;

// Field numbers of `InternalRaftRequest`. Those from 2000 up are Bramble's own.
const PUT: u32 = 4;
const DELETE_RANGE: u32 = 5;
const TXN: u32 = 6;
const COMPACTION: u32 = 7;
const LEASE_GRANT: u32 = 8;
const LEASE_REVOKE: u32 = 9;
const ALARM: u32 = 10;
const LEASE_CHECKPOINT: u32 = 11;
const HEADER: u32 = 100;
const CLUSTER_VERSION: u32 = 1300;
const MEMBER_ATTRIBUTES: u32 = 1301;
const MEMBER_UPDATE: u32 = 2000;
const SKIP_REVISIONS: u32 = 2001;
const CLEANUP_TXN: u32 = 2002;
/// Field number of `RequestHeader.username`.
const USERNAME: u32 = 2;

/// A command with everything that decides its outcome. The proposer applies this value and the
/// other members decode it, so both must agree.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Request {
    pub command: Command,
    pub caller: Caller,
    /// The command is denied unless the caller has the root role when it is applied. The member
    /// that took the request may have had an outdated auth state.
    pub requires_root: bool,
    /// The entry is synced even if its keys have relaxed durability. Only the proposer knows this.
    pub is_strict: bool,
    /// The command is a transaction that is applied despite the NOSPACE alarm.
    pub bypasses_alarm: bool,
}

/// The entry of [`Request::bypasses_alarm`]. It is a command of its own, on which an earlier
/// release stops. That release would ignore a flag in the header, and diverge.
#[derive(Message)]
struct CleanupEntry {
    #[prost(message, tag = "2002")]
    txn: Option<TxnRequest>,
}

/// The auth fields of etcd's `InternalRaftRequest`. They are decoded separately, which keeps the
/// message small for the frequent commands.
#[derive(Message)]
struct AuthEntry {
    #[prost(
        oneof = "AuthChange",
        tags = "1000, 1011, 1012, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204"
    )]
    change: Option<AuthChange>,
}

impl Request {
    /// A command of a client.
    pub fn new(command: Command, caller: Caller) -> Request {
        Request { command, caller, requires_root: false, is_strict: false, bypasses_alarm: false }
    }

    /// A command that the server itself decided on.
    pub fn internal(command: Command) -> Request {
        Request::new(command, Caller::internal())
    }

    /// Whether the request must name its caller while auth is enabled. The other requests are
    /// proposed only after their sender has been checked.
    pub fn needs_caller(&self) -> bool {
        match &self.command {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::LeaseRevoke(_)
            | Command::Auth(_) => true,
            _ => self.requires_root,
        }
    }

    /// Encodes the request as a log entry. `id` identifies the proposal.
    pub fn encode(&self, id: u64) -> Bytes {
        match &self.command {
            Command::Put(m) => self.encode_with(id, PUT, m),
            Command::DeleteRange(m) => self.encode_with(id, DELETE_RANGE, m),
            Command::Txn(m) => {
                self.encode_with(id, if self.bypasses_alarm { CLEANUP_TXN } else { TXN }, m)
            }
            Command::Compaction(m) => self.encode_with(id, COMPACTION, m),
            Command::LeaseGrant(m) => self.encode_with(id, LEASE_GRANT, m),
            Command::LeaseRevoke(m) => self.encode_with(id, LEASE_REVOKE, m),
            Command::LeaseCheckpoint(m) => self.encode_with(id, LEASE_CHECKPOINT, m),
            Command::Alarm(m) => self.encode_with(id, ALARM, m),
            Command::ClusterVersion(m) => self.encode_with(id, CLUSTER_VERSION, m),
            Command::MemberAttributes(m) => self.encode_with(id, MEMBER_ATTRIBUTES, m),
            Command::MemberUpdate(member, urls) => self.encode_with(
                id,
                MEMBER_UPDATE,
                &MemberUpdateRequest { id: member.0, peer_ur_ls: urls.clone() },
            ),
            Command::SkipRevisions(m) => self.encode_with(id, SKIP_REVISIONS, m),
            Command::Auth(change) => {
                self.append_header(id, change.encoded_len(), |data| change.encode(data))
            }
        }
    }

    fn encode_with(&self, id: u64, field: u32, message: &impl Message) -> Bytes {
        let message_len = message.encoded_len();
        self.append_header(id, field_len(field, message_len), |data| {
            start_field(field, message_len, data);
            message.encode_raw(data);
        })
    }

    fn append_header(
        &self,
        id: u64,
        command_len: usize,
        write_command: impl FnOnce(&mut BytesMut),
    ) -> Bytes {
        // The name is written separately, because the generated message would need a copy of it.
        let name = self.caller.name();
        let auth_revision = self.caller.revision();
        let header = RequestHeader {
            id,
            username: String::new(),
            auth_revision,
            requires_root: self.requires_root,
        };
        let header_len = header.encoded_len()
            + if name.is_empty() { 0 } else { field_len(USERNAME, name.len()) };
        let mut data = BytesMut::with_capacity(command_len + field_len(HEADER, header_len));
        write_command(&mut data);
        start_field(HEADER, header_len, &mut data);
        header.encode_raw(&mut data);
        if !name.is_empty() {
            start_field(USERNAME, name.len(), &mut data);
            data.put_slice(name.as_bytes());
        }
        data.freeze()
    }

    /// Decodes a log entry into its request and id (0 if it has none).
    ///
    /// # Errors
    /// A fault if the entry is malformed or unknown: a newer version wrote it, or corruption passed
    /// the WAL's checksum.
    pub fn decode(data: Bytes) -> Result<(Request, u64), Fault> {
        let unreadable = |why: &str| {
            Fault::new(format!(
                "cannot decode a log entry ({why}): it may have been written by a newer bramble"
            ))
        };
        let entry =
            InternalRaftRequest::decode(data.clone()).map_err(|e| unreadable(&e.to_string()))?;
        let RequestHeader { id, username, auth_revision, requires_root } =
            entry.header.unwrap_or_default();
        if entry.skip_revisions.is_some_and(|skip| skip.at_least > Revision::MAIN_MAX) {
            return Err(unreadable("its revision is out of range"));
        }
        let mut bypasses_alarm = false;
        let command = entry
            .put
            .map(Command::Put)
            .or_else(|| entry.txn.map(Command::Txn))
            .or_else(|| entry.delete_range.map(Command::DeleteRange))
            .or_else(|| entry.lease_grant.map(Command::LeaseGrant))
            .or_else(|| entry.lease_revoke.map(Command::LeaseRevoke))
            .or_else(|| entry.lease_checkpoint.map(Command::LeaseCheckpoint))
            .or_else(|| entry.compaction.map(Command::Compaction))
            .or_else(|| entry.alarm.map(Command::Alarm))
            .or_else(|| entry.cluster_version_set.map(Command::ClusterVersion))
            .or_else(|| entry.member_attr_set.map(Command::MemberAttributes))
            .or_else(|| {
                entry.member_update.map(|m| Command::MemberUpdate(MemberId(m.id), m.peer_ur_ls))
            })
            .or_else(|| entry.skip_revisions.map(Command::SkipRevisions))
            .or_else(|| {
                CleanupEntry::decode(data.clone())
                    .ok()?
                    .txn
                    .inspect(|_| bypasses_alarm = true)
                    .map(Command::Txn)
            })
            .or_else(|| {
                AuthEntry::decode(data).ok()?.change.map(|change| Command::Auth(Box::new(change)))
            })
            .ok_or_else(|| unreadable("unknown command"))?;
        Ok((
            Request {
                command,
                caller: Caller::from_header(&username, auth_revision),
                requires_root,
                is_strict: false,
                bypasses_alarm,
            },
            id,
        ))
    }

    /// Whether an entry is a [`Command::MemberUpdate`]. Only the first tag is decoded, which is the
    /// command's.
    pub fn is_member_update(mut data: &[u8]) -> bool {
        prost::encoding::decode_key(&mut data).is_ok_and(|(field, _)| field == MEMBER_UPDATE)
    }
}

/// Encoded size of a length-delimited field with `len` bytes of content.
fn field_len(field: u32, len: usize) -> usize {
    key_len(field) + encoded_len_varint(len as u64) + len
}

fn start_field(field: u32, len: usize, data: &mut BytesMut) {
    encode_key(field, WireType::LengthDelimited, data);
    write_varint(len as u64, |byte| data.put_u8(byte));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::*;

    #[test]
    fn cleanup_entry_keeps_its_format() {
        const FIXTURE: &[u8] = b"\x92\x7d\x07\x12\x05\x12\x03\x0a\x01k\xa2\x06\x02\x08\x09";
        let put = request_op::Request::RequestPut(PutRequest {
            key: "k".into(),
            ..PutRequest::default()
        });
        let txn =
            TxnRequest { success: vec![RequestOp { request: Some(put) }], ..TxnRequest::default() };
        let request = Request {
            bypasses_alarm: true,
            ..Request::new(Command::Txn(txn), Caller::anonymous())
        };
        assert_eq!(request.encode(9), FIXTURE);
        assert_eq!(Request::decode(FIXTURE.into()).unwrap(), (request, 9));
    }

    #[test]
    fn requests_round_trip() {
        let put =
            PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..PutRequest::default() };
        let ops = vec![RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) }];
        let attributes = MemberAttrSetRequest {
            member_id: 1,
            member_attributes: Some(MemberAttributes::default()),
        };
        let commands = [
            Command::Put(put),
            Command::DeleteRange(DeleteRangeRequest {
                key: "a".into(),
                range_end: "b".into(),
                prev_kv: true,
            }),
            Command::Txn(TxnRequest { success: ops, ..TxnRequest::default() }),
            Command::Compaction(CompactionRequest { revision: 5, physical: true }),
            Command::LeaseGrant(LeaseGrantRequest { id: -3, ttl: 10 }),
            Command::LeaseRevoke(LeaseRevokeRequest { id: 9 }),
            Command::LeaseCheckpoint(LeaseCheckpointRequest::default()),
            Command::Alarm(AlarmRequest { action: 1, member_id: 2, alarm: 1 }),
            Command::ClusterVersion(ClusterVersionSetRequest { ver: "3.7.0".into() }),
            Command::MemberAttributes(attributes),
            Command::MemberUpdate(MemberId(5), vec!["http://h:2380".into()]),
            Command::SkipRevisions(SkipRevisionsRequest {
                count: 1000,
                compact: true,
                at_least: 7,
            }),
            Command::Auth(Box::new(AuthChange::Enable(AuthEnableRequest {}))),
            Command::Auth(Box::new(AuthChange::RoleAdd(AuthRoleAddRequest { name: "r".into() }))),
        ];
        for command in commands {
            let privileged = Request {
                requires_root: true,
                ..Request::new(command.clone(), Caller::user("é".repeat(100), 3))
            };
            for request in [privileged, Request::new(command, Caller::anonymous())] {
                assert_eq!(Request::decode(request.encode(u64::MAX)).unwrap(), (request, u64::MAX));
            }
        }
        assert!(Request::decode(Bytes::from_static(b"\xff")).is_err());
        assert!(Request::decode(Bytes::new()).is_err());
    }

    #[test]
    fn skip_beyond_the_last_revision_is_rejected() {
        for (at_least, is_valid) in
            [(Revision::MAIN_MAX, true), (Revision::MAIN_MAX + 1, false), (i64::MAX, false)]
        {
            let skip =
                Command::SkipRevisions(SkipRevisionsRequest { count: 1, compact: false, at_least });
            assert_eq!(
                Request::decode(Request::internal(skip).encode(0)).is_ok(),
                is_valid,
                "{at_least}"
            );
        }
    }
}
