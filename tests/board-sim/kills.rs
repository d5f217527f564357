//! Kills each command of a single board after every one of its steps.

use crate::events::{
    BACKUP, LEAVE, OTHER_BACKUP, RESTORE, RESTORE_FROM_USB, REWIND, SAVE, SWITCH, TO_CARD, TO_SSD,
};
use crate::machine::{Disk, Machine, Off};
use crate::world::World;

/// The failure modes: `only` kills the process, and `power` also cuts the power.
const CUTS: [&str; 2] = ["only", "power"];

struct Case {
    name: &'static str,
    /// The commands that lead to the first state, from k3s on SQLite.
    before: &'static [&'static str],
    accident: fn(&mut World),
    command: &'static str,
}

const NONE: fn(&mut World) = |_| {};
const NEW_CARD: fn(&mut World) = |world| world.lose(Disk::Card);

const CASES: [Case; 12] = [
    Case { name: "switch", before: &[], accident: NONE, command: SWITCH },
    Case { name: "leave", before: &[SWITCH], accident: NONE, command: LEAVE },
    Case {
        name: "continue",
        before: &[SWITCH],
        accident: |world| world.reinstall_k3s(true),
        command: "bramble k3s switch --continue --yes",
    },
    Case { name: "backup", before: &[SWITCH], accident: NONE, command: BACKUP },
    Case { name: "other-backup", before: &[SWITCH, BACKUP], accident: NONE, command: OTHER_BACKUP },
    Case { name: "to-ssd", before: &[SWITCH], accident: NONE, command: TO_SSD },
    Case { name: "to-card", before: &[SWITCH, TO_SSD], accident: NONE, command: TO_CARD },
    Case { name: "after-leave", before: &[SWITCH, LEAVE], accident: NONE, command: TO_SSD },
    Case { name: "adopt", before: &[SWITCH, BACKUP, TO_SSD], accident: NEW_CARD, command: TO_SSD },
    Case { name: "rewind", before: &[SWITCH, BACKUP, SAVE], accident: NONE, command: REWIND },
    Case {
        name: "lost-store",
        before: &[SWITCH, BACKUP],
        accident: World::lose_store,
        command: RESTORE,
    },
    Case {
        name: "new-card",
        before: &[SWITCH, BACKUP],
        accident: NEW_CARD,
        command: RESTORE_FROM_USB,
    },
];

/// The runner's cases, filtered by the case names and failure modes in `words`. Both default to all.
pub fn cases(words: &[&str]) -> Vec<String> {
    let select = |all: Vec<&'static str>| {
        let named = Vec::from_iter(all.iter().copied().filter(|word| words.contains(word)));
        if named.is_empty() { all } else { named }
    };
    let cuts = select(CUTS.to_vec());
    let names = select(CASES.iter().map(|case| case.name).collect());
    for word in words {
        assert!(names.contains(word) || cuts.contains(word), "there is no case {word}");
    }
    names.iter().flat_map(|name| cuts.iter().map(move |cut| format!("kill {name} {cut}"))).collect()
}

/// Runs one case, from the same disks for each step.
pub fn run(machine: Machine, name: &str, cut: &str) {
    let case = CASES.iter().find(|case| case.name == name).expect("the case exists");
    let mut world = World::new(machine);
    for line in case.before {
        world.succeed(line);
        world.create_object();
    }
    (case.accident)(&mut world);
    world.let_time_pass();
    world.machine.switch_off(Off::Shutdown);
    world.machine.save_images();
    let model = world.model.clone();
    for step in 1.. {
        println!("=== step {step}");
        world.machine.load_images();
        world.model = model.clone();
        world.machine.boot();
        world.await_services();
        world.machine.sync();
        let outcome = world.run(case.command, Some(step));
        assert!(outcome.code.is_none_or(|code| code == 0), "the command has failed");
        if cut == "power" {
            world.reboot(Off::PowerCut);
        }
        world.check();
        world.create_object();
        world.follow_advice();
        if outcome.is_success() {
            return println!("ok, with {} steps and {} rehearsals", step - 1, world.rehearsals);
        }
        world.machine.switch_off(Off::PowerCut);
    }
}
