//! The server starts on the data directory of etcd.

mod cluster;
mod forged;
mod interrupted;
mod load;
mod single;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bramble::pb::etcdserverpb::MemberListRequest;

use crate::support::command::run;
use crate::support::dataset::populate;
use crate::support::wait::until;
use crate::support::{Client, Server, oracle, under_test};

/// The releases before the current one, as their binaries are named.
const OLDER_ETCDS: [&str; 3] = ["etcd34", "etcd35", "etcd36"];

/// Makes etcd commit to its database only when it has to, which leaves a long tail in the WAL.
const RARE_COMMITS: [&str; 2] = ["--backend-batch-interval=1h", "--backend-batch-limit=1000000"];

/// How etcd is stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Terminate,
    /// SIGKILL while clients write.
    Kill,
}

/// Starts `etcd` with `flags` and writes the standard data set.
fn populated(etcd: &str, flags: &[&str]) -> Server {
    let server = flags
        .iter()
        .fold(Server::builder().binary(oracle(etcd)), |builder, flag| builder.flag(*flag))
        .start();
    populate(&server.client());
    server
}

/// Starts Bramble with the flags and the directory of a stopped etcd.
#[track_caller]
fn switch(server: &mut Server) {
    server.set_binary(under_test());
    server.restart();
}

/// Asserts that Bramble exits at startup, names `cause`, and changes no file of the directory.
#[track_caller]
fn assert_refused(server: &mut Server, cause: &str) {
    let before = fingerprint(server.data_dir());
    server.set_binary(under_test());
    assert_exits(server, cause);
    assert_eq!(fingerprint(server.data_dir()), before, "{cause}");
}

#[track_caller]
fn assert_exits(server: &mut Server, cause: &str) {
    let logged = server.log().len();
    server.spawn();
    until("the server to exit", || server.has_exited().then_some(()));
    server.kill();
    assert!(server.log()[logged..].contains(cause), "{cause}");
}

/// The length and modification time of each file below `path`.
fn fingerprint(path: &Path) -> BTreeMap<PathBuf, (u64, std::time::SystemTime)> {
    let metadata = fs::metadata(path).unwrap();
    if metadata.is_file() {
        return [(path.to_owned(), (metadata.len(), metadata.modified().unwrap()))].into();
    }
    fs::read_dir(path).unwrap().flat_map(|entry| fingerprint(&entry.unwrap().path())).collect()
}

/// Replaces `to` with a copy of `from`. The preallocated space of etcd's WAL is not written.
fn copy_dir(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    run(Path::new("cp"), &["-a", "--sparse=always", from.to_str().unwrap(), to.to_str().unwrap()])
        .success();
}

/// The ids of the cluster and the member, and each member's id, peer URLs and role.
fn identity(client: &Client) -> String {
    let list = client.call(&MemberListRequest { linearizable: true });
    let header = list.header.unwrap();
    let mut members: Vec<_> = list
        .members
        .into_iter()
        .map(|member| (member.id, member.peer_ur_ls, member.is_learner))
        .collect();
    members.sort();
    format!("{:x} {:x} {members:?}", header.cluster_id, header.member_id)
}
