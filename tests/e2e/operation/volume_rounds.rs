//! Mixes nights, read errors, dead cards and other jobs' snapshots at random, with the real restic,
//! and compares the board with a model after each event. `SEED` replays a run.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::site::Site;
use super::start::{Start, wipe_card};
use super::volumes::{RESTIC, RESTORE, RUN, has_restic, warns_of_volumes, wrap_restic};
use crate::support::random::Random;

/// The storage directory, on a disk that can outlive the card.
const STORAGE: &str = "/mnt/ssd/storage";
const RECORD: &str = "/var/lib/bramble-remaining-1.volumes";
const MAX_VOLUMES: usize = 3;
const EVENTS_PER_ROUND: usize = 3;
/// Backups get the model's date, and cannot read a file with the mode 0.
const WRAPPER: &str = r#"[ ! -e /root/no-restic ] || exit 127
case "$*" in *" backup "*) exec setpriv --bounding-set=-dac_override,-dac_read_search $real "$@" --time "$(cat /root/now)" ;; esac
exec $real "$@""#;

/// The text of each volume's one file.
type Files = BTreeMap<String, String>;

struct Model {
    site: Site,
    random: Random,
    day: u64,
    claims: Vec<String>,
    files: Files,
    /// The last complete copies.
    saved: Files,
    /// The volumes that await those, while the new card's step remains.
    awaited: Option<BTreeSet<String>>,
    /// The volumes that lacked their own files in the last complete snapshot.
    marked: BTreeSet<String>,
    /// The ids of the other jobs' snapshots.
    foreign: Vec<String>,
}

impl Model {
    fn boot(random: Random) -> Option<Model> {
        let site = Start::Switched.boot().filter(has_restic)?;
        wrap_restic(&site, WRAPPER);
        site.ok(&format!("mkdir {STORAGE}; echo default-local-storage-path: {STORAGE} >/etc/rancher/k3s/config.yaml"));
        site.ok("bramble backup /mnt/usb; systemctl enable --now bramble-volumes.timer");
        let mut model = Model {
            site,
            random,
            day: 0,
            claims: Vec::new(),
            files: Files::new(),
            saved: Files::new(),
            awaited: None,
            marked: BTreeSet::new(),
            foreign: Vec::new(),
        };
        model.claim();
        model.night(false);
        Some(model)
    }

    fn happens(&mut self, one_in: u64) -> bool {
        self.random.below(one_in) == 0
    }

    fn write(&mut self, name: &str) {
        let text = self.random.next().to_string();
        self.site.ok(&format!("mkdir -p {STORAGE}/{name}; echo {text} >{STORAGE}/{name}/file"));
        self.files.insert(name.to_owned(), text);
    }

    fn claim(&mut self) {
        let name = format!("pvc-{}", self.claims.len());
        let volume = json!({"spec": {"claimRef": {"namespace": "shop", "name": name}, "local": {"path": format!("{STORAGE}/{name}")}}});
        self.site.ok(&format!("bramble put /registry/persistentvolumes/{name} '{volume}'"));
        self.write(&name);
        self.claims.push(name);
    }

    /// An application also starts afresh in a volume that lacks its files.
    fn use_volumes(&mut self) {
        for name in self.claims.clone() {
            if self.happens(2) {
                self.write(&name);
            }
        }
        if self.claims.len() < MAX_VOLUMES && self.happens(2) {
            self.claim();
        }
    }

    fn pass_days(&mut self) {
        self.day += 1 + self.random.below(9);
        self.site.ok(&format!("date -d '2020-01-01 03:00 UTC + {} days' '+%F %T' >now", self.day));
    }

    fn night(&mut self, has_read_error: bool) {
        self.pass_days();
        let (true, Some(name)) = (has_read_error, self.files.keys().next()) else {
            self.site.ok(RUN);
            let is_saved = |name: &String| self.awaited.iter().all(|names| !names.contains(name));
            if !self.files.is_empty() {
                let lacks_files =
                    |name: &&String| !is_saved(name) || !self.files.contains_key(*name);
                self.marked = self.saved.keys().filter(lacks_files).cloned().collect();
            }
            self.saved.extend(self.files.clone().into_iter().filter(|(name, _)| is_saved(name)));
            return;
        };
        self.site
            .run(&format!("install -m 0 k3s {STORAGE}/{name}/bad; {RUN}"))
            .failure(1, "could not read");
        self.site.ok(&format!("rm {STORAGE}/{name}/bad"));
    }

    fn other_job(&mut self) {
        let jobs = [
            "--host laptop STORAGE",
            "/root/now",
            "/root/now STORAGE",
            "--tag mine STORAGE",
            "--host pi9 --tag bramble-volumes STORAGE",
        ];
        let job = jobs[self.random.below(5) as usize].replace("STORAGE", STORAGE);
        self.pass_days();
        let output =
            self.site.ok(&format!("mkdir -p {STORAGE}; {RESTIC} backup --json {job} | tail -n 1"));
        let summary: Value = serde_json::from_str(&output).unwrap();
        self.foreign.push(summary["snapshot_id"].as_str().unwrap().to_owned());
    }

    fn lose_card(&mut self, keeps_disk: bool, skips_step: bool) {
        self.site.ok("bramble backup");
        wipe_card(&self.site, 1);
        if !keeps_disk {
            self.site.ok(&format!("rm -rf {STORAGE}"));
            self.files.clear();
        }
        // After a card that has died with the step remaining, no file is known to be a volume's own.
        let is_awaited = |name: &&String| {
            self.awaited.is_some() || self.marked.contains(*name) || !self.files.contains_key(*name)
        };
        self.awaited = Some(self.saved.keys().filter(is_awaited).cloned().collect());
        if skips_step {
            self.site.ok("touch no-restic; bramble restore /mnt/usb --yes; rm no-restic");
        } else {
            self.restore("bramble restore /mnt/usb --yes");
        }
        self.site.ok("./k3s install; systemctl enable --now bramble-volumes.timer");
    }

    /// Exit code 0 must mean that each volume has its own files.
    fn restore(&mut self, command: &str) {
        let output = self.site.run(command);
        if let Some(awaited) = &mut self.awaited {
            awaited.retain(|name| self.files.contains_key(name));
        }
        self.awaited.take_if(|awaited| awaited.is_empty());
        self.files = self.saved.clone().into_iter().chain(self.files.clone()).collect();
        let is_whole = self.awaited.is_none() && self.files.len() == self.claims.len();
        assert_eq!(output.code, Some((!is_whole).into()), "{}{}", output.text(), output.stderr);
    }

    /// The owner follows the advice for a volume that is in doubt, ignores it, or gives the step up.
    fn take_step(&mut self) {
        match (self.random.below(3), self.awaited.clone()) {
            (0, Some(awaited)) => {
                for name in awaited {
                    self.site.ok(&format!("rm -rf {STORAGE}/{name}"));
                    self.files.remove(&name);
                }
            }
            (1, Some(_)) => {
                self.site.ok(&format!("rm {RECORD}"));
                self.awaited = None;
                return;
            }
            _ => {}
        }
        self.restore(RESTORE);
    }

    fn read_files(&self) -> Files {
        let lines = self.site.ok(&format!("mkdir -p {STORAGE}; cd {STORAGE}; grep -r . || true"));
        let pairs = lines.lines().map(|line| line.split_once("/file:").expect(line));
        pairs.map(|(name, text)| (name.to_owned(), text.to_owned())).collect()
    }

    fn check(&self) {
        assert_eq!(self.read_files(), self.files);
        for id in &self.foreign {
            self.site.ok(&format!("ls /mnt/usb/volumes/snapshots/{id}*"));
        }
        assert_eq!(warns_of_volumes(&self.site), self.awaited.is_some());
        let status: Value = serde_json::from_str(&self.site.ok("bramble status -w json")).unwrap();
        let unsaved = status["volumes"]["unsaved"].as_array().unwrap();
        for name in self.claims.iter().filter(|name| !self.saved.contains_key(*name)) {
            assert!(
                unsaved.iter().any(|volume| volume["name"] == format!("shop/{name}")),
                "{name}: {status}"
            );
        }
    }

    /// Restores everything into an empty directory, and then takes that back.
    fn check_copies(&self) {
        self.site
            .ok(&format!("mv {STORAGE} {STORAGE}.real; [ ! -e {RECORD} ] || mv {RECORD} record"));
        self.site.run(RESTORE);
        assert_eq!(self.read_files(), self.saved);
        self.site.ok(&format!(
            "rm -r {STORAGE}; mv {STORAGE}.real {STORAGE}; [ ! -e record ] || mv record {RECORD}"
        ));
    }

    fn round(&mut self) {
        for _ in 0..EVENTS_PER_ROUND {
            self.use_volumes();
            let event = self.random.below(10);
            println!("day {}: event {event}, awaiting {:?}", self.day, self.awaited);
            match event {
                0..4 => self.night(event == 0),
                4 => self.other_job(),
                5 | 6 => self.take_step(),
                _ => {
                    let keeps_disk = self.happens(2);
                    self.lose_card(keeps_disk, event == 7);
                }
            }
            self.check();
        }
        self.check_copies();
    }
}

fn run(random: Random, rounds: usize) {
    let Some(mut model) = Model::boot(random) else { return };
    for _ in 0..rounds {
        model.round();
    }
}

#[test]
fn system_volumes_survive_random_events() {
    run(Random::from_seed(1), 3);
}

#[test]
#[ignore = "long-running: make soak SUITE=volumes"]
fn soak_volumes() {
    run(Random::from_env(), std::env::var("N").map_or(50, |rounds| rounds.parse().unwrap()));
}
