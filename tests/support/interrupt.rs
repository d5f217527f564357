//! Kills a starting server before one of its syncs, links, renames and removals.
//!
//! An `LD_PRELOAD` library (`interrupt.c`) does that, so this uses the dynamically linked binary
//! that cargo builds.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::command::run;
use super::server::Builder;
use super::wait::until;

/// The compiled library.
pub struct Interrupter {
    library: PathBuf,
    _dir: TempDir,
}

impl Interrupter {
    pub fn new() -> Interrupter {
        let dir = TempDir::new().unwrap();
        let library = dir.path().join("interrupt.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/support/interrupt.c");
        run(
            Path::new("cc"),
            &["-std=c23", "-shared", "-fPIC", "-o", library.to_str().unwrap(), source],
        )
        .success();
        Interrupter { library, _dir: dir }
    }

    /// Writes a script that runs the server until it has renamed a file to a path that matches
    /// `glob`. Returns its path.
    pub fn script_until_rename(&self, glob: &str) -> PathBuf {
        let script = self.library.with_file_name("bramble");
        let library = self.library.display();
        let binary = env!("CARGO_BIN_EXE_bramble-under-test");
        let text = format!(
            "#!/bin/sh\nLD_PRELOAD='{library}' KILL_AFTER_RENAME='{glob}' exec '{binary}' \"$@\"\n"
        );
        fs::write(&script, text).unwrap();
        fs::set_permissions(&script, Permissions::from_mode(0o755)).unwrap();
        script
    }

    /// Runs a server on `data_dir` until call number `step`, or until it logs `end`. Returns its
    /// log.
    pub fn run(&self, builder: Builder, data_dir: &Path, step: usize, end: &str) -> String {
        let builder = builder
            .binary(env!("CARGO_BIN_EXE_bramble-under-test").into())
            .data_dir(data_dir.to_owned());
        let mut server =
            builder.env("LD_PRELOAD", &self.library).env("KILL_AT", step.to_string()).prepare();
        server.spawn();
        until("the kill or the last step", || {
            (server.has_exited() || server.log().contains(end)).then_some(())
        });
        server.kill();
        server.log()
    }
}
