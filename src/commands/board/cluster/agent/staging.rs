//! Keeps a received folder in memory, for as long as its install takes.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use bramble_core::error::IoContext as _;
use tempfile::TempDir;

use crate::board::machine::folder;
use crate::terminal::{Result, failure};

/// A tmpfs, so that keys which the board does not install never reach its card.
const PARENT: &str = "/run";

/// A copy of a folder that only root can read. It ends with this value, or with this process.
pub struct StagedFolder {
    dir: TempDir,
    /// Deletes the copy when its input ends. Unlike a signal handler, that covers SIGKILL.
    cleaner: Child,
}

impl StagedFolder {
    /// Writes `files`, each of which is a name and a text.
    pub fn write(files: &[(String, String)]) -> Result<StagedFolder> {
        let dir = tempfile::Builder::new()
            .prefix("bramble-folder.")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(PARENT)
            .at("create a directory in", Path::new(PARENT))?;
        let cleaner = Command::new("/bin/sh")
            .args(["-c", r#"trap '' HUP INT TERM; read -r line; rm -rf "$0""#])
            .arg(dir.path())
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| failure(format!("cannot run /bin/sh: {error}")))?;
        let staged = StagedFolder { dir, cleaner };
        for (name, text) in files.iter().filter(|(name, _)| !name.contains('/')) {
            folder::write(staged.path().join(name), text)?;
        }
        Ok(staged)
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for StagedFolder {
    fn drop(&mut self) {
        // `wait` closes the input first.
        _ = self.cleaner.wait();
    }
}
