//! Clusters of several members. A request to any member must behave as if it were sent to the
//! leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use smol::block_on;

use super::net::{Board, Net, end, start_all, stop, url};
use super::rig::{delete, get, put, put_request};
use crate::error::Error;
use crate::mvcc::watch::{Delivery, NewWatch, WatchStream};
use crate::pb::etcdserverpb::{CompactionRequest, LeaseGrantRequest};
use crate::raft::MemberId;
use crate::server::handle::Handle;
use crate::server::startup::Server;

fn three(more: &[&str]) -> Vec<Board> {
    ["a", "b", "c"].map(|name| Board::new(name, &["a", "b", "c"], "new", more)).into()
}

fn handles(servers: &[Server]) -> Vec<Handle> {
    servers.iter().map(Server::handle).collect()
}

/// Sorts the leader to the front.
fn leader_first(mut servers: Vec<Server>) -> Vec<Server> {
    block_on(servers[0].handle().read_index()).unwrap();
    let leader = servers[0].handle().leader();
    servers.sort_by_key(|server| Some(server.handle().member_id()) != leader);
    servers
}

#[test]
fn writes_are_visible_on_all_members() {
    let net = Arc::new(Net::default());
    let boards = three(&[]);
    let servers = start_all(&boards, &net);
    let handles = handles(&servers);
    for (n, writer) in handles.iter().enumerate() {
        let key = format!("k{n}");
        let value = format!("v{n}");
        put(writer, &key, &value).unwrap();
        for reader in &handles {
            assert_eq!(get(reader, &key).as_ref(), Some(&value), "written at {n}");
        }
    }
    let mut names: Vec<_> = handles[1].members().into_iter().map(|member| member.name).collect();
    names.sort();
    assert_eq!(names, ["a", "b", "c"]);
    assert!(handles.iter().all(|handle| handle.cluster_version().as_deref() == Some("3.7.0")));
    // The others continue without the leader, which then rejoins from its own data.
    drop(handles);
    let mut servers = leader_first(servers);
    let board = board_of(&boards, &servers[0]);
    stop(servers.remove(0), &net);
    put(&servers[0].handle(), "without", "leader").unwrap();
    servers.push(board.start(&net).unwrap());
    assert_eq!(get(&servers[2].handle(), "without").as_deref(), Some("leader"));
    servers.into_iter().for_each(|server| stop(server, &net));
}

fn board_of<'b>(boards: &'b [Board], server: &Server) -> &'b Board {
    let handle = server.handle();
    let own = handle.members().into_iter().find(|member| member.id == handle.member_id()).unwrap();
    boards.iter().find(|board| board.name == own.name).unwrap()
}

#[test]
fn leases_work_through_any_member() {
    let net = Arc::new(Net::default());
    let boards = three(&[]);
    let servers = leader_first(start_all(&boards, &net));
    let leader = servers[0].handle();
    let follower = servers[1].handle();
    let (lease, _) = block_on(follower.lease_grant(LeaseGrantRequest { id: 0, ttl: 100 })).unwrap();
    block_on(follower.put(put_request("leased", "x", lease.id))).unwrap();
    for handle in [&leader, &follower] {
        assert_eq!(block_on(handle.lease_renew(lease.id)), Ok(100));
        let times = block_on(handle.lease_times(lease.id, true)).unwrap();
        assert!(
            times.remaining_secs > 0 && times.granted_secs == 100 && times.keys == ["leased"],
            "{times:?}"
        );
        assert_eq!(block_on(handle.lease_renew(7)), Err(Error::LeaseNotFound));
        assert_eq!(block_on(handle.lease_times(7, true)), Err(Error::LeaseNotFound));
    }
    // The lease survives a leadership transfer.
    assert_eq!(block_on(follower.move_leader(None)), Err(Error::NotLeader));
    assert_eq!(block_on(leader.move_leader(Some(MemberId(5)))), Err(Error::BadLeaderTransferee));
    assert_eq!(block_on(leader.move_leader(Some(follower.member_id()))), Ok(()));
    assert_eq!(leader.leader(), Some(follower.member_id()));
    assert_eq!(block_on(leader.lease_renew(lease.id)), Ok(100));
    block_on(leader.lease_revoke(lease.id)).unwrap();
    assert_eq!(get(&follower, "leased"), None);
    servers.into_iter().for_each(|server| stop(server, &net));
}

#[test]
fn requests_survive_a_partitioned_leader() {
    let net = Arc::new(Net::default());
    let boards = three(&[]);
    let servers = leader_first(start_all(&boards, &net));
    let old = servers[0].handle();
    let other = servers[1].handle();
    net.cut_off(old.member_id());
    std::thread::scope(|scope| {
        let stuck = scope.spawn(|| put(&old, "stuck", "1"));
        // These wait for the next leader.
        assert_eq!(get(&other, "stuck"), None);
        put(&other, "meanwhile", "1").unwrap();
        net.heal();
        // The old leader's entry is overwritten. The put is proposed again unless it has timed out.
        match stuck.join().unwrap() {
            Ok(_) => assert_eq!(get(&other, "stuck").as_deref(), Some("1")),
            Err(error) => {
                assert!(matches!(error, Error::Timeout | Error::TimeoutLeaderFailed), "{error:?}")
            }
        }
    });
    let revision = put(&old, "after", "1").unwrap();
    assert!(revision <= 4, "nothing is applied twice");
    servers.into_iter().for_each(|server| stop(server, &net));
}

fn until(what: &str, holds: &dyn Fn() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < Duration::from_secs(60), "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// One full disk out of three does not stop writes, even if it is the leader's.
#[test]
fn writes_need_disk_space_on_a_quorum() {
    let net = Arc::new(Net::default());
    let boards = three(&[]);
    let servers = leader_first(start_all(&boards, &net));
    let handles = handles(&servers);
    let set_free = |which: &[usize], free: u64| {
        which
            .iter()
            .for_each(|at| board_of(&boards, &servers[*at]).free.store(free, Ordering::Relaxed));
    };
    let is_refused = || put(&handles[1], "k", "v") == Err(Error::NoSpace);
    let until_refused = |refused: bool| {
        until(if refused { "a refusal" } else { "a put" }, &|| is_refused() == refused)
    };
    until_refused(false);
    // Leave only the space that is reserved for deletions.
    set_free(&[0], 4 << 20);
    until_refused(true);
    until_refused(false);
    assert_ne!(handles[1].leader(), Some(handles[0].member_id()));
    until("the old leader to learn the new one", &|| handles[0].leader() == handles[1].leader());
    put(&handles[0], "k", "by another").unwrap();
    // Now only one of three has space.
    set_free(&[1], 4 << 20);
    until_refused(true);
    delete(&handles[0], "k").unwrap();
    set_free(&[0], u64::MAX);
    until_refused(false);
    drop(handles);
    servers.into_iter().for_each(|server| stop(server, &net));
}

/// Otherwise the WAL alone could keep a small disk full, and no later write would displace its
/// entries.
#[test]
fn full_disk_frees_the_entries_kept_for_followers() {
    let net = Arc::new(Net::default());
    let boards = three(&[]);
    let servers = leader_first(start_all(&boards, &net));
    let value = "x".repeat(120 << 10);
    for _ in 0..200 {
        put(&servers[0].handle(), "k", &value).unwrap();
    }
    for server in &servers {
        assert!(get(&server.handle(), "k").is_some());
    }
    until("the WALs to hold every put", &|| {
        servers.iter().all(|server| server.handle().wal_bytes() > 23 << 20)
    });
    boards.iter().for_each(|board| board.free.store(1 << 20, Ordering::Relaxed));
    // 4 MiB of entries remain, in half-empty segments.
    until("the WALs to shrink", &|| {
        servers.iter().all(|server| server.handle().wal_bytes() < 12 << 20)
    });
    servers.into_iter().for_each(|server| stop(server, &net));
}

/// Writes to the leader while `late` is partitioned and marked as down, so that the leader keeps no
/// entries for it however fast the writes are. Returns the last revision.
fn write_without(
    late: &Handle,
    net: &Net,
    leader: &Handle,
    pairs: impl Iterator<Item = (String, String)>,
) -> i64 {
    net.cut_off(late.member_id());
    pairs.fold(0, |_, (key, value)| {
        // Repeat this, because a message from the member may still have been in flight.
        leader.on_peer_down(late.member_id());
        put(leader, &key, &value).unwrap()
    })
}

/// Reads events up to revision `upto` and returns their revisions.
fn events(stream: &mut WatchStream, upto: i64) -> Vec<i64> {
    let mut seen = Vec::new();
    while seen.last().is_none_or(|last| *last < upto) {
        if let Some(work) = stream.catch_up() {
            stream.finish_catch_up(work.read()).unwrap();
        }
        match block_on(std::future::poll_fn(|cx| stream.poll_next(cx))) {
            Delivery::Events(batch) => {
                seen.extend(batch.events.iter().map(|event| event.revision.main))
            }
            Delivery::Created { .. } | Delivery::Progress { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    seen
}

#[test]
fn lagging_member_gets_a_snapshot() {
    let net = Arc::new(Net::default());
    let boards = three(&["--snapshot-catchup-entries=5"]);
    let servers = leader_first(start_all(&boards, &net));
    let leader = servers[0].handle();
    let late = servers[2].handle();
    let (lease, _) = block_on(leader.lease_grant(LeaseGrantRequest { id: 0, ttl: 1000 })).unwrap();
    block_on(leader.put(put_request("leased", "x", lease.id))).unwrap();
    let before = put(&late, "before", "1").unwrap();
    let mut watch = late.open_watch_stream();
    watch.create(&NewWatch { key: "\0".into(), range_end: "\0".into(), ..NewWatch::default() });
    let mut next = before + 1;
    for round in 1..=2 {
        let pairs = (0..3000).map(|n| (format!("key{}", n % 100), format!("{round}/{n}")));
        let last = write_without(&late, &net, &leader, pairs);
        net.heal();
        assert_eq!(
            get(&late, "key99").as_deref(),
            Some(&*format!("{round}/2999")),
            "round {round}"
        );
        assert_eq!(late.hash_kv(last).unwrap(), leader.hash_kv(last).unwrap());
        let seen = events(&mut watch, last);
        assert_eq!(seen, (next..=last).collect::<Vec<_>>(), "no event is lost or duplicated");
        next = last + 1;
        assert_eq!(late.leases(), [lease.id]);
        // The log continues after the snapshot, and a restart recovers both.
        put(&late, "after", "copy").unwrap();
    }
    let mut servers = servers;
    let board = board_of(&boards, &servers[2]);
    assert!(board.wal_dir().join("2").exists(), "two snapshots were installed");
    stop(servers.pop().unwrap(), &net);
    let back = board.start(&net).unwrap();
    assert_eq!(get(&back.handle(), "after").as_deref(), Some("copy"));
    servers.push(back);
    servers.into_iter().for_each(|server| stop(server, &net));
}

#[test]
fn compacted_snapshot_cancels_a_lagging_watch() {
    let net = Arc::new(Net::default());
    let boards = three(&["--snapshot-catchup-entries=5"]);
    let servers = leader_first(start_all(&boards, &net));
    let leader = servers[0].handle();
    let late = servers[2].handle();
    put(&late, "before", "1").unwrap();
    let mut watch = late.open_watch_stream();
    watch.create(&NewWatch { key: "k".into(), ..NewWatch::default() });
    let last =
        write_without(&late, &net, &leader, (0..2000).map(|n| ("k".to_owned(), n.to_string())));
    block_on(leader.compact(CompactionRequest { revision: last, physical: true })).unwrap();
    net.heal();
    assert_eq!(get(&late, "k").as_deref(), Some("1999"));
    let end = loop {
        if let Some(work) = watch.catch_up() {
            watch.finish_catch_up(work.read()).unwrap();
        }
        match block_on(std::future::poll_fn(|cx| watch.poll_next(cx))) {
            Delivery::Created { .. } => {}
            other => break other,
        }
    };
    assert!(
        matches!(end, Delivery::Compacted { compact_revision, .. } if compact_revision == last),
        "{end:?}"
    );
    servers.into_iter().for_each(|server| stop(server, &net));
}

#[test]
fn members_are_added_promoted_and_removed() {
    let net = Arc::new(Net::default());
    let a = Board::new("a", &["a"], "new", &["--strict-reconfig-check=false"]);
    let first = a.start(&net).unwrap();
    let handle = first.handle();
    put(&handle, "k", "v").unwrap();
    let (learner, members) = block_on(handle.member_add(vec![url("b")], true)).unwrap();
    assert!(learner.learner && members.len() == 2);
    assert_eq!(
        block_on(handle.member_add(vec![url("b"), url("c")], false)),
        Err(Error::PeerUrlExists)
    );
    assert_eq!(block_on(handle.member_add(vec![url("c")], true)), Err(Error::TooManyLearners));
    assert_eq!(block_on(handle.member_promote(learner.id)), Err(Error::LearnerNotReady));
    assert_eq!(block_on(handle.member_promote(handle.member_id())), Err(Error::MemberNotLearner));
    let b = Board::new("b", &["a", "b"], "existing", &["--strict-reconfig-check=false"]);
    let second = b.start(&net).unwrap();
    let joined = second.handle();
    assert_eq!((joined.member_id(), joined.is_learner()), (learner.id, true));
    assert_eq!(get(&joined, "k").as_deref(), Some("v"));
    // After the promotion, commits depend on the learner, so it must be active.
    net.cut_off(learner.id);
    handle.on_peer_down(learner.id);
    assert_eq!(block_on(handle.member_promote(learner.id)), Err(Error::LearnerNotReady));
    net.heal();
    // The learner forwards the request to the leader.
    let members = loop {
        match block_on(joined.member_promote(learner.id)) {
            Err(Error::LearnerNotReady) => std::thread::yield_now(),
            members => break members.unwrap(),
        }
    };
    assert!(members.iter().all(|member| !member.learner) && !joined.is_learner());
    put(&joined, "k", "w").unwrap();
    // A member that lost its data cannot return under the same id.
    stop(second, &net);
    let lost = Board::new("b", &["a", "b"], "existing", &[]).start(&net).err().unwrap().to_string();
    assert!(lost.contains("already been bootstrapped"), "{lost}");
    let second = b.start(&net).unwrap();
    let members = block_on(handle.member_remove(learner.id)).unwrap();
    assert_eq!(members.len(), 1);
    end(second, &net);
    drop(joined);
    let removed = b.start(&net).err().map(|fault| fault.to_string()).unwrap_or_default();
    assert!(removed.contains("permanently removed"), "{removed}");
    assert_eq!(get(&handle, "k").as_deref(), Some("w"));
    assert_eq!(
        block_on(handle.member_remove(handle.member_id())),
        Err(Error::MemberNotEnoughStarted),
        "no voter would remain"
    );
    stop(first, &net);
}

/// An empty checkpoint would have no members, and the next start would reject it as corrupt.
#[test]
fn empty_member_can_be_defragmented() {
    let net = Arc::new(Net::default());
    let a = Board::new("a", &["a"], "new", &["--strict-reconfig-check=false"]);
    let first = a.start(&net).unwrap();
    put(&first.handle(), "k", "v").unwrap();
    let (learner, _) = block_on(first.handle().member_add(vec![url("b")], true)).unwrap();
    net.cut_off(learner.id);
    let b = Board::new("b", &["a", "b"], "existing", &[]);
    let second = b.start(&net).unwrap();
    assert_eq!(block_on(second.handle().defragment()), Ok(()));
    stop(second, &net);
    net.heal();
    let second = b.start(&net).unwrap();
    assert_eq!(get(&second.handle(), "k").as_deref(), Some("v"));
    [second, first].into_iter().for_each(|server| stop(server, &net));
}

#[test]
fn force_new_cluster_keeps_the_data() {
    let net = Arc::new(Net::default());
    let mut boards = three(&[]);
    let servers = start_all(&boards, &net);
    put(&servers[0].handle(), "k", "v").unwrap();
    servers.iter().for_each(|server| block_on(server.handle().read_index()).unwrap());
    servers.into_iter().for_each(|server| stop(server, &net));
    boards[1].flags.push("--force-new-cluster".into());
    for _ in 0..2 {
        let alone = boards[1].start(&net).unwrap();
        assert_eq!(alone.handle().members().len(), 1);
        assert_eq!(get(&alone.handle(), "k").as_deref(), Some("v"));
        put(&alone.handle(), "more", "v").unwrap();
        stop(alone, &net);
    }
}

/// The survivor's log has a removal that can no longer be committed.
#[test]
fn force_new_cluster_handles_an_uncommitted_removal() {
    for removes_itself in [false, true] {
        let net = Arc::new(Net::default());
        let boards = ["a", "b"]
            .map(|name| Board::new(name, &["a", "b"], "new", &["--strict-reconfig-check=false"]));
        let servers = leader_first(start_all(&boards, &net));
        let leader = servers[0].handle();
        let other = servers[1].handle();
        put(&leader, "k", "v").unwrap();
        block_on(other.read_index()).unwrap();
        let left = &servers[usize::from(removes_itself)];
        if removes_itself {
            net.drop_messages_from(other.member_id());
        } else {
            net.cut_off(other.member_id());
        }
        let removed = block_on(leader.member_remove(other.member_id()));
        assert!(removed.is_err(), "{removed:?}");
        let left = board_of(&boards, left).name.clone();
        drop((leader, other));
        servers.into_iter().for_each(|server| stop(server, &net));
        let mut board = boards.into_iter().find(|board| board.name == left).unwrap();
        board.flags.push("--force-new-cluster".into());
        for _ in 0..2 {
            let alone = board.start(&net).unwrap();
            assert_eq!(alone.handle().members().len(), 1);
            assert_eq!(get(&alone.handle(), "k").as_deref(), Some("v"));
            put(&alone.handle(), "more", "v").unwrap();
            stop(alone, &net);
        }
    }
}

/// Its flags name no peer to ask, so it bootstraps again. It exits when an old peer contacts it.
#[test]
fn founding_member_exits_after_losing_its_disk() {
    let net = Arc::new(Net::default());
    let a = Board::new("a", &["a"], "new", &["--strict-reconfig-check=false"]);
    let first = a.start(&net).unwrap();
    block_on(first.handle().member_add(vec![url("b")], false)).unwrap();
    let second = Board::new("b", &["a", "b"], "existing", &[]).start(&net).unwrap();
    put(&second.handle(), "k", "v").unwrap();
    stop(first, &net);
    let again = Board::new("a", &["a"], "new", &[]);
    let why = again.start(&net).and_then(Server::wait).unwrap_err().to_string();
    assert!(why.contains("this member has lost its disk"), "{why}");
    stop(second, &net);
}

/// Retries a membership change until the members have been connected for five seconds.
fn once_healthy<T>(change: impl Fn() -> Result<T, Error>) -> T {
    loop {
        match change() {
            Err(Error::Unhealthy) => std::thread::sleep(std::time::Duration::from_millis(20)),
            result => return result.unwrap(),
        }
    }
}

/// Followers do not exchange messages, so a new leader starts without any active contact.
#[test]
fn leader_can_be_removed_under_strict_checks() {
    let net = Arc::new(Net::default());
    let boards = three(&[]);
    let mut servers = leader_first(start_all(&boards, &net));
    let leader = servers.remove(0);
    let (added, _) = once_healthy(|| block_on(leader.handle().member_add(vec![url("d")], true)));
    let taken = block_on(leader.handle().member_add(vec![url("b")], true));
    assert_eq!(
        taken.err(),
        Some(Error::PeerUrlExists),
        "this error takes priority over TooManyLearners"
    );
    block_on(leader.handle().member_remove(added.id)).unwrap();
    let members =
        once_healthy(|| block_on(leader.handle().member_remove(leader.handle().member_id())));
    assert_eq!(members.len(), 2);
    end(leader, &net);
    put(&servers[0].handle(), "k", "v").unwrap();
    servers.into_iter().for_each(|server| stop(server, &net));
}

/// A member's acknowledgements count before it has published its name.
#[test]
fn acknowledging_member_counts_as_started() {
    let net = Arc::new(Net::default());
    let boards = ["a", "b"]
        .map(|name| Board::new(name, &["a", "b"], "new", &["--strict-reconfig-check=false"]));
    let servers = leader_first(start_all(&boards, &net));
    let leader = servers[0].handle();
    let other = servers[1].handle();
    let (added, _) = block_on(leader.member_add(vec![url("c")], false)).unwrap();
    net.mute(added.id);
    let join = || Board::new("c", &["a", "b", "c"], "existing", &[]).start(&net);
    let third = join().unwrap();
    net.cut_off(other.member_id());
    put(&leader, "k", "the third has it").unwrap();
    net.heal();
    stop(third, &net);
    for handle in [&leader, &other] {
        assert!(
            handle.members().iter().any(|member| member.id == added.id && member.name.is_empty())
        );
    }
    let again = join().err().map(|fault| fault.to_string()).unwrap_or_default();
    assert!(again.contains("already been bootstrapped"), "{again}");
    drop((leader, other));
    servers.into_iter().for_each(|server| stop(server, &net));
}

#[test]
fn leader_transfers_before_removing_itself() {
    let net = Arc::new(Net::default());
    let boards = ["a", "b"]
        .map(|name| Board::new(name, &["a", "b"], "new", &["--strict-reconfig-check=false"]));
    let mut servers = leader_first(start_all(&boards, &net));
    let leader = servers.remove(0);
    let other = servers.remove(0);
    let members = block_on(leader.handle().member_remove(leader.handle().member_id())).unwrap();
    assert_eq!(
        members.iter().map(|member| member.id).collect::<Vec<_>>(),
        [other.handle().member_id()]
    );
    // The remaining member knows immediately that it is the only one.
    assert_eq!(other.handle().leader(), Some(other.handle().member_id()));
    assert_eq!(other.handle().members(), members);
    end(leader, &net);
    stop(other, &net);
}
