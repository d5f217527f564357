//! Runs the real binary on a simulated board through an owner's commands and accidents. It needs root.
//!
//! ```text
//! board-sim BINARY kills [NAME...]     kills each command after every one of its steps
//! board-sim BINARY seeds FIRST COUNT   runs random events
//! ```
//!
//! The boundary is the kernel's, so the binary has no code for the simulator. A board is a set of
//! namespaces whose first process is this program. Its card and disks are ext4 images
//! ([`machine`]), and [`systemd`] and [`k3s`] are models. [`trace`] kills a command after any of its
//! changes, and a power cut also discards what was not synced.
//!
//! After each event, [`world`] checks that:
//!
//! - no acknowledged object is lost, and no file of the owner's is overwritten;
//! - exit code 0 means that the command has had its effect;
//! - `healthy` means that a new card would get the cluster from the backups' destination alone.
//!
//! [`owner`] then follows the printed advice, which must end in `healthy`. A seed fixes the events
//! and the kills, but not the timing of the server's threads.

mod events;
mod k3s;
mod kills;
mod machine;
mod owner;
mod runner;
mod systemd;
mod trace;
mod unit_file;
mod world;

use std::fs::File;
use std::path::Path;
use std::process::ExitCode;

use machine::Machine;

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args());
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let (program, arguments) = arguments.split_first().expect("a program has a name");
    match (program.rsplit('/').next(), arguments) {
        (Some("systemctl"), _) => return systemd::systemctl(arguments),
        (Some("k3s"), _) => k3s::main(arguments),
        (_, [binary, "kills", names @ ..]) => return runner::run(binary, kills::cases(names)),
        (_, [binary, "seeds", first, count]) => {
            let first = number(first);
            let cases = (first..first + number(count)).map(|seed| format!("seed {seed}"));
            return runner::run(binary, cases.collect());
        }
        // The runner starts these in namespaces of their own.
        (_, [binary, "seed", seed]) => events::run(Machine::new(Path::new(binary)), number(seed)),
        (_, [binary, "kill", name, cut]) => kills::run(Machine::new(Path::new(binary)), name, cut),
        (_, [binary, "rehearse", backups]) => {
            // The new board's mounts hide this path.
            let backups = File::open(backups).unwrap();
            owner::rehearse(Machine::new(Path::new(binary)), &backups);
        }
        _ => {
            eprintln!("usage: board-sim BINARY kills [NAME...] | seeds FIRST COUNT");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("{text} is not a number"))
}
