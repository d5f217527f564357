//! One attempt at a scheduled backup: find this store's backups, write and verify a new one if it is needed, and prune.

use std::path::PathBuf;
use std::time::Duration;

use futures_lite::future::block_on;

use super::changes::{Base, Chain, Link, LogSender, Summary, remove_log};
use super::destination::Destination;
use super::directory::{self, Placement, Reserve};
use super::encoder::{Compression, Encoding};
use super::encryption::{Recipient, check_recipients};
use super::export::Export;
use super::ledger::{Ledger, Written};
use super::names::{BackupFile, is_far_behind, next_sequence};
use super::stream::{SnapshotStream, trusted_view};
use super::transfer::{Transfer, digest_text};
use super::watchdog::Watchdog;
use super::{includes, retention};
use crate::config::{Backups, Config};
use crate::error::Fault;
use crate::host;
use crate::metrics::BACKUPS;
use crate::server::{Anchor, Handle, bootstrap_key};

/// The result of a successful attempt.
pub struct Report {
    /// One sentence for the user who asked for the backup.
    pub summary: String,
    /// The store has never had a key, so there is no backup.
    pub is_empty: bool,
}

/// Takes the backups of one member. Its methods block on the destination.
pub struct BackupJob {
    settings: Backups,
    member: String,
    transfer: Transfer,
    recipients: Vec<Recipient>,
    ledger: Ledger,
    carried_files: PathBuf,
    server: Handle,
    link: Link,
    /// The data directory, and any separate WAL directory.
    store_dirs: Vec<PathBuf>,
    /// The member gets its data from a cluster, so it may start far behind its old backups.
    is_joining: bool,
    /// Whether the last attempt on the empty store succeeded, so that the next need not probe the destination.
    is_probed: bool,
    /// Whether the destination has accepted a large test file.
    is_multipart_probed: bool,
    /// Whether the last attempt ran out of space while it was writing.
    has_outgrown_estimate: bool,
    /// The warnings of the last survey.
    warnings: Vec<String>,
}

/// The existing backups and the settings for the next one, read at the start of an attempt.
struct Survey {
    /// The backups with this member's name, oldest first.
    all: Vec<BackupFile>,
    /// Those of them that this store wrote.
    own: Vec<BackupFile>,
    encoding: Encoding,
    reserve: Reserve,
}

impl BackupJob {
    /// Fails if a recipient is invalid. It does not touch the destination.
    pub fn new(config: &Config, settings: &Backups, server: Handle, watchdog: Watchdog, link: Link) -> Result<BackupJob, Fault> {
        let recipients = settings.recipients.iter().map(|text| text.parse()).collect::<Result<Vec<Recipient>, _>>();
        let recipients = recipients.and_then(|recipients| check_recipients(&recipients).map(|()| recipients));
        let mut destination = Destination::of(settings);
        if let Destination::Bucket(bucket) = &mut destination {
            bucket.idle_timeout = watchdog.timeout;
        }
        Ok(BackupJob {
            settings: settings.clone(),
            member: config.name.clone(),
            transfer: Transfer { destination, watchdog },
            recipients: recipients.map_err(|why| Fault::new(format!("invalid --backup-recipient: {why}")))?,
            ledger: Ledger::load(&config.dirs().member),
            carried_files: config.dirs().carried_files(),
            server,
            link,
            store_dirs: config.wal_dir.iter().chain([&config.data_dir]).cloned().collect(),
            is_joining: config.join_existing,
            is_probed: false,
            is_multipart_probed: false,
            has_outgrown_estimate: false,
            warnings: Vec::new(),
        })
    }

    /// The writer of the log that continues these backups.
    pub fn log_sender(&self, config: &Config) -> LogSender {
        let ledger = Ledger::load_for_log(&config.dirs().member);
        LogSender::new(self.transfer.destination.clone(), self.recipients.clone(), self.server.clone(), self.link.clone(), ledger)
    }

    /// Returns the age of this store's newest backup, or `None` if the clock is behind it. The age is [`Duration::MAX`] if the
    /// destination has none with the current recipients and files.
    pub fn resume(&mut self) -> Result<Option<Duration>, Fault> {
        let survey = self.survey()?;
        let Some(newest) = survey.own.last() else { return Ok(Some(Duration::MAX)) };
        let time = self.transfer.destination.local_path(&newest.name).map_or(newest.time, |path| host::modified_time(&path).ok());
        let age = time.and_then(|time| host::system_time().duration_since(time).ok());
        BACKUPS.succeeded(newest.revision, age);
        self.offer_base(&survey, false);
        if self.last_written(&survey).is_some() {
            publish_tokens(&survey.encoding);
        }
        Ok(if self.last_written(&survey).is_some() { age } else { Some(Duration::MAX) })
    }

    /// Takes one backup if it is needed. If it `is_requested`, the destination is written to in any case.
    pub fn back_up(&mut self, is_requested: bool) -> Result<Report, Fault> {
        let report = self.attempt(is_requested)?;
        if is_requested && !self.is_multipart_probed {
            self.transfer.probe_multipart(&self.member)?;
            self.is_multipart_probed = true;
        }
        Ok(report)
    }

    fn attempt(&mut self, is_requested: bool) -> Result<Report, Fault> {
        if self.server.revision() == 1 {
            if !std::mem::take(&mut self.is_probed) || is_requested {
                self.survey()?;
                self.transfer.probe(&self.member)?;
            }
            self.is_probed = true;
            BACKUPS.found_empty_store();
            return Ok(
                self.report(format!("{} is writable; the store has no keys to back up yet", self.transfer.destination), true)
            );
        }
        let mut survey = self.survey()?;
        self.ledger.abort_upload(&self.transfer.destination);
        let is_current = !self.link.needs_full() && self.is_current(&survey)?;
        let outcome = if is_current {
            if is_requested {
                self.transfer.probe(&self.member)?;
            }
            "is intact and up to date"
        } else {
            let store_bytes = self.server.used_bytes();
            self.make_room(&mut survey, store_bytes)?;
            let backup = self.write_backup(&survey, store_bytes)?;
            survey.own.push(backup);
            "is saved and verified"
        };
        let newest = survey.own.last().expect("a backup was found or written");
        BACKUPS.succeeded(newest.revision, Some(Duration::ZERO));
        self.offer_base(&survey, !is_current);
        publish_tokens(&survey.encoding);
        if self.settings.log_interval.is_some() && self.settings.retention == 1 {
            // A piece that arrived after the removal of its chain would stay for ever.
            self.transfer.watchdog.suspended(|| self.link.wait_for_switch(self.transfer.watchdog.timeout));
        }
        for expired in retention::expired(&survey.own, self.settings.retention, self.settings.periods) {
            self.remove(expired)?;
        }
        Ok(self.report(format!("{} {outcome}", self.transfer.destination.locate(&newest.name)), false))
    }

    fn report(&self, outcome: String, is_empty: bool) -> Report {
        Report {
            summary: self.warnings.iter().fold(outcome, |summary, warning| format!("{summary}. Warning: {warning}")),
            is_empty,
        }
    }

    /// Lists the destination, reads the included files, and publishes what the operator should know about them.
    fn survey(&mut self) -> Result<Survey, Fault> {
        let reserve = self.prepare_directory()?;
        let mut all = self.transfer.destination.backups()?;
        all.retain(|backup| backup.is_of(&self.member));
        let revision = self.server.revision();
        let own = self.ledger.claim(&all, if self.link.take_gone_back() { 0 } else { revision });
        let (attachments, mut warnings) = includes::read(&self.carried_files, &self.settings.includes);
        let ahead = all.iter().max_by_key(|backup| backup.revision).filter(|backup| is_far_behind(revision, backup.revision));
        warnings.extend(ahead.filter(|_| !self.is_joining || revision > 1).map(|backup| {
            format!(
                "the store is far behind its backup {}, which is kept. If the store has lost its data, run `bramble restore`; \
                 otherwise move that history's backups away",
                self.transfer.destination.locate(&backup.name)
            )
        }));
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            log::warn!(warning:% = warning, revision; "the backups need attention");
        }
        BACKUPS.set_warnings(warnings.clone());
        self.warnings = warnings;
        let is_single_member = self.server.members().len() == 1;
        let encoding =
            Encoding { compression: Compression::Gzip, recipients: self.recipients.clone(), attachments, is_single_member };
        Ok(Survey { all, own, encoding, reserve })
    }

    /// Cleans a destination directory up, and compares its place with the store's.
    fn prepare_directory(&self) -> Result<Reserve, Fault> {
        let Destination::Directory(dir) = &self.transfer.destination else { return Ok(Reserve::default()) };
        directory::remove_partial_files(dir, &self.member)?;
        let Some(placement) = Placement::of(dir) else { return Ok(Reserve::default()) };
        let store: Vec<Placement> = self.store_dirs.iter().filter_map(|dir| Placement::of(dir)).collect();
        BACKUPS.set_shares_device(store.iter().any(|store| store.shares_device(&placement)));
        BACKUPS.set_is_on_system_device(Placement::of("/".as_ref()).is_some_and(|system| system.shares_device(&placement)));
        let is_shared = store.iter().any(|store| store.shares_file_system(&placement));
        Ok(if is_shared { Reserve::new(dir, self.settings.is_default_dir) } else { Reserve::default() })
    }

    /// The record of the newest backup, if that has the current recipients and files.
    fn last_written(&self, survey: &Survey) -> Option<&Written> {
        let newest = survey.own.last()?;
        self.ledger.last.as_ref().filter(|last| last.name == newest.name && last.encoding == fingerprint(&survey.encoding))
    }

    /// Whether the newest backup is intact and equals the state. Leases and compactions change the state but not the revision.
    fn is_current(&self, survey: &Survey) -> Result<bool, Fault> {
        let has_revision = survey.own.last().is_some_and(|newest| newest.revision == self.server.revision());
        let Some(last) = self.last_written(survey).filter(|_| has_revision) else { return Ok(false) };
        let view = self.transfer.watchdog.suspended(|| trusted_view(&self.server))?;
        let anchor = self.server.begin_anchor(&view);
        let snapshot = self.transfer.watchdog.suspended(|| Export::new(view, &mut || Ok(()))?.write(&mut |_| Ok(())));
        let snapshot = snapshot.map_err(|fault| self.server.on_read_fault(fault))?;
        if digest_text(&snapshot) != last.snapshot {
            return Ok(false);
        }
        let verified = self.transfer.check(&last.name, &last.file);
        let path = self.transfer.destination.locate(&last.name);
        match &verified {
            Ok(()) => log::info!(path:%; "no backup is needed: the newest one is intact and up to date"),
            Err(fault) => log::warn!(error:% = fault; "the newest backup is unusable"),
        }
        Ok(verified.inspect(|()| self.set_anchor(anchor)).is_ok())
    }

    /// Records that the last backup, which is verified, is the state at `anchor`.
    fn set_anchor(&self, mut anchor: Option<Anchor>) {
        if let Some((anchor, last)) = anchor.as_mut().zip(self.ledger.last.as_ref()) {
            anchor.name.clone_from(&last.name);
            anchor.digest.clone_from(&last.snapshot);
        }
        if let Err(fault) = self.server.set_anchor(anchor.as_ref()) {
            log::warn!(error:% = fault; "cannot record the backup's position in the WAL; it cannot repair this member");
        }
    }

    /// Lets the log continue the newest backup, if that has the current recipients and files.
    fn offer_base(&self, survey: &Survey, is_fresh: bool) {
        if let (Some(file), Some(Written { snapshot, mark: Some(mark), .. })) = (survey.own.last(), self.last_written(survey)) {
            let reserve = survey.reserve.clone();
            self.link.set_base(Base { file: file.clone(), digest: snapshot.clone(), mark: *mark, reserve, is_fresh });
        }
    }

    fn remove(&mut self, backup: &BackupFile) -> Result<(), Fault> {
        remove_log(&self.transfer.destination, backup, &|| self.transfer.watchdog.note_progress())?;
        self.transfer.destination.remove(&backup.name)?;
        self.ledger.forget(&backup.name);
        self.transfer.watchdog.note_progress();
        Ok(())
    }

    /// Deletes the oldest backups if the next one fits only then. The newest stays, and must first prove intact.
    ///
    /// Fails if the next one would not fit, because the attempt would only wear the card.
    fn make_room(&mut self, survey: &mut Survey, store_bytes: u64) -> Result<(), Fault> {
        let Some((newest, older)) = survey.own.split_last() else { return survey.reserve.check(0) };
        let record = self.ledger.last.as_ref().filter(|last| last.name == newest.name);
        let expected = expected_bytes(newest.bytes, record.and_then(|record| record.store_bytes), store_bytes);
        // An estimate that was too low would otherwise be repeated for ever.
        let wanted = if std::mem::take(&mut self.has_outgrown_estimate) { store_bytes } else { expected };
        let log_bytes = |backup| Chain::list(&self.transfer.destination, backup).map_or(0, |chain| chain.log_bytes());
        if survey.reserve.shortfall(wanted) > 0
            && survey.reserve.shortfall(expected) < older.iter().map(|backup| backup.bytes + log_bytes(backup)).sum::<u64>()
            && record.is_some_and(|record| self.transfer.check(&record.name, &record.file).is_ok())
        {
            while survey.own.len() > 1 && survey.reserve.shortfall(wanted) > 0 {
                let oldest = survey.own.remove(0);
                log::warn!(path:% = self.transfer.destination.locate(&oldest.name); "deleting an old backup to make room for a new one");
                self.remove(&oldest)?;
            }
        }
        survey.reserve.check(expected)
    }

    /// Writes, verifies and commits a backup.
    fn write_backup(&mut self, survey: &Survey, store_bytes: u64) -> Result<BackupFile, Fault> {
        let previous = survey.own.last();
        let mut view = self.transfer.watchdog.suspended(|| trusted_view(&self.server))?;
        let revision = view.keyspace.revision();
        let anchor = self.server.begin_anchor(&view);
        let sequence = next_sequence(previous, &survey.all);
        let backup = BackupFile::new(&self.member, sequence, host::system_time(), revision, !self.recipients.is_empty());
        let summary = self.settings.log_interval.map(|_| Summary::of(&mut view, revision)).transpose();
        let summary = summary.map_err(|fault| self.server.on_read_fault(fault))?;
        let mut stream = SnapshotStream::with_stall_timeout(view, self.transfer.destination.stall_timeout())?;
        let mut next_chunk = || {
            survey.reserve.check(0).inspect_err(|_| self.has_outgrown_estimate = true)?;
            let chunk = self.transfer.watchdog.suspended(|| block_on(stream.next()));
            Ok(chunk.map_err(|fault| self.server.on_read_fault(fault))?.map(|chunk| chunk.bytes))
        };
        let mut record_upload = |id: &str| self.ledger.begin_upload(&backup.name, id);
        let encoded = self.transfer.encode(&backup.name, &survey.encoding, &mut next_chunk, &mut record_upload)?;
        let written = Written {
            name: backup.name.clone(),
            file: encoded.file_digest.clone(),
            snapshot: encoded.snapshot_digest.clone(),
            encoding: fingerprint(&survey.encoding),
            store_bytes: Some(store_bytes),
            mark: summary.map(|summary| summary.mark(&encoded.snapshot_digest)),
        };
        self.ledger.add(written, &survey.own);
        self.ledger.save();
        self.transfer.commit(&backup.name, encoded)?;
        self.set_anchor(anchor);
        self.ledger.end_upload(&backup.name);
        log::info!(path:% = self.transfer.destination.locate(&backup.name), revision; "saved a backup");
        if previous.is_none() && !survey.all.is_empty() {
            log::info!(count = survey.all.len(); "the backups of this member's earlier histories are kept until you remove them");
        }
        Ok(backup)
    }
}

/// Tells the health checks which of k3s's tokens the newest backup carries.
fn publish_tokens(encoding: &Encoding) {
    let tokens = encoding.attachments.iter().filter(|file| file.path().to_string_lossy().ends_with("token"));
    BACKUPS.set_bootstrap_keys(tokens.map(|file| bootstrap_key(file.contents())).collect());
}

/// The size of a backup of `store_bytes`, if it compresses as well as the last one did.
fn expected_bytes(last_backup_bytes: u64, last_store_bytes: Option<u64>, store_bytes: u64) -> u64 {
    let scaled = last_store_bytes.map(|then| (last_backup_bytes as f64 / then as f64 * store_bytes as f64) as u64);
    scaled.unwrap_or(last_backup_bytes).min(store_bytes)
}

/// A digest of the recipients, the attached files and the mark of a single member. A change to them calls for a new backup.
fn fingerprint(encoding: &Encoding) -> String {
    let recipients: Vec<String> = encoding.recipients.iter().map(Recipient::to_string).collect();
    let mut bytes = [recipients.join(",").into_bytes(), encoding.attachments.encode()].join(&0);
    bytes.extend(encoding.is_single_member.then_some(1));
    digest_text(ring::digest::digest(&ring::digest::SHA256, &bytes).as_ref())
}
