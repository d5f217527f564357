//! The time limits and the progress of the commands whose duration grows with the store.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;

use crate::support::command::Running;
use crate::support::requests::put;
use crate::support::server::free_port;
use crate::support::wait::{DEADLINE, until};
use crate::support::{Server, under_test};

const LONG_COMMANDS: [&str; 4] =
    ["defrag", "compaction --physical 2", "endpoint hashkv", "del --prefix a"];
const TIMED_OUT: &str = "context deadline exceeded";
const ERASE_LINE: &str = "\r\x1b[K";

fn spawn(endpoint: &str, args: &str) -> Running {
    let mut command = Command::new(under_test());
    command
        .args(["--endpoints", endpoint, "--keepalive-timeout=10m"])
        .args(args.split(' '))
        .env_clear();
    Running::start(command, "")
}

/// Starts a command on a pseudo-terminal, whose output becomes its stdout.
fn spawn_on_terminal(args: &str) -> Running {
    let mut command = Command::new("script");
    command
        .args(["-qefc", &format!("\"$BRAMBLE\" {args}"), "/dev/null"])
        .env("BRAMBLE", under_test())
        .env("SHELL", "/bin/sh");
    Running::start(command, "")
}

/// A command behind a proxy that withholds everything after the server's first HTTP/2 frame.
struct Delayed {
    command: Running,
    client: TcpStream,
    upstream: TcpStream,
}

impl Delayed {
    /// `spawn` starts the command for an endpoint.
    fn start(server: &Server, spawn: impl FnOnce(&str) -> Running) -> Delayed {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let command = spawn(&listener.local_addr().unwrap().to_string());
        let (mut client, _) = until("the command to connect", || listener.accept().ok());
        let mut upstream = TcpStream::connect(server.addr()).unwrap();
        forward(client.try_clone().unwrap(), upstream.try_clone().unwrap());
        let mut header = [0; 9];
        upstream.read_exact(&mut header).unwrap();
        let mut settings = vec![0; header[2].into()];
        upstream.read_exact(&mut settings).unwrap();
        client.write_all(&[&header[..], &settings].concat()).unwrap();
        Delayed { command, client, upstream }
    }

    fn release(self) -> Running {
        forward(self.upstream, self.client);
        self.command
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream) {
    thread::spawn(move || io::copy(&mut from, &mut to));
}

#[test]
fn only_an_explicit_timeout_ends_a_long_command() {
    let server = Server::start();
    server.client().call(&put("a", "1"));
    server.client().call(&put("a", "2"));
    let start = |args: &str| Delayed::start(&server, |endpoint| spawn(endpoint, args));
    let unlimited = LONG_COMMANDS.map(start);
    // This starts later, so its failure proves that the others have outlasted the default timeout.
    let short = start("del b");
    let limited = LONG_COMMANDS
        .map(|args| start(&format!("{} --command-timeout=5s", args.replace('2', "99"))));
    for delayed in limited.into_iter().chain([short]) {
        delayed.command.finish().failure(1, TIMED_OUT);
    }
    for delayed in unlimited {
        let output = delayed.release().finish();
        assert_eq!((output.code, &*output.stderr), (Some(0), ""));
    }
}

#[test]
fn long_commands_give_up_on_an_absent_or_hung_server() {
    let absent = format!("127.0.0.1:{}", free_port());
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    let refused = LONG_COMMANDS.map(|args| spawn(&absent, args));
    for ignored in LONG_COMMANDS.map(|args| spawn(&hung.local_addr().unwrap().to_string(), args)) {
        ignored.finish().failure(1, TIMED_OUT);
    }
    for output in refused.map(Running::finish) {
        output.failure(1, &format!("cannot reach {absent}: "));
        output.failure(1, TIMED_OUT);
    }
}

/// Needs `script` of util-linux.
#[test]
fn system_terminal_shows_progress() {
    let mut server = Server::start();
    server.client().call(&put("a", "1"));
    for (args, step, result) in [
        ("defrag", "Defragmenting", "Finished"),
        ("compaction --physical 2", "Compacting", "compacted"),
    ] {
        let mut delayed = Delayed::start(&server, |endpoint| {
            spawn_on_terminal(&format!("--endpoints {endpoint} {args}"))
        });
        assert!(
            delayed.command.wait_for(DEADLINE, |text| text.matches(step).count() > 1),
            "{args} does not redraw its line"
        );
        let text = delayed.release().finish().success();
        assert!(text.contains(&format!(" s){ERASE_LINE}{result}")), "{text:?}");
    }
    let shows = |args: String, step: &str| {
        let text = spawn_on_terminal(&args).finish().success();
        assert!(text.contains(&format!("{ERASE_LINE}{step} ")), "{args}: {text:?}");
    };
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().display();
    shows(format!("--endpoints {} snapshot save {dir}/a.db", server.url()), "Saving");
    server.terminate();
    shows(format!("defrag --data-dir {}", server.data_dir().display()), "Defragmenting");
    shows(
        format!("snapshot save {dir}/b.db --data-dir {}", server.data_dir().display()),
        "Verifying",
    );
    shows(format!("snapshot restore {dir}/a.db --data-dir {dir}/restored"), "Restoring");
    shows(format!("migrate --from {dir}/a.db --data-dir {dir}/migrated"), "Converting");
}

#[test]
fn help_on_a_terminal_fits_one_screen() {
    let help = spawn_on_terminal("--help").finish().success();
    assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() <= 80), "{help}");
    assert!(help.contains("make-mirror") && help.contains("--help | less"), "{help}");
    assert!(spawn_on_terminal("--help | cat").finish().success().contains("--data-dir '"));
}
