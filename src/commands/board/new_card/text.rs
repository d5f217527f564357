//! Words a card's steps, notices and obstacles. This module changes nothing.

use std::path::Path;

use std::collections::BTreeSet;

use bramble_core::host::MountOption;

use super::Card;
use super::backups::BackupPlace;
use super::differences::FileAction;
use super::facts::Arrival;
use super::plan::{CardStep, Notice, Obstacle};
use crate::board::follow::RESTART_NOTICE;
use crate::board::machine::paths::OTHER_FILES;
use crate::board::model::k3s::K3sRecord;
use crate::board::model::k3s::files::{DEFAULT_SERVER_DIR, KEPT_EXTENSION};
use crate::board::model::k3s::installation::TOKEN;
use crate::board::model::service::encryption::{Encryption, KeyPolicy};
use crate::board::model::service::remount;
use crate::board::model::volumes::PASSWORD;
use crate::board::model::volumes::timer::FREEZE_NOTICE;
use crate::terminal::{CommandError, Plan, failure};

impl Card {
    /// Adds the card's steps and notices to a command's `plan`.
    pub fn describe(&self, plan: &mut Plan) {
        self.describe_files(plan);
        for (_, step) in &self.plan.steps {
            plan.lines.extend(self.announce(step));
        }
        for notice in &self.plan.notices {
            self.describe_notice(*notice, plan);
        }
    }

    /// Why the backups do not resume, as a clause. `None` if they do, or had no place to resume in.
    pub fn why_backups_stay(&self) -> Option<String> {
        let backups = &self.facts.backups;
        match (&backups.earlier.place, self.plan.encryption.recipients()) {
            _ if !self.plan.notices.contains(&Notice::BackupsStay) => None,
            (BackupPlace::Found { .. }, Err(unknown)) => Some(unknown.to_string()),
            (BackupPlace::Found { destination, .. }, Ok(_)) => {
                Some(format!("those in {destination} were encrypted, so they need --recipient"))
            }
            (BackupPlace::Unusable(_, why), _) => Some(why.to_string()),
            (BackupPlace::Unreadable(why), _) => Some(why.clone()),
            (BackupPlace::Unmounted(dir), _) => Some(format!(
                "the other board's go to {}, where this one has no disk",
                dir.display()
            )),
            _ if matches!(self.facts.arrival, Arrival::Restore { .. }) => {
                backups.recorded.as_ref().map(|place| format!("they used to go to {place}"))
            }
            _ => {
                Some(format!("no mounted disk has backups of {}", backups.earlier.members.first()?))
            }
        }
    }

    /// The error with which the command ends.
    pub(super) fn error(&self, obstacle: Obstacle) -> CommandError {
        match obstacle {
            Obstacle::NoToken => failure("k3s's token is missing, or does not fit the store")
                .outcome("Everything else is in place, but k3s will not start")
                .remedy(format!(
                    "Copy the token to {TOKEN}, from another server or another backup, and restart k3s"
                )),
            Obstacle::MissingInputs => failure(self.facts.server.missing_inputs.join("; "))
                .outcome("The member runs, but do not install k3s there yet")
                .remedy("Correct that, and run this command again. To go on without it, add --yes"),
            Obstacle::OtherCluster => {
                failure("k3s's settings or its data-dir have another cluster's token or data")
                    .outcome("The member runs, but has not got this cluster's token")
                    .remedy("Move those away, and run this command again")
            }
        }
    }

    fn describe_files(&self, plan: &mut Plan) {
        let mut returning = Vec::new();
        let mut renamed = Vec::new();
        let mut saved = Vec::new();
        let mut left_out = BTreeSet::new();
        for (_, step) in &self.plan.steps {
            if let CardStep::PutBack(set) = step {
                for (file, action) in &set.files {
                    let path = file.path().display().to_string();
                    renamed.extend((*action == FileAction::Replace).then(|| path.clone()));
                    match action {
                        FileAction::Create | FileAction::Replace => returning.push(path),
                        FileAction::Extract => saved.push(format!("{OTHER_FILES}{path}")),
                    }
                }
                renamed.extend(set.outdated.iter().map(|dir| dir.display().to_string()));
                left_out.extend(set.left_out.iter().cloned());
            }
        }
        if self.plan.steps.iter().any(|(_, step)| matches!(step, CardStep::Configure)) {
            let settings = &self.facts.server.settings;
            if let Some(tuning) = &settings.tuning {
                let flag = if tuning.low_wear { " --low-wear" } else { "" };
                returning.push(format!("the settings of `k3s switch{flag}`"));
                if tuning.long_commit && MountOption::for_this_kernel() == MountOption::LongCommit {
                    plan.say(remount::long_commit_notice());
                }
            }
            returning
                .extend(settings.variables.iter().map(|(name, value)| format!("{name}={value}")));
            left_out.extend(settings.left_out.iter().cloned());
        }
        let lists = [
            ("Putting back".to_owned(), returning),
            (format!("Keeping what is in the way as *.{KEPT_EXTENSION}N"), renamed),
            ("Saving for you to put back".to_owned(), saved),
        ];
        let lists = lists.iter().filter(|(_, list)| !list.is_empty());
        let sentences =
            Vec::from_iter(lists.map(|(words, list)| format!("{words}: {}", list.join(", "))));
        if !sentences.is_empty() {
            plan.say(sentences.join(". "));
        }
        if !left_out.is_empty() {
            let names = Vec::from_iter(left_out.iter().cloned()).join(", ");
            plan.say(format!(
                "Warning: left out, for you to set if this board needs them: {names}"
            ));
        }
        if left_out.contains("data-dir") {
            plan.say(format!(
                "If you set data-dir, first run: sudo cp -a {DEFAULT_SERVER_DIR} DATA_DIR/"
            ));
        }
    }

    fn announce(&self, step: &CardStep) -> Option<String> {
        Some(match (step, &self.facts.arrival) {
            (CardStep::Encrypt(recipients), _) if self.facts.backups.own == Encryption::Off => {
                format!("Backups stay encrypted for {recipients}.")
            }
            (CardStep::Encrypt(recipients), _) => {
                format!(
                    "Backups are encrypted for {recipients} instead, which your --identity opens."
                )
            }
            (CardStep::ResumeBackups(destination, KeyPolicy::SendPlain), Arrival::Join(_)) => {
                format!("Backups carry the keys to {destination} unencrypted, as you have chosen.")
            }
            (CardStep::PutBack(files), _) => {
                let (host, node) = files.node_name.as_ref()?;
                format!(
                    "This host is called {host}, so k3s gets `node-name: {node}`, to which local volumes are bound."
                )
            }
            (CardStep::ResumeBackups(destination, _), Arrival::Restore { .. }) => {
                format!(
                    "Backups will resume to {destination}. If this is only a rehearsal, add --no-resume."
                )
            }
            (CardStep::ResumeBackups(destination, _), Arrival::Adopt | Arrival::Install) => {
                format!("Backups resume to {destination}, which has this board's earlier ones.")
            }
            (CardStep::FillVolumes, _) => {
                "Then restic fills the volumes that are missing or empty.".into()
            }
            (CardStep::RefillVolumes, _) if Path::new(PASSWORD).exists() => {
                "Then restic fills the claimed volumes that are missing or empty.".into()
            }
            (CardStep::ScheduleVolumes, _) => {
                format!("restic saves this board's volumes every night. {FREEZE_NOTICE}")
            }
            (CardStep::RestartK3s, _) => RESTART_NOTICE.into(),
            _ => return None,
        })
    }

    fn describe_notice(&self, notice: Notice, plan: &mut Plan) {
        let server = &self.facts.server;
        let version = |record: &Option<K3sRecord>| record.as_ref()?.k3s_version.clone();
        match notice {
            Notice::Exposure => plan.risks.push(
                "this store has encrypted backups, but this board would send plain ones. To avoid that, first run `sudo bramble \
                 backup` with --recipient"
                    .into(),
            ),
            Notice::BackupsStay => {
                let why = self.why_backups_stay().map(|why| format!(": {why}")).unwrap_or_default();
                plan.say(format!("Backups stay on this card{why}."));
                plan.say("So that they outlive the card, then name a mounted disk or a bucket, as in: sudo bramble backup /mnt/usb");
            }
            Notice::Incomplete => {
                let clauses = server.description.warnings.iter().chain(&server.missing_inputs);
                plan.lines.extend(clauses.map(|clause| format!("Warning: {clause}.")));
            }
            Notice::NoFiles => plan.say(
                "Warning: this backup has left its board unencrypted, so it holds only the store. A new card needs your own copies of \
                 k3s's token, of its version and flags, and of /etc/rancher/k3s, which has any password of the volumes' copies.",
            ),
            Notice::OtherK3s => match (version(&server.description.k3s), version(&server.installed)) {
                (Some(then), Some(now)) if then != now => plan.say(format!(
                    "Warning: this state is from k3s {then}, but {now} is installed. First run `sudo systemctl stop k3s`. The last \
                     lines will say how to install {then}."
                )),
                _ => plan.say("Warning: this state's k3s had other flags than the installed one. The last lines will name them."),
            },
            Notice::NoToken => plan.say(format!(
                "Warning: k3s's token is missing or does not fit this state, so k3s will not start on it. Afterwards, copy the token \
                 of that time to {TOKEN}, from another server or another backup."
            )),
        }
    }
}
