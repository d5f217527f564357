//! The checkpoint's own thread, the only one that writes to LMDB. In: [`Job`]s from the loop, each holding everything it needs,
//! taken at one applied index. Out: [`Outcome`]s to the loop's inbox.
//!
//! Always: rows, applied index, leases, alarms and membership of one moment go in one LMDB transaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::copy::Placing;
use super::inbox::{Ask, Reply};
use super::seams::Checkpoints;
use super::shared::Shared;
use super::tables::{Put, Tables, read_leases, write_lease};
use crate::backend::{Backend, Reader, Table, WriteError, Writer};
use crate::error::{Error, Fault, is_no_space};
use crate::host;
use crate::lease::{LeaseId, LeaseRecord};
use crate::metrics;
use crate::mvcc;
use crate::raft::{Index, LogId, Term};
use crate::wal;

/// The version of the checkpoint's tables.
const FORMAT: u64 = 1;
const META_FORMAT: &[u8] = b"format";
const META_CLUSTER: &[u8] = b"cluster_id";
const META_MEMBER: &[u8] = b"member_id";
const META_APPLIED_INDEX: &[u8] = b"applied_index";
const META_APPLIED_TERM: &[u8] = b"applied_term";
/// Index and term of the entry behind which the log is kept, for members that lag. Absent: of the last one that is applied.
const META_KEPT: &[u8] = b"kept";
/// Which log goes on behind this checkpoint; see `copy.rs`. Absent: the first.
const META_LOG: &[u8] = b"log";

/// Leases that changed since the last checkpoint, and what to store of each; none to remove it.
pub(super) type LeaseChanges = BTreeMap<LeaseId, Option<LeaseRecord>>;

/// Whose state it is, and where in which log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub identity: wal::Identity,
    pub applied: LogId,
    pub log: u64,
    /// The log has everything behind this entry.
    pub kept: LogId,
}

/// Everything a checkpoint writes.
pub(super) struct Snapshot {
    pub position: Position,
    /// The last one says another position.
    pub has_moved: bool,
    pub rows: mvcc::Checkpoint,
    pub leases: LeaseChanges,
    /// `None` if unchanged since the last checkpoint.
    pub tables: Option<Tables>,
}

pub(super) enum Job {
    Checkpoint(Box<Snapshot>),
    /// Prune the index for the last compaction.
    Prune,
    /// Rewrite the file, once for all who asked.
    Defragment(Vec<Reply<()>>),
    /// A copy of the state takes the place of the checkpoint that was, and the log behind it that of the old one.
    Place(Placing),
    /// Hash history up to this revision (0: the current one), for whoever asked or for the loop.
    Hash(i64, Option<Reply<mvcc::HashKv>>),
    /// Nothing of its own: it takes a while, which the loop has not.
    GiveBackMemory,
}

pub(super) enum Outcome {
    /// Everything up to here is in the checkpoint, written in so long. `blocked`: compacted rows are left, and none could be removed,
    /// because reads under way still need them.
    Written { applied: LogId, took: Duration, blocked: bool },
    /// No room. What the next one has to write too.
    Full(Box<Snapshot>),
    /// The index is pruned.
    Pruned,
    /// The file has been rewritten.
    Defragmented,
    /// The loop's hash.
    Hashed(mvcc::HashKv),
    /// The copy that covers everything up to here has its place.
    Placed(LogId),
}

/// What a start finds in the checkpoint.
#[derive(Default)]
pub(super) struct Stored {
    pub identity: Option<wal::Identity>,
    pub applied: LogId,
    pub log: u64,
    pub kept: LogId,
    pub leases: Vec<LeaseRecord>,
    pub tables: Tables,
}

/// The thread.
pub(super) struct Checkpointer {
    jobs: Option<Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl Checkpointer {
    pub fn start(shared: Arc<Shared>) -> Result<Checkpointer, Fault> {
        let (jobs, todo) = channel();
        let work = move || todo.into_iter().for_each(|job| work(&shared, job));
        let thread = thread::Builder::new().name("checkpoint".into()).spawn(work);
        let thread = thread.map_err(|e| Fault::new(format!("cannot start the checkpoint thread: {e}")))?;
        Ok(Checkpointer { jobs: Some(jobs), thread: Some(thread) })
    }
}

impl Checkpoints for Checkpointer {
    fn submit(&self, job: Job) {
        self.jobs.as_ref().expect("open until the end").send(job).expect("a panic would have ended the process");
    }
}

impl Drop for Checkpointer {
    /// Finishes the jobs that wait.
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            thread.join().expect("a panic would have ended the process");
        }
    }
}

/// Does a job, and tells what came of it.
pub(super) fn work(shared: &Shared, job: Job) {
    match job {
        Job::Prune => {
            prune(shared);
            shared.inbox.ask(Ask::Checkpoint(Outcome::Pruned));
        }
        Job::GiveBackMemory => host::give_back_memory(),
        Job::Checkpoint(snapshot) => {
            let begun = shared.host.clock.now();
            // What was taken before a copy came is of no use to anybody.
            let Some(backend) = shared.state.store.backend_for(&snapshot.rows) else { return };
            let written = if snapshot.has_news() { backend.write(|writer| snapshot.write(writer)) } else { Ok(()) };
            match written {
                Ok(()) => {
                    shared.state.store.checkpointed(&snapshot.rows);
                    let took = shared.host.clock.now().saturating_sub(begun);
                    log::debug!("checkpoint at {} written in {took:?}", snapshot.position.applied);
                    let blocked = snapshot.rows.leaves_garbage() && !snapshot.rows.removes_rows();
                    shared.inbox.ask(Ask::Checkpoint(Outcome::Written { applied: snapshot.position.applied, took, blocked }));
                }
                Err(WriteError::Full(why)) => {
                    let is_news = !shared.checkpoint_full.load(Ordering::Relaxed);
                    let level = if is_news { log::Level::Error } else { log::Level::Debug };
                    log::log!(level, "the checkpoint could not be written, and will be tried again: {why}");
                    shared.inbox.ask(Ask::Checkpoint(Outcome::Full(snapshot)));
                }
                Err(WriteError::Fault(fault)) => shared.inbox.ask(Ask::Fail(fault)),
            }
        }
        Job::Hash(revision, reply) => match (shared.state.store.hash_kv(revision), reply) {
            (Err(fault), _) => shared.inbox.ask(Ask::Fail(fault)),
            // Whoever asked may have given up.
            (Ok(hashed), Some(reply)) => drop(reply.send(hashed)),
            (Ok(Ok(hashed)), None) => shared.inbox.ask(Ask::Checkpoint(Outcome::Hashed(hashed))),
            // It was compacted meanwhile.
            (Ok(Err(_)), None) => work(shared, Job::Hash(revision, None)),
        },
        Job::Place(placing) => match placing.take_place(shared) {
            Ok(applied) => shared.inbox.ask(Ask::Checkpoint(Outcome::Placed(applied))),
            Err(fault) => shared.inbox.ask(Ask::Fail(fault)),
        },
        Job::Defragment(replies) => {
            let result = match shared.state.store.backend().defragment(&|| shared.others_write()) {
                Ok(Ok(())) => Ok(()),
                Ok(Err(why)) => {
                    log::error!(
                        "the checkpoint could not be defragmented, and {} stays in use: {why}",
                        shared.files.db.display()
                    );
                    Err(if is_no_space(&why) { Error::NoSpace } else { Error::NotDefragmented })
                }
                Err(fault) => {
                    shared.inbox.ask(Ask::Fail(fault));
                    Err(Error::Stopped)
                }
            };
            shared.inbox.ask(Ask::Checkpoint(Outcome::Defragmented));
            for reply in replies {
                // The client may have gone.
                let _ = reply.send(result.clone());
            }
        }
    }
}

/// Prunes the index for the last compaction, step by step. A start asks for it too, in case a crash has left something.
fn prune(shared: &Shared) {
    if !shared.state.store.needs_pruning() {
        return;
    }
    let begun = Instant::now();
    loop {
        let step = Instant::now();
        let more = shared.state.store.prune_step();
        metrics::INDEX_COMPACTION_PAUSE.observe(step.elapsed());
        if !more {
            break;
        }
        // Readers and the loop wait for the same lock: let them go first.
        thread::yield_now();
    }
    metrics::COMPACTION_TOTAL.observe(begun.elapsed());
}

impl Snapshot {
    /// Whether it holds anything that the last one does not. Compacted rows that a reader needs bring one after the other.
    fn has_news(&self) -> bool {
        let has_changed = !self.leases.is_empty() || self.tables.is_some();
        self.has_moved || has_changed || !self.rows.is_empty()
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), WriteError> {
        if self.position.kept == self.position.applied {
            writer.delete(Table::Meta, META_KEPT)?;
        }
        self.position.write(&mut |table, key, value| writer.put(table, key, value))?;
        for (id, record) in &self.leases {
            match record {
                Some(record) => write_lease(record, &mut |table, key, value| writer.put(table, key, value))?,
                None => writer.delete(Table::Lease, &id.0.to_be_bytes())?,
            }
        }
        if let Some(tables) = &self.tables {
            tables.overwrite(writer)?;
        }
        self.rows.write(writer)
    }
}

impl Position {
    pub fn write(&self, put: Put<'_>) -> Result<(), WriteError> {
        let mut number = |name: &[u8], value: u64| put(Table::Meta, name, &value.to_be_bytes());
        number(META_FORMAT, FORMAT)?;
        number(META_CLUSTER, self.identity.cluster_id)?;
        number(META_MEMBER, self.identity.member_id)?;
        number(META_APPLIED_INDEX, self.applied.index.0)?;
        number(META_APPLIED_TERM, self.applied.term.0)?;
        if self.log != 0 {
            number(META_LOG, self.log)?;
        }
        if self.kept == self.applied {
            return Ok(());
        }
        let (index, term) = (self.kept.index.0.to_be_bytes(), self.kept.term.0.to_be_bytes());
        put(Table::Meta, META_KEPT, &[index, term].concat())
    }
}

impl Stored {
    /// Reads everything but the rows.
    pub fn read(backend: &Backend) -> Result<Stored, Fault> {
        let mut reader = backend.reader()?;
        let Some(format) = number(&mut reader, META_FORMAT)? else { return Ok(Stored::default()) };
        if format != FORMAT {
            return Err(Fault::new(format!(
                "the checkpoint has format {format}, and this bramble knows {FORMAT}: use the version that wrote it"
            )));
        }
        let mut required = |name: &[u8]| {
            let missing = || Fault::corrupt(format!("the checkpoint is damaged: it lacks {}", String::from_utf8_lossy(name)));
            number(&mut reader, name)?.ok_or_else(missing)
        };
        let identity = wal::Identity { cluster_id: required(META_CLUSTER)?, member_id: required(META_MEMBER)? };
        let applied = LogId { index: Index(required(META_APPLIED_INDEX)?), term: Term(required(META_APPLIED_TERM)?) };
        let log = number(&mut reader, META_LOG)?.unwrap_or(0);
        let kept = match reader.get(Table::Meta, META_KEPT)? {
            None => applied,
            Some(kept) => decode_kept(kept)
                .filter(|kept| *kept < applied)
                .ok_or_else(|| Fault::corrupt("the checkpoint is damaged: it does not say from where on the log is kept"))?,
        };
        let (leases, tables) = (read_leases(&reader)?, Tables::read(&mut reader)?);
        Ok(Stored { identity: Some(identity), applied, log, kept, leases, tables })
    }
}

fn number(reader: &mut Reader, name: &[u8]) -> Result<Option<u64>, Fault> {
    let Some(bytes) = reader.get(Table::Meta, name)? else { return Ok(None) };
    let wrong = |_| Fault::corrupt(format!("the checkpoint is damaged: its {} is not a number", String::from_utf8_lossy(name)));
    bytes.try_into().map(u64::from_be_bytes).map(Some).map_err(wrong)
}

fn decode_kept(value: &[u8]) -> Option<LogId> {
    let (index, term) = value.split_first_chunk::<8>()?;
    let term = Term(u64::from_be_bytes(term.try_into().ok()?));
    Some(LogId { term, index: Index(u64::from_be_bytes(*index)) })
}
