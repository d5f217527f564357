//! A member without threads, for deterministic simulation. The caller decides when the event loop,
//! the WAL and the checkpointer make progress, and delivers the messages. Everything else is
//! production code.

mod network;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;

use super::checkpointer::run_job;
use super::handle::Handle;
use super::inbox::Queues;
use super::io::{CheckpointIo, Io, PeerIo, WalIo};
use super::message::{Input, Job};
use super::run::{EventLoop, Next, Parts};
use super::shared::Shared;
use super::startup::{ClusterAccess, Guard, Opened, Tuning, open};
use super::state::membership::Membership;
use crate::config::Config;
use crate::error::Fault;
use crate::host::Host;
use crate::pb::peerpb::ClusterState;
use crate::raft::{Core, Index, MemberId, Message, Unsynced};
use crate::wal::{self, NoObserver};
use network::OneAttempt;

pub use super::peer::{NoResponse, read_cluster};
pub use super::startup::{Discovery, merge_cluster_views};
pub use super::storage::snapshot::{SnapshotReader, SnapshotReceiver};
pub use network::StartupNetwork;

/// A member that runs one step at a time. Dropping it simulates a crash: no queued work reaches the
/// disk.
pub struct Stepped {
    run: Option<EventLoop>,
    queues: Queues,
    shared: Arc<Shared>,
    pending: Arc<PendingIo>,
    guard: Option<Guard>,
    _stopping: smol::channel::Sender<!>,
}

/// The I/O that the event loop has submitted and the caller has not yet run.
struct PendingIo {
    log: Mutex<wal::Stepped>,
    jobs: Mutex<VecDeque<Job>>,
    messages: Mutex<Vec<Message>>,
    requests: Mutex<Vec<PeerRequest>>,
    snapshots: Mutex<Vec<(Message, Box<SnapshotReader>)>>,
    /// The removed members, as far as this member knows.
    removed: Mutex<Vec<MemberId>>,
    /// Since when each member has been connected, if it is. A member counts as connected from its
    /// addition until [`set_connected`].
    connected_since: Mutex<BTreeMap<MemberId, Option<Duration>>>,
    shared: Arc<Shared>,
    /// Set during a clean shutdown, which still runs the queued jobs.
    is_clean_shutdown: AtomicBool,
}

/// A peer request. Pass its response to [`Stepped::on_peer_response`].
pub struct PeerRequest {
    /// The recipient.
    pub to: MemberId,
    /// Identifies the request in its response.
    pub number: u64,
    /// The encoded request, for the recipient's [`Handle::handle_peer_request`].
    pub question: Bytes,
}

impl Stepped {
    /// Recovers from the data directory, or bootstraps a new one.
    ///
    /// # Errors
    /// As [`super::Server::start`].
    pub fn start(
        config: &Config,
        host: &Host,
        tuning: Tuning,
        discovery: Discovery<'_>,
    ) -> Result<Stepped, Fault> {
        Stepped::start_with(config, host, tuning, discovery.into(), |_| ())
            .map(|(server, ())| server)
    }

    /// Like [`Stepped::start`], with every step of a real start, such as a repair from the peers.
    /// Where that would wait for them, this fails.
    ///
    /// It calls `observe` before the WAL is replayed. A watch that `observe` opens receives the
    /// replayed events, even if recovery then compacts them.
    ///
    /// # Errors
    /// As for [`Stepped::start`].
    pub fn start_networked<T>(
        config: &Config,
        host: &Host,
        tuning: Tuning,
        discovery: Discovery<'_>,
        network: &dyn StartupNetwork,
        observe: impl FnOnce(&Handle) -> T,
    ) -> Result<(Stepped, T), Fault> {
        let cluster = ClusterAccess { io: Some(&OneAttempt(network)), ..discovery.into() };
        Stepped::start_with(config, host, tuning, cluster, observe)
    }

    fn start_with<T>(
        config: &Config,
        host: &Host,
        tuning: Tuning,
        cluster: ClusterAccess<'_>,
        observe: impl FnOnce(&Handle) -> T,
    ) -> Result<(Stepped, T), Fault> {
        let Opened { wal, core, settings, compactor, applied, locks, shared, stopping, guard } =
            open(config, host, tuning, cluster)?;
        let reports = shared.clone();
        let report = Box::new(move |report| reports.inbox.push(Input::Wal(report)));
        let (writer, log) = wal::Writer::stepped(wal, Arc::new(NoObserver), report);
        let pending = Arc::new(PendingIo {
            log: Mutex::new(log),
            jobs: Mutex::default(),
            messages: Mutex::default(),
            requests: Mutex::default(),
            snapshots: Mutex::default(),
            removed: Mutex::default(),
            connected_since: Mutex::default(),
            shared: shared.clone(),
            is_clean_shutdown: AtomicBool::new(false),
        });
        let mut run = EventLoop::new(Parts {
            shared: shared.clone(),
            settings,
            core,
            io: Io {
                wal: Box::new(SteppedWal { writer, pending: pending.clone() }),
                checkpointer: Box::new(Outbox(pending.clone())),
                peers: Box::new(Outbox(pending.clone())),
                locks,
            },
            compactor,
            applied,
            ready: Box::new(|| {}),
        });
        let observer = observe(&Handle::new(shared.clone()));
        run.start().map_err(|fault| run.on_fault(fault))?;
        Ok((
            Stepped {
                run: Some(run),
                queues: Queues::default(),
                shared,
                pending,
                guard,
                _stopping: stopping,
            },
            observer,
        ))
    }

    /// The member's request API.
    pub fn handle(&self) -> Handle {
        Handle::new(self.shared.clone())
    }

    #[cfg(test)]
    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Runs one turn of the event loop. Returns false once the member has shut down.
    ///
    /// # Errors
    /// A fault that would end the process.
    pub fn turn(&mut self) -> Result<bool, Fault> {
        self.shared.inbox.take(Duration::ZERO, &mut self.queues);
        let Some(run) = &mut self.run else { return Ok(false) };
        if run.turn(&mut self.queues).map_err(|fault| run.on_fault(fault))? == Next::Wait {
            return Ok(true);
        }
        self.pending.is_clean_shutdown.store(true, Ordering::Relaxed);
        if let Some(run) = self.run.take() {
            run.shut_down(true);
        }
        Ok(false)
    }

    /// Whether this member was restored or forced, and so needs [`Stepped::check_rivals`] about
    /// every second.
    pub fn is_guarded(&self) -> bool {
        self.guard.is_some()
    }

    /// Makes the next turn fail if the other members' `views` show that this member's former
    /// cluster has a quorum.
    pub fn check_rivals(&mut self, views: &[ClusterState]) {
        self.guard.take_if(|guard| !guard.on_views(&self.shared, views));
    }

    /// Whether the event loop has queued input.
    pub fn has_input(&self) -> bool {
        self.shared.inbox.has_input()
    }

    /// How long the event loop may sleep without input.
    pub fn until_next(&self) -> Duration {
        self.run.as_ref().map_or(Duration::MAX, EventLoop::until_next)
    }

    /// Whether the WAL has queued work.
    pub fn wal_has_work(&self) -> bool {
        lock(&self.pending.log).has_work()
    }

    /// Writes and syncs one frame, with the group commit of a disk whose syncs take `sync_time`.
    /// Returns false if the writer only waits for more entries.
    pub fn step_wal_grouped(&self, sync_time: Duration) -> bool {
        lock(&self.pending.log).step_grouped(sync_time)
    }

    /// Runs one WAL file job, if there is any: prepares, recycles or removes a segment.
    pub fn run_file_job(&self) {
        lock(&self.pending.log).run_file_job();
    }

    /// Whether the checkpointer has queued jobs.
    pub fn checkpoint_has_work(&self) -> bool {
        !lock(&self.pending.jobs).is_empty()
    }

    /// Runs the next checkpoint job to completion.
    pub fn step_checkpoint(&self) {
        let job = lock(&self.pending.jobs).pop_front();
        self.pending.work(job);
    }

    /// Takes the outgoing Raft messages.
    pub fn take_messages(&mut self) -> Vec<Message> {
        std::mem::take(&mut lock(&self.pending.messages))
    }

    /// Takes the outgoing peer requests.
    pub fn take_peer_requests(&mut self) -> Vec<PeerRequest> {
        std::mem::take(&mut lock(&self.pending.requests))
    }

    /// Delivers the response to a peer request, or the reason why there is none.
    pub fn on_peer_response(&self, number: u64, response: Result<Bytes, NoResponse>) {
        self.shared.inbox.push(Input::PeerResponse(number, response));
    }

    /// Whether this member rejects messages from `member` because it was removed. The caller
    /// reports that to the sender through [`Stepped::on_removed`].
    pub fn rejects_as_removed(&self, member: MemberId) -> bool {
        lock(&self.pending.removed).contains(&member)
    }

    /// Reports that another member has rejected this one as removed.
    pub fn on_removed(&self) {
        self.shared.inbox.push(Input::Removed);
    }

    /// Takes the outgoing snapshots and their Raft messages, for the recipient's
    /// [`Handle::receive_snapshot`] and [`Handle::finish_snapshot`]. Report each outcome to
    /// [`Stepped::on_snapshot_sent`].
    pub fn take_snapshots(&mut self) -> Vec<(Message, Box<SnapshotReader>)> {
        std::mem::take(&mut lock(&self.pending.snapshots))
    }

    /// Reports whether the snapshot that was sent to `to` has been delivered.
    pub fn on_snapshot_sent(&self, to: MemberId, delivered: bool) {
        self.shared.inbox.push(Input::SnapshotSent(to, delivered));
    }

    /// Requests a clean shutdown on the next turn.
    pub fn stop(&self) {
        self.shared.inbox.push(Input::Stop);
    }

    /// Whether this member has been removed from its cluster.
    pub fn is_removed(&self) -> bool {
        self.shared.lifecycle.is_removed()
    }

    /// The Raft core; `None` after shutdown.
    pub fn raft(&self) -> Option<&Core> {
        self.run.as_ref().map(EventLoop::raft)
    }
}

/// Tells the member of `handle` that it has connected to another, as the transport does.
pub fn on_connected(handle: &Handle) {
    handle.on_connected();
}

/// Tells the member of `handle` that `peer` has connected, as the transport does.
pub fn on_peer_up(handle: &Handle, peer: MemberId) {
    handle.on_peer_up(peer);
}

/// Sets whether `server` has an outbound connection to `peer`.
pub fn set_connected(server: &Stepped, peer: MemberId, is_connected: bool) {
    let mut connections = lock(&server.pending.connected_since);
    let since = connections.entry(peer).or_default();
    *since = is_connected.then(|| since.unwrap_or_else(|| server.shared.host.clock.now()));
}

impl Drop for Stepped {
    /// Queued inputs may keep files open that the next start of this member needs.
    fn drop(&mut self) {
        self.shared.inbox.close();
    }
}

impl PendingIo {
    fn work(&self, job: Option<Job>) {
        if let Some(job) = job {
            run_job(&self.shared, job);
        }
    }
}

struct SteppedWal {
    writer: wal::Writer,
    pending: Arc<PendingIo>,
}

impl WalIo for SteppedWal {
    fn submit(&self, batch: Unsynced) -> u64 {
        self.writer.submit(batch)
    }

    fn submit_replicated(&self, batch: Unsynced, committed: Index) -> u64 {
        self.writer.submit_replicated(batch, committed)
    }

    fn submit_relaxed(&self, batch: Unsynced) -> u64 {
        self.writer.submit_relaxed(batch)
    }

    fn switch_to(&self, log: wal::Wal, batch: Unsynced) -> u64 {
        self.writer.submit_to_new_wal(log, batch)
    }

    fn sync(&self) {
        self.writer.sync();
    }

    fn unsynced_for(&self) -> Duration {
        self.writer.unsynced_for()
    }

    fn release(&self, up_to: Index) {
        self.writer.release(up_to);
    }

    fn rotate(&self) {
        self.writer.rotate();
    }

    fn written_bytes(&self) -> u64 {
        self.writer.written_bytes()
    }

    fn activity(&self) -> wal::Activity {
        self.writer.activity()
    }

    fn set_idle(&self, is_idle: bool) {
        self.writer.set_idle(is_idle);
    }

    fn close(self: Box<Self>) -> Index {
        lock(&self.pending.log).finish();
        self.writer.close()
    }
}

struct Outbox(Arc<PendingIo>);

impl CheckpointIo for Outbox {
    fn submit(&self, job: Job) {
        // The heap belongs to the simulator and is shared with other runs.
        if !matches!(job, Job::TrimHeap) {
            lock(&self.0.jobs).push_back(job);
        }
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        if self.0.is_clean_shutdown.load(Ordering::Relaxed) {
            let jobs = std::mem::take(&mut *lock(&self.0.jobs));
            for job in jobs {
                self.0.work(Some(job));
            }
        }
    }
}

impl PeerIo for Outbox {
    fn send(&mut self, messages: Vec<Message>) {
        lock(&self.0.messages).extend(messages);
    }

    fn set_members(&mut self, members: &Membership) {
        *lock(&self.0.removed) = members.removed().collect();
        for member in members.list() {
            lock(&self.0.connected_since)
                .entry(member.id)
                .or_insert(Some(self.0.shared.host.clock.now()));
        }
    }

    fn connected_for(&self, member: MemberId) -> Option<Duration> {
        let since = (*lock(&self.0.connected_since).get(&member)?)?;
        Some(self.0.shared.host.clock.now().saturating_sub(since))
    }

    fn request(&mut self, to: MemberId, number: u64, body: Bytes) {
        lock(&self.0.requests).push(PeerRequest { to, number, question: body });
    }

    fn send_snapshot(&mut self, message: Message, snapshot: Box<SnapshotReader>) {
        lock(&self.0.snapshots).push((message, snapshot));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic aborts the process")
}
