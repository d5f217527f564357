//! The simulated board, its expected state, and the invariant checks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::k3s::{self, Cluster, Request};
use crate::machine::{Disk, Machine, Off};
use crate::systemd::{JOURNAL, Phase};
use crate::trace::{self, Outcome};

/// The snapshot to which the owner rewinds.
pub const SNAPSHOT: &str = "/root/saved.db";
/// Two of the owner's settings, each with its file.
pub const OWN_VARIABLE: (&str, &str) =
    ("/etc/default/bramble", "ETCD_QUOTA_BACKEND_BYTES=900000000");
const OWN_K3S_SETTING: (&str, &str) = (k3s::CONFIG, "write-kubeconfig-mode: \"0640\"");
const SHOWN_JOURNAL_LINES: usize = 25;

type Objects = BTreeSet<String>;

/// The expected state, against which the invariants are checked.
#[derive(Clone, Default)]
pub struct Model {
    /// The CA of the owner's cluster.
    pub ca: String,
    created: u64,
    /// The acknowledged objects, except those lost to a rewind or a disk failure.
    pub kept: Objects,
    /// The objects that a command has reported as backed up.
    pub saved: Objects,
    /// The objects in [`SNAPSHOT`], if it exists.
    pub snapshot: Option<Objects>,
    /// k3s's token at the time of that snapshot, which does not carry it.
    pub snapshot_token: String,
    /// The objects that the last test restore from the USB disk recovered.
    pub rehearsed: Option<Objects>,
    /// The owner's files, each with a text that it must contain.
    files: BTreeMap<PathBuf, String>,
    /// Whether the owner has installed k3s in a way that founds another cluster.
    pub has_second_cluster: bool,
}

/// The output of `bramble status`.
#[derive(Deserialize)]
pub struct Status {
    #[serde(default)]
    pub findings: Vec<Finding>,
}

#[derive(Debug, Deserialize)]
pub struct Finding {
    pub id: String,
    pub severity: String,
    pub message: String,
    pub command: Option<String>,
}

impl Status {
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == "note")
    }
}

pub struct World {
    pub machine: Machine,
    pub model: Model,
    /// The path and size of each backup file at the last test restore, which is repeated if they change.
    rehearsed_files: Vec<(PathBuf, u64)>,
    pub rehearsals: u64,
    /// The findings that the log has shown since the last command.
    shown_findings: String,
}

impl World {
    pub fn of(machine: Machine) -> World {
        World {
            machine,
            model: Model::default(),
            rehearsed_files: Vec::new(),
            rehearsals: 0,
            shown_findings: String::new(),
        }
    }

    /// A board with the package, and k3s on SQLite.
    pub fn new(machine: Machine) -> World {
        let mut world = World::of(machine);
        world.machine.replace(Disk::Usb);
        world.machine.replace(Disk::Ssd);
        world.machine.boot();
        world.install_package();
        for disk in [Disk::Usb, Disk::Ssd] {
            world.put_photo_on(disk);
        }
        for (path, line) in [OWN_VARIABLE, OWN_K3S_SETTING] {
            world.write_file(Path::new(path), &format!("{line}\n"));
        }
        k3s::install(world.machine.systemd());
        world.await_services();
        world.model.ca = k3s::ask(&Request::List).expect("k3s starts").ca;
        world.create_object();
        world
    }

    /// Does what the package's `postinst` does on a new card.
    pub fn install_package(&mut self) {
        self.succeed("bramble close");
        self.succeed("systemctl enable --now bramble");
        self.machine.sync();
    }

    pub fn put_photo_on(&mut self, disk: Disk) {
        self.write_file(&Path::new(disk.mount_point()).join("photos/1.jpg"), "a photo");
    }

    /// Writes a file of the owner's.
    pub fn write_file(&mut self, path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        self.machine.sync();
        self.model.files.insert(path.to_owned(), text.to_owned());
    }

    /// Forgets the owner's files that were lost with a disk or a directory.
    pub fn forget_files(&mut self, is_lost: impl Fn(&Path) -> bool) {
        self.model.files.retain(|path, _| !is_lost(path));
    }

    pub fn reboot(&mut self, how: Off) {
        println!("({how:?})");
        self.machine.switch_off(how);
        self.machine.boot();
    }

    /// Waits until both services have started or failed. k3s waits for Bramble for ever.
    pub fn await_services(&self) {
        let systemd = self.machine.systemd();
        systemd.wait_while("bramble", |service| service.phase == Phase::Start);
        if systemd.service("bramble").is_serving() || !k3s::selects_bramble() {
            systemd.wait_while("k3s", |service| service.phase == Phase::Start);
        }
    }

    /// Lets a few minutes pass, in which the package's timer fires and the kernel syncs.
    pub fn let_time_pass(&self) {
        self.await_services();
        let systemd = self.machine.systemd();
        if systemd.service("bramble").phase == Phase::Running
            && systemd.service("k3s").phase != Phase::Start
        {
            systemd.start("bramble-files");
        }
        for job in ["bramble-files", "bramble-volumes"] {
            systemd.wait_while(job, |service| service.phase != Phase::Dead);
        }
        self.machine.sync();
    }

    /// The value of a variable in the last start of Bramble since the boot.
    pub fn server_variable(&self, name: &str) -> Option<PathBuf> {
        self.machine.systemd().service("bramble").environment.get(name).map(PathBuf::from)
    }

    /// Runs a command, and checks the effect that its exit code claims.
    pub fn run(&mut self, line: &str, last_step: Option<u64>) -> Outcome {
        println!("$ {line}");
        self.shown_findings.clear();
        let outcome = trace::run(line, last_step, self.machine.systemd());
        print!("{}", outcome.text);
        if let Some(code @ 1..) = outcome.code {
            println!("(exit code {code})");
        }
        assert!(!outcome.text.contains("panicked"), "the command has panicked");
        let is_snapshot = line.starts_with(&format!("bramble restore {SNAPSHOT}"));
        // A rerun must keep what the restored store has acknowledged since.
        let is_rewind = is_snapshot && !outcome.text.contains("has already restored the store");
        if is_rewind && !outcome.text.contains("Nothing was changed") {
            self.give_up_objects_after_snapshot();
        }
        if outcome.is_success() {
            self.check_effect(line, is_rewind);
        } else if is_snapshot && outcome.text.contains("Copy the token to") {
            self.put_token_back();
        }
        outcome
    }

    #[track_caller]
    pub fn succeed(&mut self, line: &str) {
        assert!(self.run(line, None).is_success(), "`{line}` has failed");
    }

    fn give_up_objects_after_snapshot(&mut self) {
        let Model { kept, saved, rehearsed, snapshot: Some(snapshot), .. } = &mut self.model else {
            return;
        };
        for objects in [kept, saved].into_iter().chain(rehearsed) {
            objects.retain(|object| snapshot.contains(object));
        }
    }

    fn check_effect(&mut self, line: &str, is_rewind: bool) {
        self.await_services();
        let cluster = self.cluster();
        let is_on_bramble = cluster.as_ref().map(|cluster| cluster.is_on_bramble);
        let is_installed = Path::new(k3s::UNIT).exists();
        match Vec::from_iter(line.split(' '))[..] {
            ["bramble", "k3s", "switch", ..] if is_installed => {
                assert_eq!(is_on_bramble, Some(true), "k3s does not run on Bramble");
            }
            ["bramble", "k3s", "leave", ..] if is_installed && !self.model.has_second_cluster => {
                assert_eq!(is_on_bramble, Some(false), "k3s does not run on SQLite");
            }
            ["bramble", "backup", ..] if is_on_bramble == Some(true) => {
                self.model.saved = self.model.kept.clone();
            }
            ["bramble", "disk", place, ..] if is_on_bramble == Some(true) => {
                let dir = self.server_variable("ETCD_DATA_DIR").unwrap();
                assert!(dir.starts_with(place), "the store is in {dir:?}");
            }
            ["bramble", "snapshot", "save", ..] => {
                self.model.snapshot = Some(cluster.expect("k3s runs").objects);
                self.model.snapshot_token = fs::read_to_string(k3s::TOKEN).unwrap();
            }
            _ if is_rewind && is_on_bramble == Some(true) => {
                assert_eq!(cluster.map(|cluster| cluster.objects), self.model.snapshot);
            }
            _ => {}
        }
    }

    /// The owner's cluster, if k3s serves it. Asserts that it lacks no object.
    pub fn cluster(&self) -> Option<Cluster> {
        let is_down = !self.machine.systemd().service("bramble").is_serving();
        // A request to a datastore that is down would only time out.
        if is_down && k3s::selects_bramble() {
            return None;
        }
        let cluster = k3s::ask(&Request::List)?;
        if cluster.ca != self.model.ca {
            assert!(self.model.has_second_cluster, "k3s has founded another cluster");
            return None;
        }
        let lost = Vec::from_iter(self.model.kept.difference(&cluster.objects));
        assert!(lost.is_empty(), "k3s serves its cluster without {lost:?}");
        Some(cluster)
    }

    /// Creates an object, if k3s serves the owner's cluster.
    pub fn create_object(&mut self) {
        self.model.created += 1;
        let name = format!("object-{}", self.model.created);
        if self.cluster().is_some() && k3s::ask(&Request::Create(name.clone())).is_some() {
            println!("(k3s has acknowledged {name})");
            self.model.kept.insert(name);
        }
    }

    /// The findings. `has_cluster` says that k3s serves the owner's cluster, so that notes do not matter.
    fn status(&mut self, has_cluster: bool) -> Status {
        let ask = |line| trace::run(line, None, self.machine.systemd());
        let mut outcome = ask("bramble status --check -w json");
        let is_healthy = outcome.is_success();
        if is_healthy && has_cluster {
            return Status { findings: Vec::new() };
        } else if !has_cluster
            && (is_healthy || self.machine.systemd().service("bramble").is_serving())
        {
            outcome = ask("bramble status -w json");
        }
        let mut values = serde_json::Deserializer::from_str(&outcome.text).into_iter::<Status>();
        let status = values.next().and_then(Result::ok);
        let status = status.unwrap_or_else(|| panic!("this is no status: {}", outcome.text));
        let describe = |Finding { id, severity, message, command }: &Finding| {
            format!(
                "({severity} {id}: {message} Run: {})\n",
                command.as_deref().unwrap_or("nothing")
            )
        };
        let findings = String::from_iter(status.findings.iter().map(describe));
        if findings != self.shown_findings {
            print!("{findings}");
            self.shown_findings = findings;
        }
        assert!(is_healthy || !status.is_healthy(), "the check fails without a finding");
        status
    }

    /// Checks the invariants, and returns the status.
    pub fn check(&mut self) -> Status {
        self.await_services();
        for (path, text) in &self.model.files {
            if !self.machine.unplugged.contains(&Disk::holding(path)) {
                let found = fs::read_to_string(path).unwrap_or_default();
                assert!(found.contains(text), "the owner's {path:?} now holds {found:?}");
            }
        }
        let cluster = self.cluster();
        let status = self.status(cluster.is_some());
        if status.is_healthy() && cluster.is_some_and(|cluster| cluster.is_on_bramble) {
            self.rehearse();
        }
        status
    }

    /// Checks that a spare board gets the cluster from the backups' destination alone.
    fn rehearse(&mut self) {
        let dir = self.server_variable("ETCD_BACKUP_DIR").filter(|dir| dir != Path::new(""));
        let dir = dir.or(self.server_variable("ETCD_BACKUP_DEFAULT_DIR")).unwrap();
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        let mut files = Vec::from_iter(
            entries.filter_map(|file| Some((file.path(), file.metadata().ok()?.len()))),
        );
        files.sort();
        let got = self.model.rehearsed.as_ref();
        if files == self.rehearsed_files && got.is_none_or(|got| got.is_superset(&self.model.saved))
        {
            return;
        }
        let output = self.machine.rehearsal(&dir).output().unwrap();
        let log = String::from_utf8_lossy_owned(output.stdout);
        let cause = String::from_utf8_lossy_owned(output.stderr);
        assert!(
            output.status.success(),
            "healthy, but no new card restores {files:?}:\n{log}{cause}"
        );
        let cluster: Cluster = serde_json::from_str(log.lines().last().unwrap()).unwrap();
        println!("(a new card would get {:?})", cluster.objects);
        assert_eq!(
            cluster.ca, self.model.ca,
            "healthy, but a new card gets another cluster:\n{log}"
        );
        let lost = Vec::from_iter(self.model.saved.difference(&cluster.objects));
        assert!(lost.is_empty(), "healthy, but a new card lacks {lost:?}:\n{log}");
        self.rehearsals += 1;
        self.rehearsed_files = files;
        if Disk::holding(&dir) == Disk::Usb {
            self.model.rehearsed = Some(cluster.objects);
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let journal = fs::read_to_string(JOURNAL).unwrap_or_default();
            let lines =
                Vec::from_iter(journal.lines().filter(|line| !line.contains("variable-name=")));
            let shown = &lines[lines.len().saturating_sub(SHOWN_JOURNAL_LINES)..];
            println!("The end of the journal:\n{}", shown.join("\n"));
        }
    }
}
