//! The rows of a full backup and of its log, which a scratch file holds until the end of the replay
//! is known.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek};
use std::path::Path;

use super::format::Record;
use crate::backup::schema::{self, corrupt};
use crate::backup::unpack::scratch_file;
use crate::bbolt::Database;
use crate::error::Fault;
use crate::mvcc::{Revision, RowFields};
use crate::server::offline::CheckpointBuilder;

const BUFFER_BYTES: usize = 128 << 10;
/// Upper bound on what a checkpoint adds to a small row.
const ROW_OVERHEAD_BYTES: u64 = 64;

type Visitor<'a> = &'a mut dyn FnMut(Revision, &RowFields<'_>) -> Result<(), Fault>;
type RawVisitor<'a> = &'a mut dyn FnMut(&Rows<'_>, Revision, &RowFields<'_>) -> Result<(), Fault>;
/// The last argument is false if a write that the log lacks may have superseded the row.
pub type HistoryVisitor<'a> =
    &'a mut dyn FnMut(Revision, &RowFields<'_>, bool) -> Result<(), Fault>;

/// Rows in revision order.
pub struct Rows<'a> {
    scratch: &'a Path,
    file: BufWriter<File>,
    count: usize,
    bytes: u64,
    existing: Survivors,
    /// The rows that existed after the last gap in the log.
    after_gap: Survivors,
}

/// The rows that a compaction has left.
#[derive(Clone, Default)]
struct Survivors {
    /// Of the rows up to revision `through`, only these are left. Sorted.
    kept: Vec<Revision>,
    through: i64,
}

impl Survivors {
    fn contains(&self, revision: Revision) -> bool {
        revision.main > self.through || self.kept.binary_search(&revision).is_ok()
    }
}

impl<'a> Rows<'a> {
    pub fn new(scratch: &'a Path) -> Result<Rows<'a>, Fault> {
        let file = scratch_file(scratch).map_err(|error| unusable(scratch, &error))?;
        Ok(Rows {
            scratch,
            file: BufWriter::with_capacity(BUFFER_BYTES, file),
            count: 0,
            bytes: 0,
            existing: Survivors::default(),
            after_gap: Survivors::default(),
        })
    }

    /// The number of rows that were pushed.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Their size in a checkpoint.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends a validated row of the log.
    pub fn push(&mut self, record: &Record<'_>) -> Result<(), Fault> {
        self.count += 1;
        self.bytes += record.row.map_or(0, <[u8]>::len) as u64 + ROW_OVERHEAD_BYTES;
        record.write(&mut self.file).map_err(|error| unusable(self.scratch, &error))
    }

    /// Drops the rows up to revision `through` that are not among `kept`, which is sorted.
    pub fn retain(&mut self, mut kept: Vec<Revision>, through: i64) {
        kept.retain(|revision| self.existing.contains(*revision));
        self.existing = Survivors { kept, through };
    }

    /// Records that writes which the log lacks may have superseded the rows dropped so far.
    pub fn note_gap(&mut self) {
        self.after_gap = self.existing.clone();
    }

    /// Writes the rows that a store at `revision` has after a compaction at `compacted`, and
    /// returns the leases of its keys.
    ///
    /// Loading the checkpoint would compact it too, but most of a long log would first be written
    /// and indexed.
    pub fn copy(
        mut self,
        full: &Database,
        revision: i64,
        compacted: i64,
        checkpoint: &mut CheckpointBuilder,
    ) -> Result<BTreeSet<i64>, Fault> {
        let mut visible: BTreeMap<Box<[u8]>, Revision> = BTreeMap::new();
        self.scan(full, compacted, &mut |at, row| {
            _ = if row.is_tombstone() && at.main < compacted {
                visible.remove(row.key)
            } else {
                visible.insert(row.key.into(), at)
            };
            Ok(())
        })?;
        let mut leased: BTreeMap<Box<[u8]>, i64> = BTreeMap::new();
        self.scan(full, revision, &mut |at, row| {
            if at.main <= compacted && visible.get(row.key) != Some(&at) {
                return Ok(());
            }
            _ = if row.lease == 0 {
                leased.remove(row.key)
            } else {
                leased.insert(row.key.into(), row.lease)
            };
            checkpoint.append_row(at, row)
        })?;
        Ok(leased.into_values().collect())
    }

    /// Visits the rows up to revision `through`.
    fn scan(&mut self, full: &Database, through: i64, visit: Visitor<'_>) -> Result<(), Fault> {
        self.read(full, through, &mut |rows, at, row| {
            if rows.existing.contains(at) { visit(at, row) } else { Ok(()) }
        })
    }

    /// Also visits the rows that [`Rows::retain`] has dropped.
    pub fn scan_all(
        &mut self,
        full: &Database,
        through: i64,
        visit: HistoryVisitor<'_>,
    ) -> Result<(), Fault> {
        self.read(full, through, &mut |rows, at, row| visit(at, row, rows.after_gap.contains(at)))
    }

    fn read(&mut self, full: &Database, through: i64, visit: RawVisitor<'_>) -> Result<(), Fault> {
        full.scan(schema::KEY, &mut |key, value| {
            let (key, row) = schema::decode_row(key, value)?;
            let is_wanted = !value.is_empty() && key.revision.main <= through;
            if is_wanted { visit(self, key.revision, &row) } else { Ok(()) }
        })?;
        self.file.rewind().map_err(|error| unusable(self.scratch, &error))?;
        let mut input = BufReader::with_capacity(BUFFER_BYTES, self.file.get_ref());
        let mut buffer = Vec::new();
        for _ in 0..self.count {
            let record = Record::read(&mut input, &mut buffer)
                .map_err(|error| unusable(self.scratch, &error))?;
            let parsed =
                record.and_then(|record| Some((record.revision, RowFields::parse(record.row?)?)));
            let (revision, row) =
                parsed.ok_or_else(|| corrupt("a temporary file cannot be read back"))?;
            if revision.main > through {
                break;
            }
            visit(self, revision, &row)?;
        }
        Ok(())
    }
}

fn unusable(scratch: &Path, error: &io::Error) -> Fault {
    Fault::io("use a temporary file in", scratch, error)
}
