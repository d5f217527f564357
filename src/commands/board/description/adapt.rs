//! Adapts a description to the board that is to get it. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use bramble_core::backup::Attachment;

use super::rewrite::{self, Selector};
use super::service::{self, ServiceRecord};
use super::variables::{MEMORY_LIMIT, is_among};
use crate::board::k3s::model::config::{DEFAULT_FILE, setting_of_variable, split_flag};
use crate::board::k3s::model::files::{CONFIG_DIR, DEFAULT_SERVER_DIR, is_node_identity, named_by_files, named_by_settings};
use crate::board::k3s::model::{K3sRecord, Settings, record};
use crate::board::machine::service::encryption::Encryption;
use crate::terminal::Result;

/// k3s's settings that hold a board's addresses.
const ADDRESSES: &str = "advertise-address bind-address node-ip node-external-ip";
/// Its other settings that belong to one board.
const PER_BOARD: &str = "data-dir etcd-arg etcd-snapshot-dir flannel-iface node-*";
/// The arguments of Kubernetes's components that do.
const PER_BOARD_ARGUMENTS: &str =
    "advertise-address hostname-override node-ip node-labels provider-id register-with-taints root-dir";
/// The settings by which a server has found its cluster. The token's file and Bramble's drop-in take their place.
const JOINING: &str = "cluster-init datastore-* server token token-file";
/// The settings that must not reach a terminal or a log.
const SECRET: &str = "agent-token etcd-s3-access-key etcd-s3-secret-key etcd-s3-session-token vpn-auth";
/// The drop-in for settings that had no file.
const ADDED_SETTINGS: &str = "/etc/rancher/k3s/config.yaml.d/00-copied-settings.yaml";

/// A description, with its records parsed.
#[derive(Clone, Default)]
pub struct Description {
    /// Without the records.
    pub files: Vec<Attachment>,
    pub k3s: Option<K3sRecord>,
    pub service: ServiceRecord,
    /// The encryption of the store's backups.
    pub encryption: Encryption,
    /// Whether any node password among the files is known to be this node's.
    pub is_same_node: bool,
    /// The names of the settings that the adaptation has removed.
    pub left_out: BTreeSet<String>,
}

impl Description {
    /// Parses the carried files.
    pub fn of(carried: &[Attachment]) -> Description {
        let is_record = |file: &Attachment| [record::PATH, service::PATH].iter().any(|path| file.path() == Path::new(path));
        let service = ServiceRecord::find(carried);
        Description {
            files: carried.iter().filter(|file| !is_record(file)).cloned().collect(),
            k3s: K3sRecord::find(carried),
            encryption: Encryption::of(&service.backups.recipients),
            service,
            ..Description::default()
        }
    }

    /// k3s's settings, if they are recorded and valid.
    pub fn settings(&self) -> Option<Settings> {
        self.k3s.as_ref()?.settings(&self.files).ok()
    }

    /// The paths of the files that k3s's settings name, directly or through another file.
    pub fn named_paths(&self) -> Vec<PathBuf> {
        let Some(settings) = self.settings() else { return Vec::new() };
        [named_by_settings(&settings), named_by_files(&self.files, &settings)].concat()
    }

    /// The `carried` files, without those in k3s's directory that it does not read. Another program may rewrite such a file all day.
    pub fn essentials(carried: &[Attachment]) -> Vec<&Attachment> {
        let description = Description::of(carried);
        let settings = description.settings();
        let named = description.named_paths();
        let is_read =
            |path: &Path| named.iter().any(|named| named == path) || settings.iter().any(|known| known.is_config_file(path));
        carried.iter().filter(|file| !file.path().starts_with(CONFIG_DIR) || is_read(file.path())).collect()
    }

    /// The file that had `path`.
    pub fn file(&self, path: impl AsRef<Path>) -> Option<&Attachment> {
        self.files.iter().find(|file| file.path() == path.as_ref())
    }

    /// Adapts the description of one board to another. `own` is an earlier one of that other board, and may be outdated.
    pub fn for_other_board(mut self, own: Option<Description>) -> Result<Description> {
        self.use_default_config_file()?;
        self.remove(&|name, _| is_among(name, JOINING))?;
        let removed = self.remove(&is_per_board)?;
        self.left_out.extend(removed);
        if self.service.variables.remove(MEMORY_LIMIT).is_some() {
            self.left_out.insert(MEMORY_LIMIT.into());
        }
        self.files.retain(|file| !is_node_identity(file.path()));
        self.service.board = None;
        if let Some(record) = &mut self.k3s {
            record.server_dir = DEFAULT_SERVER_DIR.into();
            record.host_name = None;
        }
        if let Some(mut own) = own {
            own.use_default_config_file()?;
            self.merge(own)?;
        }
        Ok(self)
    }

    /// Adapts the description to a card without k3s, which has only the addresses that `is_local` accepts.
    pub fn for_new_card(mut self, is_local: &dyn Fn(IpAddr) -> bool) -> Result<Description> {
        self.use_default_config_file()?;
        let Some(settings) = self.settings() else { return Ok(self) };
        let is_lost = |name: &str, value: &str| !bound_addresses(name, value).into_iter().all(is_local);
        if !select(&settings, &is_lost).is_empty() {
            let removed = self.remove(&|name, value| is_among(name, ADDRESSES) || is_lost(name, value))?;
            self.left_out.extend(removed);
        }
        self.move_secrets_to_a_file(&settings)?;
        Ok(self)
    }

    /// Adds what only `own` has. Its flags and configuration files are taken whole, unless a shared setting has changed since.
    fn merge(&mut self, own: Description) -> Result<()> {
        let (Some(settings), Some(mut record)) = (own.settings(), own.k3s) else { return Ok(()) };
        let current = self.settings();
        let is_current = current.as_ref().is_none_or(|current| select(current, &is_shared) == select(&settings, &is_shared));
        if let Some(newer) = self.k3s.take() {
            record.k3s_version = newer.k3s_version;
            record.tuning.variables = newer.tuning.variables;
            if !is_current {
                record.flags = newer.flags;
                record.variables = newer.variables;
            }
        }
        self.k3s = Some(record);
        self.files.retain(|file| !(is_current && settings.is_config_file(file.path())));
        for file in own.files {
            if self.file(file.path()).is_none() && (is_current || !settings.is_config_file(file.path())) {
                self.files.push(file);
            }
        }
        self.left_out.clear();
        if let (false, Some(current)) = (is_current, current) {
            self.add_settings(&select(&settings, &is_per_board))?;
            let dropped = select(&settings, &|name, value| {
                !is_among(name, JOINING)
                    && !is_per_board(name, value)
                    && current.list(name, None).iter().all(|new| new.value != value)
            });
            self.left_out.extend(dropped.keys().map(|name| format!("this board's former {name}")));
        }
        self.service.variables.extend(own.service.variables.into_iter().filter(|(name, _)| name == MEMORY_LIMIT));
        self.service.left_out = own.service.left_out;
        self.service.board = own.service.board;
        self.is_same_node = true;
        Ok(())
    }

    /// Bramble's drop-in is written before the installer runs, and so beside the default file.
    fn use_default_config_file(&mut self) -> Result<()> {
        let default = Settings::of_files(&[], &[], &[])?;
        let Some(settings) = self.settings().filter(|settings| settings.main_file != default.main_file) else { return Ok(()) };
        self.remove(&|name, _| is_among(name, "config config-file"))?;
        self.files.retain(|file| !default.is_config_file(file.path()) || settings.is_config_file(file.path()));
        for file in self.files.iter_mut().filter(|file| settings.is_config_file(file.path())) {
            let name = file.path().strip_prefix(&settings.drop_in_dir);
            let path = name.map_or(DEFAULT_FILE.into(), |name| default.drop_in_dir.join(name));
            *file = Attachment::new(&path, file.mode(), file.contents().to_vec())?;
        }
        self.left_out.insert("config".into());
        Ok(())
    }

    /// Makes the installer's line fit to be printed.
    fn move_secrets_to_a_file(&mut self, settings: &Settings) -> Result<()> {
        let Some(record) = &mut self.k3s else { return Ok(()) };
        for (name, url) in record.variables.iter_mut().filter(|(name, _)| name.to_ascii_uppercase().ends_with("_PROXY")) {
            if let Some(end) = url.rfind('@') {
                url.replace_range(url[..end].find("//").map_or(0, |at| at + 2)..end, "USER:PASSWORD");
                self.left_out.insert(format!("the login in {name}"));
            }
        }
        let in_line = record.settings(&[])?;
        let is_moved = |name: &str, _: &str| is_among(name, SECRET) && in_line.get(name).is_some();
        self.remove(&is_moved)?;
        self.add_settings(&select(settings, &is_moved))
    }

    /// Removes values from the flags, the variables and the configuration files. Returns the names of their settings.
    fn remove(&mut self, is_removed: Selector<'_>) -> Result<Vec<String>> {
        let (Some(settings), Some(record)) = (self.settings(), &mut self.k3s) else { return Ok(Vec::new()) };
        record.flags.retain(|flag| {
            let (name, value) = split_flag(flag);
            !is_removed(name, value)
        });
        record.variables.retain(|variable, value| setting_of_variable(variable).is_none_or(|name| !is_removed(&name, value)));
        for file in self.files.iter_mut().filter(|file| settings.is_config_file(file.path())) {
            let text = rewrite::without(&String::from_utf8_lossy(file.contents()), is_removed);
            *file = Attachment::new(file.path(), file.mode(), text.into())?;
        }
        Ok(select(&settings, is_removed).into_keys().map(str::to_owned).collect())
    }

    fn add_settings(&mut self, settings: &BTreeMap<&str, Vec<&str>>) -> Result<()> {
        if settings.is_empty() {
            return Ok(());
        }
        let mut text = self.file(ADDED_SETTINGS).map(|file| file.contents().to_vec()).unwrap_or_default();
        for (name, values) in settings {
            let key = format!("{name}{}", if name.ends_with("-arg") { "+" } else { "" });
            text.extend(rewrite::line(&key, values).bytes());
        }
        self.files.retain(|file| file.path() != Path::new(ADDED_SETTINGS));
        self.files.push(Attachment::new(Path::new(ADDED_SETTINGS), 0o600, text)?);
        Ok(())
    }
}

fn is_per_board(name: &str, value: &str) -> bool {
    let is_argument = name.ends_with("-arg") && is_among(split_flag(value).0, PER_BOARD_ARGUMENTS);
    let is_address = is_among(name, ADDRESSES) || !bound_addresses(name, value).is_empty();
    is_address || is_among(name, PER_BOARD) || is_argument
}

/// The addresses that a board must have for this setting. An advertised one may instead be a router's.
fn bound_addresses(name: &str, value: &str) -> Vec<IpAddr> {
    let (name, value) = if name.ends_with("-arg") { split_flag(value) } else { (name, value) };
    if !is_among(name, "address bind-address healthz-bind-address metrics-bind-address node-ip") {
        return Vec::new();
    }
    let parse = |text: &str| text.parse().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip())).ok();
    value.split(',').filter_map(parse).filter(|address| !address.is_loopback() && !address.is_unspecified()).collect()
}

/// Whether all servers are expected to have the value. Some installers give each server its own address as `tls-san`.
fn is_shared(name: &str, value: &str) -> bool {
    !is_per_board(name, value) && !is_among(name, JOINING) && name != "tls-san"
}

/// The selected values, by the names of their settings.
fn select<'a>(settings: &'a Settings, is_selected: Selector<'_>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut selected = settings.values();
    for (name, values) in &mut selected {
        values.retain(|value| is_selected(name, value));
    }
    selected.retain(|_, values| !values.is_empty());
    selected
}
