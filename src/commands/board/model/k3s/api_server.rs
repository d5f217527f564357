//! Finds the encryption configuration of the API server that runs on this machine.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bramble_core::text_file;

use super::files::ENCRYPTION_KEY;
use super::keyring::{CONFIG_FLAG, Keyring, named_by};
use super::{Installation, Role, Settings, carried_files};
use crate::board::model::service::Service;

/// The keys that may open the values of the `service`'s store. A new card has them before it has an
/// API server.
pub fn known_keys(service: &Service, k3s: Option<&Installation>) -> Keyring {
    let restored = || read(&file_of_k3s(&k3s?.settings)?);
    let mut keys =
        keyring(&[service.local_target().url], k3s).or_else(restored).unwrap_or_default();
    keys.add_carried(&carried_files(service));
    keys
}

/// Returns `None` if no API server here uses the store at the local `endpoints`, or if its file is
/// unreadable.
pub fn keyring(endpoints: &[String], k3s: Option<&Installation>) -> Option<Keyring> {
    let mut processes = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
    let file = match processes.find_map(|process| Some((arguments(&process, endpoints)?, process)))
    {
        Some((words, process)) => {
            let Some(path) = flag_value(&words, CONFIG_FLAG) else {
                return Some(Keyring::default());
            };
            // kubeadm's API server has its own mounts.
            path.strip_prefix('/').map_or_else(
                || process.join("cwd").join(path),
                |path| process.join("root").join(path),
            )
        }
        None => match k3s? {
            Installation { role: Role::Server(_), settings, .. } => file_of_k3s(settings)?,
            _ => return None,
        },
    };
    read(&file)
}

fn read(file: &Path) -> Option<Keyring> {
    Keyring::parse(&text_file::read(file).ok()?)
}

/// The command line of `process`, if it is this store's kube-apiserver. A pod or another user may
/// run one too.
fn arguments(process: &Path, endpoints: &[String]) -> Option<Vec<String>> {
    let line = fs::read_to_string(process.join("cmdline")).ok()?;
    let words = Vec::from_iter(line.split('\0').map(str::to_owned));
    if !Path::new(&words[0]).ends_with("kube-apiserver") {
        return None;
    }
    let is_own_user = process.metadata().ok()?.uid() == rustix::process::geteuid().as_raw();
    let is_own_network =
        fs::read_link(process.join("ns/net")).ok()? == fs::read_link("/proc/self/ns/net").ok()?;
    let has_port = |url: &str| {
        endpoints.iter().any(|endpoint| endpoint.rsplit(':').next() == url.rsplit(':').next())
    };
    let uses_store = flag_value(&words, "etcd-servers")?.split(',').any(has_port);
    (is_own_user && is_own_network && uses_store).then_some(words)
}

fn file_of_k3s(settings: &Settings) -> Option<PathBuf> {
    let own =
        settings.is_on("secrets-encryption").then(|| settings.server_dir().join(ENCRYPTION_KEY));
    named_by(settings).or(own)
}

/// The last value of a flag, as in `--name=value` or `--name value`.
fn flag_value<'w>(words: &'w [String], name: &str) -> Option<&'w str> {
    (0..words.len()).rev().find_map(|at| {
        match words[at].trim_start_matches('-').strip_prefix(name)? {
            "" => words.get(at + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        }
    })
}
