//! Clusters of several members: whatever is asked of one is as if it had been asked of the leader.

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
use crate::server::{Handle, Server};

fn three(more: &[&str]) -> Vec<Board> {
    ["a", "b", "c"].map(|name| Board::new(name, &["a", "b", "c"], "new", more)).into()
}

fn handles(servers: &[Server]) -> Vec<Handle> {
    servers.iter().map(Server::handle).collect()
}

/// The leader comes first.
fn leader_first(mut servers: Vec<Server>) -> Vec<Server> {
    block_on(servers[0].handle().read_index()).unwrap();
    let leader = servers[0].handle().leader();
    servers.sort_by_key(|server| Some(server.handle().member_id()) != leader);
    servers
}

#[test]
fn whatever_is_written_at_one_member_is_read_at_all() {
    let (net, boards) = (Arc::new(Net::default()), three(&[]));
    let servers = start_all(&boards, &net);
    let handles = handles(&servers);
    for (n, writer) in handles.iter().enumerate() {
        let (key, value) = (format!("k{n}"), format!("v{n}"));
        put(writer, &key, &value).unwrap();
        for reader in &handles {
            assert_eq!(get(reader, &key).as_ref(), Some(&value), "written at {n}");
        }
    }
    let mut names: Vec<_> = handles[1].members().into_iter().map(|member| member.name).collect();
    names.sort();
    assert_eq!(names, ["a", "b", "c"]);
    assert!(handles.iter().all(|handle| handle.cluster_version().as_deref() == Some("3.7.0")));
    // The others go on without their leader, and it finds the cluster in its own data.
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
fn leases_are_the_leaders_wherever_they_are_renewed() {
    let (net, boards) = (Arc::new(Net::default()), three(&[]));
    let servers = leader_first(start_all(&boards, &net));
    let (leader, follower) = (servers[0].handle(), servers[1].handle());
    let (lease, _) = block_on(follower.lease_grant(LeaseGrantRequest { id: 0, ttl: 100 })).unwrap();
    block_on(follower.put(put_request("leased", "x", lease.id))).unwrap();
    for handle in [&leader, &follower] {
        assert_eq!(block_on(handle.lease_renew(lease.id)), Ok(100));
        let times = block_on(handle.lease_times(lease.id, true)).unwrap();
        assert!(times.remaining_secs > 0 && times.granted_secs == 100 && times.keys == ["leased"], "{times:?}");
        assert_eq!(block_on(handle.lease_renew(7)), Err(Error::LeaseNotFound));
        assert_eq!(block_on(handle.lease_times(7, true)), Err(Error::LeaseNotFound));
    }
    // The next leader keeps it too.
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
fn clients_outlast_a_leader_that_is_cut_off() {
    let (net, boards) = (Arc::new(Net::default()), three(&[]));
    let servers = leader_first(start_all(&boards, &net));
    let (old, other) = (servers[0].handle(), servers[1].handle());
    net.cut_off(old.member_id());
    std::thread::scope(|scope| {
        let stuck = scope.spawn(|| put(&old, "stuck", "1"));
        // These wait for the next leader.
        assert_eq!(get(&other, "stuck"), None);
        put(&other, "meanwhile", "1").unwrap();
        net.heal();
        // It is in a log that the others do not follow: once more, then, if it is not too late for that.
        match stuck.join().unwrap() {
            Ok(_) => assert_eq!(get(&other, "stuck").as_deref(), Some("1")),
            Err(error) => assert!(matches!(error, Error::Timeout | Error::TimeoutLeaderFailed), "{error:?}"),
        }
    });
    let revision = put(&old, "after", "1").unwrap();
    assert!(revision <= 4, "nothing is applied twice");
    servers.into_iter().for_each(|server| stop(server, &net));
}

/// One full disk of three stops nobody: not even if the leader has it.
#[test]
fn growing_commands_need_room_on_most_disks_and_no_more() {
    let (net, boards) = (Arc::new(Net::default()), three(&[]));
    let servers = leader_first(start_all(&boards, &net));
    let handles = handles(&servers);
    let set_free = |which: &[usize], free: u64| {
        which.iter().for_each(|at| board_of(&boards, &servers[*at]).free.store(free, Ordering::Relaxed));
    };
    let until = |what: &str, holds: &dyn Fn() -> bool| {
        let begun = Instant::now();
        while !holds() {
            assert!(begun.elapsed() < Duration::from_secs(60), "waited in vain for {what}");
        }
    };
    let is_refused = || put(&handles[1], "k", "v") == Err(Error::NoSpace);
    let until_refused = |refused: bool| until(if refused { "a refusal" } else { "a put" }, &|| is_refused() == refused);
    until_refused(false);
    // The only room left is what deletions need.
    set_free(&[0], 4 << 20);
    until_refused(true);
    until_refused(false);
    assert_ne!(handles[1].leader(), Some(handles[0].member_id()));
    until("the old leader to hear of it", &|| handles[0].leader() == handles[1].leader());
    put(&handles[0], "k", "by another").unwrap();
    // One of three has room, whoever leads.
    set_free(&[1], 4 << 20);
    until_refused(true);
    delete(&handles[0], "k").unwrap();
    set_free(&[0], u64::MAX);
    until_refused(false);
    drop(handles);
    servers.into_iter().for_each(|server| stop(server, &net));
}

/// Writes at the leader while this member is cut off, and for the leader as good as ended: it keeps nothing for it, however fast this goes.
/// Returns the last revision.
fn write_without(late: &Handle, net: &Net, leader: &Handle, pairs: impl Iterator<Item = (String, String)>) -> i64 {
    net.cut_off(late.member_id());
    pairs.fold(0, |_, (key, value)| {
        // Each time: a last word of it may still have been on its way.
        leader.gone(late.member_id());
        put(leader, &key, &value).unwrap()
    })
}

/// Takes deliveries until the events up to this revision are there; returns their revisions.
fn events(stream: &mut WatchStream, upto: i64) -> Vec<i64> {
    let mut seen = Vec::new();
    while seen.last().is_none_or(|last| *last < upto) {
        if let Some(work) = stream.catch_up() {
            stream.caught_up(work.read()).unwrap();
        }
        match block_on(std::future::poll_fn(|cx| stream.poll_next(cx))) {
            Delivery::Events(batch) => seen.extend(batch.events.iter().map(|event| event.revision.main)),
            Delivery::Created { .. } | Delivery::Progress { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    seen
}

#[test]
fn a_member_that_lags_too_far_gets_a_copy_of_the_state() {
    let (net, boards) = (Arc::new(Net::default()), three(&["--snapshot-catchup-entries=5"]));
    let servers = leader_first(start_all(&boards, &net));
    let (leader, late) = (servers[0].handle(), servers[2].handle());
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
        assert_eq!(get(&late, "key99").as_deref(), Some(&*format!("{round}/2999")), "round {round}");
        assert_eq!(late.hash_kv(last).unwrap(), leader.hash_kv(last).unwrap());
        let seen = events(&mut watch, last);
        assert_eq!(seen, (next..=last).collect::<Vec<_>>(), "no event is lost or doubled");
        next = last + 1;
        assert_eq!(late.leases(), [lease.id]);
        // The log goes on behind the copy, and a restart finds both.
        put(&late, "after", "copy").unwrap();
    }
    let mut servers = servers;
    let board = board_of(&boards, &servers[2]);
    assert!(board.wal_dir().join("2").exists(), "no copy was needed");
    stop(servers.pop().unwrap(), &net);
    let back = board.start(&net).unwrap();
    assert_eq!(get(&back.handle(), "after").as_deref(), Some("copy"));
    servers.push(back);
    servers.into_iter().for_each(|server| stop(server, &net));
}

#[test]
fn a_watch_whose_past_is_compacted_in_the_copy_is_told_so() {
    let (net, boards) = (Arc::new(Net::default()), three(&["--snapshot-catchup-entries=5"]));
    let servers = leader_first(start_all(&boards, &net));
    let (leader, late) = (servers[0].handle(), servers[2].handle());
    put(&late, "before", "1").unwrap();
    let mut watch = late.open_watch_stream();
    watch.create(&NewWatch { key: "k".into(), ..NewWatch::default() });
    let last = write_without(&late, &net, &leader, (0..2000).map(|n| ("k".to_owned(), n.to_string())));
    block_on(leader.compact(CompactionRequest { revision: last, physical: true })).unwrap();
    net.heal();
    assert_eq!(get(&late, "k").as_deref(), Some("1999"));
    let end = loop {
        if let Some(work) = watch.catch_up() {
            watch.caught_up(work.read()).unwrap();
        }
        match block_on(std::future::poll_fn(|cx| watch.poll_next(cx))) {
            Delivery::Created { .. } => {}
            other => break other,
        }
    };
    assert!(matches!(end, Delivery::Compacted { compact_revision, .. } if compact_revision == last), "{end:?}");
    servers.into_iter().for_each(|server| stop(server, &net));
}

#[test]
fn members_are_added_promoted_and_removed() {
    let (net, a) = (Arc::new(Net::default()), Board::new("a", &["a"], "new", &["--strict-reconfig-check=false"]));
    let first = a.start(&net).unwrap();
    let handle = first.handle();
    put(&handle, "k", "v").unwrap();
    let (learner, members) = block_on(handle.member_add(vec![url("b")], true)).unwrap();
    assert!(learner.learner && members.len() == 2);
    assert_eq!(block_on(handle.member_add(vec![url("b"), url("c")], false)), Err(Error::PeerUrlExists));
    assert_eq!(block_on(handle.member_add(vec![url("c")], true)), Err(Error::TooManyLearners));
    assert_eq!(block_on(handle.member_promote(learner.id)), Err(Error::LearnerNotReady));
    assert_eq!(block_on(handle.member_promote(handle.member_id())), Err(Error::MemberNotLearner));
    let b = Board::new("b", &["a", "b"], "existing", &["--strict-reconfig-check=false"]);
    let second = b.start(&net).unwrap();
    let joined = second.handle();
    assert_eq!((joined.member_id(), joined.is_learner()), (learner.id, true));
    assert_eq!(get(&joined, "k").as_deref(), Some("v"));
    // From then on nothing can be committed without it: it has to be there.
    net.cut_off(learner.id);
    handle.gone(learner.id);
    assert_eq!(block_on(handle.member_promote(learner.id)), Err(Error::LearnerNotReady));
    net.heal();
    // Asked at the member itself, which asks the leader.
    let members = loop {
        match block_on(joined.member_promote(learner.id)) {
            Err(Error::LearnerNotReady) => std::thread::yield_now(),
            members => break members.unwrap(),
        }
    };
    assert!(members.iter().all(|member| !member.learner) && !joined.is_learner());
    put(&joined, "k", "w").unwrap();
    // Its data is lost: it cannot come back as the one it was.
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
    assert_eq!(block_on(handle.member_remove(handle.member_id())), Err(Error::MemberNotEnoughStarted), "nobody would be left");
    stop(first, &net);
}

/// A checkpoint of nothing would name no members, and the next start call it damaged.
#[test]
fn a_member_that_has_nothing_yet_can_be_defragmented() {
    let (net, a) = (Arc::new(Net::default()), Board::new("a", &["a"], "new", &["--strict-reconfig-check=false"]));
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
fn one_member_goes_on_alone_when_the_others_are_lost() {
    let (net, mut boards) = (Arc::new(Net::default()), three(&[]));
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

/// The removal stands in the log of the one that is left, and nobody can confirm it any more.
#[test]
fn one_member_goes_on_alone_whoever_was_about_to_be_removed() {
    for removes_itself in [false, true] {
        let net = Arc::new(Net::default());
        let boards = ["a", "b"].map(|name| Board::new(name, &["a", "b"], "new", &["--strict-reconfig-check=false"]));
        let servers = leader_first(start_all(&boards, &net));
        let (leader, other) = (servers[0].handle(), servers[1].handle());
        put(&leader, "k", "v").unwrap();
        block_on(other.read_index()).unwrap();
        let left = &servers[usize::from(removes_itself)];
        if removes_itself {
            net.lose_words_of(other.member_id());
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

/// Its flags name nobody whom it could ask, so it has to begin; but those who know it speak to it.
#[test]
fn the_first_member_of_all_ends_if_it_comes_back_without_its_disk() {
    let (net, a) = (Arc::new(Net::default()), Board::new("a", &["a"], "new", &["--strict-reconfig-check=false"]));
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

/// Followers do not hear each other, so the next leader knows nobody at first.
#[test]
fn a_leader_of_three_can_be_removed_under_strict_checks() {
    let (net, boards) = (Arc::new(Net::default()), three(&[]));
    let mut servers = leader_first(start_all(&boards, &net));
    let leader = servers.remove(0);
    // Refused until all have been heard for five seconds.
    let added = loop {
        match block_on(leader.handle().member_add(vec![url("d")], true)) {
            Err(Error::Unhealthy) => std::thread::yield_now(),
            added => break added.unwrap().0,
        }
    };
    let taken = block_on(leader.handle().member_add(vec![url("b")], true));
    assert_eq!(taken.err(), Some(Error::PeerUrlExists), "and not that there are too many learners");
    block_on(leader.handle().member_remove(added.id)).unwrap();
    let members = block_on(leader.handle().member_remove(leader.handle().member_id())).unwrap();
    assert_eq!(members.len(), 2);
    end(leader, &net);
    put(&servers[0].handle(), "k", "v").unwrap();
    servers.into_iter().for_each(|server| stop(server, &net));
}

/// Its acknowledgement counts from the first moment, and it tells its name later.
#[test]
fn who_has_acknowledged_something_has_begun_though_nobody_has_its_name() {
    let net = Arc::new(Net::default());
    let boards = ["a", "b"].map(|name| Board::new(name, &["a", "b"], "new", &["--strict-reconfig-check=false"]));
    let servers = leader_first(start_all(&boards, &net));
    let (leader, other) = (servers[0].handle(), servers[1].handle());
    let (added, _) = block_on(leader.member_add(vec![url("c")], false)).unwrap();
    net.mute(added.id);
    let join = || Board::new("c", &["a", "b", "c"], "existing", &[]).start(&net);
    let third = join().unwrap();
    net.cut_off(other.member_id());
    put(&leader, "k", "the third has it").unwrap();
    net.heal();
    stop(third, &net);
    for handle in [&leader, &other] {
        assert!(handle.members().iter().any(|member| member.id == added.id && member.name.is_empty()));
    }
    let again = join().err().map(|fault| fault.to_string()).unwrap_or_default();
    assert!(again.contains("already been bootstrapped"), "{again}");
    drop((leader, other));
    servers.into_iter().for_each(|server| stop(server, &net));
}

#[test]
fn a_leader_that_is_asked_to_remove_itself_has_the_next_one_do_it() {
    let net = Arc::new(Net::default());
    let boards = ["a", "b"].map(|name| Board::new(name, &["a", "b"], "new", &["--strict-reconfig-check=false"]));
    let mut servers = leader_first(start_all(&boards, &net));
    let (leader, other) = (servers.remove(0), servers.remove(0));
    let members = block_on(leader.handle().member_remove(leader.handle().member_id())).unwrap();
    assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [other.handle().member_id()]);
    // It knows at once that it is alone.
    assert_eq!(other.handle().leader(), Some(other.handle().member_id()));
    assert_eq!(other.handle().members(), members);
    end(leader, &net);
    stop(other, &net);
}
