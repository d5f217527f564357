//! Compares a description with this board. It changes nothing.
//!
//! The paths and modes in a description are untrusted, so only known paths are to be written.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use bramble_core::backup::Attachment;
use bramble_core::error::Fault;

use super::file::{can_be_server_dir, is_in_place};
use crate::board::model::description::{Description, KUBEADM_PKI, rewrite, variables};
use crate::board::model::k3s::additions::{MANIFESTS, MAX_MARKERS, SKIP_SUFFIX};
use crate::board::model::k3s::files::{
    CONFIG_DIR, DEFAULT_SERVER_DIR, ENCRYPTION_KEY, NODE_PASSWORD, carried_key_path, is_below,
    is_node_identity, is_restorable,
};
use crate::board::model::k3s::installation::{EXTRACTED_DIRS, TOKEN, host_name};
use crate::board::model::k3s::token::Recovery;
use crate::board::model::k3s::{Installation, Settings, Tokens, carried_files};
use crate::board::model::prerequisites::lacks_data_dir;
use crate::board::model::service::Service;
use crate::board::model::service::tuning::Tuning;
use crate::board::model::volumes::{PASSWORD, is_repository_file};
use crate::terminal::{Result, failure};

/// The drop-in that keeps a node's name on a host with another name.
const NODE_NAME_FILE: &str = "00-node-name.yaml";

/// The way in which an attached file is restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FileAction {
    Create,
    /// The board has another file at that path, which is kept beside it.
    Replace,
    /// The path is not a known one, so the file is saved for the owner.
    Extract,
}

/// The changes to one group of files.
#[derive(Clone, Default)]
pub struct FileSet {
    pub files: Vec<(Attachment, FileAction)>,
    /// The directories that k3s must extract from the store again.
    pub outdated: Vec<PathBuf>,
    /// The names of the settings and files that the board needs, but does not get.
    pub left_out: BTreeSet<String>,
    /// Whether k3s's settings return.
    pub has_settings: bool,
    /// Whether k3s's configuration directory becomes private again.
    pub closes_config_dir: bool,
    /// The host's name and the node's, if a drop-in must keep the latter.
    pub node_name: Option<(String, String)>,
}

/// The described settings that the service lacks.
#[derive(Clone, Default)]
pub struct ServiceSettings {
    /// The settings of a switch.
    pub tuning: Option<Tuning>,
    /// The owner's variables.
    pub variables: BTreeMap<String, String>,
    /// The names of those that the service cannot get.
    pub left_out: BTreeSet<String>,
}

impl ServiceSettings {
    /// A variable that the owner has set here stays.
    pub fn lacked_by(service: &Service, description: &Description) -> Result<ServiceSettings> {
        let recorded = description.k3s.as_ref().map(|record| &record.tuning);
        let tuning = recorded.and_then(|tuning| variables::inherit(tuning.clone(), service));
        let own = variables::of_owner(service)?;
        let mut wanted = description.service.variables.clone();
        wanted.retain(|name, _| !own.contains_key(name));
        let variables = variables::usable(wanted.clone(), service);
        let tuned = &tuning.as_ref().unwrap_or(&service.tuning).variables;
        let recorded_names = recorded.into_iter().flat_map(|tuning| tuning.variables.keys());
        let unusable = recorded_names.filter(|name| !tuned.contains_key(*name)).cloned();
        let names = wanted.into_keys().chain(unusable).chain(description.service.left_out.clone());
        let mut left_out: BTreeSet<String> =
            names.filter(|name| !own.contains_key(name) && !variables.contains_key(name)).collect();
        if service.tuning.tls && recorded.is_some_and(|tuning| tuning.no_tls) {
            left_out.insert("k3s switch --no-tls".into());
        }
        Ok(ServiceSettings { tuning, variables, left_out })
    }
}

impl FileSet {
    /// kubeadm's files, and those of `--backup-include`.
    pub fn of_others(description: &Description) -> Result<FileSet> {
        let mut set = FileSet::default();
        // A board with the same CA has valid certificates of its own, perhaps renewed, and the
        // backup may be another board's.
        let has_same_ca =
            description.file(Path::new(KUBEADM_PKI).join("ca.crt")).is_some_and(is_in_place);
        let of_k3s = files_of_k3s(description);
        for file in
            description.files.iter().filter(|file| !of_k3s.contains(file) && !is_blank(file))
        {
            if is_below(file.path(), KUBEADM_PKI) {
                set.add(file, FileAction::Create, (!has_same_ca).then_some(FileAction::Replace))?;
            } else {
                set.files.push((file.clone(), FileAction::Extract));
            }
        }
        Ok(set)
    }

    /// k3s's files, with the token and the CAs as `recovery` says.
    pub fn of_k3s(
        k3s: &Installation,
        service: &Service,
        description: &Description,
        recovery: Recovery,
    ) -> Result<FileSet> {
        let tokens = k3s.tokens(&description.files);
        // An owner who takes a running cluster back in time keeps today's settings.
        let needs_settings = recovery.writes_token || k3s.unit.is_none();
        let mut set = FileSet { has_settings: needs_settings, ..FileSet::default() };
        if let (true, Some(record)) = (needs_settings, &description.k3s) {
            set.left_out.extend(description.left_out.iter().chain(&record.left_out).cloned());
            set.closes_config_dir = record.is_config_private;
        }
        if needs_settings || description.file(NODE_PASSWORD).is_some_and(|file| !is_in_place(file))
        {
            set.keep_node_name(k3s, description)?;
        }
        let server_dirs = if needs_settings {
            set.server_dirs(k3s, description)
        } else {
            vec![k3s.settings.server_dir()]
        };
        if recovery.resets_cas {
            let dirs = server_dirs.iter().flat_map(|dir| EXTRACTED_DIRS.map(|name| dir.join(name)));
            set.outdated = dirs.filter(|dir| dir.exists()).collect();
        }
        let key = encryption_key(k3s, service, description);
        let is_token_wanted =
            recovery.writes_token || tokens.carried.is_some() && tokens.carried == tokens.file;

        for dir in &server_dirs {
            if needs_settings {
                for marker in skip_markers(description, dir) {
                    set.add(&marker, FileAction::Create, None)?;
                }
            }
            if let Some(key) = &key {
                set.add(
                    &Attachment::new(&dir.join(ENCRYPTION_KEY), 0o600, key.clone())?,
                    FileAction::Create,
                    Some(FileAction::Replace),
                )?;
            }
            if is_token_wanted && let Some(token) = description.file(TOKEN) {
                let token = Attachment::new(&dir.join("token"), 0o600, token.contents().to_vec())?;
                set.add(&token, FileAction::Create, Some(FileAction::Replace))?;
            }
        }
        for file in files_of_k3s(description) {
            let path = file.path();
            if path == Path::new(TOKEN) || path.ends_with(ENCRYPTION_KEY) || is_blank(file) {
                continue;
            }
            if is_node_identity(path) {
                set.add(
                    file,
                    FileAction::Create,
                    description.is_same_node.then_some(FileAction::Replace),
                )?;
            } else if description.key_path.as_deref() == Some(path) {
                set.add(file, FileAction::Create, Some(FileAction::Replace))?;
            } else if is_repository_file(path) && !Path::new(PASSWORD).exists() {
                set.add(file, FileAction::Create, None)?;
            } else if (needs_settings || set.is_outdated(path))
                && server_dirs.iter().any(|dir| is_restorable(path, dir))
            {
                set.add(file, FileAction::Create, Some(FileAction::Extract))?;
            } else if needs_settings && let Some(staged) = in_default_server_dir(file, description)
            {
                set.add(&staged, FileAction::Create, Some(FileAction::Extract))?;
            } else if !is_in_place(file) {
                set.files.push((file.clone(), FileAction::Extract));
            }
        }
        Ok(set)
    }

    /// Local volumes are bound to the node's name. cloud-init may reset the host's name at each
    /// boot, so the name becomes a setting.
    fn keep_node_name(&mut self, k3s: &Installation, description: &Description) -> Result<()> {
        let former_host = description.k3s.as_ref().and_then(|record| record.host_name.as_ref());
        let (Some(settings), Some(former_host)) = (description.settings(), former_host) else {
            return Ok(());
        };
        let node = settings.node_name(former_host);
        let host = host_name();
        if settings.node_name(&host) == node || k3s.settings.get("node-name").is_some() {
            return Ok(());
        }
        self.node_name = Some((host, node.clone()));
        let path = k3s.settings.drop_in_dir.join(NODE_NAME_FILE);
        self.add(
            &Attachment::new(&path, 0o644, rewrite::line("node-name", &[node]).into())?,
            FileAction::Create,
            None,
        )
    }

    /// The directories that k3s may use once the described settings are back.
    fn server_dirs(&mut self, k3s: &Installation, description: &Description) -> Vec<PathBuf> {
        // Without a unit, the board's settings may come from an earlier run, and are as little
        // trusted as the description.
        let is_missing = |dir: &Path| lacks_data_dir(dir, description.k3s.as_ref());
        let is_usable = k3s.unit.is_some() && !is_missing(&k3s.settings.server_dir());
        let mut dirs =
            vec![if is_usable { k3s.settings.server_dir() } else { DEFAULT_SERVER_DIR.into() }];
        for dir in description.settings().iter().chain([&k3s.settings]).map(Settings::server_dir) {
            if dirs.contains(&dir) || is_missing(&dir) {
                continue;
            }
            if can_be_server_dir(&dir, description) {
                dirs.push(dir);
            } else {
                self.left_out.insert(format!(
                    "the token and the keys in {}, which is no directory of k3s",
                    dir.display()
                ));
            }
        }
        dirs
    }

    fn is_outdated(&self, path: &Path) -> bool {
        self.outdated.iter().any(|dir| path.starts_with(dir))
    }

    fn add(
        &mut self,
        file: &Attachment,
        if_missing: FileAction,
        if_different: Option<FileAction>,
    ) -> Result<()> {
        let action = match fs::read(file.path()) {
            _ if self.is_outdated(file.path()) => Some(if_missing),
            Ok(own) if own == file.contents() => None,
            Ok(_) => if_different,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(if_missing),
            Err(error) => {
                return Err(failure(format!(
                    "{}, or add --no-files",
                    Fault::io("read", file.path(), &error)
                )));
            }
        };
        self.files.extend(action.map(|action| (file.clone(), action)));
        Ok(())
    }
}

/// The key of the state's encrypted Secrets. If its description has none, the board's own may be
/// the only one of that cluster.
fn encryption_key(
    k3s: &Installation,
    service: &Service,
    description: &Description,
) -> Option<Vec<u8>> {
    let path = carried_key_path();
    if let Some(file) = description.file(&path) {
        return Some(file.contents().to_vec());
    }
    let Tokens { file, carried, .. } = k3s.tokens(&description.files);
    if !file.is_some_and(|own| carried.is_none_or(|other| own.is_of_same_cluster(&other))) {
        return None;
    }
    // An interrupted run may have moved the original aside.
    let copy = || Some(carried_files(service).find(&path)?.contents().to_vec());
    fs::read(k3s.settings.server_dir().join(ENCRYPTION_KEY)).ok().or_else(copy)
}

/// The recorded `.skip` files, for the server directory `dir`. An attachment's path cannot lead out
/// of it.
fn skip_markers(description: &Description, dir: &Path) -> Vec<Attachment> {
    let names = description
        .k3s
        .iter()
        .flat_map(|record| &record.skip_markers)
        .filter(|name| name.ends_with(SKIP_SUFFIX));
    let paths = names.take(MAX_MARKERS).map(|name| format!("{}/{MANIFESTS}/{name}", dir.display()));
    paths.filter_map(|path| Attachment::new(Path::new(&path), 0o600, Vec::new()).ok()).collect()
}

/// A file of a missing `data-dir`, moved to the default one. If the disk is lost, the owner copies
/// that whole directory.
fn in_default_server_dir(file: &Attachment, description: &Description) -> Option<Attachment> {
    let dir = description.settings()?.server_dir();
    if !lacks_data_dir(&dir, description.k3s.as_ref()) || !is_restorable(file.path(), &dir) {
        return None;
    }
    let path = Path::new(DEFAULT_SERVER_DIR).join(file.path().strip_prefix(dir).ok()?);
    Attachment::new(&path, file.mode(), file.contents().to_vec()).ok()
}

/// The others are kubeadm's, or come from `--backup-include`.
pub fn files_of_k3s(description: &Description) -> Vec<&Attachment> {
    let mut named = description.named_paths();
    named
        .extend([TOKEN.into(), carried_key_path()].into_iter().chain(description.key_path.clone()));
    let is_of_k3s = |path: &Path| {
        let is_named = named.iter().any(|named| named == path) && !is_below(path, KUBEADM_PKI);
        is_named || is_below(path, CONFIG_DIR) || is_node_identity(path)
    };
    description.files.iter().filter(|file| is_of_k3s(file.path())).collect()
}

/// The service reads a file that has been deleted as a blank one.
fn is_blank(file: &Attachment) -> bool {
    file.contents().trim_ascii().is_empty()
}
