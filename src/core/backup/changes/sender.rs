//! Sends a piece per interval, and asks for a full backup when the log is long or cannot be
//! continued.
//!
//! The log's end is kept only in memory, to spare the card. After a restart or a failure, it is
//! found by listing the destination.
//!
//! A piece holds keys, leases, auth and compactions. It is compressed and checksummed, and in a
//! directory read back.
//!
//! # Events
//!
//! - **Nothing has changed:** nothing is sent.
//! - **Only ephemeral rows (`server/kubernetes/`), etcd's leases and the compacted revision have
//!   changed:** they wait for 12 intervals, two minutes or 1 MiB, whichever comes first. In the
//!   default directory, they [wait for another change](#the-default-directory).
//! - **The disk is nearly full, and the log exceeds its full backup or cannot be written:** a full
//!   backup makes space (`backup/attempt.rs`) and starts a new chain.
//! - **A full backup begins:** the changes so far are sent first, within 5 s.
//! - **A full backup expires:** its log is removed with it.
//! - **The log reaches 5,000 pieces, or unpacked both 256 MiB and twice the store's size:** a full
//!   backup starts a new chain. If none succeeds, the log stops at twice that length.
//! - **The destination is absent, full or hung:** serving continues, and nothing is queued in
//!   memory or on the card.
//! - **The destination returns, or the member restarts:** the chain continues if the store still
//!   has the revisions since its end. Otherwise a new one begins, as after a single member's power
//!   cut.
//! - **A piece or the full backup disappears or changes its size:** a new chain begins within 60
//!   pieces, or at the next scrub (`backup/schedule.rs`), which also finds any other damage.
//! - **A clean shutdown:** the last changes are sent. The shutdown waits at most 5 s for that.
//!   `bramble-backup-mount@.service` delays the unmounting.
//!
//! The log causes at most five full backups in a row, and then one every five minutes. The finding
//! `backup-log-behind` appears when a piece fails, or when changes have waited a minute longer than
//! two intervals.
//!
//! In a bucket, each piece costs one PUT and later one DELETE: at 60 s, at most 43,200 of each in
//! 30 days. Every 60th piece adds two listings.
//!
//! # The default directory
//!
//! It is on the card, so an idle Kubernetes must cause no piece there. Its compactions then remove
//! rows that were never sent. The sender classifies the new rows at every interval, before that can
//! happen, and keeps only the last revision that it has inspected. Three records tell a reader that
//! the missing revisions hide no change to an object:
//!
//! | The span ends at | Record |
//! |---|---|
//! | The next piece | `Header::lacks_only_ephemeral_rows` |
//! | The next full backup | `Lineage::ephemeral_since` |
//! | The running store | `backups.logDeferred` in the status |
//!
//! A clean shutdown sends the deferred rows, so that the next start can continue the chain. After a
//! crash, nothing proves that the store continues a compacted end of the log, so a new chain begins.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;

use super::capture::{Summary, write_piece};
use super::chain::{
    Chain, Piece, Stop, log_name, log_of, plain_name, remove_partial_pieces, seems_whole,
};
use super::format::Header;
use super::link::{Base, Link, SentPiece};
use crate::backup::destination::Destination;
use crate::backup::directory;
use crate::backup::encoder::{Compression, Encoding};
use crate::backup::encryption::Recipient;
use crate::backup::ledger::{Ledger, Mark};
use crate::backup::stream::{STALL_TIMEOUT, SnapshotStream, trusted_view};
use crate::backup::transfer::Transfer;
use crate::backup::watchdog::Watchdog;
use crate::error::Fault;
use crate::host;
use crate::metrics::{BACKUPS, DeferredSpan};
use crate::server::Handle;

/// A log of this many pieces is long. Twelve hours at 10 s are 4,320.
const LONG_PIECES: u32 = 5000;
/// A log is also long once its uncompressed size exceeds both this and twice the store's.
const LONG_BYTES: u64 = 256 << 20;
/// The compression ratio that is assumed for pieces of which only the listing is known.
const ASSUMED_RATIO: u64 = 4;
/// The chain is listed after this many pieces, because a lost file makes all later ones useless.
const AUDIT_PIECES: u32 = 60;
/// Leases and Events alone wait for this many intervals, because each file costs a stick about 70
/// kB of writes.
const DEFERRED_INTERVALS: u32 = 12;
/// The limit on that wait. Kubernetes compacts revisions after five minutes.
const MAX_DEFERRAL: Duration = Duration::from_mins(2);
/// A piece of this size is worth the writes that its file costs.
const MAX_DEFERRED_BYTES: u64 = 1 << 20;
const MIN_HEADROOM_BYTES: u64 = 1 << 20;

/// The most pieces that are uploaded in 30 days. Each is removed later.
pub fn requests_per_month(interval: Duration) -> u64 {
    Duration::from_hours(30 * 24).div_duration_f64(interval) as u64
}

/// The free space below which a log asks for the next full backup, so that this still fits and
/// older chains can make room.
pub fn log_headroom(full_bytes: u64) -> u64 {
    2 * full_bytes + MIN_HEADROOM_BYTES
}

/// Writes one member's log. It blocks on the destination, and holds no view of the store while it
/// does.
pub struct LogSender {
    destination: Destination,
    /// Whether ephemeral rows wait for another change, however long that takes.
    is_default_dir: bool,
    encoding: Encoding,
    server: Handle,
    link: Link,
    /// Records only an open multipart upload.
    ledger: Ledger,
    base: Option<Base>,
    /// `None` until the destination has been listed.
    tail: Option<Tail>,
    /// The stored size of each piece that was whole when this process wrote or first listed it.
    sizes: Vec<u64>,
    /// The name and digest of a piece that may have arrived, but was not verified.
    unverified: Option<(String, String)>,
    /// The schedule repeats a failed full backup with a backoff, which only the return of the
    /// destination cuts short.
    has_requested_full: bool,
}

/// The end of a chain.
struct Tail {
    number: u32,
    /// Empty if the chain has no piece.
    name: String,
    revision: i64,
    mark: Mark,
    /// `None` if only the listing is known.
    summary: Option<Arc<Summary>>,
    /// The rows after `revision`, up to this revision, are known to be ephemeral.
    ephemeral_through: i64,
    /// The uncompressed size of the log.
    bytes: u64,
}

impl Tail {
    fn of(chain: &Chain, base: &Base) -> Tail {
        let last = chain.pieces.last();
        let revision = chain.end(Stop::End).revision;
        Tail {
            number: last.map_or(0, |piece| piece.number),
            name: last.map(|piece| piece.name.clone()).unwrap_or_default(),
            revision,
            mark: last.map_or(base.mark, |piece| piece.mark),
            summary: if last.is_none() { base.summary.clone() } else { None },
            ephemeral_through: revision,
            bytes: chain.log_bytes().saturating_mul(ASSUMED_RATIO),
        }
    }

    /// How many times the log has the length that calls for a full backup.
    fn excess(&self, store_bytes: u64) -> u64 {
        u64::from(self.number / LONG_PIECES).max(self.bytes / LONG_BYTES.max(2 * store_bytes))
    }
}

/// The result of a successful step.
enum Outcome {
    /// The log has every change, up to this revision.
    Current(i64),
    Deferred(DeferredSpan),
}

/// The reason why the changes were not sent.
enum Unsent {
    /// The next attempt may succeed.
    Failed(Fault),
    /// Only a new chain helps, for this reason.
    Gap(&'static str),
}

impl From<Fault> for Unsent {
    fn from(fault: Fault) -> Unsent {
        Unsent::Failed(fault)
    }
}

impl LogSender {
    pub fn new(
        destination: Destination,
        is_default_dir: bool,
        recipients: Vec<Recipient>,
        server: Handle,
        link: Link,
        ledger: Ledger,
    ) -> LogSender {
        let encoding =
            Encoding { compression: Compression::Gzip, recipients, ..Encoding::default() };
        LogSender {
            destination,
            is_default_dir,
            encoding,
            server,
            link,
            ledger,
            base: None,
            tail: None,
            sizes: Vec::new(),
            unverified: None,
            has_requested_full: false,
        }
    }

    /// Runs until the member stops.
    pub fn run(mut self, interval: Duration) {
        let mut delay = interval;
        let deferral = interval
            .saturating_mul(DEFERRED_INTERVALS)
            .min(MAX_DEFERRAL)
            .saturating_sub(interval / 2);
        let mut current_at = Instant::now();
        loop {
            let (base, is_stopping) = self.link.wait(delay);
            if base.is_some() {
                self = LogSender {
                    base,
                    tail: None,
                    sizes: Vec::new(),
                    unverified: None,
                    has_requested_full: false,
                    ..self
                };
            }
            let started = Instant::now();
            let is_due = !self.is_default_dir && started - current_at >= deferral;
            let outcome = self.step(!is_stopping && !is_due);
            self.link.set_failure(outcome.as_ref().err().map(|unsent| match unsent {
                Unsent::Failed(fault) => fault.to_string(),
                Unsent::Gap(reason) => format!("the log waits for a full backup, because {reason}"),
            }));
            match outcome {
                Ok(Outcome::Current(revision)) => {
                    BACKUPS.log_succeeded(revision, started);
                    current_at = started;
                }
                Ok(Outcome::Deferred(span)) => BACKUPS.log_deferred(span, started),
                Err(Unsent::Gap(reason)) => {
                    self.base = None;
                    self.request_full(reason);
                }
                Err(Unsent::Failed(fault)) => {
                    if BACKUPS.log_failed(fault.to_string()) {
                        log::error!(error:% = fault; "cannot write the backup log; retrying at every interval");
                    }
                }
            }
            if is_stopping {
                return self.link.set_stopped();
            }
            // A view suspends index pruning, which must get its turn even if every piece takes
            // longer than the interval.
            delay = interval.saturating_sub(started.elapsed()).max(interval / 4);
        }
    }

    /// Brings the log up to date, unless the changes can wait and it `may_defer` them.
    fn step(&mut self, may_defer: bool) -> Result<Outcome, Unsent> {
        if self.server.revision() == 1 {
            return Ok(Outcome::Current(1));
        }
        let Some(base) = self.base.clone() else {
            self.destination.backups().inspect_err(|_| self.has_requested_full = false)?;
            return Err(Unsent::Gap("there is none to continue"));
        };
        let mut tail = match self.tail.take() {
            Some(tail) => tail,
            None => self.find_tail(&base)?,
        };
        self.link.set_committed(tail.number);
        match tail.excess(self.server.used_bytes()) {
            0 => {}
            1 => self.request_full("the log is long"),
            _ => return Err(Unsent::Gap("the log is too long")),
        }
        if may_defer && let Some(through) = self.deferrable_through(&tail)? {
            let span = DeferredSpan { after: tail.revision, through };
            self.tail = Some(Tail { ephemeral_through: through, ..tail });
            return Ok(Outcome::Deferred(span));
        }
        let extended = self.extend(&base, &mut tail);
        // A new chain gains no space unless the log is larger than its full backup.
        let is_worth_replacing = extended
            .as_ref()
            .map_or(true, |is_sent| *is_sent && self.sizes.iter().sum::<u64>() > base.file.bytes);
        if extended.as_ref().is_err_and(Fault::is_no_space)
            || is_worth_replacing && base.reserve.shortfall(log_headroom(base.file.bytes)) > 0
        {
            self.request_full("the destination is nearly full");
        }
        let is_audit_due = extended? && tail.number.is_multiple_of(AUDIT_PIECES);
        if is_audit_due && self.list(&base)?.name != tail.name {
            return Err(Unsent::Gap("the log does not end with the last piece that was sent"));
        }
        Ok(Outcome::Current(self.tail.insert(tail).revision))
    }

    /// The store's revision, if all changes since `tail` can wait.
    fn deferrable_through(&self, tail: &Tail) -> Result<Option<i64>, Fault> {
        let Some(sent) = &tail.summary else { return Ok(None) };
        let (after, max_bytes) = if self.is_default_dir {
            (tail.ephemeral_through, u64::MAX)
        } else if self.server.revision() > tail.revision {
            (tail.revision, MAX_DEFERRED_BYTES)
        } else {
            return Ok(None);
        };
        let mut view = trusted_view(&self.server)?;
        let revision = view.keyspace.revision();
        let mut inspect = || {
            Ok(self.server.has_only_ephemeral_rows(&mut view.keyspace, after, max_bytes)?
                && Summary::of(&mut view, revision)?.differs_only_in_leases(sent))
        };
        let can_wait = inspect().map_err(|fault| self.server.on_read_fault(fault))?;
        Ok(can_wait.then_some(revision))
    }

    fn request_full(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.has_requested_full, true) {
            log::info!(reason; "the backup log needs a new full backup");
            self.link.request_full();
        }
    }

    /// Checks that the destination has the whole chain, and returns its end.
    fn list(&mut self, base: &Base) -> Result<Tail, Unsent> {
        let backups =
            self.destination.backups().inspect_err(|_| self.has_requested_full = false)?;
        if !backups.contains(&base.file) {
            BACKUPS.log_ends_at(1);
            return Err(Unsent::Gap("the last one is missing or truncated"));
        }
        let chain = Chain::list(&self.destination, &base.file)?;
        let tail = Tail::of(&chain, base);
        BACKUPS.log_ends_at(tail.revision);
        if chain.plan(Stop::End).0.len() != chain.pieces.len() {
            return Err(Unsent::Gap("a piece is missing or repeated"));
        }
        let log = log_of(&self.destination, &base.file);
        self.sizes.truncate(chain.pieces.len());
        for (index, piece) in chain.pieces.iter().enumerate() {
            if index == self.sizes.len() && seems_whole(&log, piece).unwrap_or(false) {
                self.sizes.push(piece.bytes);
            }
            if self.sizes.get(index) != Some(&piece.bytes) {
                BACKUPS.log_ends_at(chain.end(Stop::Piece(piece.number - 1)).revision);
                return Err(Unsent::Gap("a piece is truncated"));
            }
        }
        Ok(tail)
    }

    /// Finds the end of the chain, and checks that the store has that state in its history.
    ///
    /// It may not: a power cut can take writes that were already sent, and the card may be an old
    /// image.
    fn find_tail(&mut self, base: &Base) -> Result<Tail, Unsent> {
        let mut tail = self.list(base)?;
        let transfer = self.transfer(base);
        remove_partial_pieces(&transfer.destination)?;
        self.ledger.abort_upload(&self.destination);
        if self.unverified.take().is_some_and(|(name, digest)| {
            name == tail.name && transfer.check(&name, &digest).is_err()
        }) {
            return Err(Unsent::Gap("the last piece cannot be verified"));
        }
        if base.summary.is_some() && tail.number == 0 {
            return Ok(tail);
        }
        if self.server.revision() < tail.revision {
            // A restarted member applies the end of its WAL only once a leader has committed it
            // again.
            block_on(self.server.read_index())
                .map_err(|_| Fault::new("the member has yet to catch up with a leader"))?;
        }
        let mut view = trusted_view(&self.server)?;
        if view.keyspace.revision() < tail.revision {
            self.link.set_gone_back();
            BACKUPS.log_ends_at(base.file.revision);
            return Err(Unsent::Gap("the store has gone back in time"));
        }
        if view.keyspace.compacted() > tail.revision {
            return Err(Unsent::Gap("the changes since the last piece are compacted"));
        }
        let summary = Summary::of(&mut view, tail.revision)
            .map_err(|fault| self.server.on_read_fault(fault))?;
        let is_comparable = summary.has_row() || view.keyspace.revision() == tail.revision;
        if !is_comparable || summary.mark(&base.digest).row != tail.mark.row {
            if summary.has_row() {
                self.link.set_gone_back();
            }
            BACKUPS.log_ends_at(base.file.revision);
            return Err(Unsent::Gap("the store lacks the last write in the log"));
        }
        if summary.mark(&base.digest).tables == tail.mark.tables {
            tail.summary = Some(Arc::new(summary));
        }
        Ok(tail)
    }

    /// Sends the changes since `tail`, and advances it. Returns whether there were any.
    fn extend(&mut self, base: &Base, tail: &mut Tail) -> Result<bool, Fault> {
        let mut view = trusted_view(&self.server)?;
        let now = host::system_time();
        let revision = view.keyspace.revision();
        let summary =
            Summary::of(&mut view, revision).map_err(|fault| self.server.on_read_fault(fault))?;
        let mark = summary.mark(&base.digest);
        if revision == tail.revision && mark.tables == tail.mark.tables {
            return Ok(false);
        }
        let header = Header {
            base: base.digest.clone(),
            previous: plain_name(&tail.name).to_owned(),
            from: tail.revision,
            revision,
            term: view.applied.term.0,
            index: view.applied.index.0,
            lacks_only_ephemeral_rows: view.keyspace.compacted() <= tail.ephemeral_through,
            ..summary.changes_since(tail.summary.as_deref())
        };
        let keyspace = view.keyspace;
        let stream = SnapshotStream::of(self.destination.stall_timeout(), move |producer| {
            write_piece(&header, keyspace, producer)
        })?;
        let number = tail.number + 1;
        if let (1, Destination::Directory(dir)) = (number, log_of(&self.destination, &base.file)) {
            // Under a mount point whose disk has gone, a piece would be accepted and useless.
            self.destination.open(&base.file.name)?;
            directory::create(&dir)?;
        }
        let name = Piece::name(number, now, revision, mark, base.file.is_encrypted);
        let bytes = tail.bytes + self.upload(base, number, &name, stream)?;
        let summary = Some(Arc::new(summary));
        *tail = Tail { number, name, revision, mark, summary, ephemeral_through: revision, bytes };
        Ok(true)
    }

    /// Writes and verifies a piece, and returns its uncompressed size.
    fn upload(
        &mut self,
        base: &Base,
        number: u32,
        name: &str,
        mut stream: SnapshotStream,
    ) -> Result<u64, Fault> {
        let transfer = self.transfer(base);
        base.reserve.check(0)?;
        let mut bytes = 0;
        let mut next_chunk = || {
            base.reserve.check(0)?;
            let chunk =
                block_on(stream.next()).map_err(|fault| self.server.on_read_fault(fault))?;
            Ok(chunk.map(|chunk| chunk.bytes).inspect(|chunk| bytes += chunk.len() as u64))
        };
        let path = format!("{}/{name}", log_name(&base.file));
        let encoded = transfer.encode(name, &self.encoding, &mut next_chunk, &mut |id| {
            self.ledger.begin_upload(&path, id)
        })?;
        self.unverified = Some((name.to_owned(), encoded.file_digest.clone()));
        let piece = SentPiece { name: name.to_owned(), digest: encoded.file_digest.clone() };
        self.link.add_sent(number, piece);
        let size = encoded.bytes;
        transfer.commit_without_download(name, encoded)?;
        self.link.set_committed(number);
        self.sizes.push(size);
        self.unverified = None;
        self.ledger.end_upload(&path);
        Ok(bytes)
    }

    /// Nothing reads the watchdog: a hang shows in the age of the unsaved changes.
    fn transfer(&self, base: &Base) -> Transfer {
        Transfer {
            destination: log_of(&self.destination, &base.file),
            watchdog: Watchdog::new(STALL_TIMEOUT),
        }
    }
}
