//! The directory that holds the CA:
//!
//! ```text
//! ca.crt, ca.key            the CA
//! boards.txt                the roster
//! issued.txt, revoked.txt   the lists of keys
//! pi1/                      a board's folder. That of a former board stays, so that its keys can be revoked
//! client_app/               the folder of the client `app`
//! ```

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::ssh::Ssh;
use crate::board::cluster::configuration;
use crate::board::folder::{self, CA_CERT, ISSUED, REVOKED, ROSTER};
use crate::board::pki::certificates::{self, Authority, Issuance};
use crate::board::pki::roster::{Board, Roster, RosterFile};
use crate::board::pki::{client_folder, keys};
use crate::net::tls::key_list::KeyList;
use crate::terminal::Exit;

/// Marks the folder of a board that has had no card since its revocation. The revoked card may still respond at the
/// board's address, and must not be sent the new keys.
const VACANT: &str = "vacant";

/// The options that the commands share.
pub struct Options {
    /// The directory.
    pub dir: PathBuf,
    /// The validity of the certificates to issue.
    pub days: u16,
    pub ssh: Ssh,
}

/// The locked directory. Changes to the roster and the generation take effect with [`Workspace::save`].
pub struct Workspace {
    pub options: Options,
    pub roster: Roster,
    /// See [`RosterFile::generation`].
    generation: u64,
    authority: Authority,
    _lock: File,
}

impl Workspace {
    /// Creates the directory with a CA, or opens the one that an earlier run has created for the same boards. Also returns
    /// whether the CA is new.
    pub fn create(options: Options, roster: Roster) -> Result<(Workspace, bool), Exit> {
        let dir = &options.dir;
        if !dir.exists() {
            folder::create_dir(dir, 0o700)?;
        }
        let lock = folder::lock(dir)?;
        let file = RosterFile { roster, ..RosterFile::default() };
        if is_empty(dir) {
            folder::write(&dir.join(ROSTER), &file.to_text())?;
        } else if !RosterFile::read(dir).is_ok_and(|existing| existing == file) {
            return Err(Exit::error(format!(
                "{} is not empty, and init overwrites nothing: choose another --out, or grow its cluster with `bramble cluster add`",
                dir.display()
            )));
        }
        // A second CA would not match the folders that exist.
        let is_new = !dir.join(CA_CERT).exists() && !dir.join(&file.roster.boards[0].name).exists();
        if is_new {
            Authority::create(dir)?;
            folder::write_creation_time(&dir.join(&file.roster.boards[0].name))?;
        }
        Ok((Workspace::load(options, file, lock)?, is_new))
    }

    /// Opens an existing directory.
    pub fn open(options: Options) -> Result<Workspace, Exit> {
        let dir = &options.dir;
        let lock = folder::lock(dir).map_err(|exit| match dir.exists() {
            true => exit,
            false => Exit::error(format!("{}. Set --out to the directory from `bramble cluster init`", exit.text)),
        })?;
        let file = RosterFile::read(dir)?;
        if file.this.is_some() {
            return Err(Exit::error(format!("{} is a board's folder: set --out to the directory with the CA", dir.display())));
        }
        Workspace::load(options, file, lock)
    }

    fn load(options: Options, file: RosterFile, lock: File) -> Result<Workspace, Exit> {
        let authority = Authority::load(&options.dir)?;
        // A damaged list must fail the command before it changes anything.
        for list in [ISSUED, REVOKED] {
            keys::read(&options.dir.join(list))?;
        }
        Ok(Workspace { options, roster: file.roster, generation: file.generation, authority, _lock: lock })
    }

    /// The path of a file or folder in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.options.dir.join(name)
    }

    /// Makes all earlier folders outdated.
    pub fn raise_generation(&mut self) {
        self.generation = self.generation.saturating_add(1);
    }

    /// Every known key of the folder `name`, including those that it no longer holds. `name` must be a valid folder name.
    pub fn keys_of(&self, name: &str) -> Result<KeyList, Exit> {
        let mut found = keys::read(&self.path(ISSUED))?;
        found.0.retain(|_, owner| owner == name);
        found.0.extend(certificates::fingerprints(&self.path(name))?.into_iter().map(|key| (key, name.to_owned())));
        Ok(found)
    }

    /// Whether `name` is or was a board.
    pub fn knows_board(&self, name: &str) -> Result<bool, Exit> {
        Ok(self.roster.get(name).is_some() || Board::is_name(name) && !self.keys_of(name)?.0.is_empty())
    }

    /// The error for a name that is no board.
    pub fn unknown_board(&self, name: &str) -> Exit {
        let names = self.roster.join(", ", &|board| board.name.clone());
        Exit::bad_args(format!("there is no board named {}: the boards are {names}", name.escape_debug()))
    }

    /// Whether the board `name` has had no card since its revocation.
    pub fn is_vacant(&self, name: &str) -> bool {
        self.path(name).join(VACANT).exists()
    }

    /// Records whether the board `name` has a card.
    pub fn set_vacant(&self, name: &str, is_vacant: bool) -> Result<(), Exit> {
        let dir = self.path(name);
        if !is_vacant {
            return folder::remove(&dir.join(VACANT));
        }
        folder::create_dir(&dir, 0o700)?;
        folder::write(&dir.join(VACANT), &format!("Install this folder with `bramble cluster replace {name}`.\n"))
    }

    /// Writes the roster and all folders. Existing certificates are kept, except in the folders that `renewed` names. A revoked
    /// key is replaced.
    pub fn save(&self, renewed: &[String]) -> Result<(), Exit> {
        self.save_roster()?;
        let revoked = keys::read(&self.path(REVOKED))?;
        let issuance = |name: &String| Issuance { days: self.options.days, renew: renewed.contains(name), revoked: &revoked };
        for board in &self.roster.boards {
            let dir = self.write_keys(&board.name, &|dir| self.authority.issue(board, dir, &issuance(&board.name)))?;
            folder::write(&dir.join(REVOKED), &revoked.to_text())?;
            configuration::write(&dir, &self.roster, board, self.generation)?;
        }
        for client in client_folder::list(&self.options.dir)? {
            let name = client_folder::folder_name(&client);
            let dir = self.write_keys(&name, &|dir| self.authority.issue_client(&client, dir, &issuance(&name)))?;
            client_folder::write_environment(&dir, &self.roster)?;
        }
        Ok(())
    }

    /// Writes the roster if it has changed. An unchanged file keeps its comments.
    pub fn save_roster(&self) -> Result<(), Exit> {
        let text = self.roster.to_text_at(None, self.generation);
        if RosterFile::read(&self.options.dir)?.to_text() == text { Ok(()) } else { folder::write(&self.path(ROSTER), &text) }
    }

    /// Creates the folder `name` with the CA's certificate, and lets `issue` complete it. Returns its path.
    fn write_keys(&self, name: &str, issue: &dyn Fn(&Path) -> Result<(), Exit>) -> Result<PathBuf, Exit> {
        let dir = self.path(name);
        folder::create_dir(&dir, 0o700)?;
        folder::write(&dir.join(CA_CERT), &self.authority.certificate)?;
        // If a key is missing, its certificate is the last record of it, and is about to be overwritten.
        keys::extend(&self.path(ISSUED), &self.keys_of(name)?)?;
        issue(&dir)?;
        keys::extend(&self.path(ISSUED), &self.keys_of(name)?)?;
        Ok(dir)
    }
}

/// Whether the directory holds nothing but the remains of an interrupted first write.
fn is_empty(dir: &Path) -> bool {
    let partial = format!("{ROSTER}.part");
    fs::read_dir(dir).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == *partial)))
}
