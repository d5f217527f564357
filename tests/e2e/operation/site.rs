//! Two boards and their owner's machine: runs the owner's commands, and observes their effects.

use std::time::Duration;

use serde_json::Value;

use crate::e2e::cluster::setup::boards::Boards;
use crate::support::command::Output;
use crate::support::wait::{DEADLINE, until_within};

/// Both boards, as the commands name them.
pub const BOARDS: &str = "pi1=10.79.0.1 pi2=10.79.0.2";
/// The boards of [`Site::boot_with`] for a cluster that can lose one.
pub const THREE_BOARDS: &str = "pi1=10.79.0.1 pi2=10.79.0.2 pi3=10.79.0.3";
/// Every refusal says this.
pub const UNCHANGED: &str = "Nothing was changed";
/// A refusal says this if its cause is another command.
pub const UNFINISHED: &str = "has not finished";

const K3S: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/operation/k3s.sh");
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A status that asks for more commands than this leads in a circle.
const MAX_STEPS: usize = 4;

/// Prints the services' processes, the settings, the records, and the identity of each store. It
/// omits what a running server writes.
const FOOTPRINT: &str = r#"
grep -s "" /run/service/group /run/service/k3s.pid || true
find /etc /run/systemd /run/service/disabled /var/lib/bramble-* -name "bramble-backups*" -prune -o -type f -exec md5sum {} + || true
find /var/lib /mnt -maxdepth 2 -type d ! -path "/var/lib/bramble-backups/*"
find /var/lib /mnt \( -name member -o -name "member.old*" -o -name state.db -o -name token \) -printf "%p %i\n" || true
"#;

/// `pi1` and `pi2`. Each has the package, the stand-in `./k3s`, its folder, and empty disks at
/// `/mnt/usb` and `/mnt/ssd`.
pub struct Site {
    pub boards: Boards,
    /// The numbers of the boards that are not destroyed.
    alive: Vec<u8>,
    /// The keys whose writes were acknowledged.
    keys: Vec<String>,
}

/// A finding of `bramble status`.
#[derive(Debug)]
pub struct Finding {
    pub id: String,
    /// Empty if the finding has none.
    pub command: String,
}

impl Site {
    /// Returns `None` if the test is skipped.
    pub fn boot() -> Option<Site> {
        Site::boot_with(BOARDS)
    }

    /// Like [`Site::boot`], with these `boards`, which are numbered from 1.
    pub fn boot_with(boards: &str) -> Option<Site> {
        let count = u8::try_from(boards.split(' ').count()).unwrap();
        let site = Site {
            boards: Boards::boot(count)?,
            alive: Vec::from_iter(1..=count),
            keys: Vec::new(),
        };
        // Fixtures keep these certificates.
        site.boards.sh(&format!("bramble cluster init {boards} --days 65535")).success();
        for number in &site.alive {
            let unpack = format!("enter pi{number} 'cat >k3s; chmod +x k3s' <'{K3S}'");
            site.boards
                .sh(&format!("scp -r bramble-cluster/pi{number} pi{number}:; {unpack}"))
                .success();
        }
        site.on_all("mount -t tmpfs none /mnt; new-disk /mnt/usb; new-disk /mnt/ssd");
        site.on_all("echo bramble:x:999:999::/:/bin/false >/etc/passwd");
        Some(site)
    }

    /// Runs `script` on the owner's machine if it has `--ssh`, and otherwise on a board.
    pub fn run_on(&self, number: u8, script: &str) -> Output {
        if script.contains(" --ssh") {
            self.boards.sh(script)
        } else {
            self.boards
                .on(number, &format!("export TMPDIR=/root; {}", script.replace('\'', r"'\''")))
        }
    }

    /// Like [`Site::run_on`], for `pi1`.
    pub fn run(&self, script: &str) -> Output {
        self.run_on(1, script)
    }

    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        self.run(script).success()
    }

    #[track_caller]
    pub fn on_all(&self, script: &str) {
        for number in &self.alive {
            self.run_on(*number, script).success();
        }
    }

    /// Repeats `script` on `pi1` until it succeeds, and returns its output.
    #[track_caller]
    pub fn eventually(&self, script: &str) -> String {
        let attempt = || Some(self.run(script)).filter(|output| output.code == Some(0));
        until_within(script, DEADLINE, POLL_INTERVAL, attempt).text()
    }

    /// Asserts that `script` succeeds, and prints each of `phrases`.
    #[track_caller]
    pub fn prints(&self, script: &str, phrases: &[&str]) {
        let output = self.ok(script);
        for phrase in phrases {
            assert!(output.contains(phrase), "{phrase:?} is not in: {output}");
        }
    }

    /// Asserts that `script` exits with `code`, names `cause`, and changes nothing.
    #[track_caller]
    pub fn refuses(&self, script: &str, code: i32, cause: &str) {
        println!("{script}");
        let before = self.footprint();
        self.run(script).failure(code, cause);
        assert_eq!(self.changes_since(&before), "");
    }

    pub fn destroy(&mut self, number: u8) {
        self.boards.destroy(number);
        self.alive.retain(|alive| *alive != number);
    }

    /// Writes a new key to the datastore that k3s on `pi1` selects.
    pub fn write(&mut self) {
        let key = format!("/registry/pods/{}", self.keys.len());
        self.eventually(&format!("./k3s put {key}"));
        self.keys.push(key);
    }

    /// Asserts that k3s runs on `pi1` if it is installed, and that its datastore serves every
    /// acknowledged key.
    #[track_caller]
    pub fn assert_serves_all(&self) {
        self.ok("test ! -e /etc/systemd/system/k3s.service || cat /run/service/k3s.pid");
        let served = self.eventually("./k3s keys");
        for key in &self.keys {
            assert!(served.lines().any(|line| line == key), "{key} is lost: {served}");
        }
    }

    /// Asserts that k3s on every board selects `datastore`, that no command is unfinished, and that
    /// no key is lost.
    #[track_caller]
    pub fn assert_has_reached(&self, datastore: &str) {
        for &number in &self.alive {
            assert_eq!(self.run_on(number, "./k3s datastore").success().trim(), datastore);
            assert_eq!(self.unfinished(number).map(|finding| finding.command), None);
        }
        self.assert_serves_all();
    }

    /// All that a refusal must leave as it is, on the boards and in the CA's directory.
    pub fn footprint(&self) -> Vec<String> {
        let mut script = "find bramble-cluster -type f -size +0 -exec md5sum {} +".to_owned();
        for number in &self.alive {
            script += &format!(
                "; enter pi{number} '{FOOTPRINT}' >footprint; sed 's/^/pi{number}: /' footprint"
            );
        }
        self.boards.sh(&script).success().lines().map(str::to_owned).collect()
    }

    /// The difference from an earlier footprint.
    pub fn changes_since(&self, before: &[String]) -> String {
        let after = self.footprint();
        let removed =
            before.iter().filter(|line| !after.contains(line)).map(|line| format!("-{line}\n"));
        let added =
            after.iter().filter(|line| !before.contains(line)).map(|line| format!("+{line}\n"));
        removed.chain(added).collect()
    }

    /// A board's findings, without the notes. Asserts that any of them fails `status --check`.
    pub fn problems(&self, number: u8) -> Vec<Finding> {
        let output = self.run_on(number, "bramble status --check -w json");
        if output.code == Some(0) && output.stdout.is_empty() {
            return Vec::new();
        }
        let status: Value = serde_json::from_str(&output.text())
            .unwrap_or_else(|_| panic!("{}{}", output.text(), output.stderr));
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let problems = status["findings"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|finding| finding["severity"] != "note");
        let problems = Vec::from_iter(problems.map(|finding| Finding {
            id: text(&finding["id"]),
            command: text(&finding["command"]),
        }));
        assert!(problems.is_empty() || output.code != Some(0), "the check passes: {status}");
        problems
    }

    /// The first unfinished command that a board reports.
    pub fn unfinished(&self, number: u8) -> Option<Finding> {
        self.problems(number).into_iter().find(|finding| finding.id.ends_with("-unfinished"))
    }

    /// Runs the lines that the boards' status gives, until no command is unfinished.
    pub fn obey_status(&self) {
        for _ in 0..=MAX_STEPS {
            let next =
                self.alive.iter().find_map(|&number| Some((number, self.unfinished(number)?)));
            let Some((number, Finding { id, command })) = next else { return };
            println!("pi{number} reports {id}: {command}");
            self.run_on(number, &format!("{command} --yes")).success();
        }
        panic!("a command is still unfinished after {MAX_STEPS} steps");
    }
}
