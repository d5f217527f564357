//! The directory that holds the CA:
//!
//! ```text
//! ca.crt, ca.key            the CA
//! boards.txt                the roster
//! issued.txt, revoked.txt   the lists of keys
//! history.txt               a hash of each state of the above
//! removed_keys.txt          a list of the keys that `remove` has revoked, if there are any
//! pi1/                      a board's folder. That of a former board stays, so that its keys can be revoked
//! client_app/               the folder of the client `app`
//! ```

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use bramble_core::error::IoContext as _;
use bramble_core::net::tls::key_list::Fingerprint;
use bramble_core::plural::counted;

use super::facts::Directory;
use super::plan::RemovedServer;
use crate::board::cluster::member::configuration;
use crate::board::cluster::member::settings::MemberSettings;
use crate::board::machine::folder::{self, CA_CERT, CA_KEY, ISSUED, MEMBER_CERT, REVOKED, ROSTER};
use crate::board::model::pki::certificates::{self, Authority, Issuance};
use crate::board::model::pki::client_folder;
use crate::board::model::pki::record::{Record, read_list};
use crate::board::model::pki::roster::{RosterEntry, RosterFile};
use crate::board::steps::remote::ssh::Ssh;
use crate::terminal::{Consent, Result, failure};

/// Marks the folder of a board in [`Directory::vacant`].
const VACANT: &str = "vacant";
/// Has [`Directory::removed_keys`]. No board can have this name.
const REMOVED_KEYS: &str = "removed_keys.txt";

/// The options that the commands share.
pub struct Options {
    /// The directory.
    pub dir: PathBuf,
    /// The validity of the certificates to issue.
    pub days: u16,
    pub ssh: Ssh,
    pub consent: Consent,
}

/// The directory. It is locked if it exists.
pub struct Workspace<'a> {
    options: &'a Options,
    pub directory: Directory,
    lock: Option<File>,
}

impl<'a> Workspace<'a> {
    /// Reads the directory, and changes nothing. With `may_create`, it may be missing, empty, or
    /// have no CA yet.
    pub fn open(options: &'a Options, may_create: bool) -> Result<Workspace<'a>> {
        let dir = &options.dir;
        if !dir.exists() && !may_create {
            return Err(failure(format!("{} does not exist", dir.display())).remedy(
                "Run this where you keep the directory from `bramble cluster init`, or set --out to a copy. Only if that is lost, run \
                 `bramble cluster new-ca --ssh` with the address of a board. If every card is new too, run `bramble cluster init` again",
            ));
        }
        let lock = dir.exists().then(|| folder::lock(dir)).transpose()?;
        if may_create && !dir.join(ROSTER).exists() {
            check_is_empty(dir)?;
            return Ok(Workspace { options, directory: Directory::default(), lock });
        }
        let (record, None) = Record::read(dir)? else {
            return Err(failure(format!("{} is a board's folder", dir.display()))
                .hint("set --out to the directory with the CA"));
        };
        let mut directory = read_folders(dir, record)?;
        // A second CA would not match the folders that exist.
        if !may_create || dir.join(CA_CERT).exists() || !directory.folders.is_empty() {
            directory.ca = certificates::certified_key(&Authority::load(dir)?.certificate);
        }
        Ok(Workspace { options, directory, lock })
    }

    /// Writes `new` with all its folders. Existing certificates are kept, except in the folders
    /// that `renewed` names. A revoked key is replaced, but for the former boards `servers` only the
    /// client's.
    pub fn save(
        &mut self,
        new: Directory,
        renewed: &[String],
        servers: &[RemovedServer],
    ) -> Result<()> {
        let Options { dir, days, .. } = self.options;
        if self.lock.is_none() {
            folder::create_dir(dir, 0o700)?;
            self.lock = Some(folder::lock(dir)?);
            check_is_empty(dir)?;
        }
        let old = std::mem::replace(&mut self.directory, new);
        let roster = self.write_roster()?;
        for name in &self.directory.vacant {
            folder::create_dir(dir.join(name), 0o700)?;
            folder::write(
                dir.join(name).join(VACANT),
                &format!("Install this folder with `bramble cluster replace {name}`.\n"),
            )?;
        }
        // A removal can be cancelled only if this list has its keys, so it precedes the revocations.
        match &self.directory.removed_keys {
            keys if keys.0.is_empty() => folder::remove(dir.join(REMOVED_KEYS))?,
            keys => folder::write(dir.join(REMOVED_KEYS), &keys.to_text())?,
        }
        self.directory.record.write_keys(dir)?;
        old.vacant
            .difference(&self.directory.vacant)
            .try_for_each(|name| folder::remove(dir.join(name).join(VACANT)))?;
        if old.ca.is_none() {
            self.create_ca()?;
        }
        self.issue(renewed, servers)?;
        self.write_folders(roster)?;
        match renewed {
            [] if self.options.ssh.is_enabled => {}
            [] => println_escaped!("Wrote the folders in {}.", dir.display()),
            _ => println_escaped!(
                "Wrote the folders in {}, with certificates for {}.",
                dir.display(),
                counted(days, "day")
            ),
        }
        Ok(())
    }

    /// Writes the roster if it has changed, and returns its text. An unchanged file keeps its
    /// comments.
    fn write_roster(&self) -> Result<String> {
        let record = &self.directory.record;
        let text = record.roster.to_text(None, record.generation);
        if !RosterFile::read(&self.options.dir).is_ok_and(|file| file.to_text() == text) {
            folder::write(self.options.dir.join(ROSTER), &text)?;
        }
        Ok(text)
    }

    fn create_ca(&self) -> Result<()> {
        let dir = &self.options.dir;
        Authority::create(dir)?;
        println_escaped!(
            "Wrote a CA to {}. Keep it private and backed up: the other commands need its {CA_KEY}.",
            dir.display()
        );
        let record = &self.directory.record;
        // A CA that replaces another already has a cluster.
        let founder = record
            .roster
            .boards
            .iter()
            .find(|board| board.is_founder && record.revoked.0.is_empty());
        founder.map_or(Ok(()), |board| folder::write_creation_time(&dir.join(&board.name)))
    }

    /// Gives each folder its keys and certificates, and records the keys.
    fn issue(&mut self, renewed: &[String], servers: &[RemovedServer]) -> Result<()> {
        let Options { dir, days, .. } = self.options;
        let authority = Authority::load(dir)?;
        let Record { roster, issued, revoked, generation, .. } = &mut self.directory.record;
        let mut fill = |name: &String, write: &dyn Fn(&Path, &Issuance<'_>) -> Result<()>| {
            let path = dir.join(name);
            folder::create_dir(&path, 0o700)?;
            folder::write(path.join(CA_CERT), &authority.certificate)?;
            write(&path, &Issuance { days: *days, renew: renewed.contains(name), revoked })?;
            issued.0.extend(
                certificates::fingerprints(&path)?.into_iter().map(|key| (key, name.clone())),
            );
            folder::write(dir.join(ISSUED), &issued.to_text())
        };
        for board in &roster.boards {
            fill(&board.name, &|path, issuance| authority.issue(board, path, issuance))?;
        }
        for RemovedServer { board, roster } in servers {
            fill(&board.name, &|path, issuance| {
                authority.issue_root_client(path, issuance)?;
                folder::write(path.join(ROSTER), &roster.to_text(Some(board), *generation))?;
                folder::write(path.join(REVOKED), &issuance.revoked.to_text())
            })?;
        }
        for client in &self.directory.clients {
            fill(&client_folder::folder_name(client), &|path, issuance| {
                authority.issue_client(client, path, issuance)?;
                client_folder::write_settings(path, roster)
            })?;
        }
        Ok(())
    }

    /// Adds the present state to the history, and gives each board's folder its settings and the
    /// record.
    fn write_folders(&mut self, roster: String) -> Result<()> {
        let dir = &self.options.dir;
        let record = &mut self.directory.record;
        let mut state = roster + &record.issued.to_text() + &record.revoked.to_text();
        for board in &record.roster.boards {
            state += &folder::read(dir.join(&board.name).join(MEMBER_CERT))?;
        }
        record.history.0.insert(
            Fingerprint::of_key(state.as_bytes()),
            format!("generation {}", record.generation),
        );
        for board in &record.roster.boards {
            let path = dir.join(&board.name);
            record.write_keys(&path)?;
            configuration::write(
                &MemberSettings::new(&record.roster, board),
                &path,
                record,
                board,
            )?;
            record.write_history(&path)?;
        }
        record.write_history(dir)
    }
}

/// Completes `record` from the folders in `dir`. `issued.txt` may lack their keys: after an
/// interruption, and in a directory of release 0.2.0, which has no such file.
fn read_folders(dir: &Path, record: Record) -> Result<Directory> {
    let mut directory = Directory {
        record,
        removed_keys: read_list(&dir.join(REMOVED_KEYS))?,
        clients: client_folder::list(dir)?,
        ..Directory::default()
    };
    let entries = fs::read_dir(dir).at("list", dir)?;
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let mut folders: Vec<String> =
        names.filter(|name| RosterEntry::is_name(name) && dir.join(name).is_dir()).collect();
    folders.extend(directory.clients.iter().map(|name| client_folder::folder_name(name)));
    for name in folders {
        let path = dir.join(&name);
        match RosterFile::read(&path).ok().and_then(|file| file.this) {
            // The operator's copy of another folder.
            Some(board) if board.name != name => continue,
            board => directory.folders.extend(board),
        }
        for key in certificates::fingerprints(&path)? {
            directory.record.issued.0.entry(key).or_insert_with(|| name.clone());
        }
        if path.join(VACANT).exists() {
            directory.vacant.insert(name);
        }
    }
    Ok(directory)
}

/// Fails if the directory holds more than the remains of an interrupted first write.
fn check_is_empty(dir: &Path) -> Result<()> {
    let partial = format!("{ROSTER}.part");
    let is_empty = |mut entries: fs::ReadDir| {
        entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == *partial))
    };
    if !dir.exists() || fs::read_dir(dir).is_ok_and(is_empty) {
        return Ok(());
    }
    Err(failure(format!(
        "{} is not empty, and init overwrites nothing, nor does new-ca",
        dir.display()
    ))
    .hint("choose another --out"))
}
