//! Fuzzes the Raft log entries that are applied at startup. They bypass request validation, as
//! entries from another version or member might. The server must either start and serve or report a
//! fault, and a second start must reach the same state.
//!
//! Input: a sequence of entries.

use std::cell::RefCell;

use bramble_core::host::sim::SimDisk;
use bramble_core::pb::etcdserverpb::*;
use bramble_core::raft::{Entry, EntryKind, HardState, Index, LogId};
use bramble_core::wal::{Options, Wal};
use bytes::Bytes;
use futures_lite::future::block_on;
use prost::Message;

use super::data_dir::{self, DataDir, FIXTURE};
use super::input::Input;
use super::messages;

thread_local! {
    static DIR: RefCell<DataDir> = RefCell::new(DataDir::new());
}

pub fn run(data: &[u8]) {
    DIR.with_borrow(|dir| {
        let disk = dir.disk();
        append(dir, &disk, &mut Input::new(data));
        dir.install_checkpoint(&FIXTURE.db);
        let first = start(dir, &disk);
        dir.install_checkpoint(&FIXTURE.db);
        assert_eq!(start(dir, &disk), first, "replaying the same log gives the same state");
    });
}

/// Starts a server and returns its revision and hash, or `None` if it fails to start or ends with a
/// fault.
fn start(dir: &DataDir, disk: &SimDisk) -> Option<(i64, u32)> {
    let disk = disk.fork();
    let server = dir.start(&disk).ok()?;
    let handle = server.handle();
    // If the log lists other members, startup returns before the whole log is applied.
    block_on(handle.ping());
    let state = handle.hash_kv(0).ok().map(|hash| (hash.current, hash.hash));
    data_dir::serve(&handle);
    server.stop();
    server.wait().ok().and(state)
}

fn append(dir: &DataDir, disk: &SimDisk, input: &mut Input<'_>) {
    let (mut wal, recovered) =
        Wal::open(&data_dir::host(disk), &dir.wal(), None, Index(0), Options::default())
            .expect("the fixture is valid");
    let last = recovered.last;
    let state = recovered.hard_state;
    let mut entries = Vec::new();
    while !input.is_empty() && entries.len() < 20 {
        let id = LogId { term: last.term, index: Index(last.index.0 + 1 + entries.len() as u64) };
        let kind = if input.byte() % 16 == 15 { EntryKind::ConfChange } else { EntryKind::Normal };
        entries.push(Entry { id, kind, data: entry(kind, input) });
    }
    let commit = Index(last.index.0 + entries.len() as u64);
    wal.append(Some(HardState { commit, ..state }), &entries).expect("no I/O error is injected");
}

fn entry(kind: EntryKind, input: &mut Input<'_>) -> Bytes {
    if kind == EntryKind::ConfChange {
        let name = String::from_utf8_lossy(input.chunk()).into_owned();
        let member = Member {
            id: input.u64(),
            peer_ur_ls: vec![name.clone()],
            name,
            is_learner: input.bool(),
            ..Member::default()
        };
        return if input.bool() {
            member.encode_to_vec().into()
        } else {
            Bytes::copy_from_slice(input.chunk())
        };
    }
    let mut request = InternalRaftRequest::default();
    match input.byte() % 14 {
        0 => return Bytes::copy_from_slice(input.chunk()),
        1 => request.delete_range = Some(messages::delete_range(input)),
        2 => request.compaction = Some(messages::compaction(input)),
        3 => request.lease_grant = Some(messages::lease_grant(input)),
        4 => request.lease_revoke = Some(messages::lease_revoke(input)),
        5 => request.alarm = Some(messages::alarm(input)),
        6 => {
            let checkpoints = (0..input.byte() % 4)
                .map(|_| LeaseCheckpoint {
                    id: i64::from(input.byte() % 8),
                    remaining_ttl: input.number(),
                })
                .collect();
            request.lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
        }
        7 => request.cluster_version_set = Some(ClusterVersionSetRequest { ver: text(input) }),
        8 => {
            let attributes = MemberAttributes { name: text(input), client_urls: vec![text(input)] };
            let member_attributes = input.bool().then_some(attributes);
            request.member_attr_set =
                Some(MemberAttrSetRequest { member_id: input.u64(), member_attributes });
        }
        9 => {
            request.member_update =
                Some(MemberUpdateRequest { id: input.u64(), peer_ur_ls: vec![text(input)] })
        }
        10 | 11 => request.txn = Some(messages::txn(input, 40)),
        _ => request.put = Some(messages::put(input)),
    }
    request.encode_to_vec().into()
}

fn text(input: &mut Input<'_>) -> String {
    String::from_utf8_lossy(input.chunk()).into_owned()
}
