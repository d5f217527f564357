//! The checkpoint thread, which is the only writer of the checkpoint file. It runs the event loop's
//! [`Job`]s in order and sends their [`Outcome`]s to the inbox.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle, Scope};
use std::time::Instant;

use super::io::CheckpointIo;
use super::message::{Input, Job, Outcome, Responder, respond};
use super::scrub::{scrub, throttle};
use super::shared::Shared;
use super::storage::checkpoint::CheckpointBatch;
use super::storage::damaged::DamagedFiles;
use crate::backend::{Backend, WriteError};
use crate::data_dir::Marker;
use crate::error::{Error, Fault, FaultKind, IoContext as _, Remedy, is_no_space};
use crate::host;
use crate::metrics;
use crate::mvcc;

/// Owns the checkpoint thread.
pub(super) struct Checkpointer {
    jobs: Option<Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl Checkpointer {
    pub fn start(shared: Arc<Shared>) -> Result<Checkpointer, Fault> {
        let (jobs, todo) = channel();
        let work = move || {
            thread::scope(|scope| todo.into_iter().for_each(|job| dispatch(scope, &shared, job)))
        };
        let thread = thread::Builder::new().name("checkpoint".into()).spawn(work);
        let thread =
            thread.map_err(|e| Fault::new(format!("cannot start the checkpoint thread: {e}")))?;
        Ok(Checkpointer { jobs: Some(jobs), thread: Some(thread) })
    }
}

impl CheckpointIo for Checkpointer {
    fn submit(&self, job: Job) {
        self.jobs
            .as_ref()
            .expect("the sender is set until drop")
            .send(job)
            .expect("a panic aborts the process");
    }
}

impl Drop for Checkpointer {
    /// Waits for the queued jobs.
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            thread.join().expect("a panic aborts the process");
        }
    }
}

/// Runs a job, or starts a thread in `scope` for a throttled scrub.
fn dispatch<'s>(scope: &'s Scope<'s, '_>, shared: &'s Shared, job: Job) {
    let Job::Scrub(kept) = job else { return run_job(shared, job) };
    let report = |result| shared.inbox.push(Input::Checkpoint(Outcome::Scrubbed(result)));
    let work = move || report(scrub(shared, kept, &mut throttle(shared)));
    if let Err(error) = thread::Builder::new().name("scrub".into()).spawn_scoped(scope, work) {
        report(Err(Fault::new(format!("cannot start the scrub thread: {error}"))));
    }
}

/// Runs one job and reports its outcome.
pub(super) fn run_job(shared: &Shared, job: Job) {
    let outcome = match job {
        Job::Checkpoint(batch) => write_checkpoint(shared, batch),
        Job::Prune => {
            prune(shared).map(|()| Some(Outcome::Pruned(shared.state.store.compacted_bytes())))
        }
        Job::Hash(revision, responder) => hash(shared, revision, responder),
        Job::CommitSnapshot(commit) => {
            commit.run(&shared.storage).map(|applied| Some(Outcome::SnapshotCommitted(applied)))
        }
        Job::Defragment(responders) => return defragment(shared, responders),
        Job::AutoDefragment => {
            auto_defragment(shared).map(|is_done| Some(Outcome::AutoDefragmented(is_done)))
        }
        Job::TrimHeap => return host::trim_heap(),
        Job::SampleMemory => {
            shared.admission.is_memory_low();
            Ok(None)
        }
        Job::Scrub(kept) => Ok(Some(Outcome::Scrubbed(scrub(shared, kept, &mut |_| true)))),
        Job::Rewrite => Ok(Some(Outcome::Rewritten(rewrite(shared)))),
        Job::ReadChunk(snapshot, offset, responder) => {
            return respond(
                responder,
                snapshot.lock().expect("a panic aborts the process").read(offset),
            );
        }
        Job::DiscardDamaged => return discard_damaged(shared),
        Job::DiscardCheckpoint(expiry) if shared.host.clock.now() > expiry => Ok(None),
        Job::DiscardCheckpoint(_) => discard_checkpoint(shared).map(|()| None),
        Job::SaveRepairLog => return shared.repairs.save_or_warn(),
    };
    match outcome {
        Ok(Some(outcome)) => shared.inbox.push(Input::Checkpoint(outcome)),
        Ok(None) => {}
        Err(fault) => shared.inbox.push(Input::Fail(fault)),
    }
}

fn discard_damaged(shared: &Shared) {
    if let Err(fault) = DamagedFiles::of(&shared.host, shared.storage.dirs()).discard_for_space() {
        log::warn!(error:% = fault; "cannot delete the damaged files");
    }
}

/// The WAL, which holds Raft's promises, stays. A failure changes nothing, and the member keeps
/// running.
fn discard_checkpoint(shared: &Shared) -> Result<(), Fault> {
    let dirs = shared.storage.dirs();
    if dirs.is_wal_separate() && shared.storage.check_space_for_wal().is_err() {
        return Ok(());
    }
    let remove = |()| std::fs::remove_file(&dirs.db).at("remove", &dirs.db);
    if let Err(fault) = dirs.set(Marker::Discarded).and_then(remove) {
        log::warn!(error:% = fault; "cannot delete the checkpoint to make room");
        return dirs.clear(Marker::Discarded).map(drop);
    }
    let cause = "this member's outdated checkpoint filled its disk, and was deleted to make room for a smaller one from a peer";
    Err(Fault::of(FaultKind::RepairDue, cause).with_remedy(Remedy::Restart))
}

fn write_checkpoint(
    shared: &Shared,
    batch: Box<CheckpointBatch>,
) -> Result<Option<Outcome>, Fault> {
    let started = shared.host.clock.now();
    // A batch is obsolete if a snapshot has been installed since it was taken.
    let Some(backend) = shared.state.store.backend_for(&batch.rows) else { return Ok(None) };
    let written = if batch.has_changes() { write_timed(&backend, &batch) } else { Ok(()) };
    match written {
        Ok(()) => {
            shared.state.store.on_checkpoint_durable(&batch.rows);
            let applied = batch.position.applied;
            let took = shared.host.clock.now().saturating_sub(started);
            log::debug!(applied:% = applied, took:? = took; "checkpoint written");
            let blocked = batch.rows.leaves_garbage() && !batch.rows.removes_rows();
            let compacted_bytes = shared.state.store.compacted_bytes();
            Ok(Some(Outcome::Written { applied, took, blocked, compacted_bytes }))
        }
        Err(WriteError::Full(error)) => {
            let level = if shared.admission.is_checkpoint_full() {
                log::Level::Debug
            } else {
                log::Level::Error
            };
            log::log!(level, error:% = error; "cannot write the checkpoint: out of space; will retry");
            Ok(Some(Outcome::Full(batch)))
        }
        Err(WriteError::Fault(fault)) => Err(fault),
    }
}

/// Writes a batch in one transaction, and records the durations of its phases.
fn write_timed(backend: &Backend, batch: &CheckpointBatch) -> Result<(), WriteError> {
    let started = Instant::now();
    let mut encoded = started;
    backend.write(|writer| batch.write(writer).inspect(|()| encoded = Instant::now()))?;
    metrics::CHECKPOINT_ENCODE.observe(encoded - started);
    metrics::CHECKPOINT_SYNC.observe(encoded.elapsed());
    metrics::CHECKPOINT_TOTAL.observe(started.elapsed());
    if batch.rows.removes_rows() {
        metrics::DB_COMPACTION_PAUSE.observe(started.elapsed());
    }
    Ok(())
}

fn hash(
    shared: &Shared,
    revision: i64,
    responder: Option<Responder<mvcc::HashKv>>,
) -> Result<Option<Outcome>, Fault> {
    match (shared.state.store.hash_kv(revision)?, responder) {
        (result, Some(responder)) => {
            respond(responder, result);
            Ok(None)
        }
        (Ok(hashed), None) => Ok(Some(Outcome::Hashed(hashed))),
        // The revision was compacted while it was being hashed.
        (Err(_), None) => hash(shared, revision, None),
    }
}

fn defragment(shared: &Shared, responders: Vec<Responder<()>>) {
    let result = match shared
        .state
        .store
        .backend()
        .defragment(&|| shared.admission.should_yield_to_writes(), &|| false)
    {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => {
            let path = shared.storage.db_path().display();
            log::error!(path:% = path, error:% = error; "defragmentation failed: the existing checkpoint stays in use");
            Err(if is_no_space(&error) { Error::NoSpace } else { Error::NotDefragmented })
        }
        Err(fault) => {
            shared.inbox.push(Input::Fail(fault));
            Err(Error::Stopped)
        }
    };
    shared.inbox.push(Input::Checkpoint(Outcome::Defragmented));
    for responder in responders {
        respond(responder, result.clone());
    }
}

/// Returns false if the file stays as it is.
fn auto_defragment(shared: &Shared) -> Result<bool, Fault> {
    let admission = &shared.admission;
    if !admission.has_space_for_copy() {
        log::warn!(needed_bytes = admission.used_bytes(); "cannot defragment: the disk has no space for a copy of the store; will retry");
        return Ok(false);
    }
    let record = |is_running| {
        shared.repairs.record().is_defragmenting = is_running;
        shared.repairs.save_or_warn();
    };
    log::info!(free_bytes = admission.free_page_bytes(); "defragmenting: most of the checkpoint file is free");
    record(true);
    let must_cancel = || admission.is_nearly_backlogged() || shared.inbox.is_closed();
    let result = shared
        .state
        .store
        .backend()
        .defragment(&|| admission.should_yield_to_writes(), &must_cancel)?;
    record(false);
    match &result {
        Ok(()) => log::info!("finished defragmenting"),
        Err(error) if error.kind() == ErrorKind::Interrupted => {
            log::info!("postponed defragmenting: a checkpoint is needed first")
        }
        Err(error) => log::warn!(error:% = error; "cannot defragment; will retry"),
    }
    Ok(result.is_ok())
}

/// Rewrites the checkpoint from the page cache. Returns false if that has to be tried again later.
fn rewrite(shared: &Shared) -> Result<bool, Fault> {
    let rewritten = shared
        .state
        .store
        .backend()
        .defragment(&|| shared.admission.should_yield_to_writes(), &|| false)?;
    if let Err(error) = &rewritten {
        log::error!(path:% = shared.storage.db_path().display(), error:% = error; "cannot rewrite the corrupt checkpoint; will retry");
    }
    Ok(rewritten.is_ok())
}

/// Prunes the key index for the last compaction, in short steps.
fn prune(shared: &Shared) -> Result<(), Fault> {
    if !shared.state.store.needs_pruning() {
        return Ok(());
    }
    let started = Instant::now();
    while shared.state.store.try_prune_step()? {
        // Readers and the event loop wait for the same lock.
        thread::yield_now();
    }
    metrics::COMPACTION_TOTAL.observe(started.elapsed());
    Ok(())
}
