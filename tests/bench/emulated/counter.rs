//! Runs a program under qemu-user, and counts its instructions with the plugin in `count.c`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use crate::support::command::run;
use crate::support::wait::until;

/// A server is idle if it executes fewer than [`IDLE_INSTRUCTIONS`] in this time.
const IDLE_TIME: Duration = Duration::from_secs(2);
const IDLE_INSTRUCTIONS: u64 = 3_000_000;

/// An emulator, and the count of the program that it has started last.
pub struct Counter {
    /// The emulator's command, with its processor.
    emulator: &'static str,
    dir: TempDir,
}

impl Counter {
    /// Compiles the plugin.
    pub fn new(emulator: &'static str) -> Counter {
        let dir = TempDir::new().unwrap();
        let plugin = dir.path().join("count.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/bench/emulated/count.c");
        let flags = ["-std=c23", "-Wall", "-Wextra", "-Werror", "-O2", "-shared", "-fPIC", "-o"];
        run(Path::new("cc"), &[&flags[..], &[plugin.to_str().unwrap(), source]].concat()).success();
        Counter { emulator, dir }
    }

    /// Writes a script with this `name` that runs `program`. Each run counts from 0.
    pub fn script(&self, name: &str, program: &Path) -> PathBuf {
        assert!(program.is_file(), "{} is missing", program.display());
        let dir = self.dir.path().display();
        let emulator = format!("{} -plugin '{dir}/count.so'", self.emulator);
        let program = program.display();
        let text =
            format!("#!/bin/sh\nCOUNT_FILE='{dir}/count' exec {emulator} '{program}' \"$@\"\n");
        let script = self.dir.path().join(name);
        fs::write(&script, text).unwrap();
        fs::set_permissions(&script, Permissions::from_mode(0o755)).unwrap();
        script
    }

    /// The instructions so far.
    pub fn count(&self) -> u64 {
        let bytes = fs::read(self.dir.path().join("count")).unwrap();
        u64::from_ne_bytes(bytes.try_into().expect("the file holds one number"))
    }

    /// Waits until the server has finished its background work, and returns the count at that
    /// moment.
    pub fn count_once_idle(&self) -> u64 {
        until("the server to be idle", || {
            let count = self.count();
            std::thread::sleep(IDLE_TIME);
            (self.count() - count < IDLE_INSTRUCTIONS).then_some(count)
        })
    }
}
