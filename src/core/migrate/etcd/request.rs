//! Decodes etcd's log entries, and translates each into one of Bramble's with the same index, term
//! and effect.
//!
//! Both programs log an `InternalRaftRequest` with the same field numbers, so most entries keep
//! their bytes.
//!
//! Entries are requests, not results. etcd may have applied on one member what Bramble applies on
//! another, so both must agree. Bramble's state machine checks permissions, auth revisions and
//! alarms at the same point. A request that etcd denied is therefore denied again. These entries do
//! not keep their bytes, and become:
//!
//! - **Reads, authentication, cluster and downgrade versions:** a no-op.
//! - **Lease grant:** the same, with the TTL raised to the minimum, which Bramble does before it
//!   proposes.
//! - **Plain password (3.4):** its bcrypt hash. The salt derives from the cluster id, term and
//!   index, so all members compute the same.
//! - **Configuration change:** a membership change or peer URL update, which Bramble validates by
//!   the same rules.
//! - **Adding a learner beyond the limit:** a no-op: etcd checks the limit when it applies, Bramble
//!   before it proposes.
//! - **v2 request:** the member's attributes, or a no-op. Remaining v2 keys refuse the conversion.
//!
//! The directory does not record etcd's patch release, and patch releases differ on three kinds of
//! request:
//!
//! - a transaction that is permitted only if nested transactions, and the lease and `prev_kv` of
//!   its puts, go unchecked (before 3.7);
//! - a permission on an empty range (before 3.6);
//! - a plain password of more than 72 bytes.
//!
//! Such an entry above the consistent index refuses the conversion until etcd has applied it. One
//! at or below that index is never copied, nor is any entry before it, so a member that lacks it
//! gets a Raft snapshot.

use base64::Engine;
use bytes::Bytes;
use prost::Message;
use prost::encoding::{self, DecodeContext, WireType};
use ring::digest::{SHA256, digest};

use super::database::Version;
use super::members::{ConfChange, MemberJson};
use super::v2_request;
use crate::error::Fault;
use crate::pb::etcdserverpb::request_op::Request as Op;
use crate::pb::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    LeaseGrantRequest, MemberAttrSetRequest, MemberAttributes, MemberUpdateRequest, RangeRequest,
    RequestHeader, RequestOp, TxnRequest,
};
use crate::raft::{Entry, EntryKind, LogId};

// Field numbers of `InternalRaftRequest`.
const ID: u32 = 1;
/// A nested v2 request. It is also the number of the method in a v2 request that is logged by
/// itself.
const V2: u32 = 2;
const TXN: u32 = 6;
const LEASE_GRANT: u32 = 8;
const HEADER: u32 = 100;
const USER_ADD: u32 = 1100;
const USER_CHANGE_PASSWORD: u32 = 1103;
const ROLE_GRANT_PERMISSION: u32 = 1203;
const MEMBER_ATTRIBUTES: u32 = 1301;
/// Bramble's own field for new peer URLs.
const MEMBER_UPDATE: u32 = 2000;
/// The other requests that change state: put, delete, compaction, lease revocation and checkpoint,
/// alarm, and auth changes.
const VERBATIM: [u32; 14] = [4, 5, 7, 9, 10, 11, 1000, 1011, 1101, 1104, 1105, 1200, 1201, 1204];
/// Reads; authentication, whose token ends with the process and whose password must not be copied;
/// and requests about etcd's own version.
const WITHOUT_EFFECT: [u32; 10] = [3, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1302, 9900];

/// etcd's default. A constant, because every member must compute the same hash.
const BCRYPT_COST: u32 = 10;
/// bcrypt ignores the rest of a longer password.
const MAX_PASSWORD_BYTES: usize = 72;

/// One of etcd's log entries.
pub struct Request {
    pub id: LogId,
    pub body: Body,
    header: RequestHeader,
    data: Bytes,
}

/// The kinds of entry that a conversion tells apart.
pub enum Body {
    NoOp,
    Verbatim,
    ConfChange(ConfChange),
    MemberAttributes(MemberAttrSetRequest),
    V2(v2_request::Request),
    /// A transaction of an authenticated user.
    Txn(TxnRequest),
    LeaseGrant(LeaseGrantRequest),
    UserAdd(AuthUserAddRequest),
    ChangePassword(AuthUserChangePasswordRequest),
    GrantPermission(AuthRoleGrantPermissionRequest),
}

/// Why the effect of an entry may depend on etcd's patch release, which the directory does not
/// record.
pub enum Ambiguity {
    /// It does in any state. The text describes the request.
    Always(&'static str),
    /// It does if `strict` is denied and `lenient` is not. Both are entries without effect that
    /// need the permissions which newer and older releases check.
    IfDenied { strict: Bytes, lenient: Bytes },
}

/// The parameters for translating log entries. They must be the same on all members.
pub struct Rules {
    pub version: Version,
    pub cluster_id: u64,
    /// etcd raises a lease's TTL to this when it applies the grant, and Bramble before it proposes
    /// one.
    pub min_lease_ttl_secs: i64,
}

impl Request {
    /// Decodes an entry.
    ///
    /// # Errors
    /// If it is malformed or of an unknown kind.
    pub fn decode(Entry { id, kind, data }: Entry) -> Result<Request, Fault> {
        let decoded = match kind {
            EntryKind::ConfChange => ConfChange::decode(data.clone())
                .map(|change| (Body::ConfChange(change), Default::default())),
            EntryKind::Normal if data.is_empty() => Some((Body::NoOp, RequestHeader::default())),
            EntryKind::Normal => decode_normal(&data),
        };
        let unknown = || {
            Fault::new(format!(
                "entry {} of the WAL is malformed, or was written by an unknown version",
                id.index
            ))
        };
        decoded.map(|(body, header)| Request { id, body, header, data }).ok_or_else(unknown)
    }

    /// The entry for Bramble's log.
    pub fn translate(self, rules: &Rules) -> Entry {
        let hash = self
            .plain_password(rules)
            .map(|password| hash_password(password, rules.cluster_id, self.id));
        let Request { id, body, header, data } = self;
        let data = match body {
            Body::ConfChange(ConfChange::Membership(change)) => {
                return Entry { id, kind: EntryKind::ConfChange, data: change.encode() };
            }
            Body::ConfChange(ConfChange::Update(member, peer_ur_ls)) => {
                encode(MEMBER_UPDATE, &MemberUpdateRequest { id: member.0, peer_ur_ls }, &header)
            }
            Body::NoOp | Body::V2(_) => Bytes::new(),
            Body::Verbatim | Body::Txn(_) | Body::GrantPermission(_) => data,
            Body::MemberAttributes(request) => encode(MEMBER_ATTRIBUTES, &request, &header),
            Body::LeaseGrant(grant) => encode(
                LEASE_GRANT,
                &LeaseGrantRequest { ttl: grant.ttl.max(rules.min_lease_ttl_secs), ..grant },
                &header,
            ),
            Body::UserAdd(mut request) => {
                (request.password, request.hashed_password) =
                    (String::new(), hash.unwrap_or(request.hashed_password));
                encode(USER_ADD, &request, &header)
            }
            Body::ChangePassword(mut request) => {
                (request.password, request.hashed_password) =
                    (String::new(), hash.unwrap_or(request.hashed_password));
                encode(USER_CHANGE_PASSWORD, &request, &header)
            }
        };
        Entry { id, kind: EntryKind::Normal, data }
    }

    /// The password that etcd hashes when it applies this entry. etcd 3.4 logs it in plain text,
    /// and hashes an empty one too.
    pub fn plain_password(&self, rules: &Rules) -> Option<&str> {
        let (plain, hashed) = match &self.body {
            Body::UserAdd(add) if add.options.is_none_or(|options| !options.no_password) => {
                (&add.password, &add.hashed_password)
            }
            Body::ChangePassword(change) => (&change.password, &change.hashed_password),
            _ => return None,
        };
        (hashed.is_empty() && (!plain.is_empty() || rules.version == Version::V3_4))
            .then_some(plain)
    }

    /// Whether, and why, patch releases of the same version may differ in applying this entry.
    pub fn ambiguity(&self, rules: &Rules) -> Option<Ambiguity> {
        if self.plain_password(rules).is_some_and(|password| password.len() > MAX_PASSWORD_BYTES) {
            return Some(Ambiguity::Always("sets a password of more than 72 bytes"));
        }
        match &self.body {
            Body::GrantPermission(AuthRoleGrantPermissionRequest { perm: Some(perm), .. })
                if rules.version < Version::V3_6 =>
            {
                let is_ordered = perm.range_end.is_empty()
                    || perm.range_end[..] == [0]
                    || perm.key < perm.range_end;
                (perm.key.is_empty() || !is_ordered)
                    .then_some(Ambiguity::Always("grants a permission on an empty range"))
            }
            Body::Txn(txn) if rules.version < Version::V3_7 => {
                let strict = all_operations(txn);
                let lenient: Vec<RequestOp> =
                    strict.iter().cloned().filter_map(as_checked_by_older_releases).collect();
                // Without comparisons the failure branch never runs, but its permissions are
                // checked.
                let probe = |failure| {
                    encode(TXN, &TxnRequest { failure, ..TxnRequest::default() }, &self.header)
                };
                (strict != lenient)
                    .then(|| Ambiguity::IfDenied { strict: probe(strict), lenient: probe(lenient) })
            }
            _ => None,
        }
    }
}

fn decode_normal(data: &Bytes) -> Option<(Body, RequestHeader)> {
    let mut rest = data.clone();
    let mut header = RequestHeader::default();
    let mut command = None;
    while !rest.is_empty() {
        let (field, wire_type) = encoding::decode_key(&mut rest).ok()?;
        if (field, wire_type) == (ID, WireType::Varint) {
            encoding::decode_varint(&mut rest).ok()?;
            continue;
        }
        let mut message = Bytes::new();
        encoding::bytes::merge(wire_type, &mut message, &mut rest, DecodeContext::default())
            .ok()?;
        match field {
            V2 if v2_request::Request::is_method(&message) => {
                return Some((decode_v2(data.clone())?, header));
            }
            HEADER => header = Message::decode(message).ok()?,
            _ if command.is_some() => return None,
            _ => command = Some((field, message)),
        }
    }
    let (field, message) = command?;
    let body = match field {
        V2 => decode_v2(message)?,
        TXN if header.username.is_empty() => Body::Verbatim,
        TXN => Body::Txn(Message::decode(message).ok()?),
        LEASE_GRANT => Body::LeaseGrant(Message::decode(message).ok()?),
        USER_ADD => Body::UserAdd(Message::decode(message).ok()?),
        USER_CHANGE_PASSWORD => Body::ChangePassword(Message::decode(message).ok()?),
        ROLE_GRANT_PERMISSION => Body::GrantPermission(Message::decode(message).ok()?),
        MEMBER_ATTRIBUTES => Body::MemberAttributes(Message::decode(message).ok()?),
        _ if VERBATIM.contains(&field) => Body::Verbatim,
        _ if WITHOUT_EFFECT.contains(&field) => Body::NoOp,
        _ => return None,
    };
    Some((body, header))
}

fn decode_v2(data: Bytes) -> Option<Body> {
    let request = v2_request::Request::decode(data).ok()?;
    let Some((member, MemberJson { name, client_urls, .. })) = request.member_attributes() else {
        return Some(Body::V2(request));
    };
    let attributes = MemberAttributes { name, client_urls: client_urls.unwrap_or_default() };
    Some(Body::MemberAttributes(MemberAttrSetRequest {
        member_id: member.0,
        member_attributes: Some(attributes),
    }))
}

fn encode(field: u32, message: &impl Message, header: &RequestHeader) -> Bytes {
    let mut data = Vec::new();
    encoding::message::encode(field, message, &mut data);
    encoding::message::encode(HEADER, header, &mut data);
    data.into()
}

/// Hashes a password as etcd 3.5 and later do before they log it. The salt is unique to the entry
/// and the same on every member.
fn hash_password(password: &str, cluster_id: u64, entry: LogId) -> String {
    let seed = digest(
        &SHA256,
        [cluster_id, entry.term.0, entry.index.0].map(u64::to_be_bytes).as_flattened(),
    );
    let salt = *seed.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    let hash = bcrypt::hash_with_salt(password, BCRYPT_COST, salt).expect("the cost is valid");
    base64::engine::general_purpose::STANDARD.encode(hash.format_for_version(bcrypt::Version::TwoA))
}

/// Operations that need the same permissions as `txn`: a read for each comparison, and both
/// branches.
fn all_operations(txn: &TxnRequest) -> Vec<RequestOp> {
    let reads = txn.compare.iter().map(|compare| {
        let range = RangeRequest {
            key: compare.key.clone(),
            range_end: compare.range_end.clone(),
            ..RangeRequest::default()
        };
        RequestOp { request: Some(Op::RequestRange(range)) }
    });
    reads.chain(txn.success.iter().chain(&txn.failure).cloned()).collect()
}

/// Older releases check nothing in a nested transaction, and of a put only its key.
fn as_checked_by_older_releases(mut op: RequestOp) -> Option<RequestOp> {
    match &mut op.request {
        Some(Op::RequestTxn(_)) => return None,
        Some(Op::RequestPut(put)) => (put.lease, put.prev_kv) = (0, false),
        _ => {}
    }
    Some(op)
}
