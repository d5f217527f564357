//! Bramble's file among k3s's drop-ins. It keeps any other settings that the operator has added to it.

use std::path::{Path, PathBuf};

use super::config::{Origin, Settings};
use crate::board::folder::{self, CLIENT_CERT, INSTALLED};
use crate::host::crc32c::crc32c;
use crate::pending_file::parent;
use crate::terminal::Exit;

/// The name of the file.
pub const NAME: &str = "bramble.yaml";
/// The first line of the file on a board without an installed folder.
const NOTICE: &str = "# Written by `bramble k3s`, which overwrites changes.";
const STAMP: &str = "# Certificate: ";

/// The file as it was read.
pub struct DropIn {
    pub path: PathBuf,
    /// Empty if the file does not exist.
    pub text: String,
}

impl DropIn {
    /// Reads the file that k3s with these `settings` would read.
    pub fn read(settings: &Settings) -> Result<DropIn, Exit> {
        let path = settings.drop_in_dir.join(NAME);
        Ok(DropIn { text: folder::read_if_exists(&path)?.unwrap_or_default(), path })
    }

    /// The origin of the settings in the file.
    pub fn origin(&self) -> Origin {
        Origin::DropIn(self.path.clone())
    }

    /// The text with the endpoints and certificates of the installed folder.
    pub fn with_folder(&self) -> Result<String, Exit> {
        let read = |name: &str| folder::read(&Path::new(INSTALLED).join(name));
        // A new certificate has the old one's path, and needs a restart too.
        Ok(format!("{}{STAMP}{:08x}\n{}", read("k3s.yaml")?, crc32c(read(CLIENT_CERT)?.as_bytes()), self.without_datastore()))
    }

    /// The text with one `endpoint`, which needs no certificate.
    pub fn with_endpoint(&self, endpoint: &str) -> String {
        format!("{NOTICE}\ndatastore-endpoint: {}\n{}", crate::json::to_string(&endpoint), self.without_datastore())
    }

    /// The text with only the operator's settings.
    pub fn without_datastore(&self) -> String {
        let is_other =
            |line: &&str| ![folder::NOTICE, NOTICE, STAMP, "datastore-", "---"].iter().any(|own| line.starts_with(own));
        self.text.lines().filter(is_other).map(|line| format!("{line}\n")).collect()
    }

    /// Replaces the file atomically and durably. A blank `text` removes it.
    pub fn write(&self, text: &str) -> Result<(), Exit> {
        if text.trim().is_empty() {
            return folder::remove(&self.path);
        }
        let missing: Vec<&Path> = parent(&self.path).ancestors().take_while(|dir| !dir.exists()).collect();
        missing.into_iter().rev().try_for_each(|dir| folder::create_dir(dir, 0o755))?;
        folder::write_private(&self.path, text)
    }
}
