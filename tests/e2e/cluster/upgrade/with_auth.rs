//! A rolling upgrade with auth on. The clients of [`super::under_load`] carry no token, so this
//! test has its own writers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use bramble::pb::authpb::permission::Type;
use bramble::pb::etcdserverpb::{
    AuthStatusRequest, HashKvRequest, MoveLeaderRequest, StatusRequest,
};

use super::{OPERATIONS, SHORT_LOG, Step, released};
use crate::support::cluster::directory::Directory;
use crate::support::cluster::members::{Cluster, until_slowly};
use crate::support::cluster::net::Id;
use crate::support::random::Random;
use crate::support::requests::{
    Revision as _, add_user_with_prefix, authenticate, enable_auth, key, prefix, put,
};
use crate::support::wait::until;
use crate::support::{Client, Code, Status};

const WRITERS: u64 = 4;
/// The writers' user and password. Its role covers the prefix `app/`.
const USER: &str = "app";

/// The state that the writers share.
#[derive(Default)]
struct Writers {
    attempts: AtomicU64,
    acknowledged: AtomicU64,
    is_over: AtomicBool,
}

impl Writers {
    /// Puts new keys through random members until the test is over. Returns each acknowledged key
    /// with its revision.
    fn run(&self, writer: u64, directory: &Directory) -> Vec<(String, i64)> {
        let mut random = Random::from_seed(writer);
        let mut written = Vec::new();
        while !self.is_over.load(Ordering::Relaxed) {
            let Some(connection) = directory.connect(&mut random, None) else { continue };
            if let Err(status) = self.session(writer, &connection.client, &mut written) {
                assert!(
                    status.code != Code::PermissionDenied
                        && !status.message.contains("authentication failed"),
                    "{status:?}"
                );
                thread::sleep(Duration::from_millis(10));
            }
        }
        written
    }

    /// Logs in, checks that this member has the writer's last write, and writes more.
    fn session(
        &self,
        writer: u64,
        anonymous: &Client,
        written: &mut Vec<(String, i64)>,
    ) -> Result<(), Status> {
        let client =
            anonymous.with_token(Some(&anonymous.try_call(&authenticate(USER, USER))?.token));
        if let Some((last, _)) = written.last() {
            assert_eq!(client.try_call(&key(last))?.count, 1, "a stale read of {last}");
        }
        for _ in 0..50 {
            // A put that failed may still be applied later, so each attempt has its own key.
            let name = format!("{USER}/{writer}/{}", self.attempts.fetch_add(1, Ordering::Relaxed));
            let revision = client.try_call(&put(&name, &name))?.revision();
            written.push((name, revision));
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits for this many more writes. Only a stall times out, so a slow machine passes.
    fn wait_for(&self, writes: u64) {
        let start = self.acknowledged.load(Ordering::Relaxed);
        for seen in start..start + writes {
            until("the writers to make progress", || {
                (self.acknowledged.load(Ordering::Relaxed) > seen).then_some(())
            });
        }
    }
}

/// Ends the writers when dropped, so that a failed assertion does not hang the test.
struct StopOnDrop<'a>(&'a Writers);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

/// Logs in at a member, and retries during an election.
fn login(cluster: &Cluster, member: Id, user: &str) -> Client {
    let token = cluster.call_with_retry(member, &authenticate(user, user)).token;
    cluster.server(member).client().with_token(Some(&token))
}

/// Like [`Cluster::move_leader`], as root.
fn move_leader(cluster: &Cluster, to: Id) {
    let target_id = cluster.id(to);
    until_slowly("the leadership transfer", || {
        let leader_id = login(cluster, to, "root").try_call(&StatusRequest {}).ok()?.leader;
        let leader = (0..cluster.size()).find(|member| cluster.id(*member) == leader_id)?;
        (leader == to
            || login(cluster, leader, "root").try_call(&MoveLeaderRequest { target_id }).is_ok())
        .then_some(())
    });
}

fn assert_permissions_apply(cluster: &Cluster, member: Id, user: &str) {
    assert_eq!(
        cluster.server(member).client().fail(&key("secret")).message,
        "etcdserver: user name is empty"
    );
    let client = login(cluster, member, user);
    client.call(&key(format!("{user}/k")));
    assert_eq!(client.fail(&key("secret")).code, Code::PermissionDenied);
}

fn upgrade(cluster: &mut Cluster, writers: &Writers) {
    for (number, step) in Step::all().into_iter().enumerate() {
        let Step { member, leader, .. } = step;
        // The member learns of this user only from the snapshot.
        let user = format!("user{number}");
        move_leader(cluster, leader);
        step.run(cluster, |cluster| {
            add_user_with_prefix(
                &login(cluster, leader, "root"),
                &user,
                Type::Read,
                &format!("{user}/"),
            );
            writers.wait_for(10 * OPERATIONS);
            cluster.spawn(member);
            cluster.wait_ready();
        });
        assert_permissions_apply(cluster, member, &user);
        writers.wait_for(OPERATIONS);
    }
}

/// Asserts that every member has every acknowledged write, and that the members agree on the keys
/// and the auth revision.
fn assert_nothing_is_lost(cluster: &Cluster, written: &[(String, i64)]) {
    let revision = written.iter().map(|(_, revision)| *revision).max().unwrap();
    let states = [0, 1, 2].map(|member| {
        let root = login(cluster, member, "root");
        let kvs = root.call(&prefix(format!("{USER}/"))).kvs;
        for (name, revision) in written {
            let found =
                kvs.binary_search_by(|kv| kv.key[..].cmp(name.as_bytes())).ok().map(|at| &kvs[at]);
            assert_eq!(
                found.map(|kv| (&kv.value[..], kv.mod_revision)),
                Some((name.as_bytes(), *revision)),
                "{name} on {member}"
            );
        }
        (
            root.call(&HashKvRequest { revision }).hash,
            root.call(&AuthStatusRequest {}).auth_revision,
        )
    });
    assert_eq!(states, [states[0]; 3]);
}

#[test]
#[ignore = "needs the last release's binary: make test-upgrade"]
fn members_upgrade_one_at_a_time() {
    let mut cluster = Cluster::of(released(), 3, &[SHORT_LOG, "--bcrypt-cost=4"]);
    let root = enable_auth(&cluster.server(cluster.leader()).client());
    add_user_with_prefix(&root, USER, Type::Readwrite, &format!("{USER}/"));
    let writers = &Writers::default();
    let directory = &*cluster.directory.clone();
    let written: Vec<_> = thread::scope(|scope| {
        let stop = StopOnDrop(writers);
        let threads: Vec<_> = (0..WRITERS)
            .map(|writer| scope.spawn(move || writers.run(writer, directory)))
            .collect();
        upgrade(&mut cluster, writers);
        drop(stop);
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert_nothing_is_lost(&cluster, &written);
    println!("{} acknowledged writes", written.len());
}
