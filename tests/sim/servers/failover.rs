//! Scripted runs that check when a leader is replaced, and when it is not. Times are simulated.

use bramble_core::raft::{Body, Index, LogId, Message, Term};

use super::clients::Operation;
use super::timing::Timing;
use super::world::{ADMIN, MILLI, SECOND, SimEvent, World};

impl World {
    /// A new cluster without faults or clients that has a leader. Its members that started after
    /// the first still withhold some votes.
    pub fn calm(seed: u64, members: u64, mix: &'static [Timing]) -> World {
        let mut world = World::idle(seed, members, mix);
        world.wait_until(30 * SECOND, |world| !world.leaders().is_empty());
        world.pass(2 * SECOND);
        world
    }

    /// A cluster with default timeouts that can fail over at full speed. With more than three
    /// members, that needs the end of the pause in voting.
    fn settled_with(seed: u64, members: u64) -> World {
        let mut world = World::calm(seed, members, &[Timing::Default]);
        world.pass(if members > 3 { 15 * SECOND } else { 0 });
        world
    }

    pub fn pass(&mut self, time: u64) {
        let until = self.now + time;
        self.run_until(until).unwrap_or_else(|why| panic!("seed {}: {why}", self.seed));
        self.now = until;
    }

    /// Runs until `is_done`, and returns how long that took.
    pub fn wait_until(&mut self, limit: u64, is_done: impl Fn(&World) -> bool) -> u64 {
        let started = self.now;
        while !is_done(self) {
            assert!(
                self.now < started + limit,
                "seed {}: still waiting after {limit} µs",
                self.seed
            );
            self.pass(5 * MILLI);
        }
        self.now - started
    }

    /// Sends a request, and returns how long its response took.
    pub fn call(&mut self, id: u64, operation: Operation) -> u64 {
        self.request(ADMIN, id, operation).unwrap();
        self.wait_until(30 * SECOND, |world| world.waiting[ADMIN].is_none())
    }

    /// Writes through member `id`, and returns how long that took.
    pub fn put(&mut self, id: u64) -> u64 {
        let before = self.facts.history.current();
        let took = self.call(id, Operation::Put { key: "k0".into(), lease: 0 });
        assert_eq!(
            self.facts.history.current(),
            before + 1,
            "seed {}: the put must be applied once",
            self.seed
        );
        took
    }

    pub fn leader(&self) -> u64 {
        self.leaders()[0]
    }

    pub fn followers(&self) -> Vec<u64> {
        self.running().into_iter().filter(|id| *id != self.leader()).collect()
    }

    fn highest_term(&self) -> u64 {
        let cores =
            self.machines.values().filter_map(|machine| machine.running.as_ref()?.server.raft());
        cores.map(|core| core.term().0).max().unwrap()
    }

    fn pause(&mut self, id: u64, time: u64) {
        self.machines.get_mut(&id).unwrap().paused_until = self.now + time;
    }

    fn stall(&mut self, id: u64, stalled: bool) {
        self.machines.get_mut(&id).unwrap().stalled = stalled;
    }

    /// Restarts a member with other timeouts.
    fn restart_with(&mut self, id: u64, timing: Timing) {
        self.end(id, false);
        self.timings.insert(id, timing);
        self.after(0, SimEvent::Start(id));
        self.pass(2 * SECOND);
    }
}

/// The put is forwarded to the silent leader, which finds it in its socket when it resumes.
#[test]
fn silent_leader_is_replaced_within_800_ms() {
    for seed in 1..=8 {
        // In about one run of ten, five members need a second round of PreVotes, 500 ms later.
        let (members, limit) = if seed % 4 == 0 { (5, 1300 * MILLI) } else { (3, 800 * MILLI) };
        let mut world = World::settled_with(seed, members);
        world.pass(seed * 37 * MILLI);
        let leader = world.leader();
        let follower = world.followers()[seed as usize % 2];
        world.put(follower);
        world.pause(leader, 2 * SECOND);
        let took = world.put(follower);
        assert!(took < limit, "seed {seed}: writes paused for {took} µs");
        let revision = world.facts.history.current();
        let term = world.highest_term();
        world.pass(4 * SECOND);
        assert_eq!(
            (world.facts.history.current(), world.highest_term()),
            (revision, term),
            "seed {seed}"
        );
    }
}

#[test]
fn killed_leader_is_replaced_at_once() {
    for seed in 1..=4 {
        let mut world = World::settled_with(seed, if seed == 4 { 5 } else { 3 });
        let leader = world.leader();
        let follower = world.followers()[0];
        world.end(leader, false);
        let took = world.put(follower);
        assert!(took < 300 * MILLI, "seed {seed}: writes paused for {took} µs");
    }
}

/// The leader's messages and the news of its exit arrive on different connections, in either order.
#[test]
fn late_message_from_a_killed_leader_does_not_end_fast_failover() {
    for seed in 1..=4 {
        let mut world = World::settled_with(seed, 3);
        let leader = world.leader();
        let followers = world.followers();
        let term = Term(world.highest_term());
        let from = world.machines[&leader].member.unwrap();
        let to = world.machines[&followers[0]].member.unwrap();
        world.end(leader, false);
        while world.machines[&followers[0]]
            .running
            .as_ref()
            .unwrap()
            .server
            .raft()
            .unwrap()
            .leader()
            == Some(from)
        {
            world.pass(MILLI / 20);
        }
        world
            .deliver(Message {
                from,
                to,
                term,
                body: Body::Heartbeat { commit: Index(0), round: 0 },
            })
            .unwrap();
        let took = world.put(followers[1]);
        assert!(took < 1500 * MILLI, "seed {seed}: writes paused for {took} µs");
    }
}

/// The leader resumes at every stage of the election that replaces it.
#[test]
fn leader_that_resumes_during_the_election_leaves_no_long_gap() {
    for seed in 1..=12 {
        let mut world = World::calm(seed, 3, &[Timing::Default]);
        let leader = world.leader();
        let follower = world.followers()[0];
        world.put(follower);
        world.pause(leader, (596 + 2 * seed) * MILLI);
        let took = world.put(follower) + world.put(follower);
        assert!(took < 2 * SECOND, "seed {seed}: writes paused for {took} µs");
    }
}

/// The leader has stepped down, and its early election may have ended. For odd seeds, only it has
/// the last entry.
#[test]
fn returning_follower_completes_a_quorum_at_once() {
    for seed in 1..=8 {
        let mut world = World::settled_with(seed, 3);
        let leader = world.leader();
        let followers = world.followers();
        let term = Term(world.highest_term());
        followers.iter().for_each(|id| world.end(*id, true));
        if seed % 2 == 1 {
            world.request(0, leader, Operation::Put { key: "k1".into(), lease: 0 }).unwrap();
        }
        world.pass((10 + 3 * seed) * SECOND);
        world.after(0, SimEvent::Start(followers[0]));
        world.wait_until(SECOND, |world| world.running().len() == 2);
        // This heartbeat has waited in the transport's queue.
        let from = world.machines[&leader].member.unwrap();
        let to = world.machines[&followers[0]].member.unwrap();
        world
            .deliver(Message {
                from,
                to,
                term,
                body: Body::Heartbeat { commit: Index(0), round: 0 },
            })
            .unwrap();
        world.wait_until(450 * MILLI, |world| !world.leaders().is_empty());
        world.pass(SECOND);
        world.put(followers[0]);
    }
}

#[test]
fn second_board_after_a_power_cut_completes_a_quorum_at_once() {
    for (seed, (first, second)) in (1..).zip([(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)]) {
        let mut world = World::settled_with(seed, 3);
        world.put(first);
        (1..=3).for_each(|id| world.end(id, true));
        world.after(0, SimEvent::Start(first));
        world.pass(20 * SECOND);
        world.after(0, SimEvent::Start(second));
        world.wait_until(450 * MILLI, |world| !world.leaders().is_empty());
        world.put(second);
    }
}

/// The other follower could not forward its requests to that member.
#[test]
fn follower_that_cannot_be_dialled_leads_only_if_its_log_is_ahead() {
    for (seed, (position, is_ahead)) in (1..).zip([(0, false), (1, false), (0, true), (1, true)]) {
        let mut world = World::settled_with(seed, 3);
        let leader = world.leader();
        let hidden = world.followers()[position];
        let other = world.followers()[1 - position];
        world.block(&[(other, hidden)]);
        if is_ahead {
            world.cuts.insert((leader, other));
            world.put(leader);
        }
        world.end(leader, true);
        world.wait_until(800 * MILLI, |world| !world.leaders().is_empty());
        assert_eq!(world.leader(), if is_ahead { hidden } else { other }, "seed {seed}");
    }
}

#[test]
fn restarted_follower_disturbs_no_leader() {
    for seed in 1..=4 {
        let mut world = World::settled_with(seed, 3);
        let term = world.highest_term();
        for id in world.followers() {
            world.pass(seed * 110 * MILLI);
            world.restart_with(id, Timing::Default);
        }
        assert_eq!(world.highest_term(), term, "seed {seed}");
    }
}

#[test]
fn explicit_timeouts_are_kept() {
    let mut world = World::calm(1, 3, &[Timing::Short]);
    let leader = world.leader();
    let follower = world.followers()[0];
    world.put(follower);
    world.pause(leader, 10 * SECOND);
    assert!(world.put(follower) > 800 * MILLI);
}

#[test]
fn stalls_starvation_and_jitter_cause_no_election() {
    for seed in 1..=2 {
        let mut world = World::calm(seed, 3, &[Timing::Default]);
        let term = world.highest_term();
        world.plan.jitter = 200 * MILLI;
        for round in 0..15 {
            let stalled = 1 + round % 3;
            world.stall(stalled, true);
            world.request(0, stalled, Operation::Put { key: "k1".into(), lease: 0 }).unwrap();
            // Every member loses the CPU for up to 150 ms at a time, and one follower for much
            // longer.
            world.pause(world.followers()[0], 2 * SECOND);
            for _ in 0..10 {
                let id = world.rng.between(1, 4);
                let time = world.rng.below(150 * MILLI);
                if world.machines[&id].paused_until <= world.now {
                    world.pause(id, time);
                }
                world.pass(300 * MILLI);
            }
            world.stall(stalled, false);
            world.wait_until(10 * SECOND, |world| world.waiting[0].is_none());
        }
        assert_eq!(world.highest_term(), term, "seed {seed}");
    }
}

#[test]
fn one_election_suffices_when_each_sync_takes_two_seconds() {
    for seed in 1..=6 {
        let mut world = World::settled_with(seed, if seed % 3 == 0 { 5 } else { 3 });
        let leader = world.leader();
        let follower = world.followers()[0];
        let term = world.highest_term();
        world.plan.sync_time = 2 * SECOND;
        world.pause(leader, 60 * SECOND);
        world.wait_until(6 * SECOND, |world| world.leaders().len() == 2);
        world.put(follower);
        assert_eq!(world.highest_term(), term + 1, "seed {seed}");
    }
}

#[test]
fn first_election_completes_when_each_sync_takes_two_seconds() {
    for seed in 1..=4 {
        let mut world = World::idle(seed, 3, &[Timing::Default]);
        world.plan.sync_time = 2 * SECOND;
        world.wait_until(60 * SECOND, |world| !world.leaders().is_empty());
    }
}

/// Its network thread responds to probes throughout.
#[test]
fn leader_with_a_blocked_event_loop_has_the_election_timeout() {
    let mut world = World::calm(1, 3, &[Timing::Default]);
    let leader = world.leader();
    let term = world.highest_term();
    world.blocked_loop = Some(leader);
    world.pass(4 * SECOND);
    assert_eq!(world.highest_term(), term);
    world.wait_until(8 * SECOND, |world| world.leaders().len() == 2);
}

#[test]
fn follower_without_fast_failover_only_delays_the_election() {
    let mut world = World::calm(1, 3, &[Timing::Default]);
    let leader = world.leader();
    let followers = world.followers();
    world.restart_with(followers[0], Timing::Explicit);
    world.pass(15 * SECOND);
    world.pause(leader, 60 * SECOND);
    assert!(world.put(followers[1]) < 7 * SECOND);
}

/// The partitioned leader notices nothing for five seconds, and its successor extends leases by
/// two. The lease checker fails the run if a renewal is acknowledged and not honoured.
#[test]
fn deposed_leader_with_longer_timeouts_renews_no_lease() {
    let mut world = World::calm(1, 3, &[Timing::Default]);
    let leader = world.leader();
    world.followers().into_iter().for_each(|id| world.restart_with(id, Timing::Short));
    world.call(leader, Operation::Grant { id: 7, ttl: 2 });
    world.call(leader, Operation::Put { key: "l0".into(), lease: 7 });
    let revision = world.facts.history.current();
    world.cut_off(leader);
    for _ in 0..30 {
        if world.waiting[0].is_none() {
            world.request(0, leader, Operation::Renew { id: 7 }).unwrap();
        }
        world.pass(300 * MILLI);
    }
    assert_eq!(world.facts.history.current(), revision + 1, "the lease has expired");
}

#[test]
fn renewals_wait_for_neither_a_stalled_disk_nor_a_silent_leader() {
    let mut world = World::calm(1, 3, &[Timing::Default]);
    let leader = world.leader();
    let follower = world.followers()[0];
    world.call(leader, Operation::Grant { id: 7, ttl: 8 });
    world.stall(leader, true);
    world.request(0, leader, Operation::Put { key: "k1".into(), lease: 0 }).unwrap();
    world.pass(SECOND);
    assert!(world.call(follower, Operation::Renew { id: 7 }) < 100 * MILLI);
    world.pause(leader, 60 * SECOND);
    assert!(world.call(follower, Operation::Renew { id: 7 }) < 800 * MILLI);
}

/// The history's checks fail the run if a write is lost or a read is stale.
#[test]
fn member_with_a_stalled_disk_serves_and_a_power_cut_loses_nothing() {
    for stalled in 1..=3 {
        let mut world = World::calm(1, 3, &[Timing::Default]);
        let term = world.highest_term();
        // As on the transport's lane for entries. After a rejected append, the leader waits for a
        // sync of the follower.
        world.keeps_order = true;
        world.stall(stalled, true);
        for _ in 0..120 {
            assert!(world.put(stalled) < 100 * MILLI, "member {stalled}");
            world.pass(200 * MILLI);
        }
        assert_eq!(world.highest_term(), term);
        (1..=3).for_each(|id| world.end(id, true));
        world.heal_all();
        world.wait_until(30 * SECOND, |world| !world.leaders().is_empty());
        world.put(stalled);
    }
}

#[test]
fn no_write_is_acknowledged_while_two_of_three_disks_stall() {
    for healthy in 1..=3 {
        let mut world = World::calm(1, 3, &[Timing::Default]);
        (1..=3).for_each(|id| world.stall(id, id != healthy));
        let before = world.facts.history.current();
        world.request(0, healthy, Operation::Put { key: "k1".into(), lease: 0 }).unwrap();
        world.pass(3 * SECOND);
        assert!(world.waiting[0].is_some() && world.facts.history.current() == before);
    }
}

#[test]
fn impossible_snapshot_announcements_change_nothing() {
    let mut world = World::calm(1, 3, &[Timing::Default]);
    let follower = world.followers()[0];
    let from = world.machines[&world.leader()].member.unwrap();
    let server = &world.machines[&follower].running.as_ref().unwrap().server;
    let raft = server.raft().unwrap();
    let announce = |index| {
        let body = Body::Snapshot {
            last: LogId { term: raft.term(), index: Index(index) },
            conf: raft.conf().clone(),
        };
        Message { from, to: raft.id(), term: raft.term(), body }
    };
    let refusal = server.handle().receive_snapshot(&announce(u64::MAX)).err().unwrap();
    assert_eq!(refusal.to_string(), "the snapshot ends at an impossible entry");
    server.handle().receive(announce(1000));
    world.put(follower);
}
