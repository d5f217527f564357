//! Reads the state of the service's store without stopping the service.

use std::path::Path;
use std::{fs, io};

use tempfile::TempDir;

use super::journal;
use super::source::Reader;
use crate::backup::{Contents, MemberState, check_stopped};
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::terminal::Exit;
use crate::terminal::progress::with_elapsed;

/// How often a running member is copied before its corruption is believed. A copy can be torn by a checkpoint.
const COPY_ATTEMPTS: usize = 3;

/// The state of the service's store.
pub enum Present {
    Missing,
    /// No consistent state is left, for this reason.
    Unreadable(String),
    Intact(Contents),
    /// The store is corrupt, and this state can be salvaged from it.
    Corrupt {
        contents: Contents,
        cause: String,
        losses: Vec<String>,
    },
    /// An interrupted restore has salvaged this state, and moved the store aside.
    Salvaged(Contents),
}

impl Present {
    /// Inspects the store. A running member is read through a copy, which needs neither its certificates nor a login.
    pub fn inspect(config: &Config, reader: &Reader) -> Result<Present, Exit> {
        let member = config.dirs().member;
        if !member.try_exists().map_err(|error| Fault::io("read", &member, &error))? {
            let has_salvage = config.dirs().staging().exists() && Path::new(journal::SALVAGE).exists();
            let salvage = has_salvage.then(|| reader.open_file(Path::new(journal::SALVAGE))).transpose()?;
            return Ok(salvage.map_or(Present::Missing, |salvage| Present::Salvaged(salvage.contents)));
        }
        with_elapsed("Reading the store", || Present::read(config, reader))
    }

    fn read(config: &Config, reader: &Reader) -> Result<Present, Exit> {
        let data_dir = &config.data_dir;
        let mut present = Present::Missing;
        for _ in 0..COPY_ATTEMPTS {
            // A service that keeps failing holds its lock only now and then.
            match MemberState::read(data_dir, config.wal_dir.as_deref(), &reader.scratch) {
                Err(_) if check_stopped(data_dir).is_err() => present = Present::read_copy(config, &reader.scratch)?,
                Err(fault) => {
                    present = Present::of(Err(fault));
                    continue;
                }
                state => return Ok(Present::of(state)),
            }
            if matches!(present, Present::Intact(_)) {
                break;
            }
        }
        Ok(present)
    }

    /// The newest consistent state in the store, if there is one.
    pub fn contents(&self) -> Option<Contents> {
        match self {
            Present::Missing | Present::Unreadable(_) => None,
            Present::Intact(contents) | Present::Corrupt { contents, .. } | Present::Salvaged(contents) => Some(*contents),
        }
    }

    fn of(state: Result<MemberState, Fault>) -> Present {
        let state = match state {
            Ok(state) => state,
            Err(fault) => return Present::Unreadable(fault.diagnosis()),
        };
        let contents = Contents { revision: state.revision, keys: state.keys };
        match state.corruption.clone() {
            Some(cause) => Present::Corrupt { contents, cause, losses: state.losses.clone() },
            None => Present::Intact(contents),
        }
    }

    fn read_copy(config: &Config, scratch: &Path) -> Result<Present, Exit> {
        let member = config.dirs().member;
        let copy = || {
            let dir = TempDir::with_prefix_in("bramble-copy-", scratch)?;
            // The server retains the WAL that a copy of its checkpoint needs, but only for a copy in this order.
            copy_tree(&member, &DataDir::at(dir.path()).member)?;
            config.wal_dir.iter().try_for_each(|wal| copy_tree(wal, &DataDir::at(dir.path()).wal))?;
            Ok(dir)
        };
        let dir = copy().map_err(|error: io::Error| {
            Exit::error(format!(
                "cannot copy the running member's store to {} to inspect it: {error}. Run `systemctl stop bramble` and try again",
                scratch.display()
            ))
        })?;
        // A running member has had no power cut, but in a container its boot id can differ from this process's. If the marker
        // stays, the copy merely reports too high a revision.
        _ = fs::remove_file(DataDir::at(dir.path()).boot_marker());
        Ok(Present::of(MemberState::read(dir.path(), None, scratch)))
    }
}

/// Copies regular files and directories in the order of their names, so `snap` precedes `wal`. Files may vanish meanwhile.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    let mut entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let target = to.join(entry.file_name());
        let copied = entry.file_type().and_then(|kind| match kind {
            _ if kind.is_dir() => copy_tree(&entry.path(), &target),
            _ if kind.is_file() => fs::copy(entry.path(), &target).map(drop),
            _ => Ok(()),
        });
        copied.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}
