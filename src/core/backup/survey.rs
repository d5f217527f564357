//! Reads the existing backups and the settings for the next one, at the start of an attempt.
//!
//! The service looks at the files of a directory at its start and at each backup. Files that macOS,
//! Windows, a Synology or Syncthing leave among the backups are ignored.

use std::path::PathBuf;
use std::time::Duration;

use futures_lite::future::block_on;

use super::attachments::Attachments;
use super::changes::{Chain, Link};
use super::defects::{self, Defect};
use super::destination::Destination;
use super::directory::{self, Reserve};
use super::encoder::{Compression, Encoding};
use super::encryption::{Identities, Recipient};
use super::includes;
use super::ledger::Ledger;
use super::names::{BackupFile, is_far_behind};
use super::placement::Placement;
use super::plain_keys;
use super::succession::{Standing, Succession};
use super::timeline::read_headers;
use super::transfer::Transfer;
use crate::config::{Backups, Config};
use crate::error::Fault;
use crate::host::{Owner, volatility};
use crate::metrics::{BACKUPS, PlainKeys};
use crate::server::Handle;

/// The result of [`Surveyor::survey`].
pub struct Survey {
    /// Only the newest of the store's own has all its pieces. The others have at most their last.
    pub chains: Succession,
    pub encoding: Encoding,
    pub reserve: Reserve,
}

impl Survey {
    /// The store's newest full backup.
    pub fn newest(&self) -> Option<&BackupFile> {
        self.chains.own.last().map(|chain| &chain.full)
    }
}

/// Compares a member with its destination.
pub struct Surveyor {
    settings: Backups,
    member: String,
    pub recipients: Vec<Recipient>,
    /// The warnings of the last survey.
    pub warnings: Vec<String>,
    /// The result of the last check of the destination.
    pub defects: Vec<Defect>,
    /// The last survey's decision about the carried keys, if it needed one.
    pub plain_keys: Option<PlainKeys>,
    server: Handle,
    pub carried_files: PathBuf,
    /// The data directory, and any separate WAL directory.
    store_dirs: Vec<PathBuf>,
    /// The member gets its data from a cluster, so it may start far behind its old backups.
    is_joining: bool,
    relaxed: Option<Duration>,
    /// A single member's revision at the first survey. Its writes may overtake a newer log before
    /// the destination appears.
    first_revision: Option<i64>,
    has_claimed: bool,
}

impl Surveyor {
    pub fn new(
        config: &Config,
        settings: &Backups,
        recipients: Vec<Recipient>,
        server: Handle,
    ) -> Surveyor {
        Surveyor {
            settings: settings.clone(),
            member: config.name.clone(),
            recipients,
            warnings: Vec::new(),
            defects: Vec::new(),
            plain_keys: None,
            server,
            carried_files: config.dirs().carried_files(),
            store_dirs: config.wal_dir.iter().chain([&config.data_dir]).cloned().collect(),
            is_joining: config.join_existing,
            relaxed: config.relaxed.as_ref().map(|relaxed| relaxed.interval),
            first_revision: None,
            has_claimed: false,
        }
    }

    /// Lists the destination, reads the included files, and publishes what the operator should know
    /// about them.
    pub fn survey(
        &mut self,
        transfer: &Transfer,
        ledger: &mut Ledger,
        link: &Link,
    ) -> Result<Survey, Fault> {
        let destination = &transfer.destination;
        let is_single_member = self.server.members().len() == 1;
        if is_single_member && !self.has_claimed && self.first_revision.is_none() {
            self.first_revision =
                transfer.watchdog.suspended(|| confirmed_revision(&self.server)).ok();
        }
        ledger.update(|ledger| ledger.note_skips(&self.server.skips()));
        let reserve = self.prepare_directory(destination)?;
        let fulls = destination.backups()?;
        self.check_destination(destination, &fulls);
        let last_before_rename =
            ledger.last_before_rename(&self.member, &destination.to_string(), &fulls);
        let all = self.list(fulls.clone(), transfer, ledger)?;
        let mut revision = self.server.revision();
        if all.iter().any(|chain| ledger.has(&chain.full) && chain.highest_revision() > revision) {
            revision = transfer.watchdog.suspended(|| confirmed_revision(&self.server))?;
        }
        let standing = Standing {
            revision: self.first_revision.take().unwrap_or(revision),
            has_diverged: link.take_gone_back(),
            relaxed: self.relaxed,
            destination: &destination.to_string(),
            last_before_rename,
        };
        self.has_claimed = true;
        let chains = ledger.update(|ledger| Succession::claim(ledger, all, &standing));
        let (attachments, mut warnings) =
            includes::read(&self.carried_files, &self.settings.includes);
        let attachments = self.select_files(attachments, destination, &chains, &fulls)?;
        let abandoned = chains
            .abandoned(ledger)
            .filter(|_| is_single_member)
            .map(|(from, chain)| describe_reversion(from, chain, destination));
        warnings.extend(abandoned.or_else(|| self.describe_lag(&chains, revision, destination)));
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            log::warn!(warning:% = warning, revision; "the backups need attention");
        }
        BACKUPS.set_warnings(warnings.clone());
        self.warnings = warnings;
        let recipients = self.recipients.clone();
        let encoding = Encoding {
            compression: Compression::Gzip,
            recipients,
            attachments,
            is_single_member,
            lineage: None,
        };
        Ok(Survey { chains, encoding, reserve })
    }

    /// Those of `files` that the next backup may carry to a destination with the backups `fulls`.
    fn select_files(
        &mut self,
        files: Attachments,
        destination: &Destination,
        chains: &Succession,
        fulls: &[BackupFile],
    ) -> Result<Attachments, Fault> {
        let has_chosen = !self.recipients.is_empty() || self.settings.no_encryption;
        let decision = if has_chosen || !destination.leaves_board() {
            None
        } else {
            let own = Vec::from_iter(chains.own.iter().map(|chain| &chain.full));
            Some(plain_keys::decide(&files, destination, &own, fulls)?)
        };
        let is_withheld = decision == Some(PlainKeys::Withheld);
        if is_withheld && decision != self.plain_keys {
            log::warn!(destination:%; "the backups lack their carried files, because they leave the board unencrypted: set --backup-recipient or --backup-no-encryption");
        }
        BACKUPS.set_plain_keys(decision);
        self.plain_keys = decision;
        if is_withheld { plain_keys::without_keys(&files) } else { Ok(files) }
    }

    /// Publishes the defects of a destination that has these `backups`. Each member checks its own.
    pub fn check_destination(&mut self, destination: &Destination, backups: &[BackupFile]) {
        let Destination::Directory(dir) = destination else { return };
        let plain =
            backups.iter().filter(|backup| backup.is_of(&self.member) && !backup.is_encrypted);
        let owner = Owner {
            user: rustix::process::geteuid().as_raw(),
            group: rustix::process::getegid().as_raw(),
        };
        let mut found =
            defects::find(dir, &Vec::from_iter(plain.map(|backup| dir.join(&backup.name))), owner);
        // The store has a finding of its own, and nobody has chosen this directory.
        if self.settings.is_default_dir
            && self.store_dirs.iter().any(|dir| volatility(dir).is_some())
        {
            found.retain(|defect| !matches!(defect, Defect::Volatile(..)));
        }
        for defect in found.iter().filter(|defect| !self.defects.contains(defect)) {
            log::warn!(warning:% = defect; "the backups need attention");
        }
        let volatile = found.iter().find(|defect| matches!(defect, Defect::Volatile(..)));
        let readable = found.iter().find(|defect| matches!(defect, Defect::Readable(_)));
        BACKUPS.set_defects(volatile.map(Defect::to_string), readable.map(Defect::to_string));
        self.defects = found;
    }

    /// The member's chains. Listing a log can take thousands of operations, so it is left out where
    /// no decision needs it.
    fn list(
        &self,
        mut fulls: Vec<BackupFile>,
        transfer: &Transfer,
        ledger: &Ledger,
    ) -> Result<Vec<Chain>, Fault> {
        fulls.retain(|backup| backup.is_of(&self.member));
        let newest_own = fulls.iter().rposition(|full| ledger.has(full));
        let mut chains = Vec::new();
        for (at, full) in fulls.iter().enumerate() {
            // Logs overlap, so either of a history's last two may reach furthest.
            let may_end_history =
                fulls.get(at + 2).is_none_or(|later| later.history() != full.history());
            let is_early = ledger.lineage(full).is_some_and(|lineage| !lineage.is_scheduled);
            let mut chain = match (may_end_history || is_early)
                .then(|| Chain::list(&transfer.destination, full))
            {
                Some(Ok(chain)) => chain,
                Some(Err(fault)) if transfer.destination.is_remote() => return Err(fault),
                // A log that cannot be listed cannot be restored either, and must not stop backups
                // for good.
                Some(Err(_)) | None => Chain::of(full.clone()),
            };
            if Some(at) != newest_own {
                chain.pieces = Vec::from_iter(chain.pieces.pop());
            }
            chains.push(chain);
            transfer.watchdog.note_progress();
        }
        Ok(chains)
    }

    fn describe_lag(
        &self,
        chains: &Succession,
        revision: i64,
        destination: &Destination,
    ) -> Option<String> {
        let mut ahead = Vec::from_iter(
            chains.others.iter().filter(|chain| is_far_behind(revision, chain.highest_revision())),
        );
        ahead.sort_by_key(|chain| chain.highest_revision());
        let ahead = ahead.into_iter().rfind(|chain| {
            let headers =
                read_headers(destination, &chain.full, &Identities::default()).unwrap_or_default();
            !Chain { lineage: headers.lineage, ..Chain::clone(chain) }.is_blank()
        })?;
        (!self.is_joining || revision > 1).then(|| {
            format!(
                "the store is far behind its backup {}, which is kept. If the store has lost its data, run `bramble restore`; \
                 otherwise move that history's backups away",
                destination.locate(&ahead.full.name)
            )
        })
    }

    /// Cleans a destination directory up, and compares its place with the store's.
    fn prepare_directory(&self, destination: &Destination) -> Result<Reserve, Fault> {
        let Destination::Directory(dir) = destination else { return Ok(Reserve::default()) };
        directory::remove_partial_files(dir, &self.member)?;
        let Some(placement) = Placement::of(dir) else { return Ok(Reserve::default()) };
        let store: Vec<Placement> =
            self.store_dirs.iter().filter_map(|dir| Placement::of(dir)).collect();
        BACKUPS.set_placement(
            store.iter().any(|store| store.shares_device(&placement)),
            Placement::of("/".as_ref()).is_some_and(|system| system.shares_device(&placement)),
            destination.is_unconfirmed(),
        );
        let is_shared = store.iter().any(|store| store.shares_file_system(&placement));
        Ok(if is_shared {
            Reserve::new(dir, self.settings.is_default_dir)
        } else {
            Reserve::none_in(dir)
        })
    }
}

/// A restarted member applies the end of its WAL only once a leader has committed it again.
fn confirmed_revision(server: &Handle) -> Result<i64, Fault> {
    block_on(server.read_index())
        .map_err(|_| Fault::new("the member has yet to catch up with a leader"))?;
    Ok(server.revision())
}

fn describe_reversion(revision: i64, left: &Chain, destination: &Destination) -> String {
    format!(
        "the store went back to revision {revision}, as after a lost write or with an old image of its card. It is behind its backup {}, \
         which reaches revision {} and is kept. To return to that state, run `bramble restore --history {}`; otherwise move that \
         history's backups away",
        destination.locate(&left.full.name),
        left.highest_revision(),
        left.full.history()
    )
}
