//! Mixes nights, extra runs, wrong clocks, read errors, damaged packs, deleted claims, swapped disks,
//! dead cards, other jobs' snapshots, and changes of names, settings and destinations at random, with the
//! real restic and SeaweedFS. `SEED` replays a run.
//!
//! After each event, the board must agree with a model. And if its status says that a volume is saved,
//! a second board must get exactly that copy's files from a copy of the destination alone.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::site::Site;
use super::start::{Start, wipe_card};
use super::volumes::{
    PASSWORD, RESTIC, RESTORE, RUN, SETTINGS, STATUS, damage_file, has_restic, persistent_volume,
    warns_of_volumes, wrap_restic,
};
use crate::support::command::Output;
use crate::support::random::Random;
use crate::support::seaweed::{CREDENTIALS, Seaweed};
use crate::support::wall_clock::WallClock;

/// The storage directory, on a disk that can outlive the card.
const STORAGE: &str = "/mnt/ssd/storage";
const RECORD: &str = "/var/lib/bramble-remaining-1.volumes";
const MAX_VOLUMES: usize = 3;
/// The bucket's address on the boards' network.
const BUCKET_HOST: &str = "10.79.0.100";
const EVENTS: u64 = 25;
const EVENTS_PER_ROUND: usize = 3;
/// The first night, in days from now. A wrong clock stays after the certificates' start.
const FIRST_DAY: i64 = 400;
/// The nights for which a deleted claim's copy must stay.
const NIGHTS_AFTER_DELETION: u64 = 28;
/// Backups get the date of the job's clock, and cannot read a file with the mode 0.
const WRAPPER: &str = r#"[ ! -e /root/no-restic ] || exit 127
case "$*" in *" backup "*) exec setpriv --bounding-set=-dac_override,-dac_read_search $real "$@" --time "$(date "+%F %T")" ;; esac
exec $real "$@""#;

/// The text of each volume's one file.
type Files = BTreeMap<String, String>;

struct Model {
    site: Site,
    random: Random,
    clock: WallClock,
    day: i64,
    /// The runs so far that may have begun a night.
    nights: u64,
    /// The claims that were ever created.
    created: usize,
    claims: Vec<String>,
    /// The name of the Node, and the prefix of the PersistentVolumes' names.
    node: String,
    prefix: String,
    files: Files,
    /// The last complete copies.
    saved: Files,
    /// The volumes that await those, while the new card's step remains.
    awaited: Option<BTreeSet<String>>,
    /// The deleted claims, each with its last copy and the night of that.
    deleted: BTreeMap<String, (String, u64)>,
    /// The night of each volume's last copy.
    saved_in: BTreeMap<String, u64>,
    /// The ids of the other jobs' snapshots.
    foreign: Vec<String>,
    /// The bucket's URL, while that is the destination.
    bucket: Option<String>,
}

impl Model {
    fn boot(random: Random) -> Option<Model> {
        let site = Start::Switched.boot().filter(has_restic)?;
        wrap_restic(&site, WRAPPER);
        site.ok(&format!("mkdir {STORAGE}"));
        site.ok("bramble backup /mnt/usb");
        site.boards
            .sh(&format!("ip link set lo up; ip address add {BUCKET_HOST}/24 dev lan"))
            .success();
        let keys =
            CREDENTIALS.map(|(name, value)| format!("{}={value}", name.to_lowercase())).join(" ");
        site.on_all(&format!("umask 077; printf '%s\\n' '[default]' {keys} >s3"));
        let mut model = Model {
            site,
            random,
            clock: WallClock::new()?,
            day: FIRST_DAY,
            nights: 0,
            created: 0,
            claims: Vec::new(),
            node: "pi1".into(),
            prefix: String::new(),
            files: Files::new(),
            saved: Files::new(),
            awaited: None,
            deleted: BTreeMap::new(),
            saved_in: BTreeMap::new(),
            foreign: Vec::new(),
            bucket: None,
        };
        model.configure(STORAGE);
        model.claim();
        model.night(0);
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
        let name = format!("pvc-{}", self.created);
        self.created += 1;
        self.write(&name);
        self.claims.push(name);
        self.store_claims();
    }

    /// Replaces the store's PersistentVolumes. The backup stands for the next piece of the log.
    fn store_claims(&self) {
        self.site.ok("bramble del --prefix /registry/persistentvolumes/");
        for name in &self.claims {
            let volume = persistent_volume(name, &format!("{STORAGE}/{name}"), &self.node);
            self.site.ok(&format!(
                "bramble put /registry/persistentvolumes/{}{name} '{volume}'",
                self.prefix
            ));
        }
        self.site.ok("bramble backup");
    }

    fn configure(&self, storage: &str) {
        self.site.ok(&format!(
            "printf '%s\\n' 'default-local-storage-path: {storage}' 'node-name: {}' >/etc/rancher/k3s/config.yaml",
            self.node
        ));
    }

    /// Whether every volume has its own files, so that a night saves them all.
    fn is_settled(&self) -> bool {
        self.awaited.is_none() && self.files.len() == self.claims.len()
    }

    /// Each claim gets a PersistentVolume with another name, for the same directory.
    fn rebind(&mut self) {
        self.prefix.push('n');
        self.store_claims();
    }

    /// The copies of deleted claims stay with the old name.
    fn rename_board(&mut self) {
        self.node.push('x');
        self.configure(STORAGE);
        self.store_claims();
        self.deleted.clear();
    }

    /// The existing volumes stay where they are.
    fn change_storage_dir_for_a_night(&mut self) {
        self.configure("/mnt/ssd/other");
        self.site.ok("bramble backup");
        self.check();
        self.night(0);
        self.check();
        self.configure(STORAGE);
        self.site.ok("bramble backup");
    }

    /// No copy may count between each of these `changes` and the night that follows it.
    fn change_settings(&mut self, changes: &[&str]) {
        for change in changes {
            self.use_volumes();
            self.site.ok(change);
            self.saved.clear();
            self.check();
            self.night(0);
            self.check_all_count();
        }
    }

    fn use_bucket_for_a_night(&mut self) {
        let Some(server) = Seaweed::start_at(BUCKET_HOST) else { return };
        let url = format!("'{}&credentials-file=/root/s3'", server.url("home"));
        self.bucket = Some(url.clone());
        self.change_settings(&[&format!("bramble backup {url} --no-encryption --yes")]);
        // The second board has resumed its backups there.
        wipe_card(&self.site, 2);
        self.bucket = None;
        self.change_settings(&["bramble backup /mnt/usb --yes"]);
    }

    /// A claim has had another volume, which its policy has retained.
    fn keep_released_volume_for_a_night(&mut self) {
        const DIR: &str = "/mnt/ssd/old/volume";
        const KEY: &str = "/registry/persistentvolumes/a-released";
        let mut volume = persistent_volume(&self.claims[0], DIR, &self.node);
        volume["metadata"]["name"] = "a-released".into();
        volume["spec"]["claimRef"]["uid"] = "earlier".into();
        volume["status"]["phase"] = "Released".into();
        self.site.ok(&format!(
            "install -D k3s {DIR}/file; bramble put {KEY} '{volume}'; bramble backup"
        ));
        self.night(0);
        self.check_all_count();
        self.site.ok(&format!("rm -r {DIR}; bramble del {KEY}; bramble backup"));
        self.night(0);
    }

    /// A new claim gets the directory of a deleted one, as under a `pathPattern`.
    fn reuse_directory(&mut self) {
        let name = self.claims[0].clone();
        let volume = persistent_volume("next", &format!("{STORAGE}/{name}"), &self.node);
        self.night(0);
        self.site.ok(&format!(
            "bramble del /registry/persistentvolumes/{}{name}; bramble put /registry/persistentvolumes/next '{volume}'",
            self.prefix
        ));
        assert_eq!(self.volumes()["unsaved"][0]["name"], "shop/next");
        self.store_claims();
    }

    fn change_repository(&mut self) {
        let name = format!("echo RESTIC_REPOSITORY=/mnt/usb/second-{} >{SETTINGS}", self.day);
        self.change_settings(&[&name, &format!("rm {SETTINGS}")]);
    }

    fn change_password(&mut self) {
        let day = self.day;
        self.change_settings(&[&format!(
            "echo {day} >new; {RESTIC} key passwd --new-password-file new; cat new >{PASSWORD}"
        )]);
    }

    /// The volumes' job goes on, but a new card would not find its copies.
    fn pause_backups(&mut self) {
        self.site.ok("bramble backup --off --yes");
        self.night(0);
        assert_eq!(self.counted(), [""; 0]);
        self.site.ok("bramble backup /mnt/usb --yes");
    }

    /// The provisioner removes the files too.
    fn delete_claim(&mut self) {
        if self.claims.len() < 2 || self.awaited.is_some() {
            return;
        }
        let name = self.claims.remove(self.random.below(self.claims.len() as u64) as usize);
        self.site.ok(&format!("rm -rf {STORAGE}/{name}"));
        self.store_claims();
        self.files.remove(&name);
        if let Some(text) = self.saved.remove(&name) {
            self.deleted.insert(name.clone(), (text, self.saved_in[&name]));
        }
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

    /// Runs the job with a clock that is `error` days ahead.
    fn run_job(&self, error: i64) -> Output {
        self.clock.set(self.day + error);
        let variables = self.clock.env().map(|(name, value)| format!("{name}={}", value.display()));
        self.site.run(&format!("env NO_FAKE_STAT=1 {} {RUN}", variables.join(" ")))
    }

    /// Takes it that the last run has saved every volume that is not awaited.
    fn note_run(&mut self) {
        self.nights += 1;
        for (name, text) in &self.files {
            if self.awaited.iter().all(|names| !names.contains(name)) {
                self.saved.insert(name.clone(), text.clone());
                self.saved_in.insert(name.clone(), self.nights);
            }
        }
    }

    fn night(&mut self, clock_error: i64) {
        self.day += 1 + self.random.below(3) as i64;
        self.run_job(clock_error).success();
        self.note_run();
    }

    /// The ids of the complete copies.
    fn complete_copies(&self) -> BTreeSet<String> {
        let listed =
            self.site.ok(&format!("{RESTIC} snapshots --json --no-lock --tag bramble-volumes"));
        let listed: Vec<Value> = serde_json::from_str(&listed).unwrap();
        listed.iter().map(|snapshot| snapshot["id"].to_string()).collect()
    }

    fn night_and_extra_run(&mut self) {
        self.night(0);
        let before = self.complete_copies();
        self.use_volumes();
        self.run_job(0).success();
        self.note_run();
        assert!(self.complete_copies().is_superset(&before));
    }

    /// Only the volume with the unreadable file does not count, until the next night.
    fn night_with_read_error(&mut self) {
        let name = self.claims[0].clone();
        self.day += 1;
        self.site.ok(&format!("install -m 0 k3s {STORAGE}/{name}/bad"));
        self.run_job(0).failure(1, "could not read");
        self.site.ok(&format!("rm {STORAGE}/{name}/bad"));
        self.note_run();
        self.saved.remove(&name);
        self.check();
        self.night(0);
    }

    /// The nights find the damage, and the next run mends it.
    fn damage_pack(&mut self) {
        self.night(0);
        damage_file(&self.site, &format!("{STORAGE}/{}/file", self.claims[0]));
        let failure = (0..32).find_map(|_| {
            self.day += 1;
            self.nights += 1;
            Some(self.run_job(0)).filter(|output| output.code != Some(0))
        });
        failure.expect("a month's nights read every pack").failure(1, "damage");
        assert_eq!(self.volumes()["saved"], 0);
        assert!(self.site.problems(1).iter().any(|finding| finding.id == "volume-backup"));
        self.night(0);
        self.deleted.clear();
    }

    fn swap_disk(&mut self) {
        if self.awaited.is_some() || self.files.is_empty() {
            return;
        }
        self.site.ok("umount -l /mnt/usb; new-disk /mnt/usb; bramble backup /mnt/usb");
        assert_eq!(self.volumes()["saved"], 0);
        self.saved.clear();
        self.deleted.clear();
        self.foreign.clear();
        self.night(0);
    }

    /// That part of the status.
    fn volumes(&self) -> Value {
        let status = self.site.run(&format!("{STATUS} -w json")).text();
        serde_json::from_str::<Value>(&status).unwrap()["volumes"].take()
    }

    fn other_job(&mut self) {
        let jobs = [
            "--host laptop STORAGE",
            "/root/k3s",
            "/root/k3s STORAGE",
            "--tag mine STORAGE",
            "--host pi9 --tag bramble-volumes STORAGE",
        ];
        let job = jobs[self.random.below(5) as usize].replace("STORAGE", STORAGE);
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
        let is_awaited = |name: &&String| self.awaited.is_some() || !self.files.contains_key(*name);
        self.awaited = Some(self.saved.keys().filter(is_awaited).cloned().collect());
        if skips_step {
            self.site.ok("touch no-restic; bramble restore /mnt/usb --yes; rm no-restic");
        } else {
            self.restore("bramble restore /mnt/usb --yes");
        }
        self.site.ok("./k3s install");
    }

    /// Exit code 0 must mean that each volume has its own files.
    fn restore(&mut self, command: &str) {
        let output = self.site.run(command);
        println!("{}{}", output.text(), output.stderr);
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

    fn read_files(&self, board: u8) -> Files {
        let script = format!("mkdir -p {STORAGE}; cd {STORAGE}; grep -r . || true");
        let lines = self.site.run_on(board, &script).success();
        let pairs = lines.lines().map(|line| line.split_once("/file:").expect(line));
        pairs.map(|(name, text)| (name.to_owned(), text.to_owned())).collect()
    }

    /// Returns the volumes that the status calls saved.
    fn check(&self) -> Vec<String> {
        assert_eq!(self.read_files(1), self.files);
        for id in &self.foreign {
            self.site.ok(&format!("ls /mnt/usb/volumes/snapshots/{id}*"));
        }
        let counted = self.counted();
        assert!(counted.iter().all(|name| self.saved.contains_key(name)), "{counted:?}");
        assert_eq!(warns_of_volumes(&self.site), self.awaited.is_some());
        if !counted.is_empty() {
            self.rehearse(&counted);
        }
        counted
    }

    /// A status that called nothing saved would pass [`Model::check`].
    fn check_all_count(&self) {
        assert_eq!(self.check(), self.claims);
    }

    /// The volumes that the status calls saved.
    fn counted(&self) -> Vec<String> {
        let status = self.volumes();
        let unsaved = status["unsaved"].as_array().unwrap();
        let is_saved =
            |name: &&String| unsaved.iter().all(|volume| volume["name"] != format!("shop/{name}"));
        self.claims.iter().filter(is_saved).cloned().collect()
    }

    /// The second board becomes a new card, with a copy of the backup disk, or else with only the bucket.
    fn rehearse(&self, counted: &[String]) {
        wipe_card(&self.site, 2);
        self.site.run_on(2, "rm -rf /mnt/usb/* /mnt/ssd/*").success();
        if self.bucket.is_none() {
            // The log may grow meanwhile, for which tar exits with 1.
            let send = "enter pi1 'tar -C /mnt/usb -c . || test $? = 1'";
            self.site.boards.sh(&format!("{send} | enter pi2 'tar -C /mnt/usb -x'")).success();
        }
        let destination = self.bucket.as_deref().unwrap_or("/mnt/usb");
        let output = self.site.run_on(2, &format!("bramble restore {destination} --yes"));
        let said = format!("{}{}", output.text(), output.stderr);
        assert!(output.code == Some(0) || counted.len() < self.claims.len(), "{said}");
        let files = self.read_files(2);
        for name in counted {
            assert_eq!(files.get(name), self.saved.get(name), "{name}: {said}");
        }
    }

    /// Restores everything into an empty directory, and then takes that back.
    fn check_copies(&self) {
        self.site
            .ok(&format!("mv {STORAGE} {STORAGE}.real; [ ! -e {RECORD} ] || mv {RECORD} record"));
        self.site.run(RESTORE);
        assert_eq!(self.read_files(1), self.saved);
        let mut recent =
            self.deleted.iter().filter(|(_, copy)| self.nights - copy.1 <= NIGHTS_AFTER_DELETION);
        if let Some((name, (text, _))) = recent.next() {
            self.site.ok(&format!("{RESTORE} shop/{name}"));
            assert_eq!(self.read_files(1)[name], *text);
        }
        self.site.ok(&format!(
            "rm -r {STORAGE}; mv {STORAGE}.real {STORAGE}; [ ! -e record ] || mv record {RECORD}"
        ));
    }

    fn take_event(&mut self, event: u64) {
        self.use_volumes();
        println!("day {}: event {event}, awaiting {:?}", self.day, self.awaited);
        match event {
            0 | 1 => self.night(0),
            2 => self.night(300),
            3 => self.night(-300),
            4 => self.night_and_extra_run(),
            5 => self.delete_claim(),
            6 => self.swap_disk(),
            7 => self.other_job(),
            8 => self.rebind(),
            9..12 => {
                let keeps_disk = self.happens(2);
                self.lose_card(keeps_disk, event == 9);
            }
            12..15 => self.take_step(),
            _ if !self.is_settled() => self.take_step(),
            15 => self.night_with_read_error(),
            16 => self.damage_pack(),
            17 => self.rename_board(),
            18 => self.change_storage_dir_for_a_night(),
            19 => self.change_repository(),
            20 => self.change_password(),
            21 => self.pause_backups(),
            22 => self.use_bucket_for_a_night(),
            23 => self.keep_released_volume_for_a_night(),
            _ => self.reuse_directory(),
        }
        self.check();
    }

    fn round(&mut self) {
        for _ in 0..EVENTS_PER_ROUND {
            let event = self.random.below(EVENTS);
            self.take_event(event);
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
fn system_slow_volumes_survive_random_events() {
    run(Random::from_seed(1), 2);
}

#[test]
fn system_slow_volumes_survive_each_change_of_names_and_settings() {
    let Some(mut model) = Model::boot(Random::from_seed(1)) else { return };
    for event in [22, 23, 24, 8, 17, 18, 19, 20, 21, 15] {
        model.take_event(event);
    }
    model.check_copies();
}

#[test]
#[ignore = "long-running: make soak SUITE=volumes"]
fn soak_volumes() {
    run(Random::from_env(), std::env::var("N").map_or(50, |rounds| rounds.parse().unwrap()));
}
