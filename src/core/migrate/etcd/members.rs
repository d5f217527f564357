//! etcd's encodings of members and of membership changes.

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

use crate::backup::schema::corrupt;
use crate::bbolt::Database;
use crate::config::Url;
use crate::error::Fault;
use crate::raft::MemberId;
use crate::server::{Change, Member, Membership};

/// A member's id in hexadecimal to its [`MemberJson`].
const MEMBERS: &[u8] = b"members";
/// The keys are the ids of removed members, in hexadecimal.
const REMOVED_MEMBERS: &[u8] = b"members_removed";

// Types of a configuration change.
const ADD_VOTER: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

#[derive(Message)]
struct ConfChangeMessage {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member_id: u64,
    /// A [`MemberJson`], except in a removal.
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

/// A member, or some of its attributes. Go writes an empty list as `null`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct MemberJson {
    pub name: String,
    #[serde(rename = "clientURLs")]
    pub client_urls: Option<Vec<String>>,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
    #[serde(rename = "isPromote")]
    is_promotion: bool,
}

impl MemberJson {
    pub fn parse(json: &[u8]) -> Option<MemberJson> {
        serde_json::from_slice(json).ok()
    }

    /// Returns `None` unless the peer URLs are valid.
    pub fn into_member(self, id: MemberId) -> Option<Member> {
        let peer_urls = self.peer_urls.filter(|urls| !urls.is_empty())?;
        let peer_urls =
            peer_urls.iter().map(|url| Some(Url::parse(url).ok()?.text)).collect::<Option<_>>()?;
        let client_urls = self.client_urls.unwrap_or_default();
        Some(Member { id, name: self.name, peer_urls, client_urls, learner: self.is_learner })
    }
}

/// The meaning of one of etcd's configuration changes.
pub enum ConfChange {
    Membership(Change),
    /// New peer URLs for a member.
    Update(MemberId, Vec<String>),
}

impl ConfChange {
    /// Returns `None` if the change is malformed or of an unknown type.
    pub fn decode(data: Bytes) -> Option<ConfChange> {
        let ConfChangeMessage { kind, member_id, context } = Message::decode(data).ok()?;
        let id = (member_id != 0).then_some(MemberId(member_id))?;
        if kind == REMOVE {
            return Some(ConfChange::Membership(Change::Remove(id)));
        }
        let json = MemberJson::parse(&context)?;
        match kind {
            ADD_VOTER if json.is_promotion => Some(ConfChange::Membership(Change::Promote(id))),
            ADD_VOTER | ADD_LEARNER => {
                Some(ConfChange::Membership(Change::Add(json.into_member(id)?)))
            }
            UPDATE => Some(ConfChange::Update(id, json.into_member(id)?.peer_urls)),
            _ => None,
        }
    }
}

/// Parses a member id in hexadecimal.
pub fn parse_id(hex: &str) -> Option<MemberId> {
    u64::from_str_radix(hex, 16).ok().filter(|id| *id != 0).map(MemberId)
}

/// Reads the membership from the database. It is reliable from etcd 3.6 on.
pub fn read_buckets(database: &Database) -> Result<Membership, Fault> {
    let malformed = || corrupt("a member is malformed");
    let id = |key: &[u8]| str::from_utf8(key).ok().and_then(parse_id).ok_or_else(malformed);
    let mut members = Vec::new();
    let mut removed = Vec::new();
    database.scan(MEMBERS, &mut |key, value| {
        let id = id(key)?;
        members.push(
            MemberJson::parse(value).and_then(|json| json.into_member(id)).ok_or_else(malformed)?,
        );
        Ok(())
    })?;
    database.scan(REMOVED_MEMBERS, &mut |key, _| id(key).map(|id| removed.push(id)))?;
    Ok(Membership::of(members, removed, None))
}
