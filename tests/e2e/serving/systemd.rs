//! What a service manager is told: a socket of the test's own stands where systemd's would.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};

use crate::support::Server;
use crate::support::server::{Builder, Ports, free_port};
use crate::support::wait::{DEADLINE, until};

/// systemd's end of the protocol.
struct Manager {
    socket: UnixDatagram,
}

impl Manager {
    /// One that `server` will tell of itself.
    fn of(server: Builder, dir: &Path) -> (Manager, Builder) {
        let path = dir.join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        (Manager { socket }, server.env("NOTIFY_SOCKET", path))
    }

    /// The next message.
    #[track_caller]
    fn hear(&self) -> String {
        let mut message = [0; 1024];
        let len = self.socket.recv(&mut message).expect("a message of the service");
        String::from_utf8(message[..len].to_vec()).unwrap()
    }

    /// The next one that holds this text, which is among the next few.
    #[track_caller]
    fn hear_of(&self, what: &str) {
        self.hear_in_a_row(what, 1);
    }

    /// The same, so many `times` with nothing else between.
    #[track_caller]
    fn hear_in_a_row(&self, what: &str, times: usize) {
        const FEW: usize = 100;
        let heard = (0..FEW).any(|_| (0..times).all(|_| self.hear().contains(what)));
        assert!(heard, "not {times} in a row before {FEW} other messages: {what}");
    }
}

#[test]
fn it_is_ready_when_it_serves_and_says_that_it_stops() {
    let dir = tempfile::tempdir().unwrap();
    // Another process is just leaving the data directory: the start has to wait.
    let data = dir.path().join("data");
    fs::create_dir_all(data.join("member")).unwrap();
    let lock = File::create(data.join("member/lock")).unwrap();
    flock(&lock, FlockOperation::LockExclusive).unwrap();
    let (manager, server) = Manager::of(Server::builder().data_dir(data), dir.path());
    let mut server = server.prepare();
    server.spawn();
    until("the server to wait", || server.log().contains("waiting for another process").then_some(()));
    assert_eq!(manager.hear(), "STATUS=reading the store\n");
    manager.socket.set_nonblocking(true).unwrap();
    assert!(manager.socket.recv(&mut [0; 1024]).is_err(), "it does not serve yet");
    manager.socket.set_nonblocking(false).unwrap();
    drop(lock);
    assert_eq!(manager.hear(), "READY=1\nSTATUS=serving clients\n");
    assert!(server.answers());
    server.terminate();
    assert_eq!(manager.hear(), "STOPPING=1\nSTATUS=stopping\n");
}

#[test]
fn a_member_that_waits_for_others_says_so_and_why() {
    let (dir, ports, other) = (tempfile::tempdir().unwrap(), Ports::free(), free_port());
    let cluster = format!("--initial-cluster=m1=http://127.0.0.1:{},m2=http://127.0.0.1:{other}", ports.peer);
    let (manager, server) = Manager::of(Server::builder().ports(ports).flag(cluster), dir.path());
    let mut server = server.prepare();
    server.spawn();
    assert_eq!(manager.hear(), "STATUS=waiting for other members\n");
    until("the reason", || server.log().contains("Connection refused").then_some(()));
    // Now it is another one.
    let (mut stranger, _) = TcpListener::bind(("127.0.0.1", other)).unwrap().accept().unwrap();
    stranger.write_all(b"HTTP/1.1 404 Not Found\r\n\r\n").unwrap();
    until("the new reason", || server.log().contains("it speaks HTTP only").then_some(()));
}

/// A thread of another process, held where it stands; the others go on. Let go when dropped.
struct Held(libc::pid_t);

impl Held {
    fn thread(pid: u32, name: &str) -> Held {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().map(|task| task.unwrap());
        let mut named = tasks.filter(|task| fs::read_to_string(task.path().join("comm")).unwrap().trim() == name);
        let id = named.next().expect("a thread of that name").file_name();
        let id: libc::pid_t = id.to_str().unwrap().parse().unwrap();
        let nothing = std::ptr::null_mut::<libc::c_void>();
        // SAFETY: neither request reads or writes memory of ours (ptrace(2)), and waitpid(2) takes no status for a null pointer.
        let held = unsafe {
            libc::ptrace(libc::PTRACE_SEIZE, id, nothing, nothing) == 0
                && libc::ptrace(libc::PTRACE_INTERRUPT, id, nothing, nothing) == 0
                && libc::waitpid(id, std::ptr::null_mut(), libc::__WALL) == id
        };
        assert!(held, "cannot hold a thread: {}", std::io::Error::last_os_error());
        Held(id)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let nothing = std::ptr::null_mut::<libc::c_void>();
        // SAFETY: as above.
        unsafe { libc::ptrace(libc::PTRACE_DETACH, self.0, nothing, nothing) };
    }
}

#[test]
fn the_watchdog_is_fed_by_those_who_serve_and_by_no_mere_timer() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, server) = Manager::of(Server::builder().env("WATCHDOG_USEC", "300000"), dir.path());
    let server = server.start();
    for (thread, who) in
        [("loop", "the loop"), ("rpc-0", "a thread that serves sockets"), ("peers", "a thread that serves sockets")]
    {
        manager.hear_of("WATCHDOG=1");
        let held = Held::thread(server.pid(), thread);
        let stuck = format!("STATUS=stuck: {who} does not answer\n");
        // Nobody feeds it for more than a period. Not from the first word on: a thread that waits for the disk excuses the others.
        manager.hear_in_a_row(&stuck, 4);
        drop(held);
        manager.hear_of("WATCHDOG=1\nSTATUS=serving clients\n");
    }
}
