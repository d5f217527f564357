//! Boards on a private network. Each has its own network, mount and process namespaces, with an empty `/etc`,
//! `/run`, `/root` and `/var/lib`. The calling thread is the operator's machine, whose `ssh` and `scp` enter them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;
use std::time::Duration;

use rustix::thread::{UnshareFlags, unshare_unsafe};
use tempfile::TempDir;

use crate::support::command::{Output, Running};
use crate::support::wait::DEADLINE;
use crate::support::{oracle, skipped, under_test};

const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// A script that runs longer counts as hung.
const SCRIPT_DEADLINE: Duration = Duration::from_secs(200);

/// The commands of the operator's machine and the boards. `NAME.pid` holds the process that created a board's namespaces.
const COMMANDS: [(&str, &str); 4] = [
    (
        "ssh",
        r#"#!/bin/sh
[ "$1" != -t ] || shift
pid=$(cat "$(dirname "$0")/$1.pid") && shift
exec nsenter -t "$pid" --net --mount --pid="/proc/$pid/ns/pid_for_children" env -i PATH="/run/bin:$PATH" sh -ec "cd /root; $*"
"#,
    ),
    ("scp", "#!/bin/sh\ntar -C \"$(dirname \"$2\")\" -c \"$(basename \"$2\")\" | ssh \"${3%:}\" tar -xm\n"),
    ("sudo", "#!/bin/sh\nexec \"$@\"\n"),
    ("systemctl", include_str!("systemctl.sh")),
];

/// The first process of a board. Its argument is the directory of the commands.
const INIT: &str = r#"
mount -t tmpfs none /run
mkdir /run/bin
for name in bramble etcdctl sudo systemctl; do touch /run/bin/$name; mount --bind "$1/$name" /run/bin/$name; done
for dir in /etc /root /var/lib; do mount -t tmpfs none $dir; done
mkdir -p /etc/systemd/system /etc/default
echo 'hosts: files' >/etc/nsswitch.conf
for n in 1 2 3 4; do echo "10.79.0.$n pi$n"; done >/etc/hosts
echo '127.0.0.1 localhost' >>/etc/hosts
ip link set lo up
echo ready
while :; do sleep 1000 & wait; done
"#;

/// The network and its boards, `pi1` to `pi4`. Dropping it ends all their processes.
pub struct Boards {
    dir: TempDir,
    running: BTreeMap<u8, Running>,
}

impl Boards {
    /// Boots `count` boards. Reports the test as skipped and returns `None` if namespaces are not available.
    pub fn boot(count: u8) -> Option<Boards> {
        // SAFETY: a network namespace affects neither memory nor the descriptor table, and only this test's thread moves.
        if let Err(error) = unsafe { unshare_unsafe(UnshareFlags::NEWNET) } {
            skipped(&format!("cannot create namespaces: {error}; run with CAP_SYS_ADMIN"));
            return None;
        }
        let mut boards = Boards { dir: tempfile::tempdir().unwrap(), running: BTreeMap::new() };
        let bin = boards.dir.path().join("bin");
        fs::create_dir(&bin).unwrap();
        for (name, script) in COMMANDS {
            fs::write(bin.join(name), script).unwrap();
            fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        symlink(fs::canonicalize(under_test()).unwrap(), bin.join("bramble")).unwrap();
        symlink(oracle("etcdctl"), bin.join("etcdctl")).unwrap();
        boards.sh("ip link add lan type bridge; ip link set lan up").success();
        (1..=count).for_each(|number| boards.boot_new_card(number));
        Some(boards)
    }

    /// Boots a board with nothing but the package, whose service runs on an unused store.
    pub fn boot_new_card(&mut self, number: u8) {
        let unshare = "unshare --net --mount --pid --mount-proc --kill-child";
        let mut init = self.start(&format!("echo $$ >bin/pi{number}.pid; exec {unshare} sh -ec \"$INIT\" init \"$PWD/bin\""));
        assert!(init.wait_for(DEADLINE, |text| text.contains("ready")), "{:?}", init.output_so_far());
        self.running.insert(number, init);
        // The address keeps its MAC, so that no neighbour cache goes stale.
        let peer = format!("eth0 address 02:00:00:00:00:0{number} netns $(cat bin/pi{number}.pid)");
        self.sh(&format!("ip link add pi{number} type veth peer name {peer}; ip link set pi{number} master lan up")).success();
        let network = format!("ip address add 10.79.0.{number}/24 dev eth0; ip link set eth0 up");
        self.on(number, &format!("{network}; systemctl daemon-reload; systemctl start bramble")).success();
    }

    /// Cuts a board off the network, kills its processes and discards its files.
    pub fn destroy(&mut self, number: u8) {
        self.sh(&format!("ip link delete pi{number}")).success();
        self.running.remove(&number);
    }

    /// Starts a shell script on the operator's machine.
    pub fn start(&self, script: &str) -> Running {
        let path = format!("{}/bin:{SYSTEM_PATH}", self.dir.path().display());
        let mut command = Command::new("/bin/sh");
        command.args(["-ec", script]).current_dir(self.dir.path()).env_clear().env("PATH", path).env("INIT", INIT);
        Running::start(command, "")
    }

    /// Runs a shell script on the operator's machine.
    pub fn sh(&self, script: &str) -> Output {
        let (output, has_exited) = self.start(script).finish_within(SCRIPT_DEADLINE);
        assert!(has_exited, "{script} did not exit: {}{}", output.text(), output.stderr);
        output
    }

    /// Runs a shell script without single quotes on a board.
    pub fn on(&self, number: u8, script: &str) -> Output {
        self.sh(&format!("ssh pi{number} '{script}'"))
    }

    /// Copies a board's folder to it, and installs it.
    pub fn install(&self, number: u8) -> Output {
        self.sh(&format!("pi=pi{number}; scp -r bramble-cluster/$pi $pi:; ssh $pi bramble cluster install $pi"))
    }

    /// The names of the voters, sorted, as a board lists them. Panics if there is a learner.
    pub fn voters(&self, number: u8) -> Vec<String> {
        let list = self.on(number, "bramble member list").success();
        assert!(list.lines().all(|line| line.ends_with(", false") && !line.contains("localhost")), "{list}");
        let mut names: Vec<String> = list.lines().map(|line| line.split(", ").nth(2).unwrap().to_owned()).collect();
        names.sort();
        names
    }
}

impl Drop for Boards {
    fn drop(&mut self) {
        for number in self.running.keys().filter(|_| std::thread::panicking()) {
            println!("log of pi{number}:\n{}", self.on(*number, "tail -n 20 /run/service/log").text());
        }
    }
}
