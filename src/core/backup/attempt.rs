//! One attempt at a scheduled backup: find this store's backups, write and verify a new one if it
//! is needed, and prune.
//!
//! - A backup is gzipped, written (with mode 0600 in a directory), read back and verified. Only
//!   then is an old one removed. An upload that differs is deleted. One that cannot be downloaded
//!   is kept, and the attempt fails.
//! - Nothing is written if the newest backup is intact and equals the current state. A store that
//!   has never had a key writes no backup; it only checks the destination with a small test file. A
//!   member with a `CORRUPT` alarm reports a failure instead of replacing a good backup.
//!
//! # Free space
//!
//! On the store's own file system, full backups and the log leave 64 MiB free. In the default
//! directory they leave a tenth of the file system free, between 64 MiB and 4 GiB, because the
//! kubelet evicts pods from a full disk. Each backup writes its compressed size, which
//! `snapshot list` shows, to the card once.
//!
//! The chains that stay only because they are of the last day take no more space than remains free
//! beyond that reserve, and the oldest of them go first. They thus never fill a disk that images
//! and volumes need too.
//!
//! The next backup's size is estimated from the present store. With a log, four times as much and
//! 2 MiB are added. If a directory lacks that space, the backup is measured by compressing it
//! without writing. If it still lacks the space, this store's older chains are deleted: the early
//! ones, then the other middle ones, and the oldest only for the backup itself. That happens only
//! if the backup then fits. The newest chain that passes verification is never deleted to make
//! space, nor is another history.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;

use super::attachments::Attachments;
use super::changes::{Base, Chain, Link, LogSender, Summary, log_headroom, log_name, remove_log};
use super::destination::Destination;
use super::encoder::{Encoding, encoded_bytes};
use super::encryption::{Recipient, check_recipients};
use super::export::Export;
use super::gzip::verify_gzip;
use super::ledger::{Ledger, Written};
use super::lineage::Fingerprint;
use super::names::BackupFile;
use super::plain_keys::are_worth_a_backup;
use super::retention;
use super::stream::{SnapshotStream, trusted_view};
use super::succession::NextState;
use super::survey::{Survey, Surveyor};
use super::transfer::{Transfer, digest_text};
use super::watchdog::Watchdog;
use crate::config::{Backups, Config};
use crate::error::Fault;
use crate::host::{self, OsRandom, Random as _};
use crate::metrics::{BACKUPS, PlainKeys};
use crate::mvcc::StoreSnapshot;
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
    surveyor: Surveyor,
    ledger: Ledger,
    server: Handle,
    link: Link,
    /// The start of the last backup that was not early, or of this process.
    scheduled_at: Instant,
    /// Whether the last attempt on the empty store succeeded, so that the next need not probe the
    /// destination.
    is_probed: bool,
    /// Whether the destination has accepted a large test file.
    is_multipart_probed: bool,
    /// Whether the last attempt ran out of space while it was writing.
    has_outgrown_estimate: bool,
}

impl BackupJob {
    /// Fails if a recipient is invalid. It does not touch the destination.
    pub fn new(
        config: &Config,
        settings: &Backups,
        server: Handle,
        watchdog: Watchdog,
        link: Link,
    ) -> Result<BackupJob, Fault> {
        let recipients = settings
            .recipients
            .iter()
            .map(|text| text.parse())
            .collect::<Result<Vec<Recipient>, _>>();
        let recipients =
            recipients.and_then(|recipients| check_recipients(&recipients).map(|()| recipients));
        let recipients =
            recipients.map_err(|why| Fault::new(format!("invalid --backup-recipient: {why}")))?;
        let mut destination = Destination::of(settings);
        if let Destination::Bucket(bucket) = &mut destination {
            bucket.idle_timeout = watchdog.timeout;
        }
        Ok(BackupJob {
            settings: settings.clone(),
            member: config.name.clone(),
            transfer: Transfer { destination, watchdog },
            surveyor: Surveyor::new(config, settings, recipients, server.clone()),
            ledger: Ledger::load(&config.dirs().member),
            server,
            link,
            scheduled_at: Instant::now(),
            is_probed: false,
            is_multipart_probed: false,
            has_outgrown_estimate: false,
        })
    }

    /// The writer of the log that continues these backups.
    pub fn log_sender(&self, config: &Config) -> LogSender {
        let ledger = Ledger::load_for_log(&config.dirs().member);
        LogSender::new(
            self.transfer.destination.clone(),
            self.settings.is_default_dir,
            self.surveyor.recipients.clone(),
            self.server.clone(),
            self.link.clone(),
            ledger,
        )
    }

    /// Returns the age of this store's newest backup, or `None` if the clock is behind it. The age
    /// is [`Duration::MAX`] if the destination has none with the current recipients and files.
    pub fn resume(&mut self) -> Result<Option<Duration>, Fault> {
        let survey = self.survey()?;
        let Some(newest) = survey.newest() else { return Ok(Some(Duration::MAX)) };
        let time = self
            .transfer
            .destination
            .local_path(&newest.name)
            .map_or(newest.time, |path| host::modified_time(&path).ok());
        let age = time.and_then(|time| host::system_time().duration_since(time).ok());
        BACKUPS.succeeded(newest.revision, age);
        self.offer_base(&survey, None);
        if self.last_written(&survey).is_some() {
            publish_credentials(&survey.encoding);
        }
        Ok(if self.last_written(&survey).is_some() { age } else { Some(Duration::MAX) })
    }

    /// Takes one backup if it is needed. If it `is_requested`, the destination is written to in any
    /// case.
    pub fn back_up(&mut self, is_requested: bool) -> Result<Report, Fault> {
        let report = self.attempt(is_requested)?;
        if is_requested && !self.is_multipart_probed {
            self.transfer.probe_multipart(&self.member)?;
            self.is_multipart_probed = true;
        }
        Ok(report)
    }

    /// Reads the newest full backup and each committed piece of its log again, and fails unless
    /// they are what was written. A listing would not show that the last pieces have vanished.
    ///
    /// The member cannot decrypt, and keeps the pieces' digests only in memory, so a piece from
    /// before its start fails too.
    pub fn scrub(&self) -> Result<(), Fault> {
        let Some(full) = self.ledger.last_file() else { return Ok(()) };
        self.transfer.check(&full.name, self.ledger.file_digest(&full).unwrap_or_default())?;
        let count = match self.link.committed() {
            Some(count) => count,
            // This process has not continued the log, which is off or cannot be continued.
            None => Chain::list(&self.transfer.destination, &full)?.last_number(),
        };
        for number in 1..=count {
            let unknown = || Fault::new("its log was begun before the member's start");
            let piece = self.link.sent(number).ok_or_else(unknown)?;
            self.transfer.check(&format!("{}/{}", log_name(&full), piece.name), &piece.digest)?;
        }
        Ok(())
    }

    fn attempt(&mut self, is_requested: bool) -> Result<Report, Fault> {
        let has_files = || {
            Attachments::load(&self.surveyor.carried_files)
                .is_ok_and(|files| are_worth_a_backup(&files))
        };
        if self.server.revision() == 1 && !has_files() {
            if !std::mem::take(&mut self.is_probed) || is_requested {
                self.survey()?;
                self.transfer.probe(&self.member)?;
            }
            self.is_probed = true;
            BACKUPS.found_empty_store();
            return Ok(self.report(
                format!(
                    "{} is writable; the store has no keys to back up yet",
                    self.transfer.destination
                ),
                true,
            ));
        }
        let mut survey = self.survey()?;
        self.ledger.abort_upload(&self.transfer.destination);
        let is_current = !self.link.needs_full() && self.is_current(&survey)?;
        let mut summary = None;
        let outcome = if is_current {
            if is_requested {
                self.transfer.probe(&self.member)?;
            }
            "is intact and up to date"
        } else {
            if self.settings.log_interval.is_some() && !self.link.needs_full() {
                // The status reports the log's failure, and this backup has its changes.
                _ = self.transfer.watchdog.suspended(|| self.link.catch_up());
            }
            let store_bytes = self.server.used_bytes();
            self.make_room(&mut survey, store_bytes)?;
            let written = self.write_backup(&survey, store_bytes);
            self.has_outgrown_estimate |= written.as_ref().is_err_and(Fault::is_no_space);
            let (chain, state) = written?;
            survey.chains.own.push(chain);
            summary = state;
            let destination = &self.transfer.destination;
            if !destination.is_remote() {
                self.surveyor.check_destination(destination, &destination.backups()?);
            }
            "is saved and verified"
        };
        let newest = survey.newest().expect("a backup was found or written");
        BACKUPS.succeeded(newest.revision, Some(Duration::ZERO));
        self.offer_base(&survey, summary);
        publish_credentials(&survey.encoding);
        if self.settings.log_interval.is_some() && self.settings.retention == 1 {
            // A piece that arrived after the removal of its chain would stay for ever.
            self.transfer
                .watchdog
                .suspended(|| self.link.wait_for_switch(self.transfer.watchdog.timeout));
        }
        self.prune(&survey)?;
        Ok(self
            .report(format!("{} {outcome}", self.transfer.destination.locate(&newest.name)), false))
    }

    fn report(&self, outcome: String, is_empty: bool) -> Report {
        let keys = match self.surveyor.plain_keys {
            Some(PlainKeys::Sent) => Some("it has Kubernetes's keys, unencrypted"),
            Some(PlainKeys::Withheld) => {
                Some("it lacks Kubernetes's keys, which leave the board only encrypted")
            }
            Some(PlainKeys::Absent) | None => None,
        };
        let is_unconfirmed = BACKUPS.status().is_some_and(|status| status.is_unconfirmed);
        let outcome =
            outcome + if is_unconfirmed { ", as far as its FUSE mount tells" } else { "" };
        let warnings = self
            .surveyor
            .defects
            .iter()
            .map(ToString::to_string)
            .chain(keys.map(str::to_owned))
            .chain(self.surveyor.warnings.iter().cloned());
        Report {
            summary: warnings
                .fold(outcome, |summary, warning| format!("{summary}. Warning: {warning}")),
            is_empty,
        }
    }

    fn survey(&mut self) -> Result<Survey, Fault> {
        self.surveyor.survey(&self.transfer, &mut self.ledger, &self.link)
    }

    /// The record of the newest backup, if that has its full size and the current recipients and
    /// files.
    fn last_written(&self, survey: &Survey) -> Option<&Written> {
        let newest = survey.newest()?;
        self.ledger.last.as_ref().filter(|last| {
            last.name == newest.name
                && last.bytes.is_none_or(|bytes| bytes == newest.bytes)
                && last.encoding == fingerprint(&survey.encoding)
        })
    }

    /// Whether the newest backup is intact and equals the state. Leases and compactions change the
    /// state but not the revision.
    fn is_current(&self, survey: &Survey) -> Result<bool, Fault> {
        let has_revision =
            survey.newest().is_some_and(|newest| newest.revision == self.server.revision());
        let Some(last) = self.last_written(survey).filter(|_| has_revision) else {
            return Ok(false);
        };
        let view = self.transfer.watchdog.suspended(|| trusted_view(&self.server))?;
        let anchor = self.server.begin_anchor(&view);
        let snapshot = self
            .transfer
            .watchdog
            .suspended(|| Export::new(view, &mut || Ok(()))?.write(&mut |_| Ok(())));
        let snapshot = snapshot.map_err(|fault| self.server.on_read_fault(fault))?;
        if digest_text(&snapshot) != last.snapshot {
            return Ok(false);
        }
        let verified = self.transfer.check(&last.name, &last.file);
        let path = self.transfer.destination.locate(&last.name);
        match &verified {
            Ok(()) => {
                log::info!(path:%; "no backup is needed: the newest one is intact and up to date")
            }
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
    /// `summary` is its state, if it has just been written.
    fn offer_base(&self, survey: &Survey, summary: Option<Summary>) {
        if let (Some(file), Some(Written { snapshot, mark: Some(mark), .. })) =
            (survey.newest(), self.last_written(survey))
        {
            let reserve = survey.reserve.clone();
            self.link.set_base(Base {
                file: file.clone(),
                digest: snapshot.clone(),
                mark: *mark,
                reserve,
                summary: summary.map(Arc::new),
            });
        }
    }

    /// Removes the expired chains, except the recent ones for which there is space.
    fn prune(&mut self, survey: &Survey) -> Result<(), Fault> {
        let Backups { retention: count, periods, log_interval, .. } = self.settings;
        let chains = &survey.chains.own;
        let recent = match log_interval {
            Some(_) => retention::recent(chains, count),
            None => Vec::new(),
        };
        let (spared, old): (Vec<_>, Vec<_>) = retention::expired(chains, count, periods)
            .into_iter()
            .partition(|backup| recent.contains(backup));
        for backup in old {
            self.remove(backup)?;
        }
        // A bucket does not report its free space.
        if self.transfer.destination.is_remote() {
            return Ok(());
        }
        let sizes = Vec::from_iter(spared.iter().map(|backup| self.chain_bytes(backup)));
        let mut spared_bytes: u64 = sizes.iter().sum();
        for (backup, bytes) in spared.into_iter().zip(sizes) {
            if survey.reserve.shortfall(spared_bytes) == 0 {
                break;
            }
            log::warn!(path:% = self.transfer.destination.locate(&backup.name); "deleting a backup of the last day, because its disk is short of space");
            self.remove(backup)?;
            spared_bytes -= bytes;
        }
        Ok(())
    }

    /// The stored size of `backup` and its log.
    fn chain_bytes(&self, backup: &BackupFile) -> u64 {
        let chain = Chain::list(&self.transfer.destination, backup);
        self.transfer.watchdog.note_progress();
        backup.bytes + chain.map_or(0, |chain| chain.log_bytes())
    }

    fn remove(&mut self, backup: &BackupFile) -> Result<(), Fault> {
        remove_log(&self.transfer.destination, backup, &|| self.transfer.watchdog.note_progress())?;
        self.transfer.destination.remove(&backup.name)?;
        self.ledger.forget(&backup.name);
        self.transfer.watchdog.note_progress();
        Ok(())
    }

    /// Deletes older backups if the next one fits only then. The newest intact one stays, with any
    /// after it.
    ///
    /// Fails if the next one would not fit, because the attempt would only wear the card.
    fn make_room(&mut self, survey: &mut Survey, store_bytes: u64) -> Result<(), Fault> {
        let Some(newest) = survey.newest() else { return survey.reserve.check(0) };
        let record = self.ledger.last.as_ref().filter(|last| last.name == newest.name);
        let estimate =
            expected_bytes(newest.bytes, record.and_then(|record| record.store_bytes), store_bytes);
        let has_log = self.settings.log_interval.is_some();
        let with_headroom =
            |bytes: u64| if has_log { bytes + 2 * log_headroom(bytes) } else { bytes };
        let was_too_low = std::mem::take(&mut self.has_outgrown_estimate);
        if !was_too_low && survey.reserve.shortfall(with_headroom(estimate)) == 0 {
            return Ok(());
        }
        // The estimate can be several times too high after a burst, so nothing is deleted or
        // refused on its account.
        let expected = self.measure(&survey.encoding)?;
        // A file system's own overhead could otherwise fail every attempt.
        let needed = if was_too_low { store_bytes.max(expected) } else { expected };
        let wanted = with_headroom(expected) + (needed - expected);
        if survey.reserve.shortfall(wanted) == 0 {
            return Ok(());
        }
        let good =
            survey.chains.own.iter().rposition(|chain| self.is_intact(&chain.full)).unwrap_or(0);
        let older: Vec<BackupFile> =
            retention::by_expendability(&survey.chains.own[..=good]).into_iter().cloned().collect();
        if survey.reserve.shortfall(expected)
            < older.iter().map(|backup| self.chain_bytes(backup)).sum::<u64>()
        {
            for old in &older {
                // The oldest keeps the span, which is worth more than the log's headroom.
                if survey.reserve.shortfall(if Some(old) == older.last() { needed } else { wanted })
                    == 0
                {
                    break;
                }
                log::warn!(path:% = self.transfer.destination.locate(&old.name); "deleting an old backup to make room for a new one");
                self.remove(old)?;
                survey.chains.own.retain(|chain| chain.full != *old);
            }
        }
        survey.reserve.check(expected)
    }

    /// The size of a backup of the present state. This writes nothing.
    fn measure(&self, encoding: &Encoding) -> Result<u64, Fault> {
        self.transfer.watchdog.suspended(|| {
            let mut stream = SnapshotStream::with_stall_timeout(
                trusted_view(&self.server)?,
                self.transfer.destination.stall_timeout(),
            )?;
            let mut next_chunk = || {
                Ok(block_on(stream.next())
                    .map_err(|fault| self.server.on_read_fault(fault))?
                    .map(|chunk| chunk.bytes))
            };
            encoded_bytes(encoding, &mut next_chunk)
        })
    }

    /// An encrypted backup can be checked only against a recorded digest.
    fn is_intact(&self, backup: &BackupFile) -> bool {
        let Transfer { destination, watchdog } = &self.transfer;
        match self.ledger.file_digest(backup) {
            Some(digest) => self.transfer.check(&backup.name, digest).is_ok(),
            None => destination
                .open(&backup.name)
                .is_ok_and(|file| verify_gzip(file, &|_| watchdog.note_progress()).is_ok()),
        }
    }

    /// The names of the other members.
    fn peers(&self) -> Vec<String> {
        let others =
            self.server.members().into_iter().filter(|member| member.id != self.server.member_id());
        others.map(|member| member.name).collect()
    }

    /// Writes, verifies and commits a backup. Also returns its state, if a log will continue it.
    fn write_backup(
        &mut self,
        survey: &Survey,
        store_bytes: u64,
    ) -> Result<(Chain, Option<Summary>), Fault> {
        let started = Instant::now();
        let mut view = self.transfer.watchdog.suspended(|| trusted_view(&self.server))?;
        let revision = view.keyspace.revision();
        let anchor = self.server.begin_anchor(&view);
        let state = NextState {
            revision,
            is_empty: is_empty(&mut view.keyspace)
                .map_err(|fault| self.server.on_read_fault(fault))?,
            peers: self.peers(),
            kubernetes: self.server.kubernetes_uid()?.map(Fingerprint::of),
            now: host::system_time(),
            interval: self.settings.interval,
            waited: started - self.scheduled_at,
            random: OsRandom::new().next_u64(),
        };
        let (sequence, mut lineage) = survey.chains.next(&self.ledger, &state);
        lineage.ephemeral_since = ephemeral_since(view.keyspace.compacted());
        let mut backup = BackupFile::new(
            &self.member,
            sequence,
            state.now,
            revision,
            !survey.encoding.recipients.is_empty(),
        );
        let encoding = Encoding { lineage: Some(lineage.clone()), ..survey.encoding.clone() };
        let summary =
            self.settings.log_interval.map(|_| Summary::of(&mut view, revision)).transpose();
        let summary = summary.map_err(|fault| self.server.on_read_fault(fault))?;
        let mut stream =
            SnapshotStream::with_stall_timeout(view, self.transfer.destination.stall_timeout())?;
        let mut next_chunk = || {
            survey.reserve.check(0).inspect_err(|_| self.has_outgrown_estimate = true)?;
            let chunk = self.transfer.watchdog.suspended(|| block_on(stream.next()));
            Ok(chunk.map_err(|fault| self.server.on_read_fault(fault))?.map(|chunk| chunk.bytes))
        };
        let mut record_upload = |id: &str| self.ledger.begin_upload(&backup.name, id);
        let encoded =
            self.transfer.encode(&backup.name, &encoding, &mut next_chunk, &mut record_upload)?;
        backup.bytes = encoded.bytes;
        let written = Written {
            name: backup.name.clone(),
            file: encoded.file_digest.clone(),
            snapshot: encoded.snapshot_digest.clone(),
            encoding: fingerprint(&survey.encoding),
            store_bytes: Some(store_bytes),
            mark: summary.as_ref().map(|summary| summary.mark(&encoded.snapshot_digest)),
            bytes: Some(encoded.bytes),
            destination: Some(self.transfer.destination.to_string()),
        };
        self.ledger.add(
            written,
            lineage.clone(),
            &Vec::from_iter(survey.chains.own.iter().map(|chain| chain.full.name.as_str())),
        );
        self.ledger.save();
        self.transfer.commit(&backup.name, encoded)?;
        self.set_anchor(anchor);
        self.ledger.end_upload(&backup.name);
        log::info!(path:% = self.transfer.destination.locate(&backup.name), revision; "saved a backup");
        if survey.newest().is_none() && !survey.chains.others.is_empty() {
            log::info!(count = survey.chains.others.len(); "the backups of this member's earlier histories are kept until you remove them");
        }
        if lineage.is_scheduled {
            self.scheduled_at = started;
        }
        Ok((Chain { lineage: Some(lineage), ..Chain::of(backup) }, summary))
    }
}

/// The end of the log, if only ephemeral rows lie between it and the later revision `compacted`.
fn ephemeral_since(compacted: i64) -> Option<i64> {
    let span = BACKUPS.status()?.deferred?;
    (span.after < compacted && compacted <= span.through).then_some(span.after)
}

/// Whether `keyspace` has no row.
fn is_empty(keyspace: &mut StoreSnapshot) -> Result<bool, Fault> {
    let mut has_row = false;
    keyspace.page(1, |_, _| has_row = true)?;
    keyspace.seek(0);
    Ok(!has_row)
}

/// Tells the health checks which of Kubernetes's credentials the newest backup carries.
fn publish_credentials(encoding: &Encoding) {
    let tokens =
        encoding.attachments.iter().filter(|file| file.path().to_string_lossy().ends_with("token"));
    BACKUPS.set_bootstrap_keys(tokens.map(|file| bootstrap_key(file.contents())).collect());
    BACKUPS.set_has_ca(encoding.attachments.iter().any(|file| file.path().ends_with("ca.key")));
}

/// The size of a backup of `store_bytes`, if it compresses as well as the last one did.
fn expected_bytes(last_backup_bytes: u64, last_store_bytes: Option<u64>, store_bytes: u64) -> u64 {
    let scaled = last_store_bytes
        .map(|then| (last_backup_bytes as f64 / then as f64 * store_bytes as f64) as u64);
    scaled.unwrap_or(last_backup_bytes).min(store_bytes)
}

/// A digest of the recipients, the attached files and the mark of a single member. A change to them
/// calls for a new backup.
fn fingerprint(encoding: &Encoding) -> String {
    let recipients: Vec<String> = encoding.recipients.iter().map(Recipient::to_string).collect();
    let mut bytes = [recipients.join(",").into_bytes(), encoding.attachments.encode()].join(&0);
    if encoding.is_single_member {
        bytes.push(1);
    }
    digest_text(ring::digest::digest(&ring::digest::SHA256, &bytes).as_ref())
}
