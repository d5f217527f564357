//! Decides what a card gets. This module does no I/O.
//!
//! In a cluster, a new card gets the following from another board:
//!
//! - **k3s's version, token and encryption key:** those of the other board. A former agent gets
//!   none.
//! - **k3s's settings and the files that they name:** those of its own last card, unchanged, if the
//!   destination has that card's backups. The command warns where the other board's differ.
//!   Otherwise the other board's, without those of one board, such as `node-ip`, `bind-address` and
//!   `data-dir`.
//! - **The node's password:** that of its last card. Otherwise, if the node has the board's name,
//!   the command deletes the Secret with the old password, so that k3s accepts a new one.
//! - **Bramble's limits, metrics and schedule:** those that the owner has not set there.
//! - **The destination of the backups:** the other board's bucket, with its keys. Otherwise a
//!   mounted disk that has this board's backups, or one at the other board's path.
//!
//! After a restore, the backups resume with the same destination and recipients, even under another
//! host name or user id, or the plan says what they need. If the host has another name, k3s gets
//! the old one as `node-name`, because local volumes are bound to it. A cluster command exits with
//! 1 if it cannot pass k3s's token or the backups' destination on, as when the boards have
//! different releases.
//!
//! Only `--no-encryption` ends the encryption. A board without recipients takes those of the
//! backups that it restores, of the cluster that it joins, or of the other members when it gets a
//! new destination. If it cannot read them, or the members' keys differ, its backups stay on the
//! card, or the plan asks first. With `--identity`, a new card of a cluster prefers recipients that
//! this key opens: the other members', and then those of its own last backup.
//!
//! `--no-encryption` passes to a new card or member only with the destination for which the owner
//! has given it.

use std::path::Path;

use bramble_core::backup::Destination;

use super::backups::BackupPlace;
use super::differences::FileSet;
use super::facts::{Arrival, BackupState, CardFacts, Joiner, ServerState};
use crate::board::model::k3s::files::NODE_PASSWORD;
use crate::board::model::k3s::node::NodeRole;
use crate::board::model::k3s::{Datastore, Fit, K3sFacts, Role, Tokens, installer};
use crate::board::model::remaining::Remaining;
use crate::board::model::service::encryption::{Encryption, KeyPolicy};
use crate::board::model::volumes::{PASSWORD, SETTINGS, is_repository_file};
use crate::terminal::Result;

/// The moments, in their order, at which a command has the card's steps taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Any old store is still in place.
    Files,
    /// The old store serves no more, and has taken its carried files along if it was moved aside.
    Store,
    /// The service serves the incoming store.
    Serving,
}

/// A change to the board.
#[derive(Clone)]
pub enum CardStep {
    /// Gives the service these recipients.
    Encrypt(String),
    /// Lets it send keys unencrypted to the destination that it has.
    AllowPlainKeys,
    /// Gives it the described settings that it lacks.
    Configure,
    /// Writes the secrets that the installer's line reads.
    StoreSecrets,
    PutBack(FileSet),
    /// Makes the backups carry the description.
    Carry,
    /// Records a step of the owner's, with its detail.
    Record(Remaining, String),
    /// Points k3s at a replaced store, if it has no other.
    Connect,
    /// Lets the k3s that is installed next find the cluster.
    SelectCluster {
        was_server: bool,
    },
    /// Lets the new card register as this node.
    ForgetPassword(String),
    /// Prints how to connect a k3s that was installed before its board joined.
    ShowProblem,
    /// Sends the backups there.
    ResumeBackups(Destination, KeyPolicy),
    /// Records that the volumes await their files.
    AwaitVolumes,
    /// Brings those back.
    FillVolumes,
    /// Fills the claimed volumes that are missing or empty, on a card that is not new.
    RefillVolumes,
    /// Names the claimed volumes that are missing, on a card that knows no backup of them.
    NameLostVolumes,
    /// Turns the volumes' nightly backup on, unless the owner has turned it off here.
    ScheduleVolumes,
    /// Records that the owner had turned it off.
    DeclineVolumes,
    /// Restarts the service if it runs without its new settings.
    Reload,
    /// Restarts the k3s that has run on the replaced store.
    RestartK3s,
}

/// A fact that the owner should know before agreeing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The store's backups are encrypted for unknown keys, and the service sends plain ones away.
    Exposure,
    /// The backups do not resume.
    BackupsStay,
    /// k3s's settings return with the description's warnings, or without an input.
    Incomplete,
    /// The backup has left its board without k3s's files.
    NoFiles,
    /// The installed k3s has another version or other flags than the store's had.
    OtherK3s,
    /// The board has no token that fits the store.
    NoToken,
}

/// The reason why k3s will not work on this card. The command does the rest, and fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    NoToken,
    /// k3s's files are withheld until the owner supplies an input, because a later run would not
    /// replace them.
    MissingInputs,
    /// The board has the token or the data of another cluster.
    OtherCluster,
}

#[derive(Default)]
pub struct CardPlan {
    pub steps: Vec<(Phase, CardStep)>,
    pub notices: Vec<Notice>,
    pub obstacles: Vec<Obstacle>,
    /// The encryption that the store's backups are to have.
    pub encryption: Encryption,
}

/// Fails if a file that must return could not be compared.
pub fn decide(CardFacts { arrival, backups, server }: &CardFacts) -> Result<CardPlan> {
    let mut plan = CardPlan { encryption: choose_encryption(backups), ..CardPlan::default() };
    // The recipients come first, so that no start of the service precedes them.
    if !matches!(arrival, Arrival::Continue | Arrival::Convert) {
        plan.keep_encryption(backups);
    }
    match arrival {
        Arrival::Restore { has_files, is_resumed } => {
            plan.replace_store(server, *has_files, *is_resumed)?;
            if !is_resumed {
                plan.add(Phase::Store, CardStep::Carry);
            }
        }
        Arrival::Adopt => plan.replace_store(server, true, false)?,
        Arrival::Continue => {
            plan.note_installation(server);
            plan.put_back_k3s(server)?;
        }
        Arrival::Join(joiner) => {
            plan.keep_plain_keys(backups);
            plan.join(server, joiner)?;
        }
        Arrival::Install | Arrival::Convert => {}
    }
    plan.resume_backups(arrival, backups);
    if matches!(arrival, Arrival::Join(_)) {
        plan.add(Phase::Serving, CardStep::Reload);
    }
    plan.return_volumes(arrival, server, backups);
    plan.schedule_volumes(arrival, server, backups);
    // This comes last, so that k3s finds its volumes. Without the token, it would not start again.
    let is_attached =
        |k3s: &K3sFacts| k3s.role.has_process() && k3s.datastore == Datastore::Bramble;
    if matches!(arrival, Arrival::Restore { .. } | Arrival::Adopt)
        && server.k3s.as_ref().is_some_and(is_attached)
        && !plan.notices.contains(&Notice::NoToken)
    {
        plan.add(Phase::Serving, CardStep::RestartK3s);
    }
    Ok(plan)
}

/// Until the owner has chosen a destination on this card, its recipients are only inherited, so
/// they yield to a key that the owner has shown. Recipients on which the store's sources disagree
/// are never inherited, because the owner may have replaced any of them.
fn choose_encryption(facts: &BackupState) -> Encryption {
    let agreed = Encryption::agreed(facts.of_store.iter().cloned());
    match (&facts.own, &facts.opened) {
        (Encryption::Off, Some(opened)) if agreed != Encryption::Off => opened.clone(),
        (Encryption::Off, _) => agreed,
        (_, Some(opened)) if facts.is_default => opened.clone(),
        (own, _) => own.clone(),
    }
}

impl CardPlan {
    fn add(&mut self, phase: Phase, step: CardStep) {
        self.steps.push((phase, step));
    }

    fn keep_encryption(&mut self, facts: &BackupState) {
        match self.encryption.clone() {
            encryption if encryption == facts.own => {}
            Encryption::To(recipients) => self.add(Phase::Files, CardStep::Encrypt(recipients)),
            _ if facts.is_elsewhere => self.notices.push(Notice::Exposure),
            Encryption::UnknownRecipients | Encryption::Off => {}
        }
    }

    /// `cluster install` resumes the backups before the description brings the owner's choice.
    fn keep_plain_keys(&mut self, facts: &BackupState) {
        if let BackupPlace::Chosen(Some(destination)) = &facts.earlier.place
            && self.encryption == Encryption::Off
            && facts.allows_plain_keys(destination)
        {
            self.add(Phase::Files, CardStep::AllowPlainKeys);
        }
    }

    fn resume_backups(&mut self, arrival: &Arrival, facts: &BackupState) {
        let is_first_card = matches!(arrival, Arrival::Join(joiner) if !joiner.is_replacement);
        let former = match &facts.earlier.place {
            BackupPlace::Ignored | BackupPlace::Chosen(_) => return,
            BackupPlace::Unknown | BackupPlace::Unreadable(_) if is_first_card => return,
            BackupPlace::Found { destination, .. } | BackupPlace::Unusable(destination, _) => {
                Some(destination.to_string())
            }
            BackupPlace::Unknown | BackupPlace::Unreadable(_) => facts.recorded.clone(),
            // The board may never have had that disk.
            BackupPlace::Unmounted(_) => None,
        };
        // After a conversion, k3s's own settings show the status where the snapshots went.
        if let Some(former) = former
            && *arrival != Arrival::Convert
        {
            self.add(Phase::Store, CardStep::Record(Remaining::Backups, former));
        }
        // These two commands may end before the store can serve, so its start tries the settings.
        let is_deferred = matches!(arrival, Arrival::Adopt | Arrival::Install);
        match (&facts.earlier.place, self.encryption.recipients()) {
            (BackupPlace::Found { destination, is_encrypted }, Ok(recipients))
                if !is_encrypted || !recipients.is_empty() =>
            {
                let policy = KeyPolicy::new(recipients, facts.allows_plain_keys(destination));
                let step = CardStep::ResumeBackups(destination.clone(), policy);
                self.add(if is_deferred { Phase::Store } else { Phase::Serving }, step);
            }
            _ => self.notices.push(Notice::BackupsStay),
        }
    }

    /// Without the files, the service still gets its settings, so that a closed store stays closed.
    fn replace_store(
        &mut self,
        facts: &ServerState,
        has_files: bool,
        is_resumed: bool,
    ) -> Result<()> {
        let Tokens { file, carried, .. } = &facts.tokens;
        let uses_store = facts.k3s.as_ref().is_some_and(|k3s| may_use_store(k3s, facts));
        if !is_resumed {
            self.note_installation(facts);
            if (file != carried || !facts.is_set_up) && !facts.is_cluster_member {
                self.add(Phase::Files, CardStep::Configure);
            }
            if has_files {
                self.add(Phase::Files, CardStep::PutBack(facts.other_files.clone()?));
            }
            if has_files && uses_store {
                self.put_back_k3s(facts)?;
            } else if has_files && facts.k3s.as_ref().is_some_and(|k3s| k3s.role == Role::Agent) {
                self.put_back_repository(facts);
            }
        }
        if facts.description.lacks_k3s_files() {
            self.notices.push(Notice::NoFiles);
        }
        let carried = if has_files { carried.clone() } else { None };
        if facts.fit(&Tokens { carried, ..facts.tokens.clone() }) == Fit::Lost {
            self.notices.push(Notice::NoToken);
            // Otherwise the store's k3s may run on another machine.
            let is_server = facts.description.k3s.is_some()
                || facts.description.service.is_k3s_server
                || facts.k3s.as_ref().is_some_and(K3sFacts::is_installed);
            if has_files && uses_store && is_server {
                self.obstacles.push(Obstacle::NoToken);
            }
        }
        self.add(Phase::Serving, CardStep::Connect);
        if let (Some(node), Some(_)) = (&facts.description.service.board, facts.record())
            && self.lacks_password(facts)
        {
            self.add(Phase::Serving, CardStep::ForgetPassword(node.clone()));
        }
        Ok(())
    }

    fn join(&mut self, facts: &ServerState, joiner: &Joiner) -> Result<()> {
        self.add(Phase::Files, CardStep::Configure);
        let Some(k3s) = &facts.k3s else { return Ok(()) };
        let was_server = joiner.former_role == Some(NodeRole::Server);
        if facts.record().is_none() {
            if was_server
                && facts.fit(&Tokens { carried: None, ..facts.tokens.clone() }) == Fit::Lost
            {
                self.notices.push(Notice::NoToken);
                self.obstacles.extend((!joiner.accepts_loss).then_some(Obstacle::NoToken));
            }
            return Ok(());
        }
        let may_be_server = joiner.former_role != Some(NodeRole::Agent) && k3s.role == Role::Absent;
        let becomes_server = may_be_server && !has_other_cluster(k3s, &facts.tokens);
        if may_be_server && !becomes_server {
            self.obstacles.push(Obstacle::OtherCluster);
        }
        let was_installed_first = k3s.is_installed() && !k3s.runs_on_store() && !k3s.has_record;
        let lacks_inputs = !facts.missing_inputs.is_empty() && !joiner.accepts_loss;
        if lacks_inputs && (becomes_server || was_installed_first) {
            // With a token that fits, an earlier run has put the settings back.
            if was_installed_first || k3s.fit() != Fit::Fits {
                self.obstacles.push(Obstacle::MissingInputs);
            }
            return Ok(());
        }
        self.add(Phase::Files, CardStep::StoreSecrets);
        let is_same_node = facts.description.is_same_node;
        if becomes_server {
            self.put_back_k3s(facts)?;
            let was_server = joiner.former_role.is_some() || is_same_node || joiner.is_replacement;
            self.add(Phase::Serving, CardStep::SelectCluster { was_server });
        }
        if was_installed_first || self.lacks_password(facts) {
            self.add(Phase::Serving, CardStep::ForgetPassword(joiner.name.clone()));
        }
        // `k3s switch --continue` takes the files from there. With the record, the status also
        // lists the remaining steps until k3s is installed.
        if was_installed_first || becomes_server && (was_server || is_same_node) {
            self.add(Phase::Serving, CardStep::Carry);
        }
        if was_installed_first {
            self.notices.push(Notice::Incomplete);
            self.add(Phase::Serving, CardStep::ShowProblem);
        }
        Ok(())
    }

    /// k3s's settings return only to a card that has lost them. A rewind can bring claims back too.
    fn return_volumes(&mut self, arrival: &Arrival, facts: &ServerState, backups: &BackupState) {
        let has_step =
            |is_wanted: fn(&CardStep) -> bool| self.steps.iter().any(|step| is_wanted(&step.1));
        let is_new_card =
            has_step(|step| matches!(step, CardStep::PutBack(set) if set.has_settings));
        let was_node = match arrival {
            Arrival::Join(joiner) => joiner.former_role.is_some() || facts.description.is_same_node,
            _ => true,
        };
        if !is_new_card && matches!(arrival, Arrival::Restore { .. }) {
            return self.add(Phase::Serving, CardStep::RefillVolumes);
        }
        if !is_new_card || !was_node {
            return;
        }
        if facts.description.file(PASSWORD).is_none() {
            return self.add(Phase::Serving, CardStep::NameLostVolumes);
        }
        // The default repository is beside the backups, and a rehearsal must not write to it.
        let has_repository = has_step(|step| matches!(step, CardStep::ResumeBackups(..)))
            || matches!(backups.earlier.place, BackupPlace::Chosen(Some(_)));
        // The record precedes the token, after which a repeated command finds no new card.
        let files = self.steps.iter().rposition(|step| matches!(step.1, CardStep::PutBack(_)));
        self.steps.insert(files.unwrap_or_default(), (Phase::Files, CardStep::AwaitVolumes));
        if has_repository
            && facts.can_fill_volumes
            && matches!(arrival, Arrival::Restore { .. } | Arrival::Join(_))
        {
            self.add(Phase::Serving, CardStep::FillVolumes);
        }
    }

    /// A board that gets a destination for its backups saves its volumes too, as after `backup DIR`.
    fn schedule_volumes(&mut self, arrival: &Arrival, facts: &ServerState, backups: &BackupState) {
        let resumed = self.steps.iter().find_map(|step| match &step.1 {
            CardStep::ResumeBackups(destination, _) => Some(destination),
            _ => None,
        });
        let destination = match (arrival, &backups.earlier.place) {
            (Arrival::Join(_), BackupPlace::Chosen(chosen)) => chosen.as_ref(),
            (Arrival::Join(_), _) => resumed,
            _ if resumed.is_some() => resumed,
            _ => return,
        };
        if facts.description.service.declines_volumes {
            self.add(Phase::Files, CardStep::DeclineVolumes);
        } else if destination.is_some() || facts.description.file(SETTINGS).is_some() {
            self.add(Phase::Serving, CardStep::ScheduleVolumes);
        }
    }

    fn note_installation(&mut self, facts: &ServerState) {
        self.add(Phase::Files, CardStep::StoreSecrets);
        if let (Some(recorded), Some(installed)) = (&facts.description.k3s, &facts.installed)
            && !installer::is_same(recorded, installed)
        {
            self.notices.push(Notice::OtherK3s);
        }
    }

    fn put_back_k3s(&mut self, facts: &ServerState) -> Result<()> {
        let files = facts.k3s_files.clone()?;
        self.notices.extend(files.has_settings.then_some(Notice::Incomplete));
        self.add(Phase::Files, CardStep::PutBack(files));
        Ok(())
    }

    /// An installed agent gets only the files that lead to its volumes' copies, and not a server's.
    fn put_back_repository(&mut self, facts: &ServerState) {
        let mut files = facts.k3s_files.clone().unwrap_or_default().files;
        files.retain(|(file, _)| is_repository_file(file.path()));
        if !files.is_empty() && facts.description.k3s.is_none() {
            let set = FileSet { files, has_settings: true, ..FileSet::default() };
            self.add(Phase::Files, CardStep::PutBack(set));
        }
    }

    /// Whether the card has no node password after the steps so far.
    fn lacks_password(&self, facts: &ServerState) -> bool {
        let has_password = |files: &FileSet| {
            files.files.iter().any(|file| file.0.path() == Path::new(NODE_PASSWORD))
        };
        let mut steps = self.steps.iter();
        !facts.has_node_password
            && !steps.any(|step| matches!(&step.1, CardStep::PutBack(files) if has_password(files)))
    }
}

/// An agent needs no files, and a k3s with another datastore keeps those that that datastore needs.
fn may_use_store(k3s: &K3sFacts, facts: &ServerState) -> bool {
    let fits = |key: &Option<String>| facts.tokens.fit(key.as_deref(), true) == Fit::Fits;
    match (&k3s.role, &k3s.datastore) {
        (Role::Agent, _) => false,
        // The endpoint may be another name for this store.
        (_, Datastore::External(_)) => {
            !facts.tokens.has_cas || fits(&facts.served_key) || fits(&facts.bootstrap_key)
        }
        (role, datastore) => !datastore.is_own() || matches!(role, Role::OtherUnit(_)),
    }
}

fn has_other_cluster(k3s: &K3sFacts, Tokens { configured, file, carried, .. }: &Tokens) -> bool {
    let own = configured.as_ref().or(file.as_ref());
    own.zip(carried.as_ref()).is_some_and(|(own, other)| !own.is_of_same_cluster(other))
        || !matches!(k3s.datastore, Datastore::None | Datastore::Missing | Datastore::Bramble)
}
