//! The events that a seed picks: commands, whole or cut short, and accidents.

use std::fs;
use std::path::Path;

use bramble_core::host::sim::SimRandom;

use crate::k3s::{self, Request};
use crate::machine::{Disk, Machine, Off};
use crate::world::World;

const EVENTS: u64 = 6;
/// The latest step after which a seed kills a command.
const MAX_STEP: u64 = 30;

pub const SWITCH: &str = "bramble k3s switch --yes";
pub const LEAVE: &str = "bramble k3s leave --yes";
pub const BACKUP: &str = "bramble backup /mnt/usb --yes";
pub const OTHER_BACKUP: &str = "bramble backup /mnt/usb/other --yes";
pub const TO_SSD: &str = "bramble disk /mnt/ssd --yes";
pub const TO_CARD: &str = "bramble disk /var/lib/bramble --yes";
pub const RESTORE: &str = "bramble restore --yes";
pub const RESTORE_FROM_USB: &str = "bramble restore /mnt/usb --yes";
pub const SAVE: &str = "bramble snapshot save /root/saved.db";
pub const REWIND: &str = "bramble restore /root/saved.db --yes";
const COMMANDS: [&str; 10] = [
    SWITCH,
    LEAVE,
    BACKUP,
    OTHER_BACKUP,
    "bramble backup --yes",
    TO_SSD,
    TO_SSD,
    TO_CARD,
    RESTORE,
    REWIND,
];

/// Runs the events of `seed`.
pub fn run(machine: Machine, seed: u64) {
    let random = SimRandom::new(seed);
    let mut world = World::new(machine);
    for line in [SWITCH, BACKUP, SAVE, TO_SSD].iter().take(random.below(5) as usize) {
        world.succeed(line);
        world.create_object();
    }
    world.follow_advice();
    for _ in 0..EVENTS {
        world.event(&random);
        world.check();
        world.create_object();
        if random.below(2) == 0 {
            world.follow_advice();
        }
    }
    world.finish();
    println!("ok, with {} rehearsals", world.rehearsals);
}

fn pick<T: Copy>(random: &SimRandom, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

impl World {
    /// Leads the board to a healthy Bramble that serves every object.
    pub fn finish(&mut self) {
        self.follow_advice();
        // The first attempt may only lead to the end of an earlier command.
        for _ in 0..2 {
            if !self.is_on_bramble() {
                self.obey("bramble k3s switch");
                self.follow_advice();
            }
        }
        assert!(self.is_on_bramble(), "k3s cannot return to Bramble");
    }

    fn is_on_bramble(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.is_on_bramble)
    }

    fn event(&mut self, random: &SimRandom) {
        // Every event draws the same numbers, so that the board's state does not shift later ones.
        let kind = random.below(20);
        let line = pick(random, &COMMANDS);
        let last_step = 1 + random.below(MAX_STEP);
        let disk = pick(random, &[Disk::Usb, Disk::Ssd]);
        let how = pick(random, &[Off::Shutdown, Off::PowerCut]);
        let is_careless = random.below(2) == 0;
        // A new name often comes with an accident, so that nothing has been saved under it yet.
        let is_renamed = random.below(3) == 0;
        if kind == 11 || is_renamed && kind > 11 {
            self.machine.host_name = format!("pi{}", 1 + last_step);
            println!("(the next boot renames the board to {})", self.machine.host_name);
        }
        match kind {
            0..=3 => drop(self.run(line, None)),
            4..=6 => drop(self.run(line, Some(last_step))),
            7..=9 => {
                self.run(line, Some(last_step));
                self.reboot(Off::PowerCut);
            }
            10 | 11 => self.reboot(how),
            12 => {
                println!("({disk:?} is unplugged)");
                self.machine.unplugged.insert(disk);
                self.reboot(how);
            }
            13 | 14 => self.lose(disk),
            15 | 16 => {
                self.lose(Disk::Card);
                let is_new_card = !Path::new(k3s::UNIT).exists();
                // This owner restores at once, although the store may have survived on the SSD.
                if is_new_card && is_careless && self.model.rehearsed.is_some() {
                    self.fall_back_to_backups();
                    self.run(RESTORE_FROM_USB, Some(last_step));
                    self.reboot(how);
                }
            }
            17 => self.reinstall_k3s(is_careless),
            18 if self.is_on_bramble() && is_careless => {
                println!("(the token is rotated)");
                k3s::ask(&Request::RotateToken);
                self.let_time_pass();
            }
            18 if self.is_on_bramble() => self.succeed(SAVE),
            _ => self.lose_store(),
        }
    }

    /// Makes the board healthy, because the invariants hold across a loss only from that state. Returns
    /// the store's disk, and whether the USB disk has a tested backup. `None` if k3s runs on SQLite.
    fn prepare_for_loss(&mut self) -> Option<(Disk, bool)> {
        self.follow_advice();
        if !self.is_on_bramble() {
            return None;
        }
        let has_backups = self.model.rehearsed.is_some();
        Some((Disk::holding(&self.server_variable("ETCD_DATA_DIR")?), has_backups))
    }

    fn fall_back_to_backups(&mut self) {
        self.model.kept = self.model.rehearsed.clone().unwrap();
    }

    /// Replaces `disk` with a new one, unless nothing would be left of the cluster.
    pub fn lose(&mut self, disk: Disk) {
        let Some((with_store, has_backups)) = self.prepare_for_loss() else { return };
        if disk == with_store && !has_backups {
            return;
        }
        println!("({disk:?} dies, and is replaced)");
        self.machine.switch_off(Off::PowerCut);
        self.machine.replace(disk);
        self.machine.boot();
        self.forget_files(|path| Disk::holding(path) == disk);
        if disk == with_store {
            self.fall_back_to_backups();
        }
        match disk {
            Disk::Card => {
                self.model.snapshot = None;
                self.install_package();
            }
            Disk::Usb => {
                self.model.rehearsed = None;
                self.model.saved.clear();
                self.put_photo_on(disk);
            }
            Disk::Ssd => self.put_photo_on(disk),
        }
    }

    /// Deletes the store's files, as a repair of the file system may.
    pub fn lose_store(&mut self) {
        let Some((_, true)) = self.prepare_for_loss() else { return };
        println!("(the store's files are lost)");
        self.succeed("systemctl stop bramble");
        fs::remove_dir_all(self.server_variable("ETCD_DATA_DIR").unwrap().join("member")).unwrap();
        self.fall_back_to_backups();
        self.reboot(Off::Shutdown);
    }

    /// Uninstalls k3s. A careless owner installs it again without asking Bramble.
    pub fn reinstall_k3s(&mut self, is_careless: bool) {
        if self.prepare_for_loss().is_none() {
            return;
        }
        println!("(k3s is uninstalled)");
        k3s::uninstall(self.machine.systemd());
        self.forget_files(|path| path.starts_with("/etc/rancher"));
        if is_careless {
            println!("(and installed again)");
            self.model.has_second_cluster = true;
            k3s::install(self.machine.systemd());
        }
        self.machine.sync();
    }
}
