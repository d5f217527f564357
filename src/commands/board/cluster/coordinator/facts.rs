//! The input of a rollout: the CA's directory, and what `--ssh` has found at the boards' addresses.

use std::collections::{BTreeMap, BTreeSet};

use bramble_core::net::tls::key_list::{Fingerprint, KeyList};
use bramble_core::status;

use crate::board::model::pki::client_folder;
use crate::board::model::pki::record::Record;
use crate::board::model::pki::roster::RosterEntry;

/// The contents of the CA's directory.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    /// `None` until the CA is created.
    pub ca: Option<Fingerprint>,
    pub record: Record,
    /// The boards that have had no card since their revocation. The revoked card may still respond
    /// at the board's address, and must not be sent the new keys.
    pub vacant: BTreeSet<String>,
    /// The keys that `remove` has revoked. Unlike those of a board's earlier cards, they become valid
    /// again if the removal has reached no member.
    pub removed_keys: KeyList,
    /// The boards that have a folder, including former ones.
    pub folders: Vec<RosterEntry>,
    /// The clients that have a folder.
    pub clients: Vec<String>,
}

/// The machine at each inspected address. It is empty without `--ssh`.
pub type Survey = BTreeMap<String, Machine>;

/// The result of inspecting one address.
#[derive(Clone, Debug)]
pub enum Machine {
    /// It cannot be inspected, for this reason.
    Unreachable(String),
    /// It is alive, but cannot be inspected, because it has this release of Bramble.
    OtherRelease(String),
    /// It has no usable cluster settings. `keys` counts those in its store, if its server tells.
    Standalone {
        keys: Option<u64>,
    },
    Installed(Box<Card>),
}

/// A card on which a folder is installed.
#[derive(Clone, Debug)]
pub struct Card {
    pub name: String,
    pub ca: Fingerprint,
    /// The keys of its member and its client.
    pub keys: Vec<Fingerprint>,
    pub record: Record,
    pub is_running: bool,
    /// Its member's view. It is empty if the member is stopped, or has no status page.
    pub members: Vec<status::Member>,
}

impl Directory {
    /// Whether `name` is or was a board.
    pub fn knows_board(&self, name: &str) -> bool {
        self.record.roster.get(name).is_some()
            || RosterEntry::is_name(name) && self.knows_keys_of(name)
    }

    /// Whether the CA has certified a key of the folder `name`.
    pub fn knows_keys_of(&self, name: &str) -> bool {
        !self.record.issued.owned_by(name).0.is_empty()
    }

    /// The keys of the folder `name` that are not revoked.
    pub fn valid_keys(&self, name: &str) -> KeyList {
        let mut keys = self.record.issued.owned_by(name);
        keys.0.retain(|key, _| !self.record.revoked.contains(key));
        keys
    }

    /// Whether `name` is in the roster, or has a successor there.
    pub fn has_place(&self, name: &str) -> bool {
        let mut boards = self.record.roster.boards.iter();
        boards.any(|board| board.name == name || board.replaces.iter().any(|dead| dead == name))
    }

    /// Whether `name` is a client, or was one before its folder was deleted.
    pub fn knows_client(&self, name: &str) -> bool {
        client_folder::is_name(name) && self.knows_keys_of(&client_folder::folder_name(name))
    }

    /// Whether the card has this directory's CA, or one that it has replaced.
    pub fn owns(&self, card: &Card) -> bool {
        self.ca.as_ref() == Some(&card.ca) || self.record.revoked.contains(&card.ca)
    }
}

impl Machine {
    /// Its card, if a folder is installed.
    pub fn card(&self) -> Option<&Card> {
        match self {
            Machine::Installed(card) => Some(card),
            Machine::Unreachable(_) | Machine::OtherRelease(_) | Machine::Standalone { .. } => None,
        }
    }
}

impl Card {
    /// Whether `record` revokes this card.
    pub fn is_revoked_by(&self, record: &Record) -> bool {
        self.keys.iter().any(|key| record.revoked.contains(key))
    }

    /// Whether its member knows a leader.
    pub fn has_leader(&self) -> bool {
        self.members.iter().any(|member| member.is_leader)
    }
}
