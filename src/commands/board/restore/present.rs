//! The state that a restore would replace: the service's store, or an interrupted run's salvage of
//! it.

use std::path::Path;

use bramble_core::backup::{Contents, Ledger, OpenError, Source};
use bramble_core::config::Config;
use bramble_core::server::offline::Salvage;

use super::source::Reader;
use crate::board::machine::paths::SALVAGE;
use crate::board::machine::store::{Store, Summary};
use crate::board::steps::store::inspect_store;
use crate::terminal::Result;

/// The state of the service's store.
pub enum Present {
    /// The store as it was found.
    Found(Store),
    /// The checkpoint is corrupt, but the last backup and the WAL yield this state.
    RolledForward { contents: Contents, losses: Vec<String> },
    /// An interrupted restore has salvaged this state, and moved the store aside.
    Salvaged(Contents),
}

impl Present {
    /// Inspects the store. Also returns its ledger, with the skips that the server has yet to
    /// record.
    pub fn inspect(config: &Config, reader: &Reader) -> Result<(Present, Ledger)> {
        let store = inspect_store(config)?;
        let mut ledger = Ledger::load(&config.dirs().member);
        if let Store::Intact(Summary { skips, .. }) | Store::Corrupt { skips, .. } = &store {
            ledger.note_skips(skips);
        }
        let present = match store {
            Store::Missing if config.dirs().staging().exists() && Path::new(SALVAGE).exists() => {
                Present::Salvaged(reader.open_file(Path::new(SALVAGE))?.contents)
            }
            store => Present::Found(store),
        };
        Ok((present, ledger))
    }

    /// Improves on a salvage with losses, if the store's WAL continues its last backup in `source`.
    pub fn or_rolled_forward(
        self,
        source: &Source,
        config: &Config,
        reader: &Reader,
    ) -> Result<Present> {
        if !self.has_losses() && !matches!(self, Present::Found(Store::Unreadable(_))) {
            return Ok(self);
        }
        match reader.roll_forward(source, &config.dirs()) {
            Ok(None) => Ok(self),
            Ok(Some(Salvage { stats, losses, .. })) => Ok(Present::RolledForward {
                contents: Contents { revision: stats.current, keys: stats.keys },
                losses,
            }),
            Err(OpenError::NeedsIdentity(fault)) => Err(fault.into()),
            Err(error) => {
                println_escaped!(
                    "Note: the last backup cannot repair the present store: {}.",
                    error.into_fault().cause()
                );
                Ok(self)
            }
        }
    }

    /// Whether the store has passed verification.
    pub fn is_intact(&self) -> bool {
        matches!(self, Present::Found(Store::Intact(_)))
    }

    /// Whether the store can be salvaged, but not in full.
    pub fn has_losses(&self) -> bool {
        matches!(self, Present::Found(Store::Corrupt { losses, .. }) if !losses.is_empty())
    }

    /// The newest consistent state in the store, if there is one.
    pub fn contents(&self) -> Option<Contents> {
        match self {
            Present::Found(Store::Missing | Store::Unfinished | Store::Unreadable(_)) => None,
            Present::Found(Store::Intact(store)) => Some(store.contents()),
            Present::Found(Store::Corrupt { contents, .. })
            | Present::RolledForward { contents, .. }
            | Present::Salvaged(contents) => Some(*contents),
        }
    }
}
