//! The Raft log and hard state that etcd's WAL describes.
//!
//! A later record can replace earlier entries, so one scan finds where the surviving entries are,
//! and later passes read only those. No pass holds more than one entry in memory.

use std::io;
use std::path::{Path, PathBuf};

use super::record::{Position, Reader, Record};
use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, OsDisk};
use crate::raft::{Entry, HardState, Index, LogId, Term};
use crate::wal::Identity;

/// etcd's log, without the data of its entries.
pub struct Log {
    pub identity: Identity,
    pub hard_state: HardState,
    /// The last entries of the Raft snapshots that etcd would accept, oldest first.
    pub snapshots: Vec<LogId>,
    /// The last file lacks the preallocated space after its records, as it does if it was truncated
    /// or its successor is missing.
    pub may_be_truncated: bool,
    files: Vec<PathBuf>,
    /// The surviving entries, with consecutive indexes.
    spans: Vec<Span>,
}

/// Entries of one term that follow each other in one file.
struct Span {
    start: Position,
    term: Term,
    first: Index,
    last: Index,
}

/// Lists the files in `dir` that are named as etcd names its WAL files, with their sequence
/// numbers, in order.
pub fn list_files(dir: &Path) -> Result<Vec<(u64, PathBuf)>, Fault> {
    let names = match OsDisk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.at("list", dir)?,
    };
    let number = |hex: &str| u64::from_str_radix(hex, 16).ok().filter(|_| hex.len() == 16);
    let parse = |name: &String| {
        let (sequence, first_index) = name.strip_suffix(".wal")?.split_once('-')?;
        Some((number(first_index).and(number(sequence))?, dir.join(name)))
    };
    let mut files: Vec<_> = names.iter().filter_map(parse).collect();
    files.sort_unstable();
    Ok(files)
}

impl Log {
    /// Reads and checks every record of the WAL in `dir`.
    ///
    /// # Errors
    /// If the WAL is missing, unreadable or corrupt.
    pub fn scan(dir: &Path) -> Result<Log, Fault> {
        let files = consecutive_files(dir)?;
        let mut reader = Reader::open(&files, Position::default())?;
        let mut identity = None;
        let mut hard_state = HardState::default();
        let mut snapshots = Vec::new();
        let mut spans = Vec::new();
        while let Some((at, record)) = reader.next()? {
            match record {
                Record::Metadata(found) if *identity.get_or_insert(found) != found => {
                    return Err(reader.corrupt("the file belongs to another member"));
                }
                Record::Metadata(_) => {}
                Record::Entry(entry) => {
                    add_entry(&mut spans, entry.id, at, snapshots.last().map(|(at, _)| *at))
                }
                Record::HardState(found) => hard_state = found,
                Record::Snapshot(last) => snapshots.push((at, last)),
            }
        }
        let identity = identity
            .filter(|identity| identity.member_id != 0)
            .ok_or_else(|| reader.corrupt("it names no member"))?;
        let may_be_truncated = reader.is_at_end_of_file();
        let mut log =
            Log { identity, hard_state, snapshots: Vec::new(), may_be_truncated, files, spans };
        // etcd records a received snapshot before the commit index that makes it count.
        for (at, last) in snapshots.into_iter().filter(|(_, last)| last.index <= hard_state.commit)
        {
            if log.id_at(last.index).is_some_and(|own| own != last) {
                // The snapshot replaced a log that conflicted with it (Raft paper, figure 13).
                log.spans.drain(..log.spans.partition_point(|span| span.start < at));
            }
            log.snapshots.push(last);
        }
        log.snapshots.sort_unstable_by_key(|last| last.index);
        if !log.has_consistent_terms() {
            return Err(Fault::new(format!(
                "the WAL in {} is corrupt: the terms of its entries are out of order",
                dir.display()
            )));
        }
        Ok(log)
    }

    /// Whether terms never decrease along the log, and the snapshots agree with each other and with
    /// the entries.
    fn has_consistent_terms(&self) -> bool {
        let fits = |last: &LogId| {
            self.id_at(last.index).is_none_or(|own| own == *last)
                && self.id_at(Index(last.index.0 + 1)).is_none_or(|next| next.term >= last.term)
        };
        self.spans.is_sorted_by_key(|span| span.term)
            && self.snapshots.is_sorted_by(|a, b| a == b || a.index < b.index)
            && self.snapshots.iter().all(fits)
    }

    /// The index of the first entry, if there is one.
    pub fn first_index(&self) -> Option<Index> {
        self.spans.first().map(|span| span.first)
    }

    /// The last entry, or the default if there is none.
    pub fn last(&self) -> LogId {
        self.spans
            .last()
            .map_or(LogId::default(), |span| LogId { term: span.term, index: span.last })
    }

    /// The entry at `index`, if the log has it.
    pub fn id_at(&self, index: Index) -> Option<LogId> {
        let span = self.spans.get(self.spans.partition_point(|span| span.last < index))?;
        (span.first <= index).then_some(LogId { term: span.term, index })
    }

    /// Whether no entry is missing between `index` and the end of the log.
    pub fn continues(&self, index: Index) -> bool {
        self.first_index().is_none_or(|first| first.0 <= index.0 + 1)
    }

    /// Calls `visit` for each entry above `after`, in order.
    ///
    /// # Errors
    /// Any error of `visit`, or if a file has changed since the scan.
    pub fn read(
        &self,
        after: Index,
        visit: &mut dyn FnMut(Entry) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        for span in self.spans.iter().filter(|span| span.last > after) {
            let mut reader = Reader::open(&self.files, span.start)?;
            let mut next = LogId { term: span.term, index: span.first };
            while next.index <= span.last {
                match reader.next()? {
                    Some((_, Record::Entry(entry))) if entry.id == next => {
                        next.index.0 += 1;
                        if entry.id.index > after {
                            visit(entry)?;
                        }
                    }
                    Some((_, Record::Entry(_))) | None => {
                        return Err(reader.corrupt("the file changed while it was read"));
                    }
                    Some(_) => {}
                }
            }
        }
        Ok(())
    }
}

fn consecutive_files(dir: &Path) -> Result<Vec<PathBuf>, Fault> {
    let files = list_files(dir)?;
    if files.is_empty() {
        return Err(Fault::new(format!(
            "{} holds no WAL of etcd, so acknowledged writes may be missing. If etcd ran with --wal-dir, pass the same value",
            dir.display()
        )));
    }
    if let Some([(_, before), (_, after)]) =
        files.array_windows().find(|[(before, _), (after, _)]| after - before != 1)
    {
        return Err(Fault::new(format!(
            "a WAL file is missing between {} and {}",
            before.display(),
            after.display()
        )));
    }
    Ok(files.into_iter().map(|(_, path)| path).collect())
}

/// Records the entry `id`, which replaces any entry at its index and all later ones (Raft paper
/// §5.3). `snapshot` is the position of the last snapshot record, which no span may cross.
fn add_entry(spans: &mut Vec<Span>, id: LogId, at: Position, snapshot: Option<Position>) {
    let previous = Index(id.index.0 - 1);
    if let Some(span) = spans.last_mut()
        && (span.last, span.term, span.start.file) == (previous, id.term, at.file)
        && snapshot < Some(span.start)
    {
        span.last = id.index;
        return;
    }
    spans.truncate(spans.partition_point(|span| span.first <= previous));
    match spans.last_mut() {
        Some(span) if span.last >= previous => span.last = previous,
        // A gap is valid if a snapshot covers it, which the caller checks with `Log::continues`.
        _ => spans.clear(),
    }
    spans.push(Span { start: at, term: id.term, first: id.index, last: id.index });
}
