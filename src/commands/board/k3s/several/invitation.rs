//! Passes the description of one board of a cluster to another.

use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bramble_core::backup::{Attachments, Destination, Identities, Ledger};
use bramble_core::error::Fault;
use serde::{Deserialize, Serialize};

use crate::board::machine::folder;
use crate::board::model::backups::installed_destination;
use crate::board::model::board::Board;
use crate::board::model::description::{Description, Earlier, KUBEADM_PKI, ServiceRecord};
use crate::board::model::k3s::facts::ask_for_bootstrap;
use crate::board::model::k3s::{K3sRecord, carried_files, installer, node};
use crate::board::model::prerequisites;
use crate::board::model::service::encryption::Encryption;
use crate::board::new_card::{Arrival, Card, EarlierBackups, Incoming, Joiner};
use crate::board::operation::{self, Invocation, Kind, Operation};
use crate::board::steps::backups::capture::capture;
use crate::terminal::progress::omit_details;
use crate::terminal::{CommandError, Plan, Result, failure};

const CA_VARIABLE: &str = "AWS_CA_BUNDLE";

/// It holds secrets, and is neither printed nor stored.
#[derive(Clone, Serialize, Deserialize)]
pub struct Invitation {
    /// The encoded files, in base64.
    description: String,
    /// Whether they describe a k3s server.
    pub has_k3s: bool,
    pub destination: Option<SharedDestination>,
}

/// The owner's part of an invitation. It is neither printed nor stored.
#[derive(Clone, Serialize, Deserialize)]
pub struct Terms {
    /// The secret keys of the backups, as in an identity file.
    pub identities: String,
    /// Whether a board whose own settings are unreadable gets the shared ones instead.
    pub accepts_loss: bool,
}

/// The result of an invitation.
#[derive(Serialize, Deserialize)]
pub struct Accepted {
    /// Present if the board is ready for k3s's installer.
    pub instructions: Option<Instructions>,
    /// The part that the board has not got.
    pub error: Option<CommandError>,
}

/// The steps that make a board a k3s server.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Instructions {
    /// The installer's line.
    pub line: String,
    pub prerequisites: Vec<String>,
    /// Whether the board gets the elections' timings only once it is known to be a server.
    pub needs_sync: bool,
}

/// A destination of backups with its keys, which no description has.
#[derive(Clone, Serialize, Deserialize)]
pub struct SharedDestination {
    /// As [`Destination::variables`] returns them. The first one has the path or the URL.
    variables: Vec<(String, String)>,
    /// The certificate of a bucket's CA.
    ca: Option<String>,
    recipients: String,
}

/// Describes this board.
pub fn issue() -> Result<Invitation> {
    let board = &Board::inspect();
    let service = board.service()?;
    let files = capture(board, &carried_files(service), None)?;
    // kubeadm passes its keys on by itself.
    let files = Attachments::new(
        files.iter().filter(|file| !file.path().starts_with(KUBEADM_PKI)).cloned(),
    )?;
    let target = ServiceRecord::find(&files).backups;
    let destination = target.destination.and(installed_destination(service));
    Ok(Invitation {
        description: BASE64_STANDARD.encode(files.encode()),
        has_k3s: K3sRecord::find(&files).is_some(),
        destination: destination
            .map(|own| SharedDestination::of(&own, target.recipients))
            .transpose()?,
    })
}

impl SharedDestination {
    fn of(destination: &Destination, recipients: String) -> Result<SharedDestination> {
        let (ca, others): (Vec<_>, Vec<_>) =
            destination.variables()?.into_iter().partition(|(name, _)| *name == CA_VARIABLE);
        Ok(SharedDestination {
            variables: others.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            ca: ca.first().map(|(_, path)| folder::read(path)).transpose()?,
            recipients,
        })
    }

    /// The destination, whose CA is written into `dir`.
    fn open(&self, dir: &Path) -> Result<Destination> {
        let mut variables = self.variables.clone();
        if let Some(text) = &self.ca {
            folder::write(dir.join("ca.crt"), text)?;
            variables.push((CA_VARIABLE.into(), dir.join("ca.crt").display().to_string()));
        }
        Ok(Destination::parse(variables.first().map_or("", |(_, place)| place), &variables)?)
    }
}

/// Gives this member the settings that it lacks.
pub fn accept(invitation: &Invitation, terms: &Terms, invocation: &Invocation) -> Accepted {
    let mut instructions = None;
    let result = operation::run(Kind::Servers, None, invocation, |board, operation| {
        instructions = apply(board, invitation, terms, operation)?;
        Ok(())
    });
    Accepted { instructions, error: result.err() }
}

fn apply(
    board: &Board,
    invitation: &Invitation,
    terms: &Terms,
    operation: &Operation,
) -> Result<Option<Instructions>> {
    omit_details();
    let service = board.service()?;
    let (_, entry) =
        service.boards.as_ref().ok_or_else(|| failure("this board has not joined the cluster"))?;
    let scratch = tempfile::tempdir_in("/run")
        .map_err(|error| Fault::io("create a directory in", Path::new("/run"), &error))?;
    let shared = invitation.destination.as_ref();
    let names = Vec::from_iter(entry.replaces.iter().chain([&entry.name]).cloned());
    let destination = shared.map(|shared| shared.open(scratch.path())).transpose()?;
    let encoded = BASE64_STANDARD
        .decode(&invitation.description)
        .map_err(|_| failure("the invitation is damaged"))?;
    let peer = Description::of(&Attachments::decode(&encoded)?);
    let backups = EarlierBackups::search(service, names, destination)?;
    let identities = Identities::parse(&terms.identities).unwrap_or_default();
    let ledger = &Ledger::load(&service.config.dirs().member);
    let earlier = backups.place.destination().map(|found| {
        found.map(|destination| Earlier { destination, identities: &identities, ledger })
    });
    let former_role = node::role(service, board.k3s().ok(), &entry.name, &peer.files);
    let is_replacement = !entry.replaces.is_empty();
    let has_history = former_role.is_some() || is_replacement;
    let mut description = peer.for_board(&entry.name, earlier, has_history)?.for_this_card()?;
    if let (Some(record), Some(_)) = (&mut description.k3s, former_role) {
        record.host_name.get_or_insert_with(|| entry.name.clone());
    }
    let card = Card::plan(
        board,
        Incoming {
            arrival: Arrival::Join(Joiner {
                name: entry.name.clone(),
                former_role,
                is_replacement,
                accepts_loss: terms.accepts_loss,
            }),
            description,
            bootstrap: ask_for_bootstrap(service).map_err(failure)?,
            backups,
            peer_encryption: Encryption::of(shared.map_or("", |shared| &shared.recipients)),
            identities,
        },
    )?;
    let mut plan = Plan::default();
    card.describe(&mut plan);
    let Some(agreement) = operation.agree(&plan)? else { return Ok(None) };
    card.run_all(board, agreement)?;
    let (true, Some(record)) = (card.awaits_installer(), card.record()) else { return Ok(None) };
    Ok(Some(Instructions {
        line: installer::line(record),
        prerequisites: prerequisites::missing(Some(record)),
        needs_sync: !board.reinspect().k3s()?.drop_in.has_server_settings(),
    }))
}
