//! Applies a log to its full backup. A piece counts only once all of it is verified, so a replay
//! always ends at a state that the store has had.
//!
//! - A missing, damaged or foreign piece ends the replay at the piece before it. The command names
//!   the piece and the revision that it has reached before it writes the store.
//! - At a revision inside a piece, users and roles are those of the piece before. A lease that
//!   began and ended within that piece gets a TTL of 60 s.
//! - Revisions that were compacted before they were sent cannot be chosen; the replay ends before
//!   them, and says so. Kubernetes compacts only revisions that are five minutes old.
//! - The log is unpacked and decrypted into temporary space.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::SystemTime;

use flate2::bufread::MultiGzDecoder;

use super::chain::{Chain, Piece, Stop, log_of, open_full, plain_name};
use super::format::{Header, PieceReader};
use super::rows::{HistoryVisitor, Rows};
use crate::auth::AuthState;
use crate::backup::checksum::Checksum;
use crate::backup::destination::Destination;
use crate::backup::import::{read_alarms, read_leases};
use crate::backup::input::{Backup, OpenError, ReadOptions, WatchedReader};
use crate::backup::keyspace::check_rows;
use crate::backup::names::describe_state;
use crate::backup::prefetch::prefetch;
use crate::backup::transfer::digest_text;
use crate::backup::unpack::read_head;
use crate::backup::watchdog::bounded_each;
use crate::backup::{Progress, auth, directory, encryption, schema};
use crate::bbolt::Database;
use crate::error::Fault;
use crate::host::retry_as_owner;
use crate::lease::{LeaseId, LeaseRecord};
use crate::mvcc::Revision;
use crate::raft::{Index, LogId, Term};
use crate::server::offline::{CheckpointBuilder, InitialState};
use crate::server::{Alarms, Tables};

/// The TTL of a lease that began and ended within one piece, so that only its keys are known.
const UNKNOWN_LEASE_TTL_SECS: i64 = 60;
/// Most kept rows of a piece beyond those that the chain has. A Raft snapshot can bring compacted
/// rows back for a moment.
const MAX_UNKNOWN_ROWS: usize = 1 << 20;
/// The largest piece that is read ahead of its turn.
const MAX_PREFETCHED_BYTES: u64 = 256 << 10;

/// The result of [`Chain::replay`].
pub struct Replayed {
    /// The state, with the attachments of the full backup.
    pub backup: Backup,
    pub revision: i64,
    /// No change in the state is later than this.
    pub time: Option<SystemTime>,
    /// The number of pieces that were used.
    pub pieces: usize,
    /// Where and why the replay has ended early. It is also among the backup's warnings.
    pub shortfall: Option<String>,
    /// The size of the cluster at the last piece.
    pub members: Option<u32>,
    /// The digest of the membership there.
    pub membership: Option<u64>,
    /// The last Raft entry in the state, if that is the end of a piece.
    pub applied: Option<LogId>,
}

/// The result of [`Chain::scan`].
pub struct Scanned {
    /// The revisions whose states follow from the visited rows, in order. Never empty.
    pub spans: Vec<RangeInclusive<i64>>,
    pub warnings: Vec<String>,
}

impl Chain {
    /// Applies the log to `full`, which is this chain's full backup, up to `stop`. It writes only
    /// unnamed scratch files.
    ///
    /// A piece that is missing, damaged or foreign ends the replay. One that cannot be fetched or
    /// decrypted fails it.
    pub fn replay(
        &self,
        destination: &Destination,
        full: Backup,
        stop: Stop,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<Replayed, OpenError> {
        let (mut end, replay) = self.read(destination, full, stop, options, progress)?;
        if let Some(replay) = replay {
            end.backup.database =
                replay.finish(&end.backup.database, progress).map_err(OpenError::Unavailable)?;
        }
        Ok(end)
    }

    /// Visits every row of the chain in revision order, compacted or not.
    pub fn scan(
        &self,
        destination: &Destination,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
        visit: HistoryVisitor<'_>,
    ) -> Result<Scanned, OpenError> {
        let full = open_full(destination, &self.full, options, progress)?;
        let mut start = schema::compacted(&full.database)?.max(1);
        let (end, replay) = self.read(destination, full, Stop::End, options, progress)?;
        let mut spans = Vec::new();
        for &(last, next) in replay.iter().flat_map(|replay| &replay.gaps) {
            spans.push(start..=last);
            start = next;
        }
        spans.push(start..=end.revision);
        let rows = replay.map_or_else(|| Rows::new(options.scratch), |replay| Ok(replay.rows));
        rows.and_then(|mut rows| rows.scan_all(&end.backup.database, end.revision, visit))
            .map_err(OpenError::Unavailable)?;
        Ok(Scanned { spans, warnings: end.backup.warnings })
    }

    /// Reads and verifies the pieces up to `stop`, if there are any.
    fn read<'a>(
        &self,
        destination: &Destination,
        full: Backup,
        stop: Stop,
        options: ReadOptions<'a>,
        progress: Progress<'_>,
    ) -> Result<(Replayed, Option<Replay<'a>>), OpenError> {
        let log = log_of(destination, &self.full);
        let (pieces, missing) = self.plan(stop);
        let limit = if let Stop::Revision(revision) = stop { Some(revision) } else { None };
        let mut cause = missing.map(|number| format!("piece {number} is missing from {log}"));
        let mut end = Replayed {
            backup: full,
            revision: self.full.revision,
            time: self.full.time,
            pieces: 0,
            shortfall: None,
            members: None,
            membership: None,
            applied: None,
        };
        let mut applied = None;
        if !pieces.is_empty() {
            let mut replay =
                Replay::new(&end.backup.database, limit.unwrap_or(i64::MAX), options, progress)?;
            let stopped = read_ahead(&log, &pieces, |contents| {
                replay.apply_all(&log, &pieces, contents, &mut end, progress)
            });
            cause = stopped?.or(cause);
            end.revision = replay.revision;
            applied = Some(replay);
        }
        let unreached = limit
            .filter(|limit| *limit > end.revision)
            .map(|limit| format!("the backups lack revision {limit}"));
        end.shortfall = cause.or(unreached).map(|cause| {
            format!("the replay ends at {}: {cause}", describe_state(end.revision, end.time))
        });
        end.backup.warnings.extend(end.shortfall.clone());
        Ok((end, applied))
    }
}

/// The state after the pieces so far.
struct Replay<'a> {
    options: ReadOptions<'a>,
    /// The revision to stop at.
    limit: i64,
    /// The full backup and the predecessor that the next piece must name.
    base: String,
    previous: String,
    /// The number of rows in the full backup.
    base_rows: usize,
    /// It may have rows beyond `revision`, which do not count.
    rows: Rows<'a>,
    revision: i64,
    compacted: i64,
    /// The revisions before and after each span that was compacted before it was sent, and may
    /// have had rows that are not ephemeral.
    gaps: Vec<(i64, i64)>,
    leases: BTreeMap<i64, LeaseRecord>,
    /// The leases of a piece that `limit` divides. Only those that have keys by then are restored.
    later_leases: BTreeMap<i64, LeaseRecord>,
    tables: Tables,
}

impl<'a> Replay<'a> {
    fn new(
        full: &Database,
        limit: i64,
        options: ReadOptions<'a>,
        progress: Progress<'_>,
    ) -> Result<Replay<'a>, OpenError> {
        let mut base_rows = 0;
        let revision = check_rows(full, progress, &mut |_| base_rows += 1)?;
        Ok(Replay {
            options,
            limit,
            base: digest_text(&full.value_at(full.size(), size_of::<Checksum>())?),
            previous: String::new(),
            base_rows,
            rows: Rows::new(options.scratch).map_err(OpenError::Unavailable)?,
            revision,
            compacted: schema::compacted(full)?,
            gaps: Vec::new(),
            leases: read_leases(full)?.into_iter().map(|lease| (lease.id.0, lease)).collect(),
            later_leases: BTreeMap::new(),
            tables: Tables {
                alarms: read_alarms(full)?,
                auth: auth::read(full)?,
                membership: Default::default(),
            },
        })
    }

    /// Applies `pieces`, and records each in `end`. Returns the reason if it stops early.
    fn apply_all(
        &mut self,
        log: &Destination,
        pieces: &[&Piece],
        contents: Contents<'_>,
        end: &mut Replayed,
        progress: Progress<'_>,
    ) -> Result<Option<String>, OpenError> {
        let total = pieces.iter().map(|piece| piece.bytes).fold(0, u64::saturating_add);
        let mut done = 0;
        for (piece, bytes) in pieces.iter().zip(contents) {
            progress("Replaying", done, total);
            done = done.saturating_add(piece.bytes);
            let read = match bytes {
                Ok(Some(bytes)) => self.unpack(&bytes, &mut bytes.as_slice(), piece),
                Ok(None) => self.fetch(log, piece),
                Err(timeout) => Err(OpenError::Unavailable(Fault::new(timeout.to_string()))),
            };
            let header = match read.map_err(|error| error.about(&log.locate(&piece.name))) {
                Err(OpenError::Unusable(fault)) => return Ok(Some(fault.to_string())),
                result => result?,
            };
            let applied = LogId { term: Term(header.term), index: Index(header.index) };
            end.applied = (header.revision == self.revision).then_some(applied);
            end.members = Some(header.members);
            end.membership = Some(header.membership);
            end.time = Some(piece.time);
            end.pieces += 1;
        }
        Ok(None)
    }

    fn fetch(&mut self, log: &Destination, piece: &Piece) -> Result<Header, OpenError> {
        let mut file = log.open(&piece.name).map_err(OpenError::Unavailable)?;
        let mut source = WatchedReader { reader: &mut file, failure: None };
        let result = match read_head(&mut source) {
            Ok(head) => {
                let mut source = BufReader::new(head.as_slice().chain(&mut source));
                self.unpack(&head, &mut source, piece)
            }
            Err(error) => Err(damaged(error).into()),
        };
        // A disk that has dropped out may return, so the operator decides whether a piece is lost.
        let unreadable = |fault| {
            Fault::new(format!(
                "{fault}. Try again, or move the piece away to restore the state before it"
            ))
        };
        source.failure.map_or(result, |fault| Err(OpenError::Unavailable(unreadable(fault))))
    }

    /// Applies the piece in `source`, whose first bytes are `head`.
    fn unpack(
        &mut self,
        head: &[u8],
        source: &mut dyn BufRead,
        piece: &Piece,
    ) -> Result<Header, OpenError> {
        if !head.starts_with(encryption::MAGIC) {
            return self.read(source, piece);
        }
        match self.options.identities.decrypt(head, source) {
            // A chain has one set of recipients, so the key to its full backup fits every piece
            // that belongs to it.
            Err(OpenError::NeedsIdentity(_))
                if !self.options.identities.is_empty() || !piece.name.ends_with(".age") =>
            {
                Err(Fault::new("it is damaged, or encrypted to another key").into())
            }
            plaintext => self.read(&mut BufReader::new(plaintext?), piece),
        }
    }

    fn read(&mut self, compressed: &mut dyn BufRead, piece: &Piece) -> Result<Header, OpenError> {
        let mut reader =
            PieceReader::new(BufReader::new(MultiGzDecoder::new(compressed))).map_err(damaged)?;
        let Header { base, previous, from, revision, .. } = &reader.header;
        if (base, previous, *from, *revision)
            != (&self.base, &self.previous, self.revision, piece.revision)
        {
            return Err(
                Fault::new("it belongs to another backup, or to another place in the log").into()
            );
        }
        let mut kept = Vec::new();
        while let Some(record) = reader.next().map_err(damaged)? {
            match record.row {
                Some(_) => self.rows.push(&record).map_err(OpenError::Unavailable)?,
                None if kept.len() < self.base_rows + self.rows.count() + MAX_UNKNOWN_ROWS => {
                    kept.push(record.revision)
                }
                None => return Err(Fault::new("it refers to more rows than the backup has").into()),
            }
        }
        self.advance(&reader.header, kept)?;
        self.previous = plain_name(&piece.name).to_owned();
        Ok(reader.header)
    }

    /// Moves to the end of a verified piece, or to the limit within it. An error changes nothing.
    fn advance(&mut self, header: &Header, kept: Vec<Revision>) -> Result<(), Fault> {
        let auth =
            header.auth.clone().map(AuthState::from_stored).transpose().map_err(Fault::new)?;
        if header.is_overtaken() {
            if self.limit < header.compacted {
                return Err(Fault::new(format!(
                    "its revisions before {} were compacted before they were sent",
                    header.compacted
                )));
            }
            self.rows.retain(kept, header.from);
            if !header.lacks_only_ephemeral_rows {
                self.rows.note_gap();
                self.gaps.push((header.from, header.compacted));
            }
            self.compacted = header.compacted;
        }
        let leases = header.leases.iter().map(|lease| (lease.id, lease.record()));
        if self.limit < header.revision {
            // Leases, auth and compactions have no revision, so their order among the piece's rows
            // is unknown.
            self.revision = self.limit.max(self.revision);
            self.later_leases = leases.collect();
            return Ok(());
        }
        if header.has_all_leases {
            self.leases.clear();
        }
        for id in &header.revoked {
            _ = self.leases.remove(id);
        }
        self.leases.extend(leases);
        self.revision = header.revision;
        self.compacted = self.compacted.max(header.compacted);
        self.tables.alarms = Alarms::of(header.alarms.clone());
        if let Some(auth) = auth {
            self.tables.auth = auth;
        }
        Ok(())
    }

    /// Loads the state as a member would, and exports it.
    fn finish(self, full: &Database, progress: Progress<'_>) -> Result<Database, Fault> {
        let Replay { options, rows, revision, compacted, mut leases, later_leases, tables, .. } =
            self;
        let mut checkpoint =
            CheckpointBuilder::unnamed(options.scratch, full.size() + rows.bytes())?;
        for id in rows.copy(full, revision, compacted, &mut checkpoint)? {
            let unknown = LeaseRecord {
                id: LeaseId(id),
                ttl_secs: UNKNOWN_LEASE_TTL_SECS,
                remaining_secs: None,
            };
            leases.entry(id).or_insert_with(|| *later_leases.get(&id).unwrap_or(&unknown));
        }
        let view = checkpoint.into_view(InitialState {
            revision,
            compacted,
            leases: leases.into_values().collect(),
            tables,
        })?;
        Ok(Backup::of_view(view, options.scratch, progress)?.database)
    }
}

/// The bytes of each piece, or a timeout. `None` stands for a piece that is to be streamed: a large
/// one, or one that could not be read ahead.
type Contents<'a> = &'a mut dyn Iterator<Item = io::Result<Option<Vec<u8>>>>;

/// Gives `consume` the contents of `pieces`, in their order.
fn read_ahead<R>(
    log: &Destination,
    pieces: &[&Piece],
    consume: impl FnOnce(Contents<'_>) -> R,
) -> R {
    let Destination::Directory(dir) = log else {
        let download = |piece: &&Piece| Ok(read_small(piece.bytes, || log.open(&piece.name).ok()));
        return prefetch(log, pieces, &download, consume);
    };
    let files = pieces.iter().map(|piece| (dir.join(&piece.name), piece.bytes)).collect();
    consume(&mut bounded_each(files, |(path, bytes): (PathBuf, u64)| {
        read_small(bytes, || retry_as_owner(&path, || directory::open_uncached(&path)).ok())
    }))
}

/// Reads a file that was listed with `length` bytes, if it is small and still has that length.
fn read_small<R: Read>(length: u64, open: impl FnOnce() -> Option<R>) -> Option<Vec<u8>> {
    if length > MAX_PREFETCHED_BYTES {
        return None;
    }
    let mut bytes = Vec::with_capacity(length as usize + 1);
    open()?.take(length + 1).read_to_end(&mut bytes).ok()?;
    (bytes.len() as u64 == length).then_some(bytes)
}

fn damaged(error: io::Error) -> Fault {
    Fault::new(format!("it is damaged or of another format: {error}"))
}
