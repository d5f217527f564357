//! Reduces the status to what anyone may see who can reach a listener: figures, members, and the
//! kinds of problems. It names no claim, namespace, path or backup destination.
//!
//! A finding's texts are withheld unless its id is [`Visibility::Public`]. A field of the backups
//! is withheld unless this module lists it, so a new field starts out private.

use super::MemberStatus;
use crate::finding::{Finding, Visibility};
use crate::metrics::{BackupStatus, LogStatus};
use crate::status::VolumeReport;

/// Stands for a text that may name a path.
const WITHHELD: &str = "see `sudo bramble status`";

impl MemberStatus {
    /// Removes all names. The verdict, and each finding's id and severity, stay as they are.
    pub(super) fn make_public(&mut self) {
        self.public_findings = Some(self.findings().into_iter().map(public_finding).collect());
        let health = &mut self.health;
        health.backups = health.backups.as_ref().map(public_backups);
        if let Some(k3s) = &mut health.figures.k3s {
            k3s.volumes = k3s.volumes.take().map(VolumeReport::without_names);
        }
        let integrity = &mut health.integrity;
        let texts = (health.figures.errors.iter_mut())
            .chain(&mut integrity.errors)
            .chain(&mut integrity.warning)
            .chain(&mut integrity.last_repair)
            .chain(&mut self.expiry_warnings);
        for text in texts {
            *text = WITHHELD.to_owned();
        }
    }
}

fn public_finding(finding: Finding) -> Finding {
    if finding.id.visibility() == Visibility::Public {
        return finding;
    }
    let message = format!("{}: this command shows the details on the board.", finding.title());
    Finding { message, command: Some("sudo bramble status".to_owned()), ..finding }
}

fn public_backups(all: &BackupStatus) -> BackupStatus {
    let withhold = |_: &String| WITHHELD.to_owned();
    let public_log = |log: &LogStatus| LogStatus {
        interval: log.interval,
        lag: log.lag,
        error: log.error.as_ref().map(withhold),
        ..LogStatus::default()
    };
    BackupStatus {
        interval: all.interval,
        revision: all.revision,
        age: all.age,
        failures: all.failures,
        error: all.error.as_ref().map(withhold),
        shares_device: all.shares_device,
        is_on_system_device: all.is_on_system_device,
        is_unconfirmed: all.is_unconfirmed,
        volatile: all.volatile.as_ref().map(withhold),
        warnings: all.warnings.iter().map(withhold).collect(),
        is_age_unknown: all.is_age_unknown,
        is_store_empty: all.is_store_empty,
        log: all.log.as_ref().map(public_log),
        deferred: all.deferred,
        saved_revision: all.saved_revision,
        unsaved_revisions: all.unsaved_revisions,
        unsaved_for: all.unsaved_for,
        ..BackupStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::sample;
    use super::super::{html, json, text};
    use super::*;
    use crate::finding::FindingId;
    use crate::server::K3sReport;
    use crate::status::{Status, UnsavedReason, UnsavedVolume};

    const NAME: &str = "/s3cret";

    /// A status that has [`NAME`] wherever it can have a name.
    fn with_names() -> MemberStatus {
        let name = || NAME.to_owned();
        let finding = |id| Finding::new(id, NAME).run(name());
        let volume = |reason| UnsavedVolume { name: name(), reason, place: Some(name()) };
        let mut status = sample();
        status.expiry_warnings = vec![name()];
        let health = &mut status.health;
        health.scrub_error = Some(name());
        health.integrity.incidents = 1;
        health.integrity.errors = vec![name()];
        health.integrity.warning = Some(name());
        health.integrity.last_repair = Some(name());
        health.figures.errors = vec![name()];
        health.figures.disk.get_or_insert_default().dir = NAME.into();
        health.figures.unfinished = vec![
            finding(FindingId::UndoUnfinished),
            finding(FindingId::Unknown("of-a-later-release".into())),
        ];
        let unsaved = [UnsavedReason::OtherPath, UnsavedReason::OtherPath, UnsavedReason::TimerOff];
        let unsaved = unsaved.map(volume).into();
        health.figures.k3s = Some(K3sReport {
            findings: vec![finding(FindingId::BackupIncomplete)],
            volumes: Some(VolumeReport { saved: 1, unsaved, ..VolumeReport::default() }),
            ..K3sReport::default()
        });
        let backups = health.backups.as_mut().unwrap();
        backups.destination = name();
        backups.error = Some(name());
        backups.volatile = Some(name());
        backups.readable = Some(name());
        backups.warnings = vec![name()];
        backups.log = Some(LogStatus { error: Some(name()), ..LogStatus::default() });
        status
    }

    #[test]
    fn no_format_has_a_name() {
        let mut only_destination = sample();
        only_destination.health.members.truncate(1);
        only_destination.health.backups.as_mut().unwrap().destination = NAME.to_owned();
        for all in [with_names(), only_destination] {
            let mut public = all.clone();
            public.make_public();
            for write in [text::write, html::write, json::write] {
                assert!(write(&all).contains(NAME));
                assert!(!write(&public).contains(NAME), "{}", write(&public));
            }
        }
    }

    #[test]
    fn commands_read_the_whole_and_the_public_page() {
        let mut public = with_names();
        public.make_public();
        for status in [with_names(), public] {
            let page = json::write(&status);
            let read = Status::parse(page.as_bytes()).unwrap();
            assert_eq!(crate::json::to_string(&read), page.trim_end());
            assert_eq!(read.findings, Some(status.findings()));
        }
    }

    #[test]
    fn problems_and_counts_stay() {
        let kinds = |status: &MemberStatus| {
            Vec::from_iter(status.findings().into_iter().map(|found| (found.id, found.severity)))
        };
        let mut public = with_names();
        public.make_public();
        assert_eq!(kinds(&public), kinds(&with_names()));
        let page = text::write(&public);
        for part in [
            "1 of 4 saved; not 1 volume (the timer is off); not 2 volumes (in another directory)",
            "Backups fail: this command shows the details on the board.\n          run: sudo bramble status",
            "A cluster of two voters stops when either fails",
        ] {
            assert!(page.contains(part), "{part} is not in {page}");
        }
    }
}
