//! Takes a card's steps. Each can be repeated after an interruption.

use std::path::Path;

use bramble_core::backup::{Attachments, Destination, SERVICE_RECORD};
use bramble_core::pending_file::parent;

use super::differences::{FileAction, FileSet, files_of_k3s};
use super::plan::{CardStep, Phase};
use super::{Card, file, volumes};
use crate::board::machine::folder;
use crate::board::machine::paths::{OTHER_FILES, RESTORE_DIR};
use crate::board::model::board::Board;
use crate::board::model::description::{KUBEADM_PKI, variables};
use crate::board::model::k3s::files::{CONFIG_DIR, is_below, keep_aside};
use crate::board::model::k3s::{K3sRecord, Role, carried_files, installer, node};
use crate::board::model::service::Service;
use crate::board::model::service::encryption::{self, KeyPolicy, NO_ENCRYPTION, RECIPIENTS};
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::repository::Repository;
use crate::board::model::volumes::saved::Saved;
use crate::board::model::volumes::{RESTORE, Volumes, timer};
use crate::board::operation::Agreement;
use crate::board::steps::backups::change::Change;
use crate::board::steps::restart::{Restart, restart_service};
use crate::board::{follow, report};
use crate::terminal::{Result, failure};

impl Card {
    /// Takes the steps of `phase`.
    pub fn run(&self, phase: Phase, board: &Board, agreement: Agreement<'_>) -> Result<()> {
        for (_, step) in self.plan.steps.iter().filter(|step| step.0 == phase) {
            self.take(step, phase, board, agreement)?;
        }
        if phase == Phase::Files {
            for obstacle in &self.plan.obstacles {
                agreement.leave_undone(self.error(*obstacle));
            }
        }
        Ok(())
    }

    /// Takes all steps, on a card whose store is in place and serves.
    pub fn run_all(&self, board: &Board, agreement: Agreement<'_>) -> Result<()> {
        let phases = [Phase::Files, Phase::Store, Phase::Serving];
        phases.into_iter().try_for_each(|phase| self.run(phase, board, agreement))
    }

    fn take(
        &self,
        step: &CardStep,
        phase: Phase,
        board: &Board,
        agreement: Agreement<'_>,
    ) -> Result<()> {
        let service = board.service()?;
        match step {
            CardStep::Encrypt(recipients) => encryption::write_variable(RECIPIENTS, recipients)?,
            CardStep::AllowPlainKeys => encryption::write_variable(NO_ENCRYPTION, "true")?,
            CardStep::Configure => {
                let settings = &self.facts.server.settings;
                variables::append(&settings.variables)?;
                settings.tuning.iter().try_for_each(|tuning| tuning.write())?;
            }
            CardStep::StoreSecrets => self.record().map_or(Ok(()), installer::store_secrets)?,
            CardStep::PutBack(files) => put_back(files)?,
            CardStep::Carry => self.carry(service)?,
            CardStep::Record(remaining, detail) => remaining.record(detail)?,
            CardStep::Connect => follow::connect(board),
            CardStep::SelectCluster { was_server } => {
                select_cluster(&board.reinspect(), *was_server)?
            }
            CardStep::ForgetPassword(name) => forget_password(service, name),
            CardStep::ShowProblem => report::print_problem(),
            CardStep::ResumeBackups(destination, policy) => {
                if let Err(error) = self.resume(destination, policy, phase, board, agreement) {
                    let error = error.within(&format!("the backups cannot go to {destination}:"));
                    agreement.leave_undone(
                        error.outcome("They stay on this card, and the rest is done"),
                    );
                }
            }
            CardStep::AwaitVolumes => {
                let description = &self.facts.server.description;
                let is_agent = board.k3s().is_ok_and(|k3s| k3s.role == Role::Agent);
                let volumes = match description.settings() {
                    Some(settings) => Volumes::at(&settings, None),
                    None => Volumes::of(board)?,
                };
                let host = match &description.k3s {
                    Some(record) => record.host_name.clone(),
                    None => description.service.volumes_node.clone(),
                };
                Awaited::begin(&volumes, host, description.service.awaits_volumes, is_agent)?;
                // The owner may give that step up, and the card must not pass for an old image then.
                Saved::note_sequence(&volumes, None)?;
            }
            CardStep::FillVolumes | CardStep::RefillVolumes => {
                let is_new_card = matches!(step, CardStep::FillVolumes);
                let board = &board.reinspect();
                if let Err(error) = volumes::fill(board, is_new_card, agreement) {
                    let error = error.within("the volumes are not restored:");
                    agreement.leave_undone(
                        error.outcome(format!("The store serves, and `{RESTORE}` continues")),
                    );
                }
                if !is_new_card {
                    volumes::name_those_elsewhere(
                        board,
                        self.facts.server.served_volumes.as_ref(),
                        agreement,
                    );
                }
            }
            CardStep::NameLostVolumes => volumes::name_lost(&board.reinspect(), agreement),
            CardStep::ScheduleVolumes => {
                if Repository::of(board.reinspect().service()?).is_ok() {
                    timer::turn_on()?;
                }
            }
            CardStep::DeclineVolumes => timer::record_choice()?,
            CardStep::RestartK3s => follow::restart_on_new_store(board)
                .unwrap_or_else(|error| agreement.leave_undone(error)),
            CardStep::Reload => {
                let board = board.reinspect();
                let changed = board.service()?;
                if variables::is_restart_due(changed)?
                    && let Err(error) = restart_service(changed, Restart::IfSpare)
                {
                    agreement
                        .leave_undone(error.within("the service's new settings are not in force:"));
                }
            }
        }
        Ok(())
    }

    /// Adds the records to the carried files, and k3s's files if their token fits the store. The
    /// backups go on carrying them, whether they were put back or not.
    fn carry(&self, service: &Service) -> Result<()> {
        let description = &self.facts.server.description;
        let has_k3s = self.facts.server.brings_token();
        let mut files = Vec::from_iter(description.service.to_file()?);
        if has_k3s {
            files.extend(files_of_k3s(description).into_iter().cloned());
            files.extend(description.k3s.as_ref().map(K3sRecord::to_file).transpose()?);
        }
        if files.is_empty() {
            return Ok(());
        }
        let stays = |path: &Path| {
            if has_k3s { is_below(path, KUBEADM_PKI) } else { path != Path::new(SERVICE_RECORD) }
        };
        let _lock = folder::lock_records();
        files.extend(carried_files(service).iter().filter(|file| stays(file.path())).cloned());
        Ok(Attachments::new(files)?.store(&service.config.dirs().carried_files())?)
    }

    /// A service that serves is restarted, and keeps the settings only if a backup succeeds.
    fn resume(
        &self,
        destination: &Destination,
        policy: &KeyPolicy,
        phase: Phase,
        board: &Board,
        agreement: Agreement<'_>,
    ) -> Result<()> {
        let mut change = Change::new(board.service()?, Some(destination.clone()), policy.clone())?;
        change.members.clone_from(&self.facts.backups.earlier.members);
        if phase != Phase::Serving {
            return change.write();
        }
        let board = board.reinspect();
        let service = board.service()?;
        let activation = change.plan(service)?;
        if let Some(risk) = activation.risks.first() {
            return Err(failure(risk.clone()));
        }
        if let Some(undone) = change.apply(service, &activation)? {
            agreement.leave_undone(undone);
        }
        Ok(())
    }
}

/// Lets a new card register as the node `name`. A failure is only a warning.
fn forget_password(service: &Service, name: &str) {
    let secret = node::password_secret(name);
    match node::delete_password(service, &secret) {
        Ok(false) => {}
        Ok(true) => println_escaped!(
            "Deleted the Secret {secret}, so that k3s accepts the new card's password."
        ),
        Err(why) => println_escaped!(
            "Warning: {why}. If k3s rejects this node, delete the Secret {secret} in kube-system."
        ),
    }
}

fn put_back(set: &FileSet) -> Result<()> {
    for dir in &set.outdated {
        keep_aside(dir)?;
    }
    if set.closes_config_dir {
        let dir = Path::new(CONFIG_DIR);
        if !parent(dir).exists() {
            folder::create_dir(parent(dir), 0o755)?;
        }
        folder::create_dir(dir, 0o700)?;
    }
    // The CA and the token come last: a rerun that finds them leaves the other files alone.
    let mut files = Vec::from_iter(&set.files);
    files.sort_by_key(|(file, _)| {
        file.path() == Path::new(KUBEADM_PKI).join("ca.crt") || file.path().ends_with("token")
    });
    for (carried, action) in files {
        let mut path = carried.path().to_owned();
        if *action == FileAction::Extract {
            folder::create_dir(RESTORE_DIR, 0o700)?;
            path = Path::new(OTHER_FILES).join(path.trim_prefix("/"));
        }
        file::write(&path, carried)?;
    }
    Ok(())
}

fn select_cluster(board: &Board, was_server: bool) -> Result<()> {
    let drop_in = &board.k3s()?.drop_in;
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
