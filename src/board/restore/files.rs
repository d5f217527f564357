//! Puts back the Kubernetes files that a backup carries.
//!
//! The paths and modes in a backup are untrusted, so only known paths are written, and with fixed modes.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::journal::OTHER_FILES;
use crate::backup::Attachment;
use crate::board::backup::{K3S_TOKEN, KEPT_EXTENSION, KUBEADM_PKI, NODE_PASSWORD};
use crate::board::folder;
use crate::error::Fault;
use crate::pending_file::{PendingFile, parent};
use crate::server::bootstrap_key;
use crate::terminal::Exit;

/// The files that k3s has extracted from another token's store. It refuses to start if these are newer than the store's.
const K3S_DERIVED: [&str; 2] = ["/var/lib/rancher/k3s/server/tls", "/var/lib/rancher/k3s/server/cred"];

/// The way in which an attached file is restored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Create,
    /// The board has another file at that path, which is kept beside it.
    Replace,
    /// The path is not a known one, so the file goes below [`OTHER_FILES`].
    Extract,
}

/// The carried files that the board lacks.
#[derive(Default)]
pub struct Files(Vec<(Attachment, Action)>);

impl Files {
    /// Compares `carried` with the board's files. A node password replaces the board's only if it `is_same_node`'s.
    pub fn plan(carried: &[Attachment], is_same_node: bool) -> Result<Files, Exit> {
        // A board with the same CA has valid certificates of its own, perhaps renewed, and the backup may be another board's.
        let ca = Path::new(KUBEADM_PKI).join("ca.crt");
        let has_same_ca = carried.iter().any(|file| file.path() == ca && fs::read(&ca).is_ok_and(|own| own == file.contents()));
        let mut files = Vec::new();
        // The service reads a file that has been deleted as a blank one.
        for file in carried.iter().filter(|file| !file.contents().trim_ascii().is_empty()) {
            let path = file.path();
            let is_pki = path.starts_with(KUBEADM_PKI) && path != Path::new(KUBEADM_PKI);
            let is_password = path == Path::new(NODE_PASSWORD);
            if !is_pki && !is_password && path != Path::new(K3S_TOKEN) {
                files.push((file.clone(), Action::Extract));
                continue;
            }
            match fs::read(path) {
                Ok(own) if own == file.contents() || is_pki && has_same_ca || is_password && !is_same_node => {}
                Ok(_) => files.push((file.clone(), Action::Replace)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => files.push((file.clone(), Action::Create)),
                Err(error) => return Err(Exit::error(format!("{}, or add --no-files", Fault::io("read", path, &error)))),
            }
        }
        Ok(Files(files))
    }

    /// Keeps the board's token if only that fits a store with these `bootstrap_keys`. Returns a warning if no token fits.
    pub fn check_token(&mut self, bootstrap_keys: &[Vec<u8>]) -> Option<String> {
        let fits = |token: &[u8]| bootstrap_keys.contains(&bootstrap_key(token).into_bytes());
        let is_token = |file: &Attachment| file.path() == Path::new(K3S_TOKEN);
        if bootstrap_keys.is_empty() || self.0.iter().any(|(file, _)| is_token(file) && fits(file.contents())) {
            return None;
        }
        if fs::read(K3S_TOKEN).is_ok_and(|token| fits(&token)) {
            self.0.retain(|(file, _)| !is_token(file));
            return None;
        }
        Some(format!(
            "k3s's token is missing or does not fit this state, so k3s will not start on it. Afterwards, copy the token of that time \
             to {K3S_TOKEN}, from another server or another backup"
        ))
    }

    /// Prints what [`Files::put_back`] would do.
    pub fn report(&self) {
        for (file, action) in &self.0 {
            let path = file.path().display();
            match action {
                Action::Create => println_escaped!("Putting back: {path}"),
                Action::Replace => println_escaped!("Putting back: {path}, and keeping the present one as *.{KEPT_EXTENSION}N"),
                Action::Extract => println_escaped!("Saving for you to put back: {OTHER_FILES}{path}"),
            }
            for dir in K3S_DERIVED.iter().filter(|dir| replaces_token(file, *action) && Path::new(dir).exists()) {
                println_lossy!("Renaming to *.{KEPT_EXTENSION}N, so that k3s recreates it from the store: {dir}");
            }
        }
    }

    /// Writes the files.
    pub fn put_back(&self) -> Result<(), Exit> {
        // The CA comes last: a rerun that finds it leaves the other files alone.
        let mut files: Vec<_> = self.0.iter().collect();
        files.sort_by_key(|(file, _)| file.path() == Path::new(KUBEADM_PKI).join("ca.crt"));
        for (file, action) in files {
            let path = match action {
                Action::Create | Action::Replace => file.path().to_owned(),
                Action::Extract => Path::new(OTHER_FILES).join(file.path().strip_prefix("/").unwrap_or(file.path())),
            };
            if replaces_token(file, *action) {
                K3S_DERIVED.into_iter().try_for_each(|dir| keep_aside(Path::new(dir)))?;
            }
            write(&path, file.contents())?;
        }
        Ok(())
    }
}

/// Writes a file durably. A different file at `path` is renamed.
fn write(path: &Path, contents: &[u8]) -> Result<(), Exit> {
    if fs::read(path).is_ok_and(|own| own == contents) {
        return Ok(());
    }
    let missing: Vec<&Path> = parent(path).ancestors().take_while(|dir| !dir.exists()).collect();
    // k3s keeps its directory private, but does not correct an existing one.
    let dir_mode = |dir: &Path| if dir == parent(Path::new(K3S_TOKEN)) { 0o700 } else { 0o755 };
    missing.into_iter().rev().try_for_each(|dir| folder::create_dir(dir, dir_mode(dir)))?;
    keep_aside(path)?;
    let is_public = path.extension().is_some_and(|extension| extension == "crt" || extension == "pub");
    let mode = Permissions::from_mode(if is_public { 0o644 } else { 0o600 });
    let mut file = PendingFile::create(path)?;
    let written = file.write_all(contents).and_then(|()| fs::set_permissions(file.path(), mode));
    written.map_err(|error| Fault::io("write", path, &error))?;
    Ok(file.commit()?)
}

fn replaces_token(file: &Attachment, action: Action) -> bool {
    action == Action::Replace && file.path() == Path::new(K3S_TOKEN)
}

/// Renames `path`, if it exists.
fn keep_aside(path: &Path) -> Result<(), Fault> {
    if fs::symlink_metadata(path).is_ok() {
        let mut names = (1_u32..).map(|number| path.with_added_extension(format!("{KEPT_EXTENSION}{number}")));
        let kept = names.find(|name| fs::symlink_metadata(name).is_err()).expect("a directory has fewer entries");
        fs::rename(path, &kept).map_err(|error| Fault::io("move", path, &error))?;
    }
    Ok(())
}
