//! An owner who does what Bramble prints, and knows only what has happened to the hardware.

use std::fs::File;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::k3s::{self, Request};
use crate::machine::{Machine, Off};
use crate::trace::Outcome;
use crate::world::{Finding, OWN_VARIABLE, World};

/// Advice that needs more commands than this leads in a circle.
const MAX_COMMANDS: usize = 8;
/// How long the owner waits while the status offers no remedy.
const REMEDY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl World {
    /// Follows the status until k3s serves the owner's cluster: on a healthy Bramble, or on SQLite
    /// with no command unfinished.
    pub fn follow_advice(&mut self) {
        if !self.machine.unplugged.is_empty() {
            println!("(the owner plugs the disks in)");
            self.machine.unplugged.clear();
            self.reboot(Off::Shutdown);
        }
        let mut commands = 0;
        let mut since = Instant::now();
        loop {
            self.let_time_pass();
            let status = self.check();
            let cluster = self.cluster();
            let is_finished =
                status.findings.iter().all(|found| !found.id.ends_with("-unfinished"));
            match &cluster {
                Some(cluster) if cluster.is_on_bramble && status.is_healthy() => break,
                Some(cluster) if !cluster.is_on_bramble && is_finished => break,
                _ => {}
            }
            let matters = |found: &&Finding| found.severity != "note" || cluster.is_none();
            match status.findings.iter().filter(matters).find_map(remedy) {
                Some(line) => {
                    commands += 1;
                    assert!(commands <= MAX_COMMANDS, "the advice leads in a circle");
                    self.obey(&line);
                    since = Instant::now();
                }
                None => {
                    assert!(since.elapsed() < REMEDY_TIMEOUT, "the status offers no remedy");
                    sleep(POLL_INTERVAL);
                }
            }
        }
        self.model.has_second_cluster = false;
    }

    /// Runs a printed line, and then what its output asks for.
    pub fn obey(&mut self, line: &str) {
        let mut line = line.to_owned();
        for _ in 0..MAX_COMMANDS {
            match self.obey_once(&line) {
                Some(next) if next != line => line = next,
                _ => return,
            }
        }
        panic!("the errors lead in a circle");
    }

    /// Returns the command that a failure names instead.
    fn obey_once(&mut self, line: &str) -> Option<String> {
        let asks = ["backup", "restore", "disk", "k3s switch", "k3s leave"]
            .iter()
            .any(|command| line.starts_with(&format!("bramble {command}")));
        let confirmed = if asks { format!("{line} --yes") } else { line.into() };
        let mut outcome = self.run(&confirmed, None);
        if !outcome.is_success() && outcome.text.contains("run `sudo systemctl start bramble`") {
            self.succeed("systemctl start bramble");
            outcome = self.run(&confirmed, None);
        }
        if outcome.text.contains("get.k3s.io") && !Path::new(k3s::UNIT).exists() {
            println!("(the owner installs k3s)");
            k3s::install(self.machine.systemd());
            return None;
        }
        self.named_command(line, &outcome)
    }

    /// Does what a rewind across a rotation of k3s's token asks for, if no backup has the old one.
    pub fn put_token_back(&mut self) {
        let token = std::fs::read_to_string(k3s::TOKEN).unwrap_or_default();
        assert_ne!(token, self.model.snapshot_token, "the restore asks for a token that is there");
        println!("(the owner puts the snapshot's token back)");
        k3s::write(k3s::TOKEN, &self.model.snapshot_token);
        self.run("systemctl restart --no-block k3s", None);
    }

    /// The command that the failure of `line` names instead.
    fn named_command(&self, line: &str, outcome: &Outcome) -> Option<String> {
        if outcome.is_success() {
            return None;
        }
        if let Some(line) = newest_choice(outcome) {
            return Some(line);
        }
        let has_no_backup = ["has no usable scheduled backup", "does not exist: mount its disk"]
            .iter()
            .any(|cause| outcome.text.contains(cause));
        if has_no_backup
            && line.starts_with("bramble restore")
            && self.cluster().is_some_and(|cluster| !cluster.is_on_bramble)
        {
            // The status offers this too, and only the owner knows that the store had nothing.
            return Some("bramble k3s switch --fresh".into());
        }
        if let Some((_, dirs)) = outcome.text.split_once("in two directories: ") {
            return Some(format!("bramble restore {}", dirs.split_once(' ')?.0));
        }
        assert!(!outcome.text.contains("--keep present"), "the advice ends in a needless choice");
        if outcome.text.contains("--continue") && outcome.text.contains("--fresh") {
            // Only the owner knows which of two clusters is wanted.
            let choice = if self.cluster().is_some() { "fresh" } else { "continue" };
            return Some(format!("bramble k3s switch --{choice}"));
        }
        let (_, rest) = outcome.text.split_once("Error: ")?.1.split_once("sudo bramble ")?;
        let arguments = rest.split(['`', '\n']).next()?.trim_end_matches('.');
        Some(format!("bramble {arguments}"))
    }
}

/// If a restore has listed several histories, the command for the one with the highest revision.
fn newest_choice(outcome: &Outcome) -> Option<String> {
    let (_, list) = outcome.text.split_once("Several histories could be meant:")?;
    let choices = list.split(" at revision ").skip(1).filter_map(|choice| {
        let revision: u64 = choice.split_once(',')?.0.parse().ok()?;
        Some((revision, choice.split_once("sudo ")?.1.lines().next()?))
    });
    Some(choices.max()?.1.to_owned())
}

/// A finding's command, unless that only shows a cause. The owner's backups belong on the USB disk.
fn remedy(finding: &Finding) -> Option<String> {
    if finding.id == "mount-missing" {
        // All disks are plugged in, so this one is dead. The finding points to the manual's step.
        return Some("bramble disk /var/lib/bramble".into());
    }
    let line = finding.command.as_ref()?.trim_start_matches("sudo ");
    let is_remedy = line.starts_with("bramble ") || line.starts_with("systemctl ");
    let is_advice = finding.severity == "note" && !finding.id.starts_with("k3s-");
    (is_remedy && !is_advice)
        .then(|| line.replace("DIR|URL", "/mnt/usb").replace("DIR", "/mnt/usb"))
}

/// Restores `backups` on a spare board as the manual says, and prints the cluster that k3s then serves.
pub fn rehearse(machine: Machine, backups: &File) {
    let mut spare = World::of(machine);
    spare.machine.host_name = "spare".into();
    spare.machine.boot_with_backups(backups);
    spare.install_package();
    let outcome = spare.run("bramble restore /mnt/usb --no-resume --yes", None);
    match newest_choice(&outcome) {
        Some(line) => spare.succeed(&format!("{line} --yes")),
        None => assert!(outcome.is_success(), "the restore has failed"),
    }
    let (path, text) = OWN_VARIABLE;
    assert!(std::fs::read_to_string(path).unwrap().contains(text), "{path} has not returned");
    k3s::install(spare.machine.systemd());
    spare.await_services();
    let cluster = k3s::ask(&Request::List).expect("k3s starts");
    assert!(cluster.is_on_bramble, "k3s does not use the restored store");
    println!("{}", serde_json::to_string(&cluster).unwrap());
}
