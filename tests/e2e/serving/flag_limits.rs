//! Runs a server with every numeric and duration flag at the limits of its type. The fuzzer covers
//! only the parsing of such values.

use std::os::unix::process::ExitStatusExt;
use std::panic::catch_unwind;

use bramble::pb::etcdserverpb::{
    CompactionRequest, DefragmentRequest, StatusRequest, WatchCreateRequest,
};
use rustix::process::Signal;

use crate::support::Server;
use crate::support::http::get;
use crate::support::requests::{IntoOp, Watch, compact, everything, grant, put, then, watch};
use crate::support::server::free_port;
use crate::support::wait::until;

const NUMBERS: [&str; 6] =
    ["-1", "0", "1", "4294967295", "9223372036854775807", "18446744073709551615"];
const DURATIONS: [&str; 4] = ["-1s", "0s", "1ns", "2562047h"];

/// Names and defaults of the flags that have an effect, parsed from `--help`.
fn flags(help: &str) -> impl Iterator<Item = (&str, &str)> {
    let entries =
        help.split("\n  --").skip(1).filter(|entry| !entry.contains("Accepted without effect"));
    entries.filter_map(|entry| entry.lines().next()?.strip_suffix('\'')?.split_once(" '"))
}

#[test]
fn extreme_flag_values_are_rejected_or_work() {
    let mut cases = vec![
        "--auto-compaction-retention=1ns".to_owned(),
        "--auto-compaction-retention=2562047h".to_owned(),
    ];
    for (name, default) in
        flags(&bramble::config::help()).filter(|(_, default)| default.starts_with(char::is_numeric))
    {
        let values: &[&str] =
            if default.ends_with(char::is_numeric) { &NUMBERS } else { &DURATIONS };
        cases.extend(values.iter().map(|value| format!("--{name}={value}")));
    }
    assert!(cases.len() > 100, "only {cases:?} were found");
    cases.retain(|flag| catch_unwind(|| assert_rejected_or_works(flag)).is_err());
    assert!(cases.is_empty(), "{cases:#?}");
}

fn assert_rejected_or_works(flag: &str) {
    println!("{flag}");
    // Some flags have an effect only together with these.
    let mut server = Server::builder()
        .flag("--relaxed-prefixes=relaxed")
        .flag("--feature-gates=CompactHashCheck=true")
        .flag("--peer-auto-tls")
        .flag(format!("--listen-peer-urls=https://127.0.0.1:{}", free_port()))
        .flag(flag)
        .prepare();
    server.spawn();
    let is_ready = |server: &Server| server.log().contains("ready to serve client requests");
    until("the server to be ready or to refuse", || {
        (server.has_exited() || is_ready(&server)).then_some(())
    });
    if !is_ready(&server) {
        let name = flag.trim_start_matches('-').split('=').next().unwrap();
        // etcd's error text uses this name for the flag.
        let name = name.replace("auto-compaction-retention", "CompactionRetention");
        return assert!(
            server.log().contains(&name) && !server.log().contains("panicked"),
            "the error must name the flag"
        );
    }
    let client = server.client();
    // A low limit may reject these requests, but each must get a response.
    let accepted =
        ["strict", "relaxed"].iter().filter(|key| client.try_call(&put(key, "v")).is_ok()).count();
    let _ = client.try_call(&then(vec![everything().op()]));
    let _ = client.try_call(&grant(100, 1));
    let _ = client.try_call(&CompactionRequest { physical: true, ..compact(2) });
    client.call(&DefragmentRequest {});
    client.call(&StatusRequest {});
    Watch::open(&client).create(WatchCreateRequest { progress_notify: true, ..watch("strict") });
    for page in ["/metrics", "/status"] {
        assert_eq!(get(&server, page).status, 200, "{page}");
    }
    drop(client);
    assert_eq!(server.terminate().signal(), Some(Signal::TERM.as_raw()));
    server.restart();
    assert_eq!(server.client().call(&everything()).kvs.len(), accepted);
}

#[test]
fn values_that_a_transaction_copies_count_towards_the_memory_limit() {
    use bramble::pb::etcdserverpb::PutRequest;

    use crate::support::requests::{IntoOp, put, then};

    let server = Server::builder().flag("--memory-limit=64M").start();
    let client = server.client();
    for n in 0..5 {
        client.call(&put(n.to_string(), vec![0; 1_000_000]));
    }
    let copy = |count| {
        then(
            (0..count)
                .map(|n: u32| PutRequest { ignore_value: true, ..put(n.to_string(), "") }.op())
                .collect(),
        )
    };
    assert_eq!(client.fail(&then(vec![copy(5).op()])).message, "etcdserver: request is too large");
    assert_eq!(client.call(&copy(3)).header.unwrap().revision, 7);
}
