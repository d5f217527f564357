//! Makes this board match a description.
//!
//! The paths and modes in a description are untrusted, so only known paths are written, and with
//! mode 0600 or 0644.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use bramble_core::backup::{Attachment, Attachments};
use bramble_core::error::Fault;
use bramble_core::ext::ConfigExt as _;
use bramble_core::host::MountOption;
use bramble_core::pending_file::parent;
use bramble_core::server::Bootstrap;

use super::adapt::Description;
use super::capture::KUBEADM_PKI;
use super::place::{can_be_server_dir, is_in_place, keep_aside, write};
use super::{rewrite, service, variables};
use crate::board::machine::folder;
use crate::board::machine::paths::{OTHER_FILES, RESTORE_DIR};
use crate::board::model::k3s::additions::{MANIFESTS, MAX_MARKERS, SKIP_SUFFIX};
use crate::board::model::k3s::facts::{ask_for_bootstrap, count};
use crate::board::model::k3s::files::{
    CONFIG_DIR, DEFAULT_SERVER_DIR, ENCRYPTION_KEY, KEPT_EXTENSION, NODE_PASSWORD,
    carried_key_path, is_below, is_node_identity, is_restorable,
};
use crate::board::model::k3s::installation::{EXTRACTED_DIRS, TOKEN, host_name};
use crate::board::model::k3s::prerequisites::lacks_data_dir;
use crate::board::model::k3s::{
    Datastore, Fit, Installation, K3sRecord, Role, Settings, Tokens, carried_files, installer,
};
use crate::board::model::service::encryption::Inheritance;
use crate::board::model::service::tuning::Tuning;
use crate::board::model::service::{Service, remount};
use crate::terminal::{Plan, Result, failure};

/// The drop-in that keeps a node's name on a host with another name.
const NODE_NAME_FILE: &str = "00-node-name.yaml";

/// The way in which an attached file is restored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileAction {
    Create,
    /// The board has another file at that path, which is kept beside it.
    Replace,
    /// The path is not a known one, so the file goes below [`OTHER_FILES`].
    Extract,
}

/// The state that the service is going to serve.
#[derive(Clone, Copy)]
pub struct Incoming<'a> {
    pub description: &'a Description,
    pub bootstrap: Option<&'a Bootstrap>,
}

/// The changes to the board that a state needs.
#[derive(Default)]
pub struct Files {
    files: Vec<(Attachment, FileAction)>,
    /// The directories that k3s must extract from the store again.
    outdated: Vec<PathBuf>,
    /// The settings that the state's service had, if this one needs them.
    tuning: Option<Tuning>,
    /// The owner's variables, likewise.
    variables: BTreeMap<String, String>,
    /// The names of the settings and files that the board needs, but does not get.
    left_out: BTreeSet<String>,
    /// The records, and k3s's files if their token fits the state. Its backups go on carrying them,
    /// whether they are put back or not.
    carried: Vec<Attachment>,
    lacks_token: bool,
    encryption: Inheritance,
    /// Whether k3s's configuration directory becomes private again.
    closes_config_dir: bool,
    /// Further lines of the plan.
    notes: Vec<String>,
}

impl Files {
    /// Compares the description with the board. A k3s with another datastore keeps its files, which
    /// that datastore needs.
    pub fn plan(service: &Service, state: Incoming<'_>) -> Result<Files> {
        let k3s = Installation::read()
            .map_err(|error| error.remedy("Correct that, or add --no-files"))?;
        let mut plan = Files::without_files(service, state)?;
        plan.plan_kubeadm_and_others(state.description)?;
        let tokens = k3s.tokens(&state.description.files);
        let present = ask_for_bootstrap(service).ok().flatten();
        let has_other_datastore = match k3s.datastore(service) {
            // The endpoint may be another name for this store.
            Datastore::External(_) => {
                tokens.has_cas
                    && [present.as_ref(), state.bootstrap]
                        .iter()
                        .all(|data| tokens.fit(key_of(*data), true) != Fit::Fits)
            }
            datastore => datastore.is_own() && !matches!(k3s.role, Role::OtherUnit(_)),
        };
        if !has_other_datastore && k3s.role != Role::Agent {
            let is_extracted =
                present.zip(state.bootstrap).is_some_and(|(old, new)| old.checksum == new.checksum);
            plan.plan_k3s(&k3s, service, state, is_extracted)?;
        }
        plan.lacks_token = tokens.fit(key_of(state.bootstrap), true) == Fit::Lost;
        Ok(plan)
    }

    /// The plan that puts back only the service's settings, so that a closed store stays closed.
    pub fn without_files(service: &Service, state: Incoming<'_>) -> Result<Files> {
        let own = Installation::read().map(|k3s| k3s.tokens(&[])).unwrap_or_default();
        let lacks_token = own.fit(key_of(state.bootstrap), true) == Fit::Lost;
        let mut plan = Files { lacks_token, carried: files_to_carry(state)?, ..Files::default() };
        plan.encryption = Inheritance::plan(service, &state.description.encryption)?;
        plan.notes.extend(other_installation(service, state.description));
        let has_same_token = own.file == Tokens::of_carried(&state.description.files).carried;
        let is_set_up = match state.description.k3s {
            Some(_) => service.tuning.is_present(),
            None => count(service, "/").is_ok_and(|keys| keys > 0),
        };
        let is_new_board = !has_same_token || !is_set_up;
        if is_new_board && service.boards.is_none() {
            plan.plan_service(service, state.description)?;
        }
        Ok(plan)
    }

    /// The plan that lets `k3s` start on the state, whatever datastore it has had.
    pub fn for_k3s(k3s: &Installation, service: &Service, state: Incoming<'_>) -> Result<Files> {
        let mut plan = Files { carried: files_to_carry(state)?, ..Files::default() };
        plan.notes.extend(other_installation(service, state.description));
        plan.plan_k3s(k3s, service, state, false)?;
        Ok(plan)
    }

    /// The plan for a board that has joined the state's cluster. With `k3s`, that is to become a
    /// server.
    pub fn for_member(
        k3s: Option<&Installation>,
        service: &Service,
        state: Incoming<'_>,
    ) -> Result<Files> {
        let mut plan = Files { carried: files_to_carry(state)?, ..Files::default() };
        plan.encryption = Inheritance::plan(service, &state.description.encryption)?;
        plan.plan_service(service, state.description)?;
        if let Some(k3s) = k3s {
            plan.plan_k3s(k3s, service, state, true)?;
        }
        Ok(plan)
    }

    /// Adds the settings that the service lacks. A variable that the owner has set here stays.
    fn plan_service(&mut self, service: &Service, description: &Description) -> Result<()> {
        self.tuning = description
            .k3s
            .as_ref()
            .and_then(|record| variables::inherit(record.tuning.clone(), service));
        let own = variables::of_owner(service)?;
        let mut wanted = description.service.variables.clone();
        wanted.retain(|name, _| !own.contains_key(name));
        self.variables = variables::usable(wanted.clone(), service);
        let tuning = self.tuning.as_ref().unwrap_or(&service.tuning);
        let recorded = description.k3s.iter().flat_map(|record| record.tuning.variables.keys());
        let unusable = recorded.filter(|name| !tuning.variables.contains_key(*name)).cloned();
        let names = wanted.into_keys().chain(unusable).chain(description.service.left_out.clone());
        self.left_out.extend(
            names.filter(|name| !own.contains_key(name) && !self.variables.contains_key(name)),
        );
        Ok(())
    }

    fn plan_kubeadm_and_others(&mut self, description: &Description) -> Result<()> {
        // A board with the same CA has valid certificates of its own, perhaps renewed, and the
        // backup may be another board's.
        let has_same_ca =
            description.file(Path::new(KUBEADM_PKI).join("ca.crt")).is_some_and(is_in_place);
        let of_k3s = files_of_k3s(description);
        for file in
            description.files.iter().filter(|file| !of_k3s.contains(file) && !is_blank(file))
        {
            if is_below(file.path(), KUBEADM_PKI) {
                self.add(file, FileAction::Create, (!has_same_ca).then_some(FileAction::Replace))?;
            } else {
                self.files.push((file.clone(), FileAction::Extract));
            }
        }
        Ok(())
    }

    fn plan_k3s(
        &mut self,
        k3s: &Installation,
        service: &Service,
        state: Incoming<'_>,
        is_extracted: bool,
    ) -> Result<()> {
        let description = state.description;
        let tokens = k3s.tokens(&description.files);
        let recovery = tokens.recovery(key_of(state.bootstrap), is_extracted);
        // An owner who takes a running cluster back in time keeps today's settings.
        let needs_settings = recovery.writes_token || k3s.unit.is_none();
        if let (true, Some(record)) = (needs_settings, &description.k3s) {
            self.left_out.extend(description.left_out.iter().chain(&record.left_out).cloned());
            self.closes_config_dir = record.is_config_private;
        }
        if needs_settings {
            let clauses = description.warnings.iter().cloned().chain(description.missing_inputs());
            self.notes.extend(clauses.map(|clause| format!("Warning: {clause}.")));
        }
        if needs_settings || description.file(NODE_PASSWORD).is_some_and(|file| !is_in_place(file))
        {
            self.keep_node_name(k3s, description)?;
        }
        let server_dirs = if needs_settings {
            self.server_dirs(k3s, description)
        } else {
            vec![k3s.settings.server_dir()]
        };
        if recovery.resets_cas {
            let dirs = server_dirs.iter().flat_map(|dir| EXTRACTED_DIRS.map(|name| dir.join(name)));
            self.outdated = dirs.filter(|dir| dir.exists()).collect();
        }
        let key = encryption_key(k3s, service, description);
        let is_token_wanted =
            recovery.writes_token || tokens.carried.is_some() && tokens.carried == tokens.file;

        for dir in &server_dirs {
            if needs_settings {
                for marker in skip_markers(description, dir) {
                    self.add(&marker, FileAction::Create, None)?;
                }
            }
            if let Some(key) = &key {
                self.add(
                    &Attachment::new(&dir.join(ENCRYPTION_KEY), 0o600, key.clone())?,
                    FileAction::Create,
                    Some(FileAction::Replace),
                )?;
            }
            if is_token_wanted && let Some(token) = description.file(TOKEN) {
                let token = Attachment::new(&dir.join("token"), 0o600, token.contents().to_vec())?;
                self.add(&token, FileAction::Create, Some(FileAction::Replace))?;
            }
        }
        for file in files_of_k3s(description) {
            let path = file.path();
            if path == Path::new(TOKEN) || path.ends_with(ENCRYPTION_KEY) || is_blank(file) {
                continue;
            }
            if is_node_identity(path) {
                self.add(
                    file,
                    FileAction::Create,
                    description.is_same_node.then_some(FileAction::Replace),
                )?;
            } else if (needs_settings || self.is_outdated(path))
                && server_dirs.iter().any(|dir| is_restorable(path, dir))
            {
                self.add(file, FileAction::Create, Some(FileAction::Extract))?;
            } else if needs_settings && let Some(staged) = in_default_server_dir(file, description)
            {
                self.add(&staged, FileAction::Create, Some(FileAction::Extract))?;
            } else if !is_in_place(file) {
                self.files.push((file.clone(), FileAction::Extract));
            }
        }
        Ok(())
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
        self.notes
            .push(format!("This host is called {host}, so k3s gets `node-name: {node}`, to which local volumes are bound."));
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

    /// How the state's k3s was installed.
    pub fn record(&self) -> Option<K3sRecord> {
        K3sRecord::find(&self.carried)
    }

    /// Says what [`Files::put_back`] would do.
    pub fn describe(&self, plan: &mut Plan) {
        let paths = |is_listed: fn(&FileAction) -> bool| {
            Vec::from_iter(
                self.files
                    .iter()
                    .filter(|(_, action)| is_listed(action))
                    .map(|(file, _)| file.path().display().to_string()),
            )
        };
        let mut returning = paths(|action| !matches!(action, FileAction::Extract));
        if let Some(tuning) = &self.tuning {
            let flags = [(tuning.tls, " --tls"), (tuning.low_wear, " --low-wear")]
                .map(|(is_on, flag)| if is_on { flag } else { "" });
            returning.push(format!("the settings of `k3s switch{}`", flags.concat()));
            if tuning.long_commit && MountOption::for_this_kernel() == MountOption::LongCommit {
                plan.say(remount::long_commit_notice());
            }
        }
        returning.extend(self.variables.iter().map(|(name, value)| format!("{name}={value}")));
        let mut renamed = paths(|action| matches!(action, FileAction::Replace));
        renamed.extend(self.outdated.iter().map(|dir| dir.display().to_string()));
        let saved = paths(|action| matches!(action, FileAction::Extract));
        let lists = [
            ("Putting back".to_owned(), returning),
            (format!("Keeping what is in the way as *.{KEPT_EXTENSION}N"), renamed),
            (
                "Saving for you to put back".to_owned(),
                saved.iter().map(|path| format!("{OTHER_FILES}{path}")).collect(),
            ),
        ];
        let sentences = Vec::from_iter(
            lists
                .iter()
                .filter(|(_, list)| !list.is_empty())
                .map(|(words, list)| format!("{words}: {}", list.join(", "))),
        );
        if !sentences.is_empty() {
            plan.say(sentences.join(". "));
        }
        if !self.left_out.is_empty() {
            let names = Vec::from_iter(self.left_out.iter().cloned()).join(", ");
            plan.say(format!(
                "Warning: left out, for you to set if this board needs them: {names}"
            ));
        }
        if self.left_out.contains("data-dir") {
            plan.say(format!(
                "If you set data-dir, first run: sudo cp -a {DEFAULT_SERVER_DIR} DATA_DIR/"
            ));
        }
        plan.lines.extend_from_slice(&self.notes);
        self.encryption.describe(plan);
        if self.lacks_token {
            plan.say(format!(
                "Warning: k3s's token is missing or does not fit this state, so k3s will not start on it. Afterwards, copy the token \
                 of that time to {TOKEN}, from another server or another backup."
            ));
        }
    }

    /// Writes the files, and the settings of the service's next start.
    pub fn put_back(&self) -> Result<()> {
        self.encryption.write()?;
        variables::append(&self.variables)?;
        if let Some(tuning) = &self.tuning {
            tuning.write()?;
        }
        for dir in &self.outdated {
            keep_aside(dir)?;
        }
        if self.closes_config_dir {
            let dir = Path::new(CONFIG_DIR);
            if !parent(dir).exists() {
                folder::create_dir(parent(dir), 0o755)?;
            }
            folder::create_dir(dir, 0o700)?;
        }
        if let Some(record) = self.record() {
            installer::store_secrets(&record)?;
        }
        // The CA and the token come last: a rerun that finds them leaves the other files alone.
        let mut files: Vec<_> = self.files.iter().collect();
        files.sort_by_key(|(file, _)| {
            file.path() == Path::new(KUBEADM_PKI).join("ca.crt") || file.path().ends_with("token")
        });
        for (file, action) in files {
            let path = match action {
                FileAction::Create | FileAction::Replace => file.path().to_owned(),
                FileAction::Extract => {
                    folder::create_dir(Path::new(RESTORE_DIR), 0o700)?;
                    Path::new(OTHER_FILES)
                        .join(file.path().strip_prefix("/").unwrap_or(file.path()))
                }
            };
            write(&path, file)?;
        }
        Ok(())
    }

    /// Makes the service's backups carry the state's token. The old store must have been moved
    /// aside, with its own copy.
    pub fn update_carried(&self, service: &Service) -> Result<()> {
        if self.carried.is_empty() {
            return Ok(());
        }
        let has_k3s = Tokens::of_carried(&self.carried).carried.is_some();
        let present = carried_files(service);
        let stays = |path: &Path| {
            if has_k3s { is_below(path, KUBEADM_PKI) } else { path != Path::new(service::PATH) }
        };
        let others = present.iter().filter(|file| stays(file.path()));
        Ok(Attachments::new(others.chain(&self.carried).cloned())?
            .store(&service.config.dirs().carried_files())?)
    }
}

/// The warning if the installed k3s is not the one that the state had. It would start on that state
/// at once.
fn other_installation(service: &Service, description: &Description) -> Option<String> {
    let recorded = description.k3s.as_ref()?;
    let installed = K3sRecord::installed(service)?;
    match (&recorded.k3s_version, &installed.k3s_version) {
        (Some(then), Some(now)) if then != now => Some(format!(
            "Warning: this state is from k3s {then}, but {now} is installed. First run `sudo systemctl stop k3s`. The last lines will \
             say how to install {then}."
        )),
        _ if installer::is_same(recorded, &installed) => None,
        _ => Some("Warning: this state's k3s had other flags than the installed one. The last lines will name them.".to_owned()),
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

fn files_to_carry(Incoming { description, bootstrap }: Incoming<'_>) -> Result<Vec<Attachment>> {
    let mut files = Vec::from_iter(description.service.to_file()?);
    if Tokens::of_carried(&description.files).fit(key_of(bootstrap), true) == Fit::Recoverable {
        files.extend(files_of_k3s(description).into_iter().cloned());
        files.extend(description.k3s.as_ref().map(K3sRecord::to_file).transpose()?);
    }
    Ok(files)
}

fn key_of(bootstrap: Option<&Bootstrap>) -> Option<&str> {
    bootstrap.map(|data| data.key.as_str())
}

/// The others are kubeadm's, or come from `--backup-include`.
fn files_of_k3s(description: &Description) -> Vec<&Attachment> {
    let mut named = description.named_paths();
    named.extend([TOKEN.into(), carried_key_path()]);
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
