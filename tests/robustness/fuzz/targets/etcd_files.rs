//! Writes data directories in etcd's formats, with valid checksums and any contents.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bramble_core::bbolt::{Builder, Layout};
use prost::encoding;

/// The id of the member that owns the directory.
pub const MEMBER: u64 = 1;
/// The id of its cluster.
pub const CLUSTER: u64 = 0xc1;

// Types of a configuration change.
pub const ADD_VOTER: u64 = 0;
pub const REMOVE: u64 = 1;
pub const UPDATE: u64 = 2;
pub const ADD_LEARNER: u64 = 3;

/// The files of one member.
#[derive(Clone)]
pub struct EtcdFiles {
    buckets: BTreeMap<&'static str, BTreeMap<Vec<u8>, Vec<u8>>>,
    /// The contents of each WAL file.
    pub wal: Vec<Vec<u8>>,
    /// The files beside the database, by name.
    pub snap: BTreeMap<String, Vec<u8>>,
    crc: u32,
}

/// Encodes a protobuf field that holds a number.
pub fn number(field: u32, value: u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    encoding::uint64::encode(field, &value, &mut encoded);
    encoded
}

/// Encodes a protobuf field that holds bytes or a message.
pub fn nested(field: u32, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    encoding::bytes::encode(field, &value.as_ref().to_vec(), &mut encoded);
    encoded
}

/// A member as JSON.
pub fn member_json(url: &str, is_learner: bool) -> String {
    format!(r#"{{"peerURLs":["{url}"],"isLearner":{is_learner}}}"#)
}

/// A v2 store as JSON, with [`MEMBER`] at `url`. `user_keys` is the inside of a JSON object.
pub fn v2_store(url: &str, user_keys: &str) -> String {
    let member = format!(
        r#"{{"Children":{{"raftAttributes":{{"Value":{:?},"Children":null}}}}}}"#,
        member_json(url, false)
    );
    let cluster =
        format!(r#"{{"Children":{{"members":{{"Children":{{"{MEMBER:x}":{member}}}}}}}}}"#);
    format!(r#"{{"Root":{{"Children":{{"0":{cluster},"1":{{"Children":{{{user_keys}}}}}}}}}}}"#)
}

impl EtcdFiles {
    /// An empty database of etcd 3.`minor`, and a WAL without entries.
    pub fn new(minor: u8) -> EtcdFiles {
        let buckets = ["key", "meta"].map(|name| (name, BTreeMap::new())).into();
        let mut files = EtcdFiles { buckets, wal: Vec::new(), snap: BTreeMap::new(), crc: 0 };
        if minor >= 5 {
            files.put("meta", "term", 1_u64.to_be_bytes());
        }
        if minor >= 6 {
            files.put("meta", "storageVersion", format!("3.{minor}.0"));
        }
        files.next_wal_file();
        files.snapshot(0, 0);
        files
    }

    /// Sets an entry of the database.
    pub fn put(&mut self, bucket: &'static str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.buckets
            .entry(bucket)
            .or_default()
            .insert(key.as_ref().to_vec(), value.as_ref().to_vec());
    }

    /// Adds the row that creates `key` at `revision`.
    pub fn row(&mut self, revision: u64, key: &str) {
        let row = [nested(1, key), number(2, revision), number(3, revision), number(4, 1)].concat();
        self.put("key", [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat(), row);
    }

    /// Sets the index of the last entry that the database includes.
    pub fn applied(&mut self, index: u64) {
        self.put("meta", "consistent_index", index.to_be_bytes());
    }

    /// Starts a WAL file.
    pub fn next_wal_file(&mut self) {
        self.wal.push(Vec::new());
        self.frame(&[number(1, 4), number(2, self.crc.into())].concat());
        self.record(1, &[number(1, MEMBER), number(2, CLUSTER)].concat());
    }

    /// Appends a record of any type.
    pub fn record(&mut self, kind: u64, data: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, data);
        self.frame(&[number(1, kind), number(2, self.crc.into()), nested(3, data)].concat());
    }

    fn frame(&mut self, record: &[u8]) {
        let padding = record.len().next_multiple_of(8) - record.len();
        let flags = if padding == 0 { 0 } else { (0x80 | padding as u64) << 56 };
        self.last_wal_file().extend(
            [&(record.len() as u64 | flags).to_le_bytes()[..], record, &[0; 8][..padding]].concat(),
        );
    }

    /// The contents of the newest WAL file.
    pub fn last_wal_file(&mut self) -> &mut Vec<u8> {
        self.wal.last_mut().expect("there is always one")
    }

    /// Appends a normal entry.
    pub fn entry(&mut self, term: u64, index: u64, data: &[u8]) {
        self.record(2, &[number(2, term), number(3, index), nested(4, data)].concat());
    }

    /// Appends a configuration change.
    pub fn conf_change(&mut self, term: u64, index: u64, kind: u64, member: u64, json: &str) {
        let change = [number(2, kind), number(3, member), nested(4, json)].concat();
        self.record(
            2,
            &[number(1, 1), number(2, term), number(3, index), nested(4, change)].concat(),
        );
    }

    /// Appends a hard state with a vote for [`MEMBER`].
    pub fn hard_state(&mut self, term: u64, commit: u64) {
        self.record(3, &[number(1, term), number(2, MEMBER), number(3, commit)].concat());
    }

    /// Appends the record of a Raft snapshot.
    pub fn snapshot(&mut self, term: u64, index: u64) {
        self.record(5, &[number(1, index), number(2, term)].concat());
    }

    /// Appends the record of a Raft snapshot, and adds its `.snap` file with the v2 store `json`.
    pub fn snapshot_with_store(&mut self, term: u64, index: u64, json: &[u8]) {
        self.snapshot(term, index);
        let snapshot = nested(1, json);
        let file = [number(1, crc32c::crc32c(&snapshot).into()), nested(2, snapshot)].concat();
        self.snap.insert(format!("{term:016x}-{index:016x}.snap"), file);
    }

    /// The database file.
    pub fn database(&self) -> Vec<u8> {
        let mut contents = |builder: &mut Builder<'_>| {
            self.buckets.iter().try_for_each(|(name, bucket)| {
                bucket.iter().try_for_each(|(key, value)| builder.put(key, value))?;
                builder.end_bucket(name.as_bytes())
            })
        };
        let mut file = Vec::new();
        let mut sink = |bytes: &[u8]| {
            file.extend_from_slice(bytes);
            Ok(())
        };
        Layout::measure(4096, &mut contents).unwrap().write(&mut sink, &mut contents).unwrap();
        file
    }

    /// The name of a WAL file.
    pub fn wal_name(sequence: usize) -> String {
        format!("{sequence:016x}-{:016x}.wal", 0)
    }

    /// Creates the directory. The last WAL file gets some preallocated space.
    pub fn write(&self, data_dir: &Path) {
        let snap = data_dir.join("member/snap");
        let wal = data_dir.join("member/wal");
        [&snap, &wal].into_iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
        fs::write(snap.join("db"), self.database()).unwrap();
        self.snap.iter().for_each(|(name, bytes)| fs::write(snap.join(name), bytes).unwrap());
        for (sequence, bytes) in self.wal.iter().enumerate() {
            let preallocated = if sequence + 1 == self.wal.len() { &[0; 1024][..] } else { &[] };
            fs::write(wal.join(EtcdFiles::wal_name(sequence)), [bytes, preallocated].concat())
                .unwrap();
        }
    }
}
