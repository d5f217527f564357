//! Compatibility with etcd's start scripts and installers: log lines, the five-second health
//! interval before a member is added, and a data directory that stays empty after a reset.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use bramble::pb::etcdserverpb::MemberAddRequest;

use crate::support::cluster::members::{Address, Cluster, until_slowly};
use crate::support::requests::put;
use crate::support::server::free_port;
use crate::support::{Server, under_test};

const ESTABLISHED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";

fn until_logged(server: &Server, text: &str) {
    until_slowly(text, || server.log().contains(text).then_some(()));
}

fn entries(dir: &Path) -> Vec<String> {
    fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

/// The sleep is the script's. A slow machine only makes it longer, and the election timeout
/// outlasts its stalls.
#[test]
fn next_member_can_be_added_five_seconds_after_the_ready_line() {
    let mut cluster =
        Cluster::of(under_test(), 1, &["--heartbeat-interval=400", "--election-timeout=20000"]);
    let log = cluster.server(0).log_once_ready();
    assert!(
        log.contains("serving client traffic insecurely; this is strongly discouraged!")
            && !log.contains(ESTABLISHED)
    );
    let new = cluster.prepare(Address::free());
    cluster.join(new, false);
    cluster.server(new).log_once_ready();
    thread::sleep(Duration::from_secs(5));
    let add = MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
        is_learner: true,
    };
    assert_eq!(cluster.server(new).client().call(&add).members.len(), 3);
    until_logged(cluster.server(new), ESTABLISHED);
}

#[test]
fn removed_members_say_so_and_leave_an_emptied_directory_empty() {
    let mut cluster = Cluster::of(under_test(), 3, &["--strict-reconfig-check=false"]);
    cluster.call_with_retry(0, &put("key", "value"));
    cluster.kill(2);
    cluster.remove(2);
    // Both remaining members have applied the removal after this.
    cluster.call_with_retry(1, &put("key", "value"));
    let logged = cluster.server(2).log().len();
    cluster.spawn(2);
    cluster.wait_exited(2);
    let log = &cluster.server(2).log()[logged..];
    assert!(log.contains(REMOVED) && !log.contains(ESTABLISHED), "{log}");

    // As `kubeadm reset` does. A rename cannot race with the member's writes.
    cluster.move_leader(0);
    cluster.remove(1);
    let dir = cluster.server(1).data_dir().to_owned();
    fs::rename(dir.join("member"), dir.with_extension("old")).unwrap();
    cluster.wait_exited(1);
    assert_eq!(entries(&dir), [""; 0]);
}

#[test]
fn shutdown_creates_no_file_in_emptied_directories() {
    let mut server = Server::start();
    server.client().call(&put("key", "value"));
    server.log_once_ready();
    let member = server.data_dir().join("member");
    fs::rename(&member, server.data_dir().with_extension("old")).unwrap();
    for name in ["snap", "wal"] {
        fs::create_dir_all(member.join(name)).unwrap();
    }
    server.terminate();
    assert_eq!(
        [".", "snap", "wal"].map(|name| entries(&member.join(name)).len()),
        [2, 0, 0],
        "{}",
        server.log()
    );
}

#[test]
fn shutdown_leaves_the_files_of_a_successor_alone() {
    let mut old = Server::start();
    old.client().call(&put("key", "value"));
    old.log_once_ready();
    fs::rename(old.data_dir().join("member"), old.data_dir().with_extension("old")).unwrap();
    let mut new = Server::builder().data_dir(old.data_dir().to_owned()).start();
    new.kill();
    let read = || {
        ["boot", "repair.json", "snap/db.head"]
            .map(|name| fs::read(new.data_dir().join("member").join(name)).ok())
    };
    let before = read();
    old.terminate();
    assert!(read() == before);
}

#[test]
fn misdirected_peers_cause_etcds_lines() {
    let cluster =
        Cluster::of(under_test(), 2, &["--strict-reconfig-check=false", "--max-learners=2"]);
    let other = Server::start();
    // Another spelling of the address of member 1, which is then dialed under a wrong id.
    let alias = format!("http://localhost:{}", cluster.server(1).ports().peer);
    for url in [alias, format!("http://127.0.0.1:{}", other.ports().peer)] {
        let add = MemberAddRequest { peer_ur_ls: vec![url], is_learner: true };
        // An attempt may take effect without a response.
        let is_added = || {
            cluster
                .try_call(0, &add)
                .err()
                .is_none_or(|status| status.message.contains("already exists"))
        };
        until_slowly("the learner to be added", || is_added().then_some(()));
    }
    until_logged(cluster.server(0), r#""error":"cluster ID mismatch""#);
    until_logged(cluster.server(1), "ignored streaming request; ID mismatch");
}
