//! `bramble restore`, `backup` and `disk` on a board in namespaces. `package/try.sh` and
//! `tests/lab` run them under the real systemd.

mod backup;
mod disk;
mod interrupted;
mod log;
mod restore;
// LMDB's layout depends on the word size, and the fixtures are from a 64-bit binary.
#[cfg(target_pointer_width = "64")]
mod switched;

use super::cluster::setup::boards::Boards;
use crate::support::command::Output;
use crate::support::wait::until;

/// A key pair that protects nothing.
const SECRET_KEY: &str =
    "AGE-SECRET-KEY-1MP5X33NPMVZFCWGRGWK9WK5K4VQDKV7PCT96RRWHJDYGWSM2QDQQS7TM4M";
const PUBLIC_KEY: &str = "age1tav90sp8egqjlhrtnqnucgpmtl3737kj36tayjtf4jducdprrgvsmhqrcm";
const TOKEN: &str = "/var/lib/rancher/k3s/server/token";
const NODE_PASSWORD: &str = "/etc/rancher/node/password";

/// One board with the package, an empty disk at `/mnt/usb`, and the secret key in `key.txt`.
struct Board(Boards);

impl Board {
    fn boot() -> Option<Board> {
        Boards::boot(1).map(Board::with_disk)
    }

    /// The first of `boards`.
    fn with_disk(boards: Boards) -> Board {
        let board = Board(boards);
        board.ok("mount -t tmpfs none /mnt; new-disk /mnt/usb");
        board.ok(&format!(
            "echo bramble:x:999:999::/:/bin/false >/etc/passwd; echo {SECRET_KEY} >key.txt"
        ));
        board
    }

    fn run(&self, script: &str) -> Output {
        self.0.on(1, &format!("export TMPDIR=/root; {script}"))
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        self.run(script).success()
    }

    /// Runs `script`, which must succeed and print each of `phrases`.
    #[track_caller]
    fn prints(&self, script: &str, phrases: &[&str]) {
        let output = self.ok(script);
        phrases
            .iter()
            .for_each(|phrase| assert!(output.contains(phrase), "{phrase:?} is not in: {output}"));
    }

    /// The served keys, separated by spaces.
    fn keys(&self) -> String {
        self.ok("bramble get \"\" --prefix --keys-only")
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn revision(&self) -> i64 {
        let response: serde_json::Value =
            serde_json::from_str(&self.ok("bramble get a -w json")).unwrap();
        response["header"]["revision"].as_i64().unwrap()
    }

    /// Leaves the traces of a k3s with this password, and does the job of `bramble-files.path`.
    fn run_k3s(&self, password: &str) {
        self.ok(&format!("mkdir -p $(dirname {TOKEN})/tls $(dirname {NODE_PASSWORD}); echo {password} >{NODE_PASSWORD}"));
        self.ok(&format!(
            "bramble del /bootstrap/ --prefix; bramble put /bootstrap/$(printf {password} | sha256sum | cut -c-12) ca"
        ));
        self.ok(&format!(
            "echo K10f00d::server:{password} >{TOKEN}; bramble backup --refresh-files"
        ));
    }

    /// The server's process, the settings, and the names on the card and the disks. A refusal
    /// changes none of them.
    fn footprint(&self) -> String {
        self.ok("cat /run/service/pid; find /etc -type f | xargs sha256sum; find /var/lib /mnt -maxdepth 2 -type d")
    }

    /// Starts the service as a reboot would. Returns whether it serves.
    fn reboot(&self) -> bool {
        self.ok(
        "systemctl stop bramble; rm -rf /run/systemd /run/bramble-*; systemctl daemon-reload; systemctl start --no-block bramble",
    );
        until("the start", || {
            let state = self.ok("systemctl show bramble");
            (!state.contains("SubState=start")).then(|| state.contains("SubState=running"))
        })
    }

    /// Replaces everything on the card with a new installation. The disk and `/root` stay.
    fn reinstall(&self) {
        self.ok("systemctl stop bramble; rm -rf /var/lib/* /etc/bramble-* /etc/kubernetes /etc/rancher /etc/systemd/system/*");
        self.ok("systemctl daemon-reload; systemctl start bramble");
    }

    /// Writes the keys `y` and `z`, kills the server and destroys the write of `y`. Only the
    /// earlier writes can be salvaged.
    fn corrupt_wal(&self) {
        self.ok("bramble put y doomed-value; bramble put z 1; kill -9 $(cat /run/service/pid); systemctl stop bramble");
        self.ok("cd /var/lib/bramble/member/wal; LC_ALL=C sed -i s/doomed-value/broken-value/ $(grep -l doomed-value *)");
    }
}
