//! How it ends, and how it starts again.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::thread;

use bramble::pb::etcdserverpb::{
    DefragmentRequest, MemberAddRequest, MemberListRequest, MemberUpdateRequest, RangeRequest, RangeStreamResponse,
};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};

use crate::support::grpc::Stream;
use crate::support::requests::{RANGE_STREAM, Watch, everything, prefix, put, watch_prefix};
use crate::support::wait::until;
use crate::support::{Client, Code, Server, under_test};

/// Puts until the server is gone: how many were acknowledged.
fn put_until_the_end(client: &Client, writer: usize) -> usize {
    (0..).take_while(|n| client.try_call(&put(format!("{writer}/{n}"), "v")).is_ok()).count()
}

#[test]
fn a_signal_under_load_ends_streams_loses_nothing_and_is_what_it_ends_by() {
    const WRITERS: usize = 4;
    for signal in [Signal::TERM, Signal::INT] {
        let mut server = Server::start();
        let watcher = server.client();
        let mut watched = Watch::open(&watcher);
        watched.create(watch_prefix(""));
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let client = server.client();
                thread::spawn(move || put_until_the_end(&client, writer))
            })
            .collect();
        for _ in 0..20 {
            watched.events();
        }
        assert_eq!(server.end_by(signal).signal(), Some(signal.as_raw()), "whoever waits sees that it obeyed");
        let acknowledged: usize = writers.into_iter().map(|writer| writer.join().unwrap()).sum();
        let end = loop {
            if let Err(status) = watched.stream.try_recv() {
                break status;
            }
        };
        assert_eq!(end.code, Code::Unavailable, "{end:?}");
        server.restart();
        let held = server.client().call(&everything()).count as usize;
        // Of each writer's last put nobody was told.
        assert!((acknowledged..=acknowledged + WRITERS).contains(&held), "{acknowledged} acknowledged, {held} held");
    }
}

/// This is how the API server lists.
#[test]
fn a_list_that_is_under_way_is_sent_to_its_end() {
    let mut server = Server::start();
    let client = server.client();
    for n in 0..32 {
        client.call(&put(format!("large/{n:02}"), vec![b'x'; 1 << 18]));
    }
    let mut list: Stream<RangeRequest, RangeStreamResponse> = client.open(RANGE_STREAM, &[]);
    list.send(&prefix("large/"));
    list.close_send();
    let mut rows = list.recv().range_response.unwrap().kvs.len();
    rustix::process::kill_process(Pid::from_raw(server.pid() as i32).unwrap(), Signal::TERM).unwrap();
    until("it begins to end", || server.log().contains("shutting down").then_some(()));
    while let Ok(chunk) = list.try_recv() {
        rows += chunk.range_response.unwrap().kvs.len();
    }
    assert_eq!(rows, 32);
    until("it has ended", || server.has_ended().then_some(()));
}

/// In a container nobody dies of a signal that has no handler, so it has to leave by itself.
#[test]
fn as_a_containers_first_process_it_returns_zero() {
    let dir = tempfile::tempdir().unwrap();
    let unshare = ["--user", "--map-root-user", "--pid", "--fork"];
    let allowed = Command::new("unshare").args(unshare).arg("true").stderr(Stdio::null()).status();
    if !allowed.is_ok_and(|status| status.success()) {
        crate::support::skipped("this machine gives no namespaces to its users");
        return;
    }
    let log = dir.path().join("log");
    let socket = dir.path().join("sock");
    // The shell outside the namespace learns the first process's outer id from its parent's children.
    let mut child = Command::new("unshare")
        .args(unshare)
        .arg(under_test())
        .arg(format!("--data-dir={}", dir.path().join("data").display()))
        .arg(format!("--listen-client-urls=unix://{}", socket.display()))
        .arg("--advertise-client-urls=http://127.0.0.1:2379")
        .arg("--listen-peer-urls=http://127.0.0.1:0")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log).unwrap())
        .spawn()
        .unwrap();
    let read = || std::fs::read_to_string(&log).unwrap();
    until("the server to be ready", || read().contains("ready to serve client requests").then_some(()));
    let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", child.id())).unwrap();
    let first = rustix::process::Pid::from_raw(children.trim().parse().unwrap()).unwrap();
    rustix::process::kill_process(first, Signal::TERM).unwrap();
    let status = until("the server to end", || child.try_wait().unwrap());
    assert_eq!(status.code(), Some(0), "{}", read());
}

#[test]
fn flags_of_another_cluster_do_not_touch_what_is_there() {
    let mut server = Server::start();
    let before = server.client().call(&put("a", "1")).header.unwrap();
    server.terminate();
    for flag in ["--initial-cluster-token=other", "--initial-cluster-state=existing", "--initial-cluster=x=http://10.0.0.1:2380"]
    {
        server.add_flag(flag);
    }
    server.restart();
    let after = server.client().call(&everything());
    let header = after.header.unwrap();
    assert_eq!((header.cluster_id, header.member_id, after.count), (before.cluster_id, before.member_id, 1));
}

#[test]
fn a_defragmentation_that_cannot_make_its_copy_ends_nothing() {
    let server = Server::start();
    let client = server.client();
    client.call(&put("k", "v"));
    client.call(&DefragmentRequest {});
    let pid = Pid::from_raw(server.pid() as i32);
    let no_files = Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) };
    let before = prlimit(pid, Resource::Nofile, no_files).unwrap();
    assert_eq!(client.fail(&DefragmentRequest {}).code, Code::Unknown);
    assert!(server.log().contains("stays in use"));
    prlimit(pid, Resource::Nofile, before).unwrap();
    client.call(&DefragmentRequest {});
    assert_eq!(client.call(&everything()).count, 1);
}

#[test]
fn signals_that_mean_nothing_to_etcd_end_nothing() {
    let mut server = Server::start();
    for signal in [Signal::USR1, Signal::USR2] {
        kill_process(Pid::from_raw(server.pid() as i32).unwrap(), signal).unwrap();
    }
    server.client().call(&put("k", "v"));
    assert_eq!(server.terminate().signal(), Some(libc::SIGTERM));
}

#[test]
fn a_limit_on_the_size_of_files_is_told_of() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", r#"ulimit -f 256 && exec "$@""#, "sh"]).arg(under_test()).arg("--data-dir").arg(dir.path());
    command.args(["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.2:0"]);
    let output = command.arg("--advertise-client-urls=http://127.0.0.1:1").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{}: {said}", output.status);
    assert!(said.contains("File too large") && said.contains("member/"), "{said}");
}

/// Both changes are in the log only, and the second is right only after the first.
#[test]
fn going_on_alone_leaves_a_member_behind_that_took_over_a_url() {
    let mut server = Server::start();
    let client = server.client();
    let own = client.call(&MemberListRequest::default()).members.remove(0);
    client.call(&MemberUpdateRequest { id: own.id, peer_ur_ls: vec!["http://127.0.0.1:1".into()] });
    client.call(&MemberAddRequest { peer_ur_ls: own.peer_ur_ls, is_learner: true });
    server.kill();
    server.add_flag("--force-new-cluster");
    server.restart();
    assert_eq!(server.client().call(&MemberListRequest { linearizable: true }).members.len(), 1);
}
