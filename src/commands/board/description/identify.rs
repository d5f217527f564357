//! Finds out whether a description is this board's, and finds the last one that was.

use std::cmp::Reverse;
use std::net::SocketAddr;

use bramble_core::backup::{Attachment, Destination, Identities, read_headers};

use super::adapt::Description;
use crate::board::cluster::pki::roster::{Board, PEER_PORT};
use crate::board::k3s::model::Tokens;
use crate::board::k3s::model::installation::host_name;
use crate::board::machine::service::k3s;
use crate::board::remote::membership::is_local;
use crate::terminal::Result;

/// The most backups whose files are read. The first ones of a new card describe no k3s.
const MAX_BACKUPS: usize = 16;

/// A destination that may have backups of this board's earlier cards.
#[derive(Clone, Copy)]
pub struct Earlier<'a> {
    pub destination: &'a Destination,
    pub identities: &'a Identities,
}

impl Earlier<'_> {
    /// The newest description of the k3s server on the board `name`, in the same cluster as `current`.
    pub fn find(self, name: &str, current: &Description) -> Option<Description> {
        let token = |description: &Description| Tokens::of_carried(&description.files).carried;
        let is_related = |other: &Description| match current.k3s {
            Some(_) => token(other) == token(current),
            None => current.service.boards.iter().all(|board| other.service.boards.contains(board)),
        };
        let mut backups = self.destination.backups().ok()?;
        backups.retain(|backup| backup.is_of(name));
        backups.sort_by_key(|backup| Reverse((backup.revision, backup.sequence)));
        let headers =
            backups.iter().take(MAX_BACKUPS).filter_map(|backup| read_headers(self.destination, backup, self.identities).ok());
        headers.map(|headers| Description::of(&headers.attachments)).find(|other| other.k3s.is_some() && is_related(other))
    }
}

/// Adapts the files that came with a store. `is_same_member` decides whose they are if their records do not.
pub fn for_this_board(carried: &[Attachment], is_same_member: bool, earlier: Option<Earlier<'_>>) -> Result<Description> {
    let mut description = Description::of(carried);
    // The newest state may come from a member without k3s.
    if let (None, Some(earlier)) = (&description.k3s, earlier) {
        let server = description.service.roster().iter().find_map(|board| earlier.find(&board.name, &description));
        description = server.unwrap_or(description);
    }
    let is_here = |board: &Board| is_local(&board.authority(PEER_PORT)) == Ok(true);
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
        let own = earlier.and_then(|earlier| earlier.find(&here.clone().unwrap_or_else(host_name), &description));
        description = description.for_other_board(own)?;
        description.service.board = here;
    }
    description.for_this_card()
}

impl Description {
    /// Adapts the description to this card, unless k3s is installed.
    pub fn for_this_card(self) -> Result<Description> {
        if k3s::query().is_some() {
            return Ok(self);
        }
        self.for_new_card(&|address| is_local(&SocketAddr::new(address, PEER_PORT).to_string()) == Ok(true))
    }
}
