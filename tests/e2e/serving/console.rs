//! Console logging: `simple_logger` panics on a failed write, which must not stop the server.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::serves;
use crate::support::server::{Target, free_port};
use crate::support::under_test;
use crate::support::wait::until;

/// A server with console logging to a given stderr. Killed when dropped.
struct ConsoleServer {
    child: Child,
    target: Target,
    _dir: TempDir,
}

impl ConsoleServer {
    /// Starts the server and waits until it serves a request.
    fn start(stderr: impl Into<Stdio>) -> ConsoleServer {
        let dir = tempfile::tempdir().unwrap();
        let port = free_port();
        let child = Command::new(under_test())
            .arg(format!("--listen-client-urls=http://127.0.0.1:{port}"))
            .arg(format!("--advertise-client-urls=http://127.0.0.1:{port}"))
            .arg("--listen-peer-urls=http://127.0.0.1:0")
            .current_dir(dir.path())
            .env_clear()
            .stderr(stderr)
            .spawn()
            .unwrap();
        let mut server = ConsoleServer {
            child,
            target: Target { addr: ([127, 0, 0, 1], port).into(), tls: None },
            _dir: dir,
        };
        until("the server to serve", || {
            assert_eq!(server.child.try_wait().unwrap(), None, "the server exited");
            serves(&server.target).then_some(())
        });
        server
    }

    /// Sends SIGTERM, which makes the server log, and checks that it does not abort.
    #[track_caller]
    fn assert_clean_shutdown(&mut self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        let status = until("the server to exit", || self.child.try_wait().unwrap());
        assert_eq!(status.signal(), Some(Signal::TERM.as_raw()), "{status}");
    }
}

impl Drop for ConsoleServer {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

fn contents(file: &File) -> String {
    let mut bytes = vec![0; file.metadata().unwrap().len() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    String::from_utf8(bytes).unwrap()
}

#[test]
fn lines_are_complete_up_to_the_exit() {
    let file = tempfile::tempfile().unwrap();
    ConsoleServer::start(file.try_clone().unwrap()).assert_clean_shutdown();
    let log = contents(&file);
    let format = regex_lite::Regex::new(
        r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z (INFO |WARN ) \[[\w:]+\] \S",
    )
    .unwrap();
    assert!(log.lines().all(|line| format.is_match(line)), "{log}");
    assert!(log.contains(" data-dir=default.etcd\n") && log.ends_with("] stopped\n"), "{log}");
}

#[test]
fn server_survives_closed_stderr() {
    let mut server = ConsoleServer::start(Stdio::piped());
    let mut lines = BufReader::new(server.child.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("ready to serve client requests")));
    drop(lines);
    assert!(serves(&server.target));
    server.assert_clean_shutdown();
}

/// The file takes the first timestamp but not the rest of the line, so `simple_logger` panics.
#[test]
fn server_survives_write_error_within_a_line() {
    let file =
        File::from(memfd_create("log", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING).unwrap());
    file.set_len(30).unwrap();
    fcntl_add_seals(&file, SealFlags::GROW).unwrap();
    ConsoleServer::start(file.try_clone().unwrap()).assert_clean_shutdown();
    assert!(contents(&file).contains("Z "), "the timestamp was not written");
}
