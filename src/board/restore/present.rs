//! The state that a restore would replace: the service's store, or an interrupted run's salvage of it.

use std::path::Path;

use super::journal;
use super::source::Reader;
use crate::backup::Contents;
use crate::board::store::Store;
use crate::config::Config;
use crate::terminal::Exit;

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
    /// Inspects the store.
    pub fn inspect(config: &Config, reader: &Reader) -> Result<Present, Exit> {
        Ok(match Store::inspect(config)? {
            Store::Missing if config.dirs().staging().exists() && Path::new(journal::SALVAGE).exists() => {
                Present::Salvaged(reader.open_file(Path::new(journal::SALVAGE))?.contents)
            }
            Store::Missing => Present::Missing,
            Store::Unreadable(why) => Present::Unreadable(why),
            Store::Corrupt { contents, cause, losses } => Present::Corrupt { contents, cause, losses },
            Store::Intact(summary) => Present::Intact(summary.contents()),
        })
    }

    /// The newest consistent state in the store, if there is one.
    pub fn contents(&self) -> Option<Contents> {
        match self {
            Present::Missing | Present::Unreadable(_) => None,
            Present::Intact(contents) | Present::Corrupt { contents, .. } | Present::Salvaged(contents) => Some(*contents),
        }
    }
}
