//! etcd's v2 store, a tree that is saved in `*.snap` files. Up to etcd 3.5 it is the reliable record of the membership, under
//! `/0`, and it may hold the keys of v2 clients, under `/1`, which the database lacks.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

use super::members::{MemberJson, parse_id};
use crate::error::Fault;
use crate::host::crc32c;
use crate::raft::{LogId, MemberId};
use crate::server::{Member, Membership};

/// Largest `.snap` file that is read. Without v2 keys, one has a few kilobytes.
const MAX_SNAP_BYTES: u64 = 8 << 20;
/// Most top-level v2 keys whose deletion is tracked.
const MAX_TRACKED_KEYS: usize = 1000;

#[derive(Message)]
struct SnapFile {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    snapshot: Bytes,
}

#[derive(Message)]
struct RaftSnapshot {
    /// A [`StoreJson`].
    #[prost(bytes = "bytes", tag = "1")]
    data: Bytes,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoreJson {
    root: Node,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Node {
    value: String,
    /// `None` unless the node is a directory.
    children: Option<BTreeMap<String, Node>>,
}

impl Node {
    fn child(&self, name: &str) -> Option<&Node> {
        self.children.as_ref()?.get(name)
    }

    /// The entries of the directory at `path`, which may be missing.
    fn list(&self, path: &[&str]) -> impl Iterator<Item = (&String, &Node)> {
        let directory = path.iter().try_fold(self, |node, name| node.child(name));
        directory.into_iter().flat_map(|node| &node.children).flatten()
    }
}

/// The parts of the v2 store that a conversion needs.
#[derive(Default)]
pub struct Store {
    pub membership: Membership,
    pub user_keys: UserKeys,
}

impl Store {
    /// Reads the store as of the entry `last`, from the `.snap` file in `dir`.
    ///
    /// # Errors
    /// If the file is missing, corrupt or too large.
    pub fn read(dir: &Path, last: LogId) -> Result<Store, Fault> {
        let path = dir.join(format!("{:016x}-{:016x}.snap", last.term.0, last.index.0));
        let mut bytes = Vec::new();
        let read = File::open(&path).and_then(|file| file.take(MAX_SNAP_BYTES + 1).read_to_end(&mut bytes));
        if read.map_err(|error| Fault::io("read", &path, &error))? as u64 > MAX_SNAP_BYTES {
            return Err(user_data_fault(&format!("{} is larger than 8 MiB", path.display())));
        }
        Store::decode(bytes.into()).ok_or_else(|| Fault::new(format!("{} is corrupt", path.display())))
    }

    fn decode(bytes: Bytes) -> Option<Store> {
        let file = SnapFile::decode(bytes).ok().filter(|file| file.crc == crc32c::crc32c(&file.snapshot))?;
        let StoreJson { root } = serde_json::from_slice(&RaftSnapshot::decode(file.snapshot).ok()?.data).ok()?;
        let members: Option<Vec<Member>> = root.list(&["0", "members"]).map(|(id, node)| member(parse_id(id)?, node)).collect();
        let removed: Option<Vec<MemberId>> = root.list(&["0", "removed_members"]).map(|(id, _)| parse_id(id)).collect();
        let user_keys = UserKeys(root.list(&["1"]).map(|(name, node)| (name.clone(), node.children.is_some())).collect());
        Some(Store { membership: Membership::of(members.filter(|members| !members.is_empty())?, removed?, None), user_keys })
    }
}

fn member(id: MemberId, node: &Node) -> Option<Member> {
    let member = MemberJson::parse(node.child("raftAttributes")?.value.as_bytes())?.into_member(id)?;
    let Some(attributes) = node.child("attributes") else { return Some(member) };
    let MemberJson { name, client_urls, .. } = MemberJson::parse(attributes.value.as_bytes())?;
    Some(Member { name, client_urls: client_urls.unwrap_or_default(), ..member })
}

/// A request of the v2 API, as it is logged.
#[derive(Message)]
pub struct Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(bytes = "bytes", tag = "3")]
    path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    value: Bytes,
    #[prost(bool, tag = "5")]
    is_directory: bool,
    #[prost(bytes = "bytes", tag = "6")]
    expected_value: Bytes,
    #[prost(uint64, tag = "7")]
    expected_index: u64,
    #[prost(bool, tag = "12")]
    is_recursive: bool,
}

impl Request {
    /// Whether `name` is the method of a v2 request.
    pub fn is_method(name: &[u8]) -> bool {
        matches!(name, b"PUT" | b"POST" | b"DELETE" | b"QGET" | b"SYNC")
    }

    /// The name and client URLs that this request publishes for a member, if it does so.
    pub fn member_attributes(&self) -> Option<(MemberId, MemberJson)> {
        let id = str::from_utf8(&self.path).ok()?.strip_prefix("/0/members/")?.strip_suffix("/attributes")?;
        parse_id(id).zip(MemberJson::parse(&self.value)).filter(|_| self.method == "PUT")
    }
}

/// The top-level names of the v2 key space that may exist, and whether each is a directory.
#[derive(Default)]
pub struct UserKeys(BTreeMap<String, bool>);

impl UserKeys {
    /// Applies a request. A write counts as successful, and a deletion only if it cannot have failed.
    ///
    /// # Errors
    /// If there are too many keys to track.
    pub fn apply(&mut self, request: &Request) -> Result<(), Fault> {
        let Some(path) = request.path.strip_prefix(b"/1/") else { return Ok(()) };
        let path = String::from_utf8_lossy(path);
        let (name, rest) = path.split_once('/').unwrap_or((&path, ""));
        let is_unconditional = request.expected_value.is_empty() && request.expected_index == 0;
        let is_removable = request.is_recursive || self.0.get(name) == Some(&false);
        match request.method.as_str() {
            "PUT" | "POST" if !name.is_empty() => {
                *self.0.entry(name.to_owned()).or_default() |=
                    request.is_directory || request.method == "POST" || !rest.is_empty();
            }
            "DELETE" if rest.is_empty() && is_unconditional && is_removable => _ = self.0.remove(name),
            _ => {}
        }
        if self.0.len() > MAX_TRACKED_KEYS { self.check_empty() } else { Ok(()) }
    }

    /// Fails if there is a key, because the conversion would drop it.
    pub fn check_empty(&self) -> Result<(), Fault> {
        self.0.keys().next().map_or(Ok(()), |name| Err(user_data_fault(&format!("one key is {:?}", format!("/{name}")))))
    }
}

fn user_data_fault(evidence: &str) -> Fault {
    Fault::new(format!(
        "it holds keys of the v2 API, which Bramble does not serve ({evidence}). Start etcd with --enable-v2, move what you need \
         to the v3 API, delete the rest with `ETCDCTL_API=2 etcdctl rm --recursive KEY`, and stop etcd"
    ))
}
