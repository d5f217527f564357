//! Clusters of real processes, with the network between them in our hands: what clients are told while members die, sleep, are cut off,
//! come, go and are replaced has to be one history, as of a single server that never failed. [`linearizable`](crate::durability::linearizability)
//! judges it.
//!
//! `BRAMBLE_BIN=tests/oracle/bin/etcd` proves the tests themselves against three real etcds. `make chaos SEED=1 N=20` plays rounds of
//! random troubles. A seed replays what is asked and what goes wrong, not when.
//!
//! ```text
//! members.rs    the processes            net.rs        the ways between them
//! trouble.rs    what goes wrong          directory.rs  whom clients can ask
//! load.rs       clients and watches beside it      stories.rs    single answers, without load
//! ```

mod chaos;
mod load;
mod stories;
mod trouble;
mod upgrade;

use bramble::pb::etcdserverpb::{MemberListRequest, RangeRequest};

use crate::support::cluster::members::{self, Address, Cluster};
use crate::support::random::Random;
use crate::support::requests::{key, put};
use crate::support::under_test;
use load::{Crowd, under_load};
use trouble::Trouble::{self, CutOff, Deaf, Full, Jump, Kill, KillAll, Mute, Pause, Replace, Restart, Stall};
use trouble::Whom::{Follower, Leader};

const CROWD: Crowd = Crowd { clients: 8, watchers: 4 };
/// Operations between two troubles, and during one.
const OPERATIONS: u64 = 400;

/// A disk that is soon full.
const DISK_BYTES: u64 = 96 << 20;

/// Plays these troubles, each at a cluster that is well.
fn prove(name: &str, troubles: &[Trouble]) {
    prove_at(name, Cluster::start(3), troubles);
}

fn prove_at(name: &str, mut cluster: Cluster, troubles: &[Trouble]) {
    let record = under_load(&mut cluster, CROWD, Random::from_seed(1), |cluster, load, random| {
        for trouble in troubles {
            load.wait_for(OPERATIONS);
            println!("{name}: {trouble:?}: {}", trouble::describe(cluster));
            trouble.begin(cluster, random);
            load.wait_for(OPERATIONS);
            load.settle(cluster);
        }
    });
    record.prove(&format!("cluster-{name}"));
}

#[test]
fn each_member_takes_writes_and_reads_what_others_wrote() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    for member in 0..3 {
        let text = format!("by {}", members::name(member));
        cluster.insist(member, &put("a", &text));
        for reader in 0..3 {
            let reply = cluster.insist(reader, &key("a"));
            assert_eq!(reply.kvs[0].value, text.as_bytes(), "at {}", members::name(reader));
        }
    }
    let lists: Vec<_> = (0..3).map(|member| cluster.insist(member, &MemberListRequest { linearizable: true }).members).collect();
    assert!(lists[0].len() == 3 && lists.windows(2).all(|two| two[0] == two[1]), "{lists:?}");
    assert!(lists[0].iter().all(|member| !member.name.is_empty() && !member.client_ur_ls.is_empty()), "{lists:?}");
    cluster.agree();
    let local = cluster.insist(leader, &RangeRequest { serializable: true, ..key("a") });
    assert_eq!(local.count, 1);
}

#[test]
fn a_leader_that_dies_or_sleeps_is_replaced_and_comes_back() {
    prove("leaders", &[Kill(Leader), Pause(Leader), Restart(Leader), Kill(Follower)]);
}

#[test]
fn a_leader_that_is_cut_off_acknowledges_nothing_that_is_lost() {
    prove("partitions", &[CutOff(Leader), Mute(Leader), Deaf(Leader), CutOff(Follower)]);
}

#[test]
fn boards_are_replaced_while_clients_write() {
    prove("replacements", &[Replace(Follower, true), Replace(Leader, false)]);
}

#[test]
fn full_and_slow_disks_and_calendars_that_jump_undo_nothing() {
    let addresses = [(); 3].map(|()| Address { disk: Some(DISK_BYTES), jumps: true, ..Address::free() });
    let troubles = [Full(Leader), Stall(Leader), Jump(Leader), Full(Follower), Jump(Follower)];
    prove_at("surroundings", Cluster::at(&addresses, under_test(), &[]), &troubles);
}

#[test]
fn the_power_may_fail_everywhere_at_once() {
    prove("power", &[KillAll, KillAll, KillAll]);
}
