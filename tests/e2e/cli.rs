//! The binary's exit codes, stdout and stderr, partly compared with those of a real etcd.

use std::fs::OpenOptions;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

const BRAMBLE: &str = env!("CARGO_BIN_EXE_bramble-under-test");

/// The binary under another name.
fn linked(dir: &Path, name: &str) -> PathBuf {
    let path = dir.join(name);
    symlink(BRAMBLE, &path).unwrap();
    path
}

fn run(program: &Path, dir: &Path, args: &[&str], env: &[(&str, &str)]) -> Output {
    Command::new(program)
        .args(args)
        .current_dir(dir)
        .env_clear()
        .envs(env.iter().copied())
        .output()
        .unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[test]
fn version_depends_on_program_name() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = run(&linked(dir.path(), "etcd"), dir.path(), &["--version"], &[]);
    let lines: Vec<String> = text(&etcd.stdout).lines().map(str::to_owned).collect();
    assert_eq!(lines[0], "etcd Version: 3.7.3");
    assert!(
        lines[1].starts_with("Git SHA: ")
            && lines[2].starts_with("Go Version: ")
            && lines[3].starts_with("Go OS/Arch: linux/")
    );
    assert_eq!((lines.len(), etcd.status.code()), (4, Some(0)));
    let own = run(&linked(dir.path(), "bramble"), dir.path(), &["-version"], &[]);
    let own = text(&own.stdout);
    assert!(
        own.starts_with(concat!("bramble ", env!("CARGO_PKG_VERSION"), "\n"))
            && own.contains("3.7.3"),
        "{own}"
    );
}

#[test]
fn help_goes_to_stdout_and_usage_to_stderr() {
    let dir = tempfile::tempdir().unwrap();
    for arg in ["-h", "--help", "--help=false"] {
        let output = run(Path::new(BRAMBLE), dir.path(), &[arg], &[]);
        assert_eq!(output.status.code(), Some(0));
        assert!(text(&output.stdout).contains("--unsafe-no-fsync"));
        assert!(text(&output.stderr).starts_with("Usage:\n"));
    }
}

#[test]
fn help_begins_with_the_commands_for_a_board() {
    let dir = tempfile::tempdir().unwrap();
    for arg in ["--help", "help"] {
        let output = run(Path::new(BRAMBLE), dir.path(), &[arg], &[]);
        let help = text(&output.stdout);
        let group = help.lines().skip_while(|line| !line.starts_with("Everyday")).skip(1);
        let names: Vec<&str> = group.map_while(|line| line.split_whitespace().next()).collect();
        assert_eq!(
            names,
            ["status", "k3s", "backup", "undo", "restore", "registry", "disk", "cluster"]
        );
    }
}

#[test]
fn usage_errors_exit_2_and_config_errors_exit_1() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(Path::new(BRAMBLE), dir.path(), &["--nope"], &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).starts_with("flag provided but not defined: -nope\nUsage:\n"));
    let output = run(Path::new(BRAMBLE), dir.path(), &["--election-timeout=1"], &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        text(&output.stderr).contains("failed to verify flags error=\"--election-timeout[1ms]")
    );
    let output = run(&linked(dir.path(), "etcd"), dir.path(), &["gateway", "start"], &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).starts_with("etcd gateway is not supported"));
}

#[test]
fn non_utf8_member_name_is_rejected() {
    use std::os::unix::ffi::OsStrExt as _;
    let arg = std::ffi::OsStr::from_bytes(b"--name=\xff");
    let output = Command::new(BRAMBLE).arg(arg).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).starts_with("argument is not UTF-8"));
}

/// A full disk under stderr must not abort the process, in any log format.
#[test]
fn unwritable_log_keeps_the_exit_code() {
    let dir = tempfile::tempdir().unwrap();
    for args in [
        ["--election-timeout=1", "--logger=zap"],
        ["--election-timeout=1", "--name=n"],
        ["--nope", "--nope"],
    ] {
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let status = Command::new(BRAMBLE)
            .args(args)
            .current_dir(dir.path())
            .stderr(Stdio::from(full))
            .status()
            .unwrap();
        assert_eq!(status.code(), Some(if args[0] == "--nope" { 2 } else { 1 }));
    }
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
    let status = Command::new(BRAMBLE).arg("--version").stdout(Stdio::from(full)).status().unwrap();
    assert_eq!(status.code(), Some(1), "failing to print the version is an error");
}

/// The exit code and error of a failed startup: the first line for a usage error, otherwise the
/// last error in the log.
fn startup_error(output: &Output) -> (Option<i32>, String) {
    let stderr = text(&output.stderr);
    if output.status.code() == Some(2) {
        return (Some(2), stderr.lines().next().unwrap_or_default().to_owned());
    }
    let last = stderr
        .lines()
        .rev()
        .find(|line| line.contains("\"error\":\"") || line.contains("\"level\":\"fatal\""))
        .unwrap_or_default();
    let message = last
        .split_once("\"error\":\"")
        .or_else(|| last.split_once("\"msg\":\""))
        .map_or("", |(_, rest)| rest);
    // Find the closing quote of the JSON string.
    let mut end = message.len();
    let mut escaped = false;
    for (at, c) in message.char_indices() {
        if c == '"' && !escaped {
            end = at;
            break;
        }
        escaped = c == '\\' && !escaped;
    }
    (output.status.code(), message[..end].to_owned())
}

#[test]
fn config_errors_match_etcd() {
    let oracle = crate::support::oracle("etcd");
    let dir = tempfile::tempdir().unwrap();
    let etcd = linked(dir.path(), "etcd");
    type Case<'a> = (&'a [&'a str], &'a [(&'a str, &'a str)]);
    // etcd binds the port before it checks the TLS settings.
    let port = crate::support::server::free_port();
    let [metrics, peer, client] = ["metrics", "peer", "client"]
        .map(|kind| format!("--listen-{kind}-urls=https://127.0.0.1:{port}"));
    let cases: &[Case] = &[
        (&["--nope"], &[]),
        (&["--name"], &[]),
        (&["---x"], &[]),
        (&["--=x"], &[]),
        (&["junk"], &[]),
        (&["--", "junk"], &[]),
        (&["--version=x"], &[]),
        (&["--version", "junk"], &[]),
        (&["--snapshot-count=08"], &[]),
        (&["--snapshot-count=1_0_"], &[]),
        (&["--snapshot-count=0x"], &[]),
        (&["--quota-backend-bytes=9223372036854775808"], &[]),
        (&["--max-concurrent-streams=-1"], &[]),
        (&["--grpc-keepalive-timeout=1h1"], &[]),
        (&["--pre-vote=yes"], &[]),
        (&["--cors=a,b"], &[]),
        (&["--listen-peer-urls=http://::1:2380"], &[]),
        (&["--listen-peer-urls=http://[::1"], &[]),
        (&["--listen-peer-urls=http://a b:1"], &[]),
        (&["--listen-peer-urls=127.0.0.1:1"], &[]),
        (&["--listen-peer-urls=localhost:1"], &[]),
        (&["--listen-peer-urls=http://1.2.3.4"], &[]),
        (&["--listen-peer-urls=http://1.2.3.4:1/a"], &[]),
        (&["--listen-peer-urls=http://a.b:1"], &[]),
        (&["--listen-peer-urls=http://%41:1"], &[]),
        (&["--listen-client-urls=http://127.0.0.1:1"], &[]),
        (&["--advertise-client-urls=http://:1"], &[]),
        (&["--initial-advertise-peer-urls=http://:1,http://a:2"], &[]),
        (&["--election-timeout=400"], &[]),
        (&["--election-timeout=60000"], &[]),
        (&["--heartbeat-interval=1000", "--election-timeout=4999"], &[]),
        (&["--heartbeat-interval=0"], &[]),
        (&["--auto-compaction-mode=x"], &[]),
        (&["--auto-compaction-retention=5d"], &[]),
        (&["--auto-compaction-retention=1h-1s"], &[]),
        (&["--initial-cluster=default=y"], &[]),
        (&["--discovery-token=x"], &[]),
        (&["--discovery-srv=x", "--initial-cluster=a=http://b:1"], &[]),
        (&["--cipher-suites=x"], &[]),
        (&["--tls-max-version=TLS1.0"], &[]),
        (&["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"], &[]),
        (&["--feature-gates=a"], &[]),
        (&["--feature-gates=LeaseCheckpoint=x"], &[]),
        (&["--feature-gates=AllAlpha=true,LeaseCheckpoint=false"], &[]),
        (&["--compact-hash-check-time=-1500ms"], &[]),
        (&["--logger=x"], &[]),
        (&["--log-format=x"], &[]),
        (&["--log-outputs=default,stderr"], &[]),
        (&["--enable-log-rotation", "--log-outputs=stdout"], &[]),
        (&["--config-file=/nonexistent"], &[]),
        (&["--config-file=/"], &[]),
        (&["--name=x"], &[("ETCD_NAME", "y")]),
        (&["--name=x"], &[("ETCD_NAME", "")]),
        (&[], &[("ETCD_SNAPSHOT_COUNT", "x")]),
        (&[], &[("ETCD_LISTEN_PEER_URLS", "x")]),
        (&[], &[("ETCD_CONFIG_FILE", "/nonexistent"), ("ETCD_NAME", "x")]),
        (&["--auth-token=x"], &[]),
        (&[&metrics], &[]),
        (&[&peer], &[]),
        (&[&client, "--advertise-client-urls=https://a:1"], &[]),
    ];
    for (args, env) in cases {
        let ours = run(&etcd, dir.path(), args, env);
        let theirs = run(&oracle, dir.path(), args, env);
        assert_eq!(startup_error(&ours), startup_error(&theirs), "{args:?} {env:?}");
    }
}
