//! A private network with its own resolver files, so that no query leaves the test.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::thread::{UnshareFlags, unshare_unsafe};
use tempfile::TempDir;

use crate::support::skipped;

/// The addresses of the interface `lan`.
pub const ADDRESS: &str = "10.77.0.1";
pub const OTHER_ADDRESS: &str = "10.77.0.2";
pub const ADDRESS_V6: &str = "fd77::1";
pub const LINK_LOCAL: &str = "fe80::77";
/// The kernel's index of that interface.
pub const INTERFACE: u32 = 77;
/// The name of the host.
pub const HOST_NAME: &str = "board";

/// New network, mount and host name namespaces. The calling thread is in them, and so are the
/// threads and processes that it starts.
pub struct Network {
    dir: TempDir,
}

impl Network {
    /// Enters the namespaces, where the name server is 127.0.0.1. Reports the test as skipped and
    /// returns `None` if that is not possible.
    pub fn enter() -> Option<Network> {
        if let Err(error) = Command::new("ip").arg("-V").output() {
            skipped(&format!("cannot run ip(8): {error}; install iproute2"));
            return None;
        }
        // SAFETY: these namespaces affect neither memory nor the descriptor table, and only this
        // test's thread moves.
        if let Err(error) = unsafe {
            unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWNS | UnshareFlags::NEWUTS)
        } {
            skipped(&format!("cannot create namespaces: {error}; run with CAP_SYS_ADMIN"));
            return None;
        }
        run("mount --make-rprivate /");
        rustix::system::sethostname(HOST_NAME.as_bytes()).unwrap();
        let network = Network { dir: tempfile::tempdir().unwrap() };
        network.replace("resolv.conf", "nameserver 127.0.0.1\nsearch lan\n");
        network.replace("hosts", "127.0.0.1 localhost\n");
        run("ip link set lo up");
        // The other end has the lower index and no responder, so a query on the first interface
        // alone would fail.
        run(&format!("ip link add name lan index {INTERFACE} type veth peer name other index 2"));
        run("ip address add 10.78.0.1/24 dev other");
        for address in [ADDRESS, OTHER_ADDRESS] {
            run(&format!("ip address add {address}/24 dev lan"));
        }
        for address in [ADDRESS_V6, LINK_LOCAL] {
            run(&format!("ip address add {address}/64 dev lan nodad"));
        }
        run("ip link set lan up");
        run("ip link set other up");
        Some(network)
    }

    /// Replaces a file in `/etc`, inside the mount namespace.
    pub fn replace(&self, name: &str, text: &str) {
        let source = self.dir.path().join(name);
        let target = Path::new("/etc").join(name);
        let is_mounted = source.exists();
        fs::write(&source, text).unwrap();
        if !is_mounted {
            assert!(
                Command::new("mount")
                    .arg("--bind")
                    .args([source, target])
                    .status()
                    .unwrap()
                    .success(),
                "mount {name}"
            );
        }
    }

    /// A directory for the test's files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

pub fn run(line: &str) {
    let words: Vec<&str> = line.split(' ').collect();
    let status = Command::new(words[0]).args(&words[1..]).status().unwrap();
    assert!(status.success(), "{line}: {status}");
}
