//! systemd notifications, received on a socket that the test provides in systemd's place.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;

use rustix::fs::{FlockOperation, flock};

use crate::support::server::{Builder, Ports, free_port};
use crate::support::wait::{DEADLINE, until};
use crate::support::{Server, under_test};

/// systemd's end of the protocol.
pub(super) struct Manager {
    socket: UnixDatagram,
}

impl Manager {
    /// Binds the socket and points `server` at it.
    pub(super) fn of(server: Builder, dir: &Path) -> (Manager, Builder) {
        let path = dir.join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        (Manager { socket }, server.env("NOTIFY_SOCKET", path))
    }

    /// Receives the next message.
    #[track_caller]
    fn recv(&self) -> String {
        let mut message = [0; 1024];
        let len = self.socket.recv(&mut message).expect("a message of the service");
        String::from_utf8(message[..len].to_vec()).unwrap()
    }

    /// Waits for a status text that starts with `start`, and returns it.
    #[track_caller]
    pub(super) fn status_starting_with(&self, start: &str) -> String {
        let is_wanted = |message: &String| message.starts_with(&format!("STATUS={start}"));
        let message = std::iter::repeat_with(|| self.recv()).find(is_wanted).unwrap();
        assert_eq!(message.lines().count(), 1, "{message}");
        message["STATUS=".len()..].trim_end().to_owned()
    }

    /// Asserts that one of the next messages contains `text`.
    #[track_caller]
    pub(super) fn expect(&self, text: &str) {
        self.expect_in_a_row(text, 1);
    }

    /// Like `expect`, for `times` consecutive messages.
    #[track_caller]
    fn expect_in_a_row(&self, text: &str, times: usize) {
        const MAX_MESSAGES: usize = 100;
        let received = (0..MAX_MESSAGES).any(|_| (0..times).all(|_| self.recv().contains(text)));
        assert!(received, "not {times} in a row before {MAX_MESSAGES} other messages: {text}");
    }
}

#[test]
fn ready_and_stopping_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    // Another process still holds the data directory's lock, so startup has to wait.
    let data = dir.path().join("data");
    fs::create_dir_all(data.join("member")).unwrap();
    let lock = File::create(data.join("member/lock")).unwrap();
    flock(&lock, FlockOperation::LockExclusive).unwrap();
    let (manager, server) = Manager::of(Server::builder().data_dir(data), dir.path());
    let mut server = server.prepare();
    server.spawn();
    until("the server to wait", || {
        server.log().contains("waiting for another process").then_some(())
    });
    assert_eq!(manager.recv(), "STATUS=opening the store\n");
    assert_eq!(
        manager.recv(),
        "STATUS=waiting for another process to release the data directory\n"
    );
    manager.socket.set_nonblocking(true).unwrap();
    assert!(manager.socket.recv(&mut [0; 1024]).is_err(), "readiness was reported too early");
    manager.socket.set_nonblocking(false).unwrap();
    drop(lock);
    assert_eq!(manager.recv(), "STATUS=reading the checkpoint\n");
    assert_eq!(manager.recv(), "STATUS=replaying the WAL\n");
    assert_eq!(manager.recv(), "READY=1\nSTATUS=serving clients\n");
    assert!(server.is_serving());
    server.terminate();
    assert_eq!(manager.recv(), "STOPPING=1\nSTATUS=stopping\n");
}

#[test]
fn waiting_member_does_not_hold_up_other_units() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, server) = Manager::of(Server::builder(), dir.path());
    let mut server = server.start();
    manager.expect("READY=1");
    server.kill();
    std::fs::write(server.data_dir().join("member/verdict.rival"), "").unwrap();
    server.spawn();
    manager.status_starting_with("still starting: this member waits at startup");
    manager.expect("READY=1");
    manager.expect("WATCHDOG=1");
}

#[test]
fn abstract_socket_is_notified() {
    let name = format!("bramble-test-{}-{}", std::process::id(), free_port());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    let _server = Server::builder().env("NOTIFY_SOCKET", format!("@{name}")).start();
    Manager { socket }.expect("READY=1");
}

#[test]
fn waiting_for_peers_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::free();
    let other = free_port();
    let cluster =
        format!("--initial-cluster=m1=http://127.0.0.1:{},m2=http://127.0.0.1:{other}", ports.peer);
    let (manager, server) = Manager::of(Server::builder().ports(ports).flag(cluster), dir.path());
    let mut server = server.prepare();
    server.spawn();
    assert_eq!(manager.recv(), "STATUS=waiting for other members\n");
    until("the reason", || server.log().contains("connection refused").then_some(()));
    // The peer's port now accepts connections, so the logged reason changes.
    let (mut stranger, _) = TcpListener::bind(("127.0.0.1", other)).unwrap().accept().unwrap();
    stranger.write_all(b"HTTP/1.1 404 Not Found\r\n\r\n").unwrap();
    until("the new reason", || server.log().contains("it speaks HTTP only").then_some(()));
}

/// Runs a server that warns and then fails, with `JOURNAL_STREAM` naming its output or another
/// file. Returns its lines.
fn lines_of_failed_start(flags: &[&str], is_journal: bool) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let output = File::create(dir.path().join("output")).unwrap();
    let stream = if is_journal { output.metadata() } else { dir.path().metadata() }.unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = Command::new(under_test());
    command
        .current_dir(dir.path())
        .env_clear()
        .env("JOURNAL_STREAM", format!("{}:{}", stream.dev(), stream.ino()));
    command.args([
        "--enable-v2",
        "--listen-client-urls=http://127.0.0.1:0",
        "--advertise-client-urls=http://127.0.0.1:1",
    ]);
    command.arg(format!("--listen-peer-urls=http://{}", taken.local_addr().unwrap())).args(flags);
    assert!(
        !command.stdout(output.try_clone().unwrap()).stderr(output).status().unwrap().success()
    );
    fs::read_to_string(dir.path().join("output")).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn journal_lines_carry_their_priority() {
    for flags in [&[][..], &["--log-format=json"], &["--log-outputs=stdout"]] {
        let lines = lines_of_failed_start(flags, true);
        for (priority, text) in
            [("<4>", "no longer supported"), ("<6>", "listening on"), ("<2>", "cannot listen on")]
        {
            assert!(
                lines.iter().any(|line| line.starts_with(priority) && line.contains(text)),
                "{text}: {lines:#?}"
            );
        }
        assert!(
            lines.iter().all(|line| line.starts_with('<'))
                && lines.last().unwrap().starts_with("<2>"),
            "{lines:#?}"
        );
        let redirected = lines_of_failed_start(flags, false);
        assert!(
            !redirected.is_empty() && !redirected.iter().any(|line| line.starts_with('<')),
            "{redirected:#?}"
        );
    }
    for flag in ["--no-such-flag", "--log-outputs=/dev/null/log"] {
        assert!(lines_of_failed_start(&[flag], true)[0].starts_with("<2>"), "{flag}");
    }
}

/// Stops one thread of another process with ptrace, until dropped. The other threads keep running.
pub(super) struct StoppedThread(libc::pid_t);

impl StoppedThread {
    pub(super) fn thread(pid: u32, name: &str) -> StoppedThread {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().map(|task| task.unwrap());
        let mut named = tasks
            .filter(|task| fs::read_to_string(task.path().join("comm")).unwrap().trim() == name);
        let id = named.next().expect("a thread of that name").file_name();
        let id: libc::pid_t = id.to_str().unwrap().parse().unwrap();
        let null = std::ptr::null_mut::<libc::c_void>();
        // SAFETY: neither request accesses this process's memory (ptrace(2)), and waitpid(2)
        // accepts a null status pointer.
        let stopped = unsafe {
            libc::ptrace(libc::PTRACE_SEIZE, id, null, null) == 0
                && libc::ptrace(libc::PTRACE_INTERRUPT, id, null, null) == 0
                && libc::waitpid(id, std::ptr::null_mut(), libc::__WALL) == id
        };
        assert!(stopped, "cannot stop the thread: {}", std::io::Error::last_os_error());
        StoppedThread(id)
    }
}

impl Drop for StoppedThread {
    fn drop(&mut self) {
        let null = std::ptr::null_mut::<libc::c_void>();
        // SAFETY: as above.
        unsafe { libc::ptrace(libc::PTRACE_DETACH, self.0, null, null) };
    }
}

#[test]
fn stalled_thread_stops_watchdog_pings() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, server) =
        Manager::of(Server::builder().env("WATCHDOG_USEC", "300000"), dir.path());
    let server = server.start();
    for (thread, description) in
        [("loop", "the event loop"), ("rpc-0", "a network thread"), ("peers", "a network thread")]
    {
        manager.expect("WATCHDOG=1");
        let stopped = StoppedThread::thread(server.pid(), thread);
        let stalled = format!("STATUS=stalled: {description} is not responding\n");
        // Pings must stop for more than a period. They may resume at first, because a thread that
        // waits for the disk suspends the check.
        manager.expect_in_a_row(&stalled, 4);
        drop(stopped);
        manager.expect("WATCHDOG=1\nSTATUS=serving clients\n");
    }
}
