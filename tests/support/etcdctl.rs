//! etcd's command line client.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::command::{Output, Running};
use super::server::{Security, Server};
use super::{Certs, oracle, under_test};

/// The etcdctl implementation to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// 3.4
    V34,
    /// 3.7.5
    V37,
    /// Bramble's own client, invoked as `etcdctl`.
    Own,
}

impl Version {
    fn binary(self) -> PathBuf {
        match self {
            Version::V34 => oracle("etcdctl34"),
            Version::V37 => oracle("etcdctl"),
            Version::Own => own(),
        }
    }
}

/// A symlink named `etcdctl` to the binary under test.
fn own() -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("own-{}", std::process::id()));
    let link = dir.join("etcdctl");
    fs::create_dir_all(&dir).unwrap();
    match symlink(under_test(), &link) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            panic!("cannot link {}: {error}", link.display())
        }
        _ => link,
    }
}

/// An etcdctl that talks to one server.
pub struct Etcdctl {
    version: Version,
    url: String,
    tls: Option<(Certs, bool)>,
}

impl Etcdctl {
    /// Creates a client for `server`.
    pub fn new(version: Version, server: &Server) -> Etcdctl {
        let tls =
            server.certs().map(|certs| (certs.clone(), server.security() == Security::Mutual));
        Etcdctl { version, url: server.url(), tls }
    }

    fn command(&self, args: &[impl AsRef<str>]) -> Command {
        let mut command = Command::new(self.version.binary());
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        if self.version == Version::V34 {
            command.env("ETCDCTL_API", "3");
        }
        // The timeout exceeds any stall of a shared machine.
        command.args([&format!("--endpoints={}", self.url), "--command-timeout=60s"]);
        // etcdctl logs in within the dial timeout, and a login waits for a WAL sync.
        if args.iter().any(|arg| arg.as_ref().starts_with("--user")) {
            command.arg("--dial-timeout=60s");
        }
        if let Some((certs, mutual)) = &self.tls {
            command.arg("--cacert").arg(certs.ca());
            if *mutual {
                let (cert, key) = certs.pair("client");
                command.arg("--cert").arg(cert).arg("--key").arg(key);
            }
        }
        command.args(args.iter().map(AsRef::as_ref));
        command
    }

    /// Starts a command and writes `stdin` to it. The pipe stays open until the command is awaited
    /// or dropped.
    pub fn spawn(&self, args: &[impl AsRef<str>], stdin: &str) -> Running {
        Running::start(self.command(args), stdin)
    }

    /// Runs a command to completion.
    #[track_caller]
    pub fn run_with(&self, args: &[impl AsRef<str>], stdin: &str) -> Output {
        self.spawn(args, stdin).finish()
    }

    /// Runs a command to completion, with an empty stdin.
    #[track_caller]
    pub fn run(&self, args: &[impl AsRef<str>]) -> Output {
        self.run_with(args, "")
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    pub fn stdout(&self, args: &[impl AsRef<str>]) -> String {
        let output = self.run(args);
        assert_eq!(output.code, Some(0), "etcdctl failed: {}{}", output.text(), output.stderr);
        output.text()
    }
}
