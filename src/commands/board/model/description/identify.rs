//! Finds out whether a description is this board's, and finds the last one that was.

use std::cmp::Reverse;
use std::path::PathBuf;

use bramble_core::backup::{Destination, Identities, Ledger, is_missing, read_headers};

use super::adapt::Description;
use crate::board::model::k3s::Tokens;
use crate::board::model::k3s::installation::host_name;
use crate::board::model::pki::roster::{PEER_PORT, RosterEntry};
use crate::board::model::prerequisites::unmounted;
use crate::board::model::remote::membership::is_local;
use crate::board::model::service::k3s;
use crate::terminal::Result;

/// The most backups whose files are read. The first ones of a new card describe no k3s.
const MAX_BACKUPS: usize = 16;

/// A destination that may have backups of this board's earlier cards.
#[derive(Clone, Copy)]
pub struct Earlier<'a> {
    pub destination: &'a Destination,
    pub identities: &'a Identities,
    /// The present store's backups, which are not those of an earlier card.
    pub ledger: &'a Ledger,
}

impl Earlier<'_> {
    /// The newest description of the k3s server on the board `name`, in the same cluster as
    /// `current`. The search ends with an error at an unreadable backup, because an older one may
    /// have outdated settings.
    fn find(self, name: &str, current: &Description) -> Result<Option<Description>, String> {
        let token = |description: &Description| Tokens::of_carried(&description.files).carried;
        let is_related = |other: &Description| match current.k3s {
            Some(_) => token(other) == token(current),
            None => current.service.boards.iter().all(|board| other.service.boards.contains(board)),
        };
        if matches!(self.destination, Destination::Directory(dir) if is_missing(dir)) {
            return Ok(None);
        }
        let mut backups =
            self.destination.backups().map_err(|fault| unreadable(name, &fault.to_string()))?;
        backups.retain(|backup| backup.is_of(name));
        backups.sort_by_key(|backup| Reverse((backup.revision, backup.sequence)));
        for backup in backups.iter().take(MAX_BACKUPS) {
            let headers = read_headers(self.destination, backup, self.identities)
                .map_err(|fault| unreadable(name, &fault.to_string()))?;
            if headers.lineage.is_none()
                && headers.attachments.is_empty()
                && !self.ledger.has(backup)
            {
                let cause = if backup.is_encrypted {
                    "needs its key as --identity FILE"
                } else {
                    "is damaged, or too old"
                };
                return Err(unreadable(name, &format!("{} {cause}", backup.name)));
            }
            let other = Description::of(&headers.attachments);
            if other.k3s.is_some() && is_related(&other) {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }

    /// The description of the first of the cluster's boards that was a k3s server, or else
    /// `current` with a warning for each board whose backups are unreadable.
    fn any_server_or(self, mut current: Description) -> Description {
        for board in current.service.roster() {
            match self.find(&board.name, &current) {
                Ok(Some(server)) => return server,
                Ok(None) => {}
                Err(why) => current.warnings.push(why),
            }
        }
        current
    }
}

fn unreadable(name: &str, why: &str) -> String {
    format!("the own settings of {name}, such as its node-name and taints, cannot be read: {why}")
}

/// Adapts the description that came with a store. `is_same_member` decides whose it is if its
/// records do not.
pub fn for_this_board(
    mut description: Description,
    is_same_member: bool,
    earlier: Option<Earlier<'_>>,
) -> Result<Description> {
    // The newest state may come from a member without k3s.
    if let (None, Some(earlier)) = (&description.k3s, earlier) {
        description = earlier.any_server_or(description);
    }
    let is_here = |board: &RosterEntry| is_local(&board.authority(PEER_PORT)) == Ok(true);
    let here = description.service.roster().into_iter().find(is_here).map(|board| board.name);
    let recorded_host = description.k3s.as_ref().and_then(|record| record.host_name.as_ref());
    let is_single = description.k3s.as_ref().is_some_and(|record| record.is_single);
    let is_same_board = match (&here, recorded_host) {
        (Some(_), _) => here == description.service.board,
        (None, Some(host)) => *host == host_name(),
        (None, None) => is_same_member,
    };
    description.is_same_node = is_same_board || is_single;
    let is_of_cluster = description.k3s.is_some() || !description.service.boards.is_empty();
    if is_of_cluster && !description.is_same_node {
        description = description.for_board(
            &here.clone().unwrap_or_else(host_name),
            Ok(earlier),
            here.is_some(),
        )?;
        description.service.board = here;
    }
    description.for_this_card()
}

impl Description {
    /// Adapts the description of another board to the board `name`, with the settings from its
    /// `earlier` backups. An error there is the reason why they cannot be reached. A board that
    /// `has_history` is expected to have had settings of its own.
    pub fn for_board(
        self,
        name: &str,
        earlier: Result<Option<Earlier<'_>>, String>,
        has_history: bool,
    ) -> Result<Description> {
        let own = match earlier {
            Ok(Some(earlier)) => earlier.find(name, &self),
            Err(why) if has_history => Err(unreadable(name, &why)),
            Ok(None) | Err(_) => Ok(None),
        };
        let mut description = self.for_other_board(own.clone().unwrap_or_default())?;
        match own {
            _ if description.k3s.is_none() => {}
            Err(why) => description.unreadable_settings = Some(why),
            Ok(None) if has_history => {
                description
                    .warnings
                    .push("no backup with this board's own settings, such as its node-name and taints, was found".into());
            }
            Ok(_) => {}
        }
        Ok(description)
    }

    /// The inputs that this card lacks, and that the owner could still supply. Each is a clause
    /// with its remedy.
    pub fn missing_inputs(&self) -> Vec<String> {
        let disk = |point: &PathBuf| {
            format!(
                "no disk is mounted at {}, which held k3s's data or volumes: mount it first",
                point.display()
            )
        };
        self.unreadable_settings
            .iter()
            .cloned()
            .chain(self.k3s.iter().flat_map(unmounted).map(disk))
            .collect()
    }

    /// Moves a custom configuration file to the default path, unless k3s is installed.
    pub fn for_this_card(mut self) -> Result<Description> {
        if k3s::query().is_none() {
            self.use_default_config_file()?;
        }
        Ok(self)
    }
}
