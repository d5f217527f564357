//! Signals, shutdown and restart.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::thread;

use bramble::pb::etcdserverpb::{
    DefragmentRequest, MemberAddRequest, MemberListRequest, MemberUpdateRequest, RangeRequest,
    RangeStreamResponse,
};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};

use crate::support::grpc::Stream;
use crate::support::requests::{RANGE_STREAM, Watch, everything, prefix, put, watch_prefix};
use crate::support::wait::until;
use crate::support::{Client, Code, Server, under_test};

/// Puts keys until the server is gone. Returns the number of acknowledged puts.
fn put_until_shutdown(client: &Client, writer: usize) -> usize {
    (0..).take_while(|n| client.try_call(&put(format!("{writer}/{n}"), "v")).is_ok()).count()
}

#[test]
fn signal_under_load_shuts_down_cleanly() {
    const WRITERS: usize = 4;
    for signal in [Signal::TERM, Signal::INT] {
        let mut server = Server::start();
        let watcher = server.client();
        let mut watched = Watch::open(&watcher);
        watched.create(watch_prefix(""));
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let client = server.client();
                thread::spawn(move || put_until_shutdown(&client, writer))
            })
            .collect();
        for _ in 0..20 {
            watched.events();
        }
        assert_eq!(
            server.stop_with(signal).signal(),
            Some(signal.as_raw()),
            "the exit status must show the signal"
        );
        let acknowledged: usize = writers.into_iter().map(|writer| writer.join().unwrap()).sum();
        let end = loop {
            if let Err(status) = watched.stream.try_recv() {
                break status;
            }
        };
        assert_eq!(end.code, Code::Unavailable, "{end:?}");
        server.restart();
        let held = server.client().call(&everything()).count as usize;
        // Each writer's last put may have been applied without being acknowledged.
        assert!(
            (acknowledged..=acknowledged + WRITERS).contains(&held),
            "{acknowledged} acknowledged, {held} held"
        );
    }
}

/// kube-apiserver lists objects with such a range stream.
#[test]
fn shutdown_completes_a_range_stream() {
    let mut server = Server::start();
    let client = server.client();
    for n in 0..32 {
        client.call(&put(format!("large/{n:02}"), vec![b'x'; 1 << 18]));
    }
    let mut list: Stream<RangeRequest, RangeStreamResponse> = client.open(RANGE_STREAM, &[]);
    list.send(&prefix("large/"));
    list.close_send();
    let mut rows = list.recv().range_response.unwrap().kvs.len();
    rustix::process::kill_process(Pid::from_raw(server.pid() as i32).unwrap(), Signal::TERM)
        .unwrap();
    until("shutdown to begin", || server.log().contains("shutting down").then_some(()));
    while let Ok(chunk) = list.try_recv() {
        rows += chunk.range_response.unwrap().kvs.len();
    }
    assert_eq!(rows, 32);
    until("the server to exit", || server.has_exited().then_some(()));
}

/// PID 1 is not terminated by a signal's default action, so the server must exit by itself.
#[test]
fn system_exits_with_zero_as_pid_1() {
    let dir = tempfile::tempdir().unwrap();
    let unshare = ["--user", "--map-root-user", "--pid", "--fork"];
    let allowed = Command::new("unshare").args(unshare).arg("true").stderr(Stdio::null()).status();
    if !allowed.is_ok_and(|status| status.success()) {
        crate::support::skipped("user and PID namespaces are not available");
        return;
    }
    let log = dir.path().join("log");
    let socket = dir.path().join("sock");
    // The server's pid outside the namespace is read from the children of `unshare`.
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
    until("the server to be ready", || {
        read().contains("ready to serve client requests").then_some(())
    });
    let children =
        std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", child.id())).unwrap();
    let first = rustix::process::Pid::from_raw(children.trim().parse().unwrap()).unwrap();
    rustix::process::kill_process(first, Signal::TERM).unwrap();
    let status = until("the server to end", || child.try_wait().unwrap());
    assert_eq!(status.code(), Some(0), "{}", read());
}

#[test]
fn bootstrap_flags_are_ignored_with_existing_data() {
    let mut server = Server::start();
    let before = server.client().call(&put("a", "1")).header.unwrap();
    server.terminate();
    for flag in [
        "--initial-cluster-token=other",
        "--initial-cluster-state=existing",
        "--initial-cluster=x=http://10.0.0.1:2380",
    ] {
        server.add_flag(flag);
    }
    server.restart();
    let after = server.client().call(&everything());
    let header = after.header.unwrap();
    assert_eq!(
        (header.cluster_id, header.member_id, after.count),
        (before.cluster_id, before.member_id, 1)
    );
}

#[test]
fn failed_defragmentation_is_not_fatal() {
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
fn sigusr1_and_sigusr2_are_ignored() {
    let mut server = Server::start();
    for signal in [Signal::USR1, Signal::USR2] {
        kill_process(Pid::from_raw(server.pid() as i32).unwrap(), signal).unwrap();
    }
    server.client().call(&put("k", "v"));
    assert_eq!(server.terminate().signal(), Some(libc::SIGTERM));
}

#[test]
fn file_size_limit_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new("sh");
    command
        .args(["-c", r#"ulimit -f 256 && exec "$@""#, "sh"])
        .arg(under_test())
        .arg("--data-dir")
        .arg(dir.path());
    command
        .args(["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.2:0"]);
    let output = command.arg("--advertise-client-urls=http://127.0.0.1:1").output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{}: {stderr}", output.status);
    assert!(stderr.contains("file too large") && stderr.contains("member/"), "{stderr}");
}

/// Both membership changes are only in the WAL, and the second is valid only after the first.
#[test]
fn force_new_cluster_removes_member_with_reused_url() {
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
