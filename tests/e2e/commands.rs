//! Tests of the operator commands that cannot be compared with etcdctl, because etcdctl lacks the
//! command or behaves differently.

mod arguments;
mod credentials;
mod escaping;
mod long_running;
mod registry;
mod registry_scale;
mod undo;

use std::process::Command;
use std::time::Duration;

use bramble::pb::etcdserverpb::LeaseRevokeRequest;

use crate::support::command::{Output, Running};
use crate::support::requests::{prefix, put};
use crate::support::server::{Ports, free_port};
use crate::support::wait::{DEADLINE, until};
use crate::support::{Etcdctl, Security, Server, Version, http, under_test};

fn run(server: &Server, args: &[&str]) -> String {
    Etcdctl::new(Version::Own, server).stdout(args)
}

#[test]
fn mirror_copies_keys_and_follows_changes() {
    let source = Server::start();
    let destination = Server::start();
    let client = source.client();
    for n in 0..300 {
        client.call(&put(format!("from/{n}"), n.to_string()));
    }
    let copied = run(
        &source,
        &["make-mirror", &destination.url(), "--prefix=from/", "--dest-prefix=to/", "--once"],
    );
    assert_eq!(copied, "300\n");
    let all = destination.client().call(&prefix("to/"));
    assert_eq!((all.count, &*all.kvs[0].key, &*all.kvs[0].value), (300, &b"to/0"[..], &b"0"[..]));

    let revision = destination.client().call(&prefix("to/")).header.unwrap().revision;
    let mut mirror = Etcdctl::new(Version::Own, &source)
        .spawn(&["make-mirror", &destination.url(), "--prefix=from/", "--no-dest-prefix"], "");
    let mut watch = Etcdctl::new(Version::Own, &destination)
        .spawn(&["watch", "new", &format!("--rev={}", revision + 1)], "");
    client.call(&put("from/new", "1"));
    client.call(&put("from/new", "2"));
    assert!(
        watch.wait_for(Duration::from_secs(60), |text| text.ends_with("new\n2\n")),
        "{:?}",
        mirror.output_so_far()
    );
    assert!(!mirror.wait_for(Duration::ZERO, |_| false));
}

#[test]
fn watch_resumes_after_server_restart() {
    let mut server = Server::start();
    let mut watch = Etcdctl::new(Version::Own, &server).spawn(&["watch", "a"], "");
    // Only a received event proves that the watch has started.
    let client = server.client();
    let mut count = 0;
    while !watch.wait_for(Duration::from_millis(50), |text| !text.is_empty()) {
        client.call(&put("a", count.to_string()));
        count += 1;
        assert!(count < 1000, "{:?}", watch.output_so_far());
    }
    server.kill();
    server.restart();
    server.client().call(&put("a", "after"));
    assert!(
        watch.wait_for(Duration::from_secs(60), |text| text.ends_with("after\n")),
        "{:?}",
        watch.output_so_far()
    );
    let text = watch.output_so_far().text();
    let values: Vec<&str> = text.lines().skip(2).step_by(3).collect();
    let mut sorted = values.clone();
    sorted.dedup();
    assert_eq!(values, sorted, "an event was delivered twice");
}

#[test]
fn locks_interoperate_with_etcdctl() {
    let server = Server::start();
    let client = server.client();
    let [ours, theirs] = [Version::Own, Version::V37].map(|version| Etcdctl::new(version, &server));
    for (holder, waiter) in [(&ours, &theirs), (&theirs, &ours)] {
        let mut held = holder.spawn(&["lock", "l"], "");
        assert!(
            held.wait_for(DEADLINE, |text| text.starts_with("l/")),
            "{:?}",
            held.output_so_far()
        );
        let waiting = waiter.spawn(&["lock", "l", "echo", "now"], "");
        until("the second locker to queue", || {
            (client.call(&prefix("l/")).count == 2).then_some(())
        });
        assert_eq!(waiting.output_so_far().text(), "");
        assert_eq!(held.terminate().code, Some(0));
        assert_eq!(waiting.finish().text(), "now\n");
    }
    assert_eq!(client.call(&prefix("l/")).count, 0);
}

#[test]
fn lock_fails_when_lease_is_revoked() {
    let server = Server::start();
    let mut held = Etcdctl::new(Version::Own, &server).spawn(&["lock", "l"], "");
    assert!(held.wait_for(DEADLINE, |text| text.starts_with("l/")), "{:?}", held.output_so_far());
    let client = server.client();
    client.call(&LeaseRevokeRequest { id: client.call(&prefix("l/")).kvs[0].lease });
    let output = held.finish();
    assert_eq!((output.code, &*output.stderr), (Some(1), "Error: session expired\n"));
}

#[test]
fn error_names_unreachable_endpoint() {
    let url = format!("http://127.0.0.1:{}", free_port());
    let output = Command::new(under_test())
        .args(["--endpoints", &url, "--command-timeout=300ms", "get", "a"])
        .output()
        .unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr.starts_with(&format!("cannot reach {url}: "))
            && stderr.ends_with("Error: context deadline exceeded\n"),
        "{stderr}"
    );
}

#[test]
fn status_as_text_and_json() {
    let ports = Ports::free();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{}", ports.metrics);
    let server = Server::builder().security(Security::Mutual).ports(ports).flag(&metrics).start();
    server.client().call(&put("a", "1"));
    let text = run(&server, &["status"]);
    assert!(
        text.contains("\nhealth    healthy\n") && text.contains("store     1 key at revision 2\n"),
        "{text}"
    );
    assert!(
        text.ends_with("per minute  other keys\n"),
        "writes after the last checkpoint are missing: {text}"
    );
    let json: serde_json::Value =
        serde_json::from_str(&run(&server, &["status", "-w", "json"])).unwrap();
    assert_eq!((&json["keys"], &json["members"][0]["isLeader"]), (&1.into(), &true.into()));
    let page = http::get_plain(ports.metrics, "/status");
    assert_eq!(page.status, 200);
    assert!(
        page.body.starts_with("member "),
        "expected plain text without an Accept header: {}",
        page.body
    );
}

/// Runs the binary with the space-separated `args` and no environment except `env`.
fn bramble(args: &str, env: &[(&str, &str)]) -> Output {
    let mut command = Command::new(under_test());
    command.args(args.split(' ')).env_clear().envs(env.iter().copied());
    Running::start(command, "").finish()
}

#[test]
fn native_commands_accept_etcdctl_syntax() {
    let server = Server::start();
    let url = server.url();
    for key in ["/registry/pods/a/web", "/registry/pods/b/db"] {
        server.client().call(&put(key, "x"));
    }
    let expected = "[{\"namespace\":\"a\",\"name\":\"web\",\"kind\":\"\",\"revision\":2,\"writes\":1,\"bytes\":1}]\n";
    for args in [
        format!("--endpoints {url} -w json registry ls pods --namespace a"),
        format!("registry ls pods -n a -wjson --endpoints={url}"),
        format!("registry -na --endpoints {url} ls --write-out=json pods"),
        format!("reg l --namespace=b -n=a --show-secrets=false -w=json --endpoints={url} -- pods"),
    ] {
        assert_eq!(bramble(&args, &[]).success(), expected, "{args}");
    }
    let env = [("ETCDCTL_ENDPOINTS", &*url), ("ETCDCTL_WRITE_OUT", "json")];
    assert_eq!(bramble("registry ls pods -n a", &env).success(), expected);
    assert!(bramble("status", &env).success().starts_with('{'));
    bramble("status -w json", &env).failure(1, "both --write-out and ETCDCTL_WRITE_OUT are set");
}

#[test]
fn native_commands_use_etcdctl_exit_codes() {
    // None of these gets as far as connecting. The endpoint only keeps them off the default port.
    let endpoint = format!("127.0.0.1:{}", free_port());
    for (args, code, message) in [
        ("status --nope", 1, "unknown flag: --nope"),
        ("registry top --limit", 1, "flag needs an argument: --limit"),
        ("registry top --limit=x", 1, "bramble registry top --help"),
        ("registry top --time 5", 1, "the units are"),
        ("registry diff", 128, "from"),
        ("registry diff x", 128, "invalid syntax"),
        ("registry diff 1 2 3", 128, "3"),
        ("registry get pod", 128, "needs an object"),
        ("verify", 128, "--data-dir"),
        ("verify dir", 128, "takes no arguments"),
        ("verify backup.db", 128, "bramble snapshot status FILE"),
        ("disk a b", 128, "name one directory"),
        ("disk --yes", 128, "name one directory"),
        ("cluster status -w table", 4, "not supported as output format"),
        ("verify --allow-gaps", 128, "requires --salvage"),
        ("-w table status", 4, "not supported"),
    ] {
        bramble(args, &[("ETCDCTL_ENDPOINTS", &endpoint)]).failure(code, message);
    }
}

#[test]
fn commands_print_help_in_one_layout() {
    for (command, expected) in [
        ("status", "/status"),
        ("verify", "--salvage"),
        ("registry", "Commands:"),
        ("registry top", "Flags:\n"),
        ("get", "Flags:\n"),
        ("k3s switch", "[BOARD...] [flags]"),
        ("backup", "  sudo bramble backup /mnt/backup\n"),
    ] {
        let help = bramble(&format!("{command} --help"), &[]).success();
        assert!(
            help.contains(&format!("\n\nUsage:\n  bramble {command} ")) && help.contains(expected),
            "{help}"
        );
        assert!(!help.contains("--refresh-files"), "{help}");
        assert_eq!(bramble(&format!("{command} -h"), &[]).success(), help);
        assert_eq!(bramble(&format!("help {command}"), &[]).success(), help);
    }
}

#[test]
fn check_perf_reports_and_removes_its_keys() {
    let server = Server::start();
    let client = server.client();
    let etcdctl = Etcdctl::new(Version::Own, &server);
    client.call(&put("kept", "1"));
    etcdctl.run(&["check", "perf", "--prefix=ke"]).failure(3, "prefix \"ke\" has keys");

    // A signal ends the run early. The verdict depends on the machine.
    let check =
        etcdctl.spawn(&["check", "perf", "--duration=1h", "--auto-compact", "--auto-defrag"], "");
    let written = until("a write", || client.call(&prefix("/etcdctl-check-perf/")).kvs.pop());
    assert_eq!(
        (written.key.len(), written.value.len()),
        ("/etcdctl-check-perf/".len() + 256, 1024)
    );
    let output = check.terminate();
    let text = output.text();
    let expected = [
        "Compacting with",
        "Compacted with",
        "Defragmenting",
        "Defragmented",
        "Throughput",
        "Slowest",
        "Stddev",
    ];
    assert!(text.lines().zip(expected).all(|(line, expected)| line.contains(expected)), "{text}");
    assert!(
        matches!(
            (text.lines().nth(7), output.code),
            (Some("PASS"), Some(0)) | (Some("FAIL"), Some(1))
        ),
        "{output:?}"
    );

    let before = client.call(&prefix("kept")).header.unwrap().revision;
    assert!(etcdctl.run(&["check", "perf", "--duration=200ms"]).text().contains("Throughput"));
    // At most 31 puts fit in that time at 150 a second, and one deletion follows them.
    assert!(client.call(&prefix("kept")).header.unwrap().revision <= before + 32);
    assert_eq!(run(&server, &["get", "", "--prefix"]), "kept\n1\n");
}

#[test]
fn bash_completes_commands_flags_and_values() {
    let script = bramble("completion bash", &[]).success();
    let complete = "COMP_POINT=${#COMP_LINE}; _bramble_complete; echo \"${COMPREPLY[*]}\"";
    for (typed, expected) in [
        ("--endpoints=http://pi1:2379 auth ", "enable disable status\n"),
        ("user get --det", "--detail\n"),
        ("get a --write-out=j", "json\n"),
        ("snapshot save ", "\n"),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("{script}{complete}")])
            .env("COMP_LINE", format!("{} {typed}", under_test().display()));
        assert_eq!(Running::start(bash, "").finish().success(), expected, "{typed}");
    }
}
