//! The names of a log's files: `NUMBER-TIME-revREVISION-MARK.gz`, and `.age` after that if
//! encrypted.
//!
//! Each log has a directory beside its full backup. That keeps the listing of full backups short,
//! and stays within the entries that FAT allows in one directory. The names alone tell what can be
//! restored, and whether a store may continue the log.

use std::io;
use std::time::{Duration, SystemTime};

use flate2::read::GzDecoder;

use crate::backup::Progress;
use crate::backup::destination::Destination;
use crate::backup::directory;
use crate::backup::input::{Backup, OpenError, ReadOptions};
use crate::backup::ledger::Mark;
use crate::backup::lineage::{Fingerprint, Lineage, Origin};
use crate::backup::names::{BackupFile, compact_time, parse_time};
use crate::error::Fault;
use crate::pending_file::PARTIAL_SUFFIX;

/// A piece has two digests, which do not compress.
const MIN_PIECE_BYTES: u64 = 64;

/// A file of a log, as its name and size describe it.
#[derive(Clone, Debug)]
pub struct Piece {
    pub name: String,
    /// Its place in the log, from 1.
    pub number: u32,
    /// No change in it is later than this.
    pub time: SystemTime,
    /// The store's revision at its end.
    pub revision: i64,
    pub mark: Mark,
    pub bytes: u64,
}

impl Piece {
    /// The name of a piece whose state was taken before `now`.
    pub fn name(
        number: u32,
        now: SystemTime,
        revision: i64,
        mark: Mark,
        is_encrypted: bool,
    ) -> String {
        let time = compact_time(now + Duration::from_secs(1));
        let suffix = if is_encrypted { ".age" } else { "" };
        format!("{number:06}-{time}-rev{revision}-{:08x}{:08x}.gz{suffix}", mark.row, mark.tables)
    }

    pub(in crate::backup) fn parse(name: &str, bytes: u64) -> Option<Piece> {
        let fields: Vec<&str> = plain_name(name).strip_suffix(".gz")?.split('-').collect();
        let [number, time, revision, mark] = fields[..] else { return None };
        let mark = u64::from_str_radix(mark, 16).ok()?;
        Some(Piece {
            name: time.chars().all(|c| c.is_ascii_alphanumeric()).then(|| name.to_owned())?,
            number: number.parse().ok().filter(|number| *number > 0)?,
            time: parse_time(time)?,
            revision: revision.strip_prefix("rev")?.parse().ok()?,
            mark: Mark { row: (mark >> 32) as u32, tables: mark as u32 },
            bytes,
        })
    }
}

/// A name without `.age`, so that a chain stays whole if the operator decrypts its files.
pub fn plain_name(name: &str) -> &str {
    name.trim_suffix(".age")
}

/// A full backup and the pieces of its log, if it has one.
#[derive(Clone, Debug)]
pub struct Chain {
    pub full: BackupFile,
    /// By number. Numbers may be missing or repeated.
    pub(in crate::backup) pieces: Vec<Piece>,
    /// `None` if the full backup has none, or if it has not been read.
    pub lineage: Option<Lineage>,
    /// Of the k3s token that the full backup carries, if that has been read.
    pub token: Option<Fingerprint>,
    /// The full backup comes from a member with peers, and its lineage does not name them.
    pub has_unnamed_peers: bool,
}

/// The state of a full backup, or that at the end of a piece.
#[derive(Clone, Copy)]
pub struct SavedState {
    /// 0 for the full backup.
    pub piece: u32,
    pub revision: i64,
    pub time: Option<SystemTime>,
}

/// Where a replay ends.
#[derive(Clone, Copy, Debug)]
pub enum Stop {
    End,
    Revision(i64),
    /// After the piece with this number.
    Piece(u32),
}

impl Chain {
    /// A chain whose log is not listed.
    pub fn of(full: BackupFile) -> Chain {
        Chain { full, pieces: Vec::new(), lineage: None, token: None, has_unnamed_peers: false }
    }

    /// Lists the log of `full`.
    pub fn list(destination: &Destination, full: &BackupFile) -> Result<Chain, Fault> {
        let mut pieces = log_of(destination, full).list_if_present(Piece::parse)?;
        // If a delayed upload has arrived beside its repetition, the repetition sorts first: the
        // log continues from it.
        pieces.sort_by(|a, b| {
            a.number.cmp(&b.number).then(plain_name(&b.name).cmp(plain_name(&a.name)))
        });
        Ok(Chain { pieces, ..Chain::of(full.clone()) })
    }

    /// The pieces that a replay up to `stop` needs, and the number of a missing one that ends them.
    pub(super) fn plan(&self, stop: Stop) -> (Vec<&Piece>, Option<u32>) {
        let mut needed: Vec<&Piece> = Vec::new();
        for (number, copies) in (1..).zip(self.pieces.chunk_by(|a, b| a.number == b.number)) {
            let piece = &copies[0];
            let reached = needed.last().map_or(self.full.revision, |last| last.revision);
            match stop {
                Stop::Revision(revision) if reached >= revision => break,
                Stop::Piece(last) if number > last => break,
                _ if piece.number != number => return (needed, Some(number)),
                _ => needed.push(piece),
            }
        }
        (needed, None)
    }

    /// The full backup, with the revision and time that a replay up to `stop` reaches if every
    /// piece is intact.
    pub fn end(&self, stop: Stop) -> BackupFile {
        let Some(last) = self.plan(stop).0.pop() else { return self.full.clone() };
        let revision =
            if let Stop::Revision(limit) = stop { last.revision.min(limit) } else { last.revision };
        BackupFile { revision, time: Some(last.time), ..self.full.clone() }
    }

    /// The listed states, in the order in which they were saved.
    pub fn states(&self) -> impl Iterator<Item = SavedState> {
        let pieces = self.pieces.iter().map(|piece| SavedState {
            piece: piece.number,
            revision: piece.revision,
            time: Some(piece.time),
        });
        std::iter::once(SavedState { piece: 0, revision: self.full.revision, time: self.full.time })
            .chain(pieces)
    }

    /// Whether it is known to come from a store that was never used.
    pub(crate) fn is_blank(&self) -> bool {
        let is_blank = |lineage: &Lineage| lineage.origin == Origin::Fresh && lineage.is_empty;
        self.lineage.as_ref().is_some_and(is_blank) && self.highest_revision() == self.full.revision
    }

    /// Whether the chain takes one of the places of `--backup-retention`, as one without a lineage
    /// does.
    pub(crate) fn is_scheduled(&self) -> bool {
        self.lineage.as_ref().is_none_or(|lineage| lineage.is_scheduled)
    }

    /// The highest revision that the store is known to have had, even beyond a missing piece.
    pub fn highest_revision(&self) -> i64 {
        self.pieces.iter().map(|piece| piece.revision).fold(self.full.revision, i64::max)
    }

    /// The number of the first piece that is missing although later ones exist.
    pub fn missing_piece(&self) -> Option<u32> {
        self.plan(Stop::End).1
    }

    /// The number of the last listed piece, or 0.
    pub(crate) fn last_number(&self) -> u32 {
        self.pieces.last().map_or(0, |piece| piece.number)
    }

    pub fn piece_count(&self) -> usize {
        self.pieces.len()
    }

    /// The stored size of the log.
    pub fn log_bytes(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.bytes).fold(0, u64::saturating_add)
    }
}

impl Destination {
    /// Lists the chains of all members, by member and then oldest first.
    pub fn chains(&self) -> Result<Vec<Chain>, Fault> {
        self.backups()?.iter().map(|full| Chain::list(self, full)).collect()
    }

    /// Opens the backup called `name`.
    pub fn open_backup(
        &self,
        name: &str,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<Backup, OpenError> {
        let is_streamed = || BackupFile::parse(name, 0).is_some() && self.leaves_board();
        match self.local_path(name) {
            // An unreadable sector makes a file unusable, whereas a share or a bucket may return.
            Some(path) if !is_streamed() => Backup::open(&path, options, progress),
            _ => Backup::from_reader(
                &mut self.open(name).map_err(OpenError::Unavailable)?,
                options,
                progress,
            ),
        }
    }
}

/// The place of the log of `full`.
pub fn log_of(destination: &Destination, full: &BackupFile) -> Destination {
    destination.join(&log_name(full))
}

/// The name of the directory that has the log of `full`.
pub fn log_name(full: &BackupFile) -> String {
    format!("{}.log", plain_name(&full.name).trim_end_matches(".db.gz"))
}

/// Removes the log of `full`, the last piece first, so that an interruption leaves a shorter chain.
pub fn remove_log(
    destination: &Destination,
    full: &BackupFile,
    on_progress: &dyn Fn(),
) -> Result<(), Fault> {
    let log = log_of(destination, full);
    for piece in Chain::list(destination, full)?.pieces.iter().rev() {
        log.remove(&piece.name)?;
        on_progress();
    }
    remove_partial_pieces(&log)?;
    if let Destination::Directory(dir) = &log {
        // It may not exist, or hold unrelated files.
        let _ = std::fs::remove_dir(dir);
    }
    Ok(())
}

/// Removes the files that interrupted writes have left in `log`.
pub fn remove_partial_pieces(log: &Destination) -> Result<(), Fault> {
    let Destination::Directory(dir) = log else { return Ok(()) };
    let partial = log.list_if_present(|name, _| {
        Piece::parse(name.strip_suffix(PARTIAL_SUFFIX)?, 0).map(|_| dir.join(name))
    })?;
    partial.iter().try_for_each(|path| directory::remove(path))
}

/// Whether a piece of unknown size seems whole. Only a local one without encryption can be checked
/// to its end.
pub fn seems_whole(log: &Destination, piece: &Piece) -> Result<bool, Fault> {
    let is_checkable = !log.is_remote() && plain_name(&piece.name) == piece.name;
    Ok(piece.bytes >= MIN_PIECE_BYTES
        && (!is_checkable
            || io::copy(&mut GzDecoder::new(log.open(&piece.name)?), &mut io::sink()).is_ok()))
}

/// Opens a scheduled backup. The error names it.
pub fn open_full(
    destination: &Destination,
    file: &BackupFile,
    options: ReadOptions<'_>,
    progress: Progress<'_>,
) -> Result<Backup, OpenError> {
    let opened = destination.open_backup(&file.name, options, progress);
    opened.map_err(|error| error.about(&destination.locate(&file.name)))
}
