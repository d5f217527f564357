//! Finds the files that k3s needs beside its datastore. It changes nothing.
//!
//! The backups carry these files of k3s, for these reasons:
//!
//! - **`/var/lib/rancher/k3s/server/token`:** k3s stores its CAs in the datastore, encrypted with
//!   this token, and does not start with another one.
//! - **`/etc/rancher/node/password`:** a node proves its name with it.
//! - **`server/cred/encryption-config.json`:** it is the key of encrypted Secrets, and the store
//!   may not have it.
//! - **`/etc/rancher/k3s` and the files that k3s's settings name, up to 64 files and 256 KiB:**
//!   kube-apiserver exits without its audit policy, for example. Keep such files there or in k3s's
//!   `server` directory, because a restore only saves the others for the owner to put back.
//! - **The `.skip` files in `server/manifests`:** without one, k3s overwrites the owner's version
//!   of that component.
//! - **Its version, flags and variables, and the host name:** an older k3s may not read the data,
//!   and another name makes another node.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bramble_core::backup::{Attachment, Attachments};
use bramble_core::config::yaml::{self, Node};
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::pending_file::{parent, sync_dir};
use bramble_core::text_file;

use super::config::{Settings, split_flag};
use super::installation::Installation;

/// The directory of k3s's configuration.
pub const CONFIG_DIR: &str = "/etc/rancher/k3s";
/// The password with which this node proves its name to k3s. The store has its hash.
pub const NODE_PASSWORD: &str = "/etc/rancher/node/password";
/// The suffix that `with-node-id` gives the node's name.
const NODE_ID: &str = "/etc/rancher/node/id";
/// The server's directory, unless `data-dir` names another.
pub const DEFAULT_SERVER_DIR: &str = "/var/lib/rancher/k3s/server";
/// The key of encrypted Secrets, within the server's directory. The store lacks it if encryption
/// was turned on after the first start.
pub const ENCRYPTION_KEY: &str = "cred/encryption-config.json";
/// With a number, the extension of a file that a restore has replaced. Such files are not carried.
pub const KEPT_EXTENSION: &str = "before-restore-";

/// The directory levels that are searched.
const MAX_DEPTH: u8 = 4;
/// The limits on k3s's configuration files, which must leave room for its token.
const MAX_FILES: usize = 64;
const MAX_BYTES: usize = 256 << 10;
/// The operating system provides the files at these paths.
const SYSTEM_PATHS: [&str; 8] = [
    "/dev",
    "/proc",
    "/run",
    "/sys",
    "/usr/lib",
    "/var/run",
    "/etc/resolv.conf",
    "/etc/ssl/certs/ca-certificates.crt",
];

/// k3s's configuration files, the files that they name, and the others in its directory.
#[derive(Default)]
pub struct Configuration {
    pub files: Vec<Attachment>,
    /// The files that k3s reads, but that are unreadable or beyond the limits.
    pub missing: Vec<PathBuf>,
    /// The same for files that no setting names.
    pub skipped: Vec<PathBuf>,
}

impl Configuration {
    /// Of Bramble's drop-in, it has only the operator's lines.
    pub fn read(k3s: &Installation) -> Configuration {
        let settings = &k3s.settings;
        let mut found = Configuration::default();
        let additions = k3s.drop_in.without_datastore().config;
        if !additions.trim().is_empty() {
            found.files.extend(Attachment::new(&k3s.drop_in.path, 0o600, additions.into()));
        }
        // A file that vanishes meanwhile must not keep the others from being carried.
        let within = |dir: &Path| list(dir).unwrap_or_default();
        let mut needed = vec![settings.main_file.clone(), NODE_ID.into()];
        needed.extend(
            within(&settings.drop_in_dir).into_iter().filter(|path| settings.is_config_file(path)),
        );
        needed.extend(named_by_settings(settings));
        found.missing = found.add(needed, k3s);
        let nested = found.add(named_by_files(&found.files, settings), k3s);
        found.missing.extend(nested);
        found.skipped = found.add(within(Path::new(CONFIG_DIR)), k3s);
        found
    }

    /// Adds those of `paths` that are the owner's files, and returns the ones that cannot be
    /// carried.
    fn add(&mut self, paths: Vec<PathBuf>, k3s: &Installation) -> Vec<PathBuf> {
        let mut rejected = Vec::new();
        for path in paths.into_iter().filter(|path| path.is_file() && !is_generated(path, k3s)) {
            let room =
                MAX_BYTES.saturating_sub(self.files.iter().map(|file| file.contents().len()).sum());
            match Attachments::collect(std::slice::from_ref(&path)).as_deref() {
                Ok([file]) if self.files.iter().any(|known| known.path() == file.path()) => {}
                Ok([file]) if file.contents().len() <= room && self.files.len() < MAX_FILES => {
                    self.files.push(with_effective_mode(file))
                }
                _ if self.missing.contains(&path) => {}
                _ => rejected.push(path),
            }
        }
        rejected
    }
}

/// Records a file in a private directory as private, because a restore creates its directories
/// anew.
fn with_effective_mode(file: &Attachment) -> Attachment {
    let target = file.path().canonicalize().unwrap_or_default();
    let is_private =
        [file.path(), &target].into_iter().filter_map(Path::parent).any(is_private_dir);
    let mode = if is_private { file.mode() & 0o700 } else { file.mode() };
    Attachment::new(file.path(), mode, file.contents().to_vec())
        .expect("the path is that of an attachment")
}

/// Whether other users cannot enter `dir`.
pub fn is_private_dir(dir: &Path) -> bool {
    dir.ancestors().any(|dir| fs::metadata(dir).is_ok_and(|metadata| metadata.mode() & 0o001 == 0))
}

/// Whether k3s, Bramble or the operating system writes the file.
fn is_generated(path: &Path, k3s: &Installation) -> bool {
    let server_dir = k3s.settings.server_dir();
    let kubeconfig =
        k3s.settings.get("write-kubeconfig").map(|setting| PathBuf::from(&setting.value));
    let mut generated = vec![
        k3s.drop_in.path.clone(),
        Path::new(CONFIG_DIR).join("k3s.yaml"),
        server_dir.with_file_name("agent"),
    ];
    generated.extend(
        ["token", "node-token", "tls", "db", ENCRYPTION_KEY].map(|name| server_dir.join(name)),
    );
    generated.extend(SYSTEM_PATHS.map(PathBuf::from).into_iter().chain(kubeconfig));
    let is_credential = path.starts_with(server_dir.join("cred"))
        && path.extension().is_some_and(|end| end == "kubeconfig");
    is_credential || generated.iter().any(|place| path.starts_with(place))
}

/// The paths of the inputs that `settings` name, also by default or in the arguments for
/// Kubernetes's components.
pub fn named_by_settings(settings: &Settings) -> Vec<PathBuf> {
    let mut paths = vec![Path::new(CONFIG_DIR).join("registries.yaml")];
    for (setting, values) in
        settings.values().into_iter().filter(|(name, _)| !name.starts_with("datastore-"))
    {
        for value in values {
            let (name, value) =
                if setting.ends_with("-arg") { split_flag(value) } else { (setting, value) };
            let is_log = name.split(['-', '_']).any(|word| word == "log");
            if value.starts_with('/') && !is_log {
                paths.push(value.into());
            }
        }
    }
    paths
}

/// The paths in those of `files` that are YAML, but hold no `settings`: a registry's CA, or an
/// admission plugin's configuration.
pub fn named_by_files(files: &[Attachment], settings: &Settings) -> Vec<PathBuf> {
    let parse = |file: &Attachment| Some(yaml::parse(&text_file::decode(file.contents())).ok()?.0);
    let mut nodes: Vec<Node> = files
        .iter()
        .filter(|file| !settings.is_config_file(file.path()))
        .filter_map(parse)
        .collect();
    let mut paths = Vec::new();
    while let Some(node) = nodes.pop() {
        match node {
            Node::Text(text) if text.starts_with('/') => paths.push(text.into()),
            Node::List(items) => nodes.extend(items),
            Node::Map(entries) => nodes.extend(entries.into_iter().map(|entry| entry.value)),
            Node::Text(_) | Node::Null | Node::Bool(_) | Node::Integer(_) | Node::Float => {}
        }
    }
    paths
}

/// Whether a file from a backup may be written to `path`, for a server with this directory. k3s's
/// programs, its datastore and the pods' volumes are excluded.
pub fn is_restorable(path: &Path, server_dir: &Path) -> bool {
    let is_of_server = |dir: &Path| {
        let is_reserved =
            ["db", "tls", "token"].iter().any(|name| path.starts_with(dir.join(name)))
                || path == dir.join("cred");
        is_below(path, dir) && !is_reserved
    };
    is_below(path, CONFIG_DIR)
        || is_node_identity(path)
        || [server_dir, Path::new(DEFAULT_SERVER_DIR)].into_iter().any(is_of_server)
}

/// The path under which backups carry [`ENCRYPTION_KEY`], whatever k3s's `data-dir` is.
pub fn carried_key_path() -> PathBuf {
    Path::new(DEFAULT_SERVER_DIR).join(ENCRYPTION_KEY)
}

/// Whether the file at `path` identifies one node.
pub fn is_node_identity(path: &Path) -> bool {
    [NODE_PASSWORD, NODE_ID].iter().any(|known| path == Path::new(known))
}

/// Whether `path` is within `dir`, and not `dir` itself.
pub fn is_below(path: &Path, dir: impl AsRef<Path>) -> bool {
    path.starts_with(&dir) && path != dir.as_ref()
}

/// The non-empty regular files at or below `path`, in order.
pub fn list(path: &Path) -> Result<Vec<PathBuf>, Fault> {
    let mut files = Vec::new();
    collect(path, MAX_DEPTH, &mut files)?;
    files.sort();
    Ok(files)
}

fn collect(path: &Path, depth: u8, files: &mut Vec<PathBuf>) -> Result<(), Fault> {
    let failed = |error| Fault::io("read", path, &error);
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata.map_err(failed)?,
    };
    if metadata.is_dir() && depth > 0 {
        for entry in fs::read_dir(path).map_err(failed)? {
            collect(&entry.map_err(failed)?.path(), depth - 1, files)?;
        }
    } else if metadata.is_file()
        && metadata.len() > 0
        && !path.to_string_lossy().contains(&format!(".{KEPT_EXTENSION}"))
    {
        files.push(path.to_owned());
    }
    Ok(())
}

/// Renames `path` durably, if it exists.
pub fn keep_aside(path: &Path) -> Result<(), Fault> {
    if fs::symlink_metadata(path).is_ok() {
        let mut names =
            (1_u32..).map(|number| path.with_added_extension(format!("{KEPT_EXTENSION}{number}")));
        let kept = names
            .find(|name| fs::symlink_metadata(name).is_err())
            .expect("a directory has fewer entries");
        fs::rename(path, &kept).at("move", path)?;
        sync_dir(parent(path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_are_named_and_logs_are_not() {
        let file = |name: &str, text: &str| {
            Attachment::new(&Path::new(CONFIG_DIR).join(name), 0o600, text.into()).unwrap()
        };
        let files = [
            file(
                "config.yaml",
                "kube-apiserver-arg: [--audit-policy-file=/a, audit-log-path=/b]\ndatastore-keyfile: /c",
            ),
            file("registries.yaml", "configs: {nas: {tls: {ca_file: /d}}}"),
        ];
        let settings =
            Settings::of_files(&["--token-file=/e".into(), "-l=/f".into()], &[], &files).unwrap();
        assert_eq!(
            named_by_settings(&settings),
            ["/etc/rancher/k3s/registries.yaml", "/a", "/e"].map(PathBuf::from)
        );
        assert_eq!(named_by_files(&files, &settings), [PathBuf::from("/d")]);
    }

    #[test]
    fn only_configuration_is_restorable() {
        for (path, expected) in [
            ("/etc/rancher/k3s/a/b", true),
            ("/ssd/server/audit.yaml", true),
            ("/var/lib/rancher/k3s/server/cred/own.yaml", true),
            ("/etc/rancher/k3s", false),
            ("/etc/rancher/k3s2/a", false),
            ("/ssd/server/db/state.db", false),
            ("/ssd/data/current/bin/runc", false),
            ("/var/lib/rancher/k3s/storage/volume/a", false),
        ] {
            assert_eq!(
                is_restorable(Path::new(path), Path::new("/ssd/server")),
                expected,
                "{path}"
            );
        }
    }
}
