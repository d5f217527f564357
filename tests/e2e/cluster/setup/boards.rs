//! Boards on a private network. Each has its own network, mount and process namespaces, with an
//! empty `/etc`, `/run`, `/root` and `/var/lib`. The calling thread is the operator's machine,
//! whose `ssh` and `scp` enter them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;
use std::time::Duration;

use rustix::thread::{UnshareFlags, unshare_unsafe};
use tempfile::TempDir;

use crate::support::command::{Output, Running};
use crate::support::wait::{DEADLINE, until};
use crate::support::{oracle, skipped, under_test};

const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// A script that runs longer counts as hung.
const SCRIPT_DEADLINE: Duration = Duration::from_secs(200);

/// The commands of the operator's machine and the boards. `NAME.pid` holds the process that created
/// a board's namespaces.
const COMMANDS: [(&str, &str); 6] = [
    ("enter", ENTER),
    ("new-disk", NEW_DISK),
    ("ssh", ENTER),
    (
        "scp",
        "#!/bin/sh\ntar -C \"$(dirname \"$2\")\" -c \"$(basename \"$2\")\" | ssh \"${3%:}\" tar -xm\n",
    ),
    ("sudo", "#!/bin/sh\nexec \"$@\"\n"),
    ("systemctl", include_str!("systemctl.sh")),
];

/// Mounts an empty disk at a directory. Backups on a tmpfs would not count.
const NEW_DISK: &str = r#"#!/bin/sh -e
image=$(mktemp -p /run)
truncate -s 4G "$image"
mkfs.ext4 -q -O ^has_journal -E lazy_itable_init,nodiscard "$image"
mkdir -p "$1"
mount -o loop,noinit_itable "$image" "$1"
rm -r "$image" "$1/lost+found"
chmod 1777 "$1"
"#;

/// Stands in for `ssh`: runs a command on the board that has a name or an address.
/// `ADDRESS.changed` marks a new host key.
const ENTER: &str = r#"#!/bin/sh
while [ "${1#-}" != "$1" ]; do
    case $1 in -l | -o) shift ;; esac
    shift
done
if [ "${0##*/}" = ssh ] && [ -e "$(dirname "$0")/$1.changed" ]; then
    echo "Host key for $1 has changed and you have requested strict checking." >&2
    exit 255
fi
for file in "$(dirname "$0")"/*.pid; do
    pid=$(cat "$file")
    case $1 in
    pi*) [ "${file##*/}" = "$1.pid" ] || continue ;;
    *) nsenter -t "$pid" --net ip -o address 2>/dev/null | grep -qF " $1/" || continue ;;
    esac
    shift
    exec nsenter -t "$pid" --net --mount --pid="/proc/$pid/ns/pid_for_children" env -i PATH="/run/bin:$PATH" sh -ec "cd /root; $*"
done
echo "ssh: connect to host $1: No route to host" >&2
exit 255
"#;

/// Stops the service, and removes what the package's installation has written, before a fixture
/// takes the card's place.
pub const ERASE_CARD: &str = "systemctl stop bramble; rm -rf /var/lib/* /etc/bramble-k3s /etc/systemd/system/bramble.service.d";

/// Closes the store and starts the service, as postinst does.
pub const INSTALL_PACKAGE: &str = "bramble close; systemctl daemon-reload; systemctl start bramble";

/// The first process of a board. Its argument is the directory of the commands.
const INIT: &str = r#"
mount -t tmpfs none /run
mkdir /run/bin
for name in bramble etcd etcdctl etcdutl new-disk sudo systemctl; do
    touch /run/bin/$name
    mount --bind "$1/$name" /run/bin/$name
done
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
    /// Boots `count` boards. Reports the test as skipped and returns `None` if namespaces are not
    /// available.
    pub fn boot(count: u8) -> Option<Boards> {
        // SAFETY: a network namespace affects neither memory nor the descriptor table, and only
        // this test's thread moves.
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
        for name in ["etcd", "etcdctl", "etcdutl"] {
            symlink(oracle(name), bin.join(name)).unwrap();
        }
        boards.sh("ip link add lan type bridge; ip link set lan up").success();
        (1..=count).for_each(|number| boards.boot_new_card(number));
        Some(boards)
    }

    /// Boots a board with nothing but the package, whose service runs on an unused store.
    pub fn boot_new_card(&mut self, number: u8) {
        let unshare = "unshare --net --mount --pid --mount-proc --kill-child";
        let mut init = self.start(&format!(
            "echo $$ >bin/pi{number}.pid; exec {unshare} sh -ec \"$INIT\" init \"$PWD/bin\""
        ));
        assert!(
            init.wait_for(DEADLINE, |text| text.contains("ready")),
            "{:?}",
            init.output_so_far()
        );
        self.running.insert(number, init);
        // The address keeps its MAC, so that no neighbour cache goes stale.
        let peer = format!("eth0 address 02:00:00:00:00:0{number} netns $(cat bin/pi{number}.pid)");
        self.sh(&format!("ip link add pi{number} type veth peer name {peer}; ip link set pi{number} master lan up")).success();
        let network = format!("ip address add 10.79.0.{number}/24 dev eth0; ip link set eth0 up");
        self.on(number, &format!("{network}; {INSTALL_PACKAGE}")).success();
    }

    /// Gives boards new addresses, as DHCP would.
    pub fn readdress(&self, addresses: &[(u8, &str)]) {
        for (number, address) in addresses {
            self.on(
                *number,
                &format!("ip -4 address flush dev eth0; ip address add {address}/24 dev eth0"),
            )
            .success();
        }
        // A DHCP client announces its address, which has this effect.
        self.running
            .keys()
            .for_each(|number| drop(self.on(*number, "ip neighbour flush all").success()));
    }

    /// Whether `url` responds to a request from a board with a certificate there. `pair` is its
    /// path without `.crt`.
    pub fn accepts(&self, number: u8, pair: &str, url: &str) -> bool {
        let tls =
            format!("--cacert /etc/bramble-cluster/ca.crt --cert {pair}.crt --key {pair}.key");
        self.on(number, &format!("test -e {pair}.crt")).success();
        self.on(number, &format!("curl -sf --max-time 20 {tls} {url}")).code == Some(0)
    }

    /// The id, name and peer URL of each member, sorted by name, as a board lists them.
    pub fn members(&self, number: u8) -> Vec<[String; 3]> {
        let list = until("the member list", || {
            Some(self.on(number, "bramble member list")).filter(|list| list.code == Some(0))
        });
        let fields =
            |line: &str| [0, 2, 3].map(|index| line.split(", ").nth(index).unwrap().to_owned());
        let mut members: Vec<[String; 3]> = list.text().lines().map(fields).collect();
        members.sort_by(|one, other| one[1].cmp(&other[1]));
        members
    }

    /// Makes a board's member the leader.
    pub fn make_leader(&self, number: u8) {
        let id = format!("$(bramble member list | grep \", pi{number},\" | cut -d, -f1)");
        let transfer = format!(". /etc/bramble-cluster/client.env; etcdctl move-leader {id}");
        until("the transfer", || (self.on(number, &transfer).code == Some(0)).then_some(()));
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
        command
            .args(["-ec", script])
            .current_dir(self.dir.path())
            .env_clear()
            .env("PATH", path)
            .env("INIT", INIT);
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
        self.sh(&format!("enter pi{number} '{script}'"))
    }

    /// Copies a board's folder to it, and installs it.
    pub fn install(&self, number: u8) -> Output {
        self.sh(&format!(
            "pi=pi{number}; scp -r bramble-cluster/$pi $pi:; ssh $pi bramble cluster install $pi"
        ))
    }

    /// The names of the voters, sorted, as a board lists them. Panics if there is a learner.
    pub fn voters(&self, number: u8) -> Vec<String> {
        let list = self.on(number, "bramble member list").success();
        assert!(
            list.lines().all(|line| line.ends_with(", false") && !line.contains("localhost")),
            "{list}"
        );
        let mut names: Vec<String> =
            list.lines().map(|line| line.split(", ").nth(2).unwrap().to_owned()).collect();
        names.sort();
        names
    }
}

impl Drop for Boards {
    fn drop(&mut self) {
        for number in self.running.keys().filter(|_| std::thread::panicking()) {
            println!(
                "log of pi{number}:\n{}",
                self.on(*number, "tail -n 20 /run/service/log").text()
            );
        }
    }
}
