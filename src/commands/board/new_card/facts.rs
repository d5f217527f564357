//! Gathers everything that the decision about a card needs. It changes nothing.

use std::collections::BTreeSet;
use std::path::Path;

use bramble_core::backup::{Destination, Identities};
use bramble_core::server::Bootstrap;

use super::backups::EarlierBackups;
use super::differences::{FileSet, ServiceSettings};
use super::volumes::missing_places;
use crate::board::model::board::Board;
use crate::board::model::description::Description;
use crate::board::model::k3s::facts::{ask_for_bootstrap, count};
use crate::board::model::k3s::files::NODE_PASSWORD;
use crate::board::model::k3s::node::NodeRole;
use crate::board::model::k3s::{Fit, K3sFacts, K3sRecord, Tokens};
use crate::board::model::service::Service;
use crate::board::model::service::encryption::Encryption;
use crate::board::model::volumes::{PASSWORD, claims, program as restic_program};
use crate::terminal::Result;

/// The way in which the card gets its store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Arrival {
    /// `restore`, with or without Kubernetes's files. A run that `is_resumed` finds the store and
    /// those files in place.
    Restore { has_files: bool, is_resumed: bool },
    /// `disk` adopts the store on a disk.
    Adopt,
    /// `k3s switch --continue` gives k3s the store that the service has, whatever datastore k3s has
    /// had.
    Continue,
    /// `k3s switch` has converted an embedded etcd, whose snapshots had a destination.
    Convert,
    /// `cluster install` joins a cluster. The description follows with an invitation.
    #[default]
    Install,
    /// A member has received the description of another.
    Join(Joiner),
}

/// The board that joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joiner {
    pub name: String,
    /// The role of the store's Node of that name.
    pub former_role: Option<NodeRole>,
    /// Whether the board takes the place of a dead one.
    pub is_replacement: bool,
    /// Whether the owner has agreed to go on without an input that is missing.
    pub accepts_loss: bool,
}

/// A command's knowledge of the store.
#[derive(Default)]
pub struct Incoming {
    pub arrival: Arrival,
    /// Already adapted to this board.
    pub description: Description,
    pub bootstrap: Option<Bootstrap>,
    pub backups: EarlierBackups,
    /// The encryption of the member whose destination is offered, or the key that a switch has
    /// created.
    pub peer_encryption: Encryption,
    /// The secret keys with which the owner chooses among the members' recipients.
    pub identities: Identities,
}

/// The inputs of the decision.
pub struct CardFacts {
    pub arrival: Arrival,
    pub backups: BackupState,
    pub server: ServerState,
}

/// The facts about the backups.
#[derive(Clone, Debug)]
pub struct BackupState {
    pub earlier: EarlierBackups,
    /// The destination that the description names.
    pub recorded: Option<String>,
    /// Whether the owner has given `--no-encryption` for that destination.
    pub is_recorded_plain: bool,
    /// Whether the service has the package's destination.
    pub is_default: bool,
    /// Whether it has one outside the package's directory.
    pub is_elsewhere: bool,
    /// The service's encryption.
    pub own: Encryption,
    /// The encryption according to the description and to the other members.
    pub of_store: Vec<Encryption>,
    /// The first of all those that the owner's secret keys open, or else that of this board's last
    /// backup if they open that.
    pub opened: Option<Encryption>,
}

/// The facts about Kubernetes and the service's settings.
#[derive(Clone)]
pub struct ServerState {
    pub description: Description,
    /// The key of the bootstrap data in the incoming store.
    pub bootstrap_key: Option<String>,
    /// The same in the store that the service serves now.
    pub served_key: Option<String>,
    /// `None` if the arrival does not concern k3s, or needs none of its unreadable settings.
    pub k3s: Option<K3sFacts>,
    /// k3s's tokens, with that of the description as the carried one.
    pub tokens: Tokens,
    /// The installed k3s, if the description has one to compare it with.
    pub installed: Option<K3sRecord>,
    pub has_node_password: bool,
    /// Whether restic is installed, and the card has all disks and links of the volumes.
    pub can_fill_volumes: bool,
    /// The names of the PersistentVolumes that the service serves before a restore, if it tells them.
    pub served_volumes: Option<BTreeSet<String>>,
    /// The inputs that the owner could still supply, as clauses with their remedies.
    pub missing_inputs: Vec<String>,
    pub is_cluster_member: bool,
    /// Whether the service has been switched or, without k3s, used.
    pub is_set_up: bool,
    /// The described settings that the service lacks.
    pub settings: ServiceSettings,
    /// The changes that let k3s start on the store.
    pub k3s_files: Result<FileSet>,
    /// The changes for kubeadm's files and for those of `--backup-include`.
    pub other_files: Result<FileSet>,
}

impl CardFacts {
    pub fn gather(board: &Board, incoming: Incoming) -> Result<CardFacts> {
        Ok(CardFacts {
            backups: BackupState::gather(board.service()?, &incoming),
            server: ServerState::gather(board, &incoming)?,
            arrival: incoming.arrival,
        })
    }
}

impl BackupState {
    /// Whether the owner's recorded `--no-encryption` applies to `destination`.
    pub fn allows_plain_keys(&self, destination: &Destination) -> bool {
        self.is_recorded_plain && self.recorded == Some(destination.to_string())
    }

    fn gather(service: &Service, incoming: &Incoming) -> BackupState {
        let Incoming { arrival, description, backups, identities, .. } = incoming;
        let own = Encryption::of(service.recipients());
        // With authentication, the other members' status pages may hide the recipients.
        let mut of_store = vec![description.encryption.clone(), incoming.peer_encryption.clone()];
        // After a restore, the other members have another store.
        if !matches!(arrival, Arrival::Restore { .. } | Arrival::Continue)
            && (own == Encryption::Off || !identities.is_empty())
        {
            of_store.extend(service.encryption_of_others().into_iter().filter_map(|other| other.1));
        }
        let known = [std::slice::from_ref(&own), &of_store].concat();
        let mut known = known.into_iter().chain([description.own_encryption.clone()]);
        let opened = known.find(|encryption| encryption.is_opened_by(identities));
        let place = backups.place.clone().checked(service);
        BackupState {
            earlier: EarlierBackups { place, members: backups.members.clone() },
            recorded: description.service.backups.destination.clone(),
            is_recorded_plain: description.service.backups.no_encryption,
            is_default: service.has_default_backups(),
            is_elsewhere: service.has_other_destination(),
            own,
            of_store,
            opened,
        }
    }
}

impl ServerState {
    /// The facts of an arrival that does not concern Kubernetes.
    pub fn of(description: Description) -> ServerState {
        ServerState {
            tokens: Tokens::of_carried(&description.files),
            description,
            bootstrap_key: None,
            served_key: None,
            k3s: None,
            installed: None,
            has_node_password: false,
            can_fill_volumes: false,
            served_volumes: None,
            missing_inputs: Vec::new(),
            is_cluster_member: false,
            is_set_up: false,
            settings: ServiceSettings::default(),
            k3s_files: Ok(FileSet::default()),
            other_files: Ok(FileSet::default()),
        }
    }

    fn gather(board: &Board, incoming: &Incoming) -> Result<ServerState> {
        let service = board.service()?;
        let Incoming { arrival, description, bootstrap, .. } = incoming;
        let mut state = ServerState::of(description.clone());
        let k3s = match arrival {
            Arrival::Install | Arrival::Convert => return Ok(state),
            Arrival::Restore { has_files: false, .. } => board.k3s().ok(),
            Arrival::Restore { .. } => {
                Some(board.k3s().map_err(|error| error.remedy("Correct that, or add --no-files"))?)
            }
            Arrival::Adopt | Arrival::Continue | Arrival::Join(_) => Some(board.k3s()?),
        };
        let served = ask_for_bootstrap(service).ok().flatten();
        state.bootstrap_key = bootstrap.as_ref().map(|data| data.key.clone());
        if let Some(k3s) = k3s {
            let checksum = |data: &Option<Bootstrap>| data.as_ref().map(|data| data.checksum);
            let is_extracted = *arrival != Arrival::Continue
                && served.is_some()
                && checksum(&served) == checksum(bootstrap);
            state.tokens = k3s.tokens(&description.files);
            let recovery = state.tokens.recovery(state.bootstrap_key.as_deref(), is_extracted);
            state.k3s_files = FileSet::of_k3s(k3s, service, description, recovery);
        }
        let is_replaced = matches!(arrival, Arrival::Restore { is_resumed: false, .. });
        let claims = if is_replaced && served.is_some() { claims::read(board).ok() } else { None };
        Ok(ServerState {
            served_key: served.map(|data| data.key),
            k3s: k3s.map(|k3s| K3sFacts::ask(k3s, service)),
            installed: description.k3s.as_ref().and_then(|_| K3sRecord::installed(k3s, service)),
            has_node_password: Path::new(NODE_PASSWORD).exists(),
            can_fill_volumes: description.file(PASSWORD).is_some()
                && description.k3s.iter().flat_map(missing_places).next().is_none()
                && restic_program::is_installed(),
            served_volumes: claims
                .map(|all| all.into_iter().map(|claim| claim.persistent_volume).collect()),
            missing_inputs: description.missing_inputs(),
            is_cluster_member: service.boards.is_some(),
            is_set_up: match description.k3s {
                Some(_) => service.tuning.is_from_switch(),
                None => count(service, "/").is_ok_and(|keys| keys > 0),
            },
            settings: ServiceSettings::lacked_by(service, description)?,
            other_files: FileSet::of_others(description),
            ..state
        })
    }

    /// Whether `tokens` let k3s start on the incoming store.
    pub fn fit(&self, tokens: &Tokens) -> Fit {
        tokens.fit(self.bootstrap_key.as_deref(), true)
    }

    /// Whether the description has the token of the incoming store.
    pub fn brings_token(&self) -> bool {
        self.fit(&Tokens { carried: self.tokens.carried.clone(), ..Tokens::default() })
            == Fit::Recoverable
    }

    /// The described k3s, if the description has the store's token.
    pub fn record(&self) -> Option<&K3sRecord> {
        if self.brings_token() { self.description.k3s.as_ref() } else { None }
    }
}
