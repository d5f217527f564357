//! Puts back the Kubernetes files that a backup carries.
//!
//! The paths and modes in a backup are untrusted, so only known paths are written, and with mode 0600 or 0644.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::backup::{Attachment, Attachments};
use crate::board::backup::{K3S_CONFIG, KEPT_EXTENSION, KUBEADM_PKI, NODE_PASSWORD};
use crate::board::k3s::model::facts::ask_for_bootstrap;
use crate::board::k3s::model::installation::{EXTRACTED_DIRS, TOKEN};
use crate::board::k3s::model::{Datastore, Fit, Installation, K3sRecord, Role, Tokens, carried_files, record};
use crate::board::machine::folder;
use crate::board::machine::paths::{OTHER_FILES, RESTORE_DIR};
use crate::board::machine::service::Service;
use crate::board::machine::service::tuning::{METRICS, Tuning};
use crate::error::Fault;
use crate::pending_file::{parent, sync_dir};
use crate::server::Bootstrap;
use crate::terminal::{Plan, Result, failure};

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
    pub carried: &'a [Attachment],
    pub bootstrap: Option<&'a Bootstrap>,
    /// Whether it comes from this node. Only then does a node password replace the board's.
    pub is_same_node: bool,
}

/// The changes to the board that a state needs.
#[derive(Default)]
pub struct Files {
    files: Vec<(Attachment, FileAction)>,
    /// The directories that k3s must extract from the store again.
    outdated: Vec<PathBuf>,
    /// The settings that the state's service had, if this one needs them.
    tuning: Option<Tuning>,
    /// k3s's files, if their token fits the state. Its backups go on carrying them, whether they are put back or not.
    k3s_files: Vec<Attachment>,
    lacks_token: bool,
}

impl Files {
    /// Compares the carried files with the board's. A k3s with another datastore keeps its files, which that datastore needs.
    pub fn plan(service: &Service, state: Incoming<'_>) -> Result<Files> {
        let k3s = Installation::read().map_err(|error| error.remedy("Correct that, or add --no-files"))?;
        let mut plan = Files::without_files(service, state);
        plan.plan_kubeadm_and_others(state.carried)?;
        let tokens = k3s.tokens(state.carried);
        let present = ask_for_bootstrap(service).ok().flatten();
        let has_other_datastore = match k3s.datastore(service) {
            // The endpoint may be another name for this store.
            Datastore::External(_) => {
                tokens.has_cas
                    && [present.as_ref(), state.bootstrap].iter().all(|data| tokens.fit(key_of(*data), true) != Fit::Fits)
            }
            datastore => datastore.is_own() && !matches!(k3s.role, Role::OtherUnit(_)),
        };
        if !has_other_datastore && k3s.role != Role::Agent {
            let is_extracted = present.zip(state.bootstrap).is_some_and(|(old, new)| old.checksum == new.checksum);
            plan.plan_k3s(&k3s, state, is_extracted)?;
        }
        plan.lacks_token = tokens.fit(key_of(state.bootstrap), true) == Fit::Lost;
        Ok(plan)
    }

    /// The plan that puts back only the service's settings, so that a closed store stays closed.
    pub fn without_files(service: &Service, state: Incoming<'_>) -> Files {
        let own = Installation::read().map(|k3s| k3s.tokens(&[])).unwrap_or_default();
        let is_new_board = !service.tuning.is_present() || own.file != Tokens::of_carried(state.carried).carried;
        let record = if is_new_board { K3sRecord::find(state.carried) } else { None };
        let key = key_of(state.bootstrap);
        let fits = Tokens::of_carried(state.carried).fit(key, true) == Fit::Recoverable;
        Files {
            k3s_files: state.carried.iter().filter(|file| fits && is_of_k3s(file.path())).cloned().collect(),
            lacks_token: own.fit(key, true) == Fit::Lost,
            tuning: record.and_then(|record| inherit(record.tuning, service)),
            ..Files::default()
        }
    }

    /// The plan that lets `k3s` start on the state, whatever datastore it has had.
    pub fn for_k3s(k3s: &Installation, state: Incoming<'_>) -> Result<Files> {
        let mut plan = Files::default();
        plan.plan_k3s(k3s, state, false)?;
        Ok(plan)
    }

    fn plan_kubeadm_and_others(&mut self, carried: &[Attachment]) -> Result<()> {
        // A board with the same CA has valid certificates of its own, perhaps renewed, and the backup may be another board's.
        let ca = Path::new(KUBEADM_PKI).join("ca.crt");
        let has_same_ca = carried.iter().any(|file| file.path() == ca && fs::read(&ca).is_ok_and(|own| own == file.contents()));
        for file in carried.iter().filter(|file| !is_of_k3s(file.path()) && !is_blank(file)) {
            if is_below(file.path(), KUBEADM_PKI) {
                self.add(file, FileAction::Create, (!has_same_ca).then_some(FileAction::Replace))?;
            } else {
                self.files.push((file.clone(), FileAction::Extract));
            }
        }
        Ok(())
    }

    fn plan_k3s(&mut self, k3s: &Installation, state: Incoming<'_>, is_extracted: bool) -> Result<()> {
        let recovery = k3s.tokens(state.carried).recovery(key_of(state.bootstrap), is_extracted);
        let record = K3sRecord::find(state.carried);
        let is_successor = state.is_same_node || record.as_ref().is_some_and(|record| record.is_single);
        // The settings that come back may name another directory.
        let mut server_dirs = vec![k3s.settings.server_dir()];
        server_dirs.extend(record.map(|record| record.server_dir).filter(|dir| recovery.writes_token && dir.ends_with("server")));
        server_dirs.dedup();
        if recovery.resets_cas {
            let dirs = server_dirs.iter().flat_map(|dir| EXTRACTED_DIRS.map(|name| dir.join(name)));
            self.outdated = dirs.filter(|dir| dir.exists()).collect();
        }
        // An owner who takes a running cluster back in time keeps today's settings.
        let needs_settings = is_successor && (recovery.writes_token || k3s.unit.is_none());
        for file in state.carried.iter().filter(|file| !is_blank(file)) {
            if file.path() == Path::new(TOKEN) && recovery.writes_token {
                for dir in &server_dirs {
                    let token = Attachment::new(&dir.join("token"), 0o600, file.contents().to_vec())?;
                    self.add(&token, FileAction::Create, Some(FileAction::Replace))?;
                }
            } else if file.path() == Path::new(NODE_PASSWORD) {
                self.add(file, FileAction::Create, state.is_same_node.then_some(FileAction::Replace))?;
            } else if is_below(file.path(), K3S_CONFIG) {
                self.add(file, if needs_settings { FileAction::Create } else { FileAction::Extract }, Some(FileAction::Extract))?;
            }
        }
        Ok(())
    }

    fn add(&mut self, file: &Attachment, if_missing: FileAction, if_different: Option<FileAction>) -> Result<()> {
        let action = match fs::read(file.path()) {
            Ok(own) if own == file.contents() => None,
            Ok(_) => if_different,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(if_missing),
            Err(error) => return Err(failure(format!("{}, or add --no-files", Fault::io("read", file.path(), &error)))),
        };
        self.files.extend(action.map(|action| (file.clone(), action)));
        Ok(())
    }

    /// How the state's k3s was installed.
    pub fn record(&self) -> Option<K3sRecord> {
        K3sRecord::find(&self.k3s_files)
    }

    /// Says what [`Files::put_back`] would do.
    pub fn describe(&self, plan: &mut Plan) {
        for (file, action) in &self.files {
            let path = file.path().display();
            match action {
                FileAction::Create => plan.say(format!("Putting back: {path}")),
                FileAction::Replace => {
                    plan.say(format!("Putting back: {path}, and keeping the present one as *.{KEPT_EXTENSION}N"))
                }
                FileAction::Extract => plan.say(format!("Saving for you to put back: {OTHER_FILES}{path}")),
            }
        }
        for dir in &self.outdated {
            plan.say(format!("Renaming to *.{KEPT_EXTENSION}N, so that k3s recreates it from the store: {}", dir.display()));
        }
        if let Some(tuning) = &self.tuning {
            let flags =
                [(tuning.tls, " --tls"), (tuning.low_wear, " --low-wear")].map(|(is_on, flag)| if is_on { flag } else { "" });
            plan.say(format!("Putting back: the service's settings from `switch{}`", flags.concat()));
        }
        if self.lacks_token {
            plan.say(format!(
                "Warning: k3s's token is missing or does not fit this state, so k3s will not start on it. Afterwards, copy the token \
                 of that time to {TOKEN}, from another server or another backup."
            ));
        }
    }

    /// Writes the files, and the settings of the stopped service.
    pub fn put_back(&self) -> Result<()> {
        if let Some(tuning) = &self.tuning {
            tuning.clone().without_busy_listener().write()?;
        }
        for dir in &self.outdated {
            keep_aside(dir)?;
        }
        // The CA and the token come last: a rerun that finds them leaves the other files alone.
        let mut files: Vec<_> = self.files.iter().collect();
        files.sort_by_key(|(file, _)| file.path() == Path::new(KUBEADM_PKI).join("ca.crt") || file.path().ends_with("token"));
        for (file, action) in files {
            let path = match action {
                FileAction::Create | FileAction::Replace => file.path().to_owned(),
                FileAction::Extract => {
                    folder::create_dir(Path::new(RESTORE_DIR), 0o700)?;
                    Path::new(OTHER_FILES).join(file.path().strip_prefix("/").unwrap_or(file.path()))
                }
            };
            write(&path, file)?;
        }
        Ok(())
    }

    /// Makes the service's backups carry the state's token. The old store must have been moved aside, with its own copy.
    pub fn update_carried(&self, service: &Service) -> Result<()> {
        if self.k3s_files.is_empty() {
            return Ok(());
        }
        let present = carried_files(service);
        let others = present.iter().filter(|file| !is_of_k3s(file.path()));
        Ok(Attachments::new(others.chain(&self.k3s_files).cloned())?.store(&service.config.dirs().carried_files())?)
    }
}

/// The service's settings with those of `recorded` added, unless that changes nothing. A restore never opens a closed store.
fn inherit(recorded: Tuning, service: &Service) -> Option<Tuning> {
    let mut tuning = service.tuning.clone();
    tuning.tls |= recorded.tls && Tuning::tls_conflict(service).is_none();
    tuning.low_wear |= recorded.low_wear;
    tuning.variables.extend(recorded.variables.into_iter().filter(|(name, value)| Tuning::accepts(name, value)));
    if tuning.tls && !service.tuning.tls {
        tuning.variables.entry(METRICS.0.into()).or_insert(METRICS.1.into());
    }
    (tuning != service.tuning && service.boards.is_none()).then_some(tuning)
}

fn key_of(bootstrap: Option<&Bootstrap>) -> Option<&str> {
    bootstrap.map(|data| data.key.as_str())
}

fn is_of_k3s(path: &Path) -> bool {
    [TOKEN, NODE_PASSWORD, record::PATH].iter().any(|known| path == Path::new(known)) || is_below(path, K3S_CONFIG)
}

fn is_below(path: &Path, dir: &str) -> bool {
    path.starts_with(dir) && path != Path::new(dir)
}

/// The service reads a file that has been deleted as a blank one.
fn is_blank(file: &Attachment) -> bool {
    file.contents().trim_ascii().is_empty()
}

/// Writes a file durably. A different file at `path` is renamed.
fn write(path: &Path, carried: &Attachment) -> Result<()> {
    let contents = carried.contents();
    if fs::read(path).is_ok_and(|own| own == contents) {
        return Ok(());
    }
    keep_aside(path)?;
    // k3s's kubectl reads the configuration as any user.
    let is_public = path.extension().is_some_and(|extension| extension == "crt" || extension == "pub")
        || is_below(path, K3S_CONFIG) && carried.mode() & 0o004 != 0;
    folder::write_with_mode(path, contents, if is_public { 0o644 } else { 0o600 })
}

/// Renames `path` durably, if it exists.
pub fn keep_aside(path: &Path) -> Result<(), Fault> {
    if fs::symlink_metadata(path).is_ok() {
        let mut names = (1_u32..).map(|number| path.with_added_extension(format!("{KEPT_EXTENSION}{number}")));
        let kept = names.find(|name| fs::symlink_metadata(name).is_err()).expect("a directory has fewer entries");
        fs::rename(path, &kept).map_err(|error| Fault::io("move", path, &error))?;
        sync_dir(parent(path))?;
    }
    Ok(())
}
