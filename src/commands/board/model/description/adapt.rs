//! Adapts a description to the board that is to get it. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bramble_core::backup::{Attachment, BackupFile, SERVICE_RECORD};
use bramble_core::text_file;

use super::rewrite::{self, Selector};
use super::service::ServiceRecord;
use super::variables::{MEMORY_LIMIT, is_among};
use crate::board::model::k3s::config::{
    DEFAULT_FILE, bound_addresses, setting_of_variable, split_flag,
};
use crate::board::model::k3s::files::{
    CONFIG_DIR, DEFAULT_SERVER_DIR, carried_key_path, is_node_identity, named_by_files,
    named_by_settings,
};
use crate::board::model::k3s::installation::TOKEN;
use crate::board::model::k3s::{K3sRecord, Settings, record};
use crate::board::model::service::encryption::Encryption;
use crate::board::model::volumes;
use crate::terminal::Result;

/// k3s's settings that hold a board's addresses.
const ADDRESSES: &str = "advertise-address bind-address node-ip node-external-ip";
/// Its other settings that belong to one board.
const PER_BOARD: &str = "data-dir etcd-arg etcd-snapshot-dir flannel-iface node-*";
/// The arguments of Kubernetes's components that do.
const PER_BOARD_ARGUMENTS: &str = "advertise-address hostname-override node-ip node-labels provider-id register-with-taints root-dir";
/// The settings by which a server has found its cluster. The token's file and Bramble's drop-in
/// take their place.
const JOINING: &str = "cluster-init datastore-* server token token-file";

/// A description, with its records parsed.
#[derive(Clone, Default)]
pub struct Description {
    /// Without the records.
    pub files: Vec<Attachment>,
    pub k3s: Option<K3sRecord>,
    pub service: ServiceRecord,
    /// The encryption of the store's backups.
    pub encryption: Encryption,
    /// That of this board's last backup, if the description has its own settings back.
    pub own_encryption: Encryption,
    /// Whether any node password among the files is known to be this node's.
    pub is_same_node: bool,
    /// The names of the settings that the adaptation has removed.
    pub left_out: BTreeSet<String>,
    /// The reason why it has the settings of another board, although this board's own may exist.
    pub unreadable_settings: Option<String>,
    /// The path of the file that opens the store's Secrets, if it must replace the board's.
    pub key_path: Option<PathBuf>,
    /// Clauses for the plan that puts the settings back.
    pub warnings: Vec<String>,
}

impl Description {
    /// Parses the carried files.
    pub fn of(carried: &[Attachment]) -> Description {
        let is_record = |file: &Attachment| {
            [record::PATH, SERVICE_RECORD].iter().any(|path| file.path() == Path::new(path))
        };
        let service = ServiceRecord::find(carried);
        Description {
            files: carried.iter().filter(|file| !is_record(file)).cloned().collect(),
            k3s: K3sRecord::find(carried),
            encryption: Encryption::of(&service.backups.recipients),
            service,
            ..Description::default()
        }
    }

    /// Parses the files that `backup` carries. If a single board's record has no host name, the
    /// backup is named after that host.
    pub fn of_backup(carried: &[Attachment], backup: Option<&BackupFile>) -> Description {
        let mut description = Description::of(carried);
        if let Some(record) = &mut description.k3s
            && record.is_single
            && record.host_name.is_none()
        {
            record.host_name = backup.map(|backup| backup.member.clone());
        }
        description
    }

    /// k3s's settings, if they are recorded and valid.
    pub fn settings(&self) -> Option<Settings> {
        self.k3s.as_ref()?.settings(&self.files).ok()
    }

    /// Whether this comes from a backup that has left a k3s server without k3s's files.
    pub fn lacks_k3s_files(&self) -> bool {
        self.service.is_k3s_server && self.k3s.is_none()
    }

    /// The paths of the files that k3s's settings name, directly or through another file.
    pub fn named_paths(&self) -> Vec<PathBuf> {
        let Some(settings) = self.settings() else { return Vec::new() };
        [named_by_settings(&settings), named_by_files(&self.files, &settings)].concat()
    }

    /// The `carried` files, without those in k3s's directory that neither k3s nor restic reads. Another
    /// program may rewrite such a file all day.
    pub fn essentials(carried: &[Attachment]) -> Vec<&Attachment> {
        let description = Description::of(carried);
        let settings = description.settings();
        let named = description.named_paths();
        let is_read = |path: &Path| {
            named.iter().any(|named| named == path)
                || volumes::is_repository_file(path)
                || settings.iter().any(|known| known.is_config_file(path))
        };
        carried
            .iter()
            .filter(|file| !file.path().starts_with(CONFIG_DIR) || is_read(file.path()))
            .collect()
    }

    /// The file that had `path`.
    pub fn file(&self, path: impl AsRef<Path>) -> Option<&Attachment> {
        self.files.iter().find(|file| file.path() == path.as_ref())
    }

    /// Adapts the description of one board to another. `own` is an earlier one of that other board,
    /// and may be outdated.
    pub fn for_other_board(mut self, own: Option<Description>) -> Result<Description> {
        if let Some(own) = own {
            return Ok(self.with_own(own));
        }
        self.use_default_config_file()?;
        self.remove(&|name, _| is_among(name, JOINING))?;
        let removed = self.remove(&is_per_board)?;
        self.left_out.extend(removed);
        if self.service.variables.remove(MEMORY_LIMIT).is_some() {
            self.left_out.insert(MEMORY_LIMIT.into());
        }
        self.files.retain(|file| !is_node_identity(file.path()));
        self.service.board = None;
        self.service.awaits_volumes = false;
        if let Some(record) = &mut self.k3s {
            record.server_dir = DEFAULT_SERVER_DIR.into();
            record.host_name = None;
            record.mounts.clear();
            record.links.clear();
        }
        Ok(self)
    }

    /// Takes the `own` settings and files whole. Only the token, the Secrets' key and the version
    /// must be the cluster's current ones.
    fn with_own(self, mut own: Description) -> Description {
        let differences = self.differences(&own).join(", ");
        if !differences.is_empty() {
            own.warnings
                .push(format!("this board gets its own settings back, which differ from another server's in: {differences}"));
        }
        for file in self.files.into_iter().filter(|file| is_of_cluster(file.path())) {
            own.files.retain(|old| old.path() != file.path());
            own.files.push(file);
        }
        if let (Some(record), Some(current)) = (&mut own.k3s, self.k3s) {
            record.k3s_version = current.k3s_version;
            record.tuning.variables = current.tuning.variables;
        }
        own.service
            .variables
            .extend(self.service.variables.into_iter().filter(|(name, _)| name != MEMORY_LIMIT));
        own.service.boards = self.service.boards;
        // Each board may have a directory of its own on a share, to which its choice applies.
        if !own.service.backups.no_encryption {
            own.service.backups = self.service.backups;
        }
        Description {
            encryption: self.encryption,
            own_encryption: own.encryption.clone(),
            is_same_node: true,
            ..own
        }
    }

    /// The names of the shared settings, and of the files that they name, in which `other` differs.
    fn differences(&self, other: &Description) -> Vec<String> {
        let (Some(own_settings), Some(other_settings)) = (self.settings(), other.settings()) else {
            return Vec::new();
        };
        let ours = select(&own_settings, &is_shared);
        let theirs = select(&other_settings, &is_shared);
        let names = BTreeSet::from_iter(
            ours.keys().chain(theirs.keys()).filter(|name| ours.get(*name) != theirs.get(*name)),
        );
        let mut paths = self.named_paths();
        paths.retain(|path| {
            self.file(path).map(Attachment::contents) != other.file(path).map(Attachment::contents)
        });
        names
            .into_iter()
            .map(ToString::to_string)
            .chain(paths.iter().map(|path| path.display().to_string()))
            .collect()
    }

    /// Bramble's drop-in is written before the installer runs, and so beside the default file.
    pub(super) fn use_default_config_file(&mut self) -> Result<()> {
        let default = Settings::of_files(&[], &[], &[])?;
        let Some(settings) =
            self.settings().filter(|settings| settings.main_file != default.main_file)
        else {
            return Ok(());
        };
        self.remove(&|name, _| is_among(name, "config config-file"))?;
        self.files.retain(|file| {
            !default.is_config_file(file.path()) || settings.is_config_file(file.path())
        });
        for file in self.files.iter_mut().filter(|file| settings.is_config_file(file.path())) {
            let name = file.path().strip_prefix(&settings.drop_in_dir);
            let path = name.map_or(DEFAULT_FILE.into(), |name| default.drop_in_dir.join(name));
            *file = Attachment::new(&path, file.mode(), file.contents().to_vec())?;
        }
        self.left_out.insert("config".into());
        Ok(())
    }

    /// Removes values from the flags, the variables and the configuration files. Returns the names
    /// of their settings.
    fn remove(&mut self, is_removed: Selector<'_>) -> Result<Vec<String>> {
        let (Some(settings), Some(record)) = (self.settings(), &mut self.k3s) else {
            return Ok(Vec::new());
        };
        record.flags.retain(|flag| {
            let (name, value) = split_flag(flag);
            !is_removed(name, value)
        });
        record.variables.retain(|variable, value| {
            setting_of_variable(variable).is_none_or(|name| !is_removed(&name, value))
        });
        for file in self.files.iter_mut().filter(|file| settings.is_config_file(file.path())) {
            let text = text_file::decode(file.contents());
            let edited = rewrite::without(&text, is_removed);
            if edited != text {
                *file = Attachment::new(file.path(), file.mode(), edited.into())?;
            }
        }
        Ok(select(&settings, is_removed).into_keys().map(str::to_owned).collect())
    }
}

fn is_of_cluster(path: &Path) -> bool {
    path == Path::new(TOKEN) || path == carried_key_path()
}

fn is_per_board(name: &str, value: &str) -> bool {
    let is_argument = name.ends_with("-arg") && is_among(split_flag(value).0, PER_BOARD_ARGUMENTS);
    let is_address = is_among(name, ADDRESSES) || !bound_addresses(name, value).is_empty();
    is_address || is_among(name, PER_BOARD) || is_argument
}

/// Whether all servers are expected to have the value. Some installers give each server its own
/// address as `tls-san`.
fn is_shared(name: &str, value: &str) -> bool {
    !is_per_board(name, value) && !is_among(name, JOINING) && name != "tls-san"
}

/// The selected values, by the names of their settings.
fn select<'a>(
    settings: &'a Settings,
    is_selected: Selector<'_>,
) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut selected = settings.values();
    for (name, values) in &mut selected {
        values.retain(|value| is_selected(name, value));
    }
    selected.retain(|_, values| !values.is_empty());
    selected
}
