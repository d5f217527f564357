//! A model of the CA's directory, and of the commands that run there. It checks the properties of
//! each command.

use std::collections::BTreeMap;

use bramble_core::net::tls::key_list::Fingerprint;

use super::boards::{Boards, COUNT, number};
use crate::board::cluster::coordinator::facts::{Directory, Survey};
use crate::board::cluster::coordinator::plan::{Command, Rollout, plan};
use crate::board::cluster::coordinator::survey::explore;
use crate::board::cluster::member::install_plan::Folder;
use crate::board::model::pki::client_folder::folder_name;

#[derive(Clone, Default)]
pub struct Laptop {
    pub directory: Directory,
    /// The key and the certificate in each folder.
    folders: BTreeMap<String, (Fingerprint, u64)>,
}

/// The circumstances of a command.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub has_ssh: bool,
    /// The number of installs after which it is interrupted.
    pub installs: usize,
}

pub const WHOLE: Run = Run { has_ssh: true, installs: usize::MAX };

fn new_hash(boards: &mut Boards) -> Fingerprint {
    Fingerprint::of_key(&boards.next_id().to_be_bytes())
}

impl Laptop {
    /// Runs a command with `--yes`. The error is anything that it reports.
    pub fn run(&mut self, command: &Command, run: Run, boards: &mut Boards) -> Result<(), String> {
        let outcome = self.try_run(command, run, boards);
        println!("{command:?} {run:?}: {outcome:?}");
        outcome
    }

    /// Inspects the boards as `command` does with `--ssh`.
    pub fn survey(&self, command: &Command, boards: &Boards) -> Survey {
        let mut inspect = |address: &str| boards.inspect(address);
        explore(command.addresses(&self.directory), &self.directory, &mut inspect)
    }

    fn try_run(&mut self, command: &Command, run: Run, boards: &mut Boards) -> Result<(), String> {
        if self.directory.ca.is_none() && !matches!(command, Command::Init(_) | Command::NewCa(_)) {
            return Err("no directory".into());
        }
        let survey = if run.has_ssh { self.survey(command, boards) } else { Survey::new() };
        let plan = plan(command, &self.directory, &survey).map_err(|error| error.to_string())?;
        let is_seen = |at: &usize| {
            survey
                .get(&boards.hosts[*at].address)
                .and_then(|machine| machine.card())
                .is_some_and(|card| plan.directory.owns(card))
        };
        let serving: Vec<usize> =
            (0..COUNT).filter(|&at| boards.serves_data(at)).filter(is_seen).collect();
        let revoked = keys_to_refuse(command, &serving, boards);
        self.save(&plan, boards);
        let reports = self.install(&plan, run, boards);
        let now: Vec<usize> = (0..COUNT).filter(|&at| boards.serves_data(at)).collect();
        assert!(
            serving.is_empty() || plan.question.is_some() || !now.is_empty(),
            "{command:?} ends the quorum unasked: {reports:?}"
        );
        if !reports.is_empty() {
            return Err(reports.join("; "));
        }
        for at in now.into_iter().filter(|&at| {
            serving.iter().any(|&old| boards.hosts[old].cluster == boards.hosts[at].cluster)
        }) {
            let list = &boards.running(at).unwrap().record.revoked;
            // The only board's revocation has no steps, and says so.
            assert!(
                plan.installs.is_empty() || revoked.iter().all(|key| list.contains(key)),
                "pi{at} accepts a revoked key unreported after {command:?}"
            );
        }
        Ok(())
    }

    fn save(&mut self, plan: &Rollout, boards: &mut Boards) {
        self.directory = Directory { clients: vec!["app".into()], ..plan.directory.clone() };
        self.directory.ca.get_or_insert_with(|| new_hash(boards));
        let Directory { record, folders, .. } = &mut self.directory;
        // A former board's folder stays.
        folders.retain(|board| record.roster.get(&board.name).is_none());
        folders.extend(record.roster.boards.iter().cloned());
        for name in
            record.roster.boards.iter().map(|board| board.name.clone()).chain([folder_name("app")])
        {
            let kept = self.folders.remove(&name).filter(|(key, _)| !record.revoked.contains(key));
            let (key, certificate) = kept.unwrap_or_else(|| (new_hash(boards), boards.next_id()));
            let certificate =
                if plan.renewed.contains(&name) { boards.next_id() } else { certificate };
            record.issued.0.insert(key.clone(), name.clone());
            self.folders.insert(name, (key, certificate));
        }
        record.history.0.insert(new_hash(boards), String::new());
    }

    /// Takes the plan's steps, and returns the warnings and errors.
    fn install(&self, plan: &Rollout, run: Run, boards: &mut Boards) -> Vec<String> {
        let mut reports = plan.gaps.clone();
        let mut steps = 0..run.installs;
        let record = &self.directory.record;
        let remaining = plan.run(&mut |step| {
            let name = &step.board.name;
            let (key, certificate) = self.folders[name].clone();
            let board = record.roster.get(name).unwrap().clone();
            let folder = Folder {
                board,
                ca: self.directory.ca.clone().unwrap(),
                keys: vec![key],
                record: record.clone(),
            };
            let outcome = steps
                .next()
                .ok_or("interrupted".to_owned())
                .and_then(|_| boards.install(step, folder, certificate));
            reports.extend(outcome.clone().unwrap_or_else(|why| vec![format!("{name}: {why}")]));
            outcome.is_ok()
        });
        for board in plan.disabled.iter().filter(|_| remaining.is_empty()) {
            boards.hosts[number(&board.name)].is_stopped = true;
        }
        reports
    }
}

/// The keys that the `serving` members refuse, and those in use that `command` revokes.
fn keys_to_refuse(command: &Command, serving: &[usize], boards: &Boards) -> Vec<Fingerprint> {
    let is_gone = |name: &str| {
        let host = &boards.hosts[number(name)];
        host.is_off || host.installed.is_none()
    };
    let revoked_name = match command {
        Command::Revoke { name, .. } => name.as_str(),
        Command::Replace { dead, .. } if is_gone(dead) => dead,
        Command::Remove(names) => &names[0],
        _ => "",
    };
    let mut keys = Vec::new();
    for Folder { board, record, keys: own, .. } in
        serving.iter().map(|&at| boards.running(at).unwrap())
    {
        if board.name == revoked_name {
            keys.extend(own.iter().cloned());
            continue;
        }
        keys.extend(record.revoked.0.keys().cloned());
        keys.extend(
            [revoked_name.to_owned(), folder_name(revoked_name)]
                .iter()
                .flat_map(|name| record.issued.owned_by(name).0.into_keys()),
        );
    }
    keys
}
