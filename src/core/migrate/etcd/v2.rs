//! etcd's v2 store, a tree that is saved in `*.snap` files. Up to etcd 3.5 it is the reliable
//! record of the membership, under `/0`, and it may hold the keys of v2 clients, under `/1`, which
//! the database lacks.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

use super::members::{MemberJson, parse_id};
use super::v2_keys::{Expiry, Item, UserKeys, user_data_fault};
use crate::error::{Fault, IoContext as _};
use crate::host::crc32c;
use crate::raft::{LogId, MemberId};
use crate::server::{Member, Membership};

/// Largest `.snap` file that is read. Without v2 keys, one has a few kilobytes.
const MAX_SNAP_BYTES: u64 = 8 << 20;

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
    /// In the format of RFC 3339.
    expire_time: String,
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

    /// Adds this node, which is at `path`, and all below it to `keys`. The JSON parser bounds the
    /// depth.
    fn add_to(&self, keys: &mut UserKeys, path: &str) {
        let expiry = Expiry::parse(&self.expire_time);
        keys.insert(
            path,
            if self.children.is_some() { Item::Directory(expiry) } else { Item::Key(expiry) },
        );
        for (name, child) in self.list(&[]) {
            child.add_to(keys, &format!("{path}/{name}"));
        }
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
        let read = File::open(&path)
            .and_then(|file| file.take(MAX_SNAP_BYTES + 1).read_to_end(&mut bytes));
        if read.at("read", &path)? as u64 > MAX_SNAP_BYTES {
            return Err(user_data_fault(&format!("{} is larger than 8 MiB", path.display())));
        }
        Store::decode(bytes.into())
            .ok_or_else(|| Fault::new(format!("{} is corrupt", path.display())))
    }

    fn decode(bytes: Bytes) -> Option<Store> {
        let file = SnapFile::decode(bytes)
            .ok()
            .filter(|file| file.crc == crc32c::crc32c(&file.snapshot))?;
        let StoreJson { root } =
            serde_json::from_slice(&RaftSnapshot::decode(file.snapshot).ok()?.data).ok()?;
        let members: Option<Vec<Member>> =
            root.list(&["0", "members"]).map(|(id, node)| member(parse_id(id)?, node)).collect();
        let removed: Option<Vec<MemberId>> =
            root.list(&["0", "removed_members"]).map(|(id, _)| parse_id(id)).collect();
        let mut user_keys = UserKeys::default();
        for (name, node) in root.list(&["1"]) {
            node.add_to(&mut user_keys, name);
        }
        Some(Store {
            membership: Membership::of(
                members.filter(|members| !members.is_empty())?,
                removed?,
                None,
            ),
            user_keys,
        })
    }
}

fn member(id: MemberId, node: &Node) -> Option<Member> {
    let member =
        MemberJson::parse(node.child("raftAttributes")?.value.as_bytes())?.into_member(id)?;
    let Some(attributes) = node.child("attributes") else { return Some(member) };
    let MemberJson { name, client_urls, .. } = MemberJson::parse(attributes.value.as_bytes())?;
    Some(Member { name, client_urls: client_urls.unwrap_or_default(), ..member })
}
