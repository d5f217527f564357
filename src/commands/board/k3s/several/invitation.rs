//! Passes the description of one board of a cluster to another.

use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bramble_core::backup::{Attachments, Destination, Identities, Ledger};
use bramble_core::error::Fault;
use bramble_core::ext::ConfigExt as _;
use serde::{Deserialize, Serialize};

use crate::board::machine::folder;
use crate::board::model::backups::{Place, Resumption, installed_destination};
use crate::board::model::description::{
    Description, Earlier, Files, Incoming, KUBEADM_PKI, ServiceRecord, capture, is_restart_due,
};
use crate::board::model::k3s::facts::ask_for_bootstrap;
use crate::board::model::k3s::files::NODE_PASSWORD;
use crate::board::model::k3s::node::{self, NodeRole};
use crate::board::model::k3s::{
    Datastore, Fit, Installation, K3sFacts, K3sRecord, Role, Tokens, carried_files, installer,
    prerequisites,
};
use crate::board::model::pki::roster::Board;
use crate::board::model::service::encryption::{Encryption, Inheritance};
use crate::board::model::service::{Restart, Service};
use crate::board::operation::Operation;
use crate::board::report;
use crate::terminal::progress::omit_details;
use crate::terminal::{Plan, Result, failure, warn};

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
pub enum Accepted {
    /// The board needs no installation of k3s.
    Member,
    Server(Instructions),
    /// The board has not got k3s's files, for this reason.
    Withheld(String),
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
    let service = Service::inspect()?;
    let files = capture(&carried_files(&service), None)?;
    // kubeadm passes its keys on by itself.
    let files = Attachments::new(
        files.iter().filter(|file| !file.path().starts_with(KUBEADM_PKI)).cloned(),
    )?;
    let target = ServiceRecord::find(&files).backups;
    let destination = target.destination.and(installed_destination(&service));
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
            ca: ca.first().map(|(_, path)| folder::read(Path::new(path))).transpose()?,
            recipients,
        })
    }

    /// The destination, whose CA is written into `dir`.
    fn open(&self, dir: &Path) -> Result<Destination> {
        let mut variables = self.variables.clone();
        if let Some(text) = &self.ca {
            folder::write(&dir.join("ca.crt"), text)?;
            variables.push((CA_VARIABLE.into(), dir.join("ca.crt").display().to_string()));
        }
        Ok(Destination::parse(variables.first().map_or("", |(_, place)| place), &variables)?)
    }
}

/// Gives this member the settings that it lacks.
pub fn accept(invitation: &Invitation, terms: &Terms, operation: &Operation) -> Result<Accepted> {
    omit_details();
    let service = &Service::inspect()?;
    let (_, board) =
        service.boards.as_ref().ok_or_else(|| failure("this board has not joined the cluster"))?;
    let scratch = tempfile::tempdir_in("/run")
        .map_err(|error| Fault::io("create a directory in", Path::new("/run"), &error))?;
    let shared = invitation.destination.as_ref();
    let names = Vec::from_iter(board.replaces.iter().chain([&board.name]).cloned());
    let destination = shared.map(|shared| shared.open(scratch.path())).transpose()?;
    let encoded = BASE64_STANDARD
        .decode(&invitation.description)
        .map_err(|_| failure("the invitation is damaged"))?;
    let peer = Description::of(&Attachments::decode(&encoded)?);
    let place = Place::find(service, &names, destination)?;
    let identities = &Identities::parse(&terms.identities).unwrap_or_default();
    let ledger = &Ledger::load(&service.config.dirs().member);
    let earlier = place
        .destination()
        .map(|found| found.map(|destination| Earlier { destination, identities, ledger }));
    let former_role = node::role(service, &board.name);
    let has_history = former_role.is_some() || !board.replaces.is_empty();
    let mut description = peer.for_board(&board.name, earlier, has_history)?.for_this_card()?;
    if let (Some(record), Some(_)) = (&mut description.k3s, former_role) {
        record.host_name.get_or_insert_with(|| board.name.clone());
    }
    description.encryption = choose_encryption(service, &description, shared, identities)?;
    let service = &Service::inspect()?;
    let resumption = Resumption::at(place, service, names, &description.encryption);
    let missing = description.missing_inputs();
    let obstacle =
        if terms.accepts_loss || missing.is_empty() { None } else { Some(missing.join("; ")) };
    let mut accepted = apply(&description, obstacle, former_role, service, board, operation)?;
    resumption.apply(&Service::inspect()?);
    // The volumes' repository is beside the backups.
    if let Accepted::Server(instructions) = &mut accepted {
        instructions.prerequisites = prerequisites::missing(description.k3s.as_ref());
    }
    let changed = Service::inspect()?;
    if is_restart_due(&changed)?
        && let Err(error) = changed.restart(Restart::IfSpare)
    {
        println_escaped!("Warning: the service's new settings are not in force yet: {error}.");
    }
    Ok(accepted)
}

/// The encryption for this board's backups. Until the owner has chosen a destination here, its
/// recipients are only inherited, so they yield to a key that the owner has shown.
fn choose_encryption(
    service: &Service,
    description: &Description,
    shared: Option<&SharedDestination>,
    identities: &Identities,
) -> Result<Encryption> {
    let own = Encryption::of(service.recipients());
    if own != Encryption::Off && !service.has_default_backups() {
        return Ok(own);
    }
    // With authentication, the other members' status pages may hide the recipients.
    let mut known = vec![
        own.clone(),
        description.encryption.clone(),
        Encryption::of(shared.map_or("", |shared| &shared.recipients)),
    ];
    known.extend(service.encryption_of_others().into_iter().filter_map(|(_, found)| found));
    let opened = known
        .iter()
        .chain([&description.own_encryption])
        .find(|encryption| encryption.is_opened_by(identities));
    let chosen = match (opened, &own) {
        (Some(opened), _) if known.iter().any(|other| *other != Encryption::Off) => opened.clone(),
        (_, Encryption::Off) => Encryption::agreed(known),
        _ => own.clone(),
    };
    if let (Encryption::To(_), Encryption::To(recipients)) = (&own, &chosen)
        && own != chosen
    {
        println_escaped!(
            "Backups are encrypted for {recipients} instead, which your --identity opens."
        );
        Inheritance::of(service, recipients)?.write()?;
    }
    Ok(chosen)
}

/// Writes the files and the settings. An `obstacle` withholds k3s's, because a later run would not
/// replace them.
fn apply(
    description: &Description,
    obstacle: Option<String>,
    former_role: Option<NodeRole>,
    service: &Service,
    board: &Board,
    operation: &Operation,
) -> Result<Accepted> {
    let bootstrap = ask_for_bootstrap(service).map_err(failure)?;
    let k3s = Installation::read()?;
    let facts = K3sFacts::ask(&k3s, service);
    let token =
        Tokens::of_carried(&description.files).fit(bootstrap.as_ref().map(|data| &*data.key), true);
    let describes_server = token == Fit::Recoverable && description.k3s.is_some();
    let becomes_server = describes_server
        && former_role != Some(NodeRole::Agent)
        && is_vacant(&k3s, service, description);
    let was_installed_first = facts.is_installed() && !facts.runs_on_store() && !facts.has_record;
    let obstacle =
        if becomes_server || describes_server && was_installed_first { obstacle } else { None };
    let files = Files::for_member(
        (becomes_server && obstacle.is_none()).then_some(&k3s),
        service,
        Incoming { description, bootstrap: bootstrap.as_ref() },
    )?;
    let mut plan = Plan::default();
    files.describe(&mut plan);
    operation.agree(&plan)?;
    files.put_back()?;
    if let Some(why) = obstacle {
        // With a token that fits, an earlier run has put the settings back.
        return Ok(if becomes_server && facts.fit() == Fit::Fits {
            Accepted::Member
        } else {
            Accepted::Withheld(why)
        });
    }
    if describes_server && (was_installed_first || !Path::new(NODE_PASSWORD).exists()) {
        node::forget_password(service, &board.name);
    }
    if describes_server && was_installed_first {
        // `k3s switch --continue` takes the files from there.
        files.update_carried(service)?;
        warn(&[description.warnings.clone(), description.missing_inputs()].concat());
        report::print_problem();
    }
    let (true, Some(record)) = (becomes_server, &description.k3s) else {
        return Ok(Accepted::Member);
    };
    point_at_cluster(
        former_role.is_some() || description.is_same_node || !board.replaces.is_empty(),
    )?;
    let needs_sync = !Installation::read()?.drop_in.has_server_settings();
    if former_role == Some(NodeRole::Server) || description.is_same_node {
        // With the record, the status lists the remaining steps until k3s is installed.
        files.update_carried(service)?;
    }
    Ok(Accepted::Server(Instructions {
        prerequisites: Vec::new(),
        line: installer::line(record),
        needs_sync,
    }))
}

/// Whether the board has neither Kubernetes nor the files of another cluster. It warns of the
/// latter.
fn is_vacant(k3s: &Installation, service: &Service, description: &Description) -> bool {
    if k3s.role != Role::Absent {
        return false;
    }
    let Tokens { configured, file, carried, .. } = k3s.tokens(&description.files);
    let is_foreign = configured
        .or(file)
        .zip(carried)
        .is_some_and(|(own, other)| !own.is_of_same_cluster(&other));
    if is_foreign
        || !matches!(
            k3s.datastore(service),
            Datastore::None | Datastore::Missing | Datastore::Bramble
        )
    {
        println_escaped!(
            "Warning: k3s's settings or {} have another cluster's token or data. To get this one's, remove those, and run this again.",
            k3s.settings.server_dir().display()
        );
        return false;
    }
    true
}

/// Lets the k3s that is installed next find the store.
fn point_at_cluster(was_server: bool) -> Result<()> {
    let drop_in = Installation::read()?.drop_in;
    // Only `k3s.service` gets the variables, and some playbooks start k3s in another unit. An agent
    // would exit on the file.
    let needs_file = was_server || drop_in.has_server_settings();
    if needs_file && !drop_in.has_server_settings() {
        println_detail!("Moving k3s's datastore settings to {}.", drop_in.path.display());
    }
    drop_in.write(&if needs_file {
        drop_in.with_folder()?
    } else {
        drop_in.with_folder_variables()?
    })
}
