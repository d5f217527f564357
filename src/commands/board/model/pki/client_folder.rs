//! The folders of applications. The directory's folders are the only list of them.

use std::fs;
use std::path::Path;

use bramble_core::error::IoContext as _;

use super::kubernetes::{self, Endpoints};
use super::roster::{CLIENT_PORT, MAX_NAME_BYTES, Roster};
use crate::board::machine::folder::{self, CA_CERT, CLIENT_CERT, CLIENT_KEY};
use crate::board::machine::paths::CLIENT_DIR;
use crate::terminal::Result;

/// Starts the name of a client's folder. A board's name has no underscore.
const FOLDER_PREFIX: &str = "client_";
const ENVIRONMENT: &str = "client.env";

/// Whether `text` can name a client. Such a name needs no escaping in a path or a shell command.
pub fn is_name(text: &str) -> bool {
    text.len() <= MAX_NAME_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte))
}

/// The name of a client's folder.
pub fn folder_name(name: &str) -> String {
    format!("{FOLDER_PREFIX}{name}")
}

/// The clients that have a folder in `dir`, sorted.
pub fn list(dir: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.at("list", dir)?;
    let folders = entries.iter().filter(|entry| entry.path().is_dir());
    let names = folders.filter_map(|entry| {
        Some(entry.file_name().to_str()?.strip_prefix(FOLDER_PREFIX)?.to_owned())
    });
    let mut names: Vec<String> = names.filter(|name| is_name(name)).collect();
    names.sort();
    Ok(names)
}

/// Writes the settings of `etcdctl`, `bramble` and Kubernetes into a client's folder.
pub fn write_settings(dir: &Path, roster: &Roster) -> Result<()> {
    let endpoints = roster.join(",", &|board| board.url(CLIENT_PORT));
    let text = format!(
        "# Source this file from within its folder.\nexport ETCDCTL_ENDPOINTS='{endpoints}'\n\
         export ETCDCTL_CACERT=\"$PWD/{CA_CERT}\"\nexport ETCDCTL_CERT=\"$PWD/{CLIENT_CERT}\"\n\
         export ETCDCTL_KEY=\"$PWD/{CLIENT_KEY}\"\n"
    );
    folder::write(dir.join(ENVIRONMENT), &text)?;
    kubernetes::write(dir, CLIENT_DIR, Endpoints::Remote, &roster.boards)
}
