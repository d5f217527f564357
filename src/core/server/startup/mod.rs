//! Starts a member: bootstraps or recovers its data directory, and spawns its threads.
//!
//! `inspect` gathers the facts, `plan` decides, and `execute` acts: through `recovery` if the
//! member can start, and otherwise through `hold`, `fetch` or `replace`, which all poll the peers
//! in `wait`. A single member turns to its `backups`. If the disk fails any of that, a member with
//! peers waits in `standby`.
//!
//! # Finding corruption
//!
//! - **Verification:** at startup, before serving. It finds any change to the checkpoint or to the
//!   part of the WAL that is needed, including a write that the card dropped.
//! - **Checksums:** at every read, checkpoint, compaction and backup. They find any change to the
//!   data that is being read.
//! - **Scrub:** every 24 hours (`--scrub-interval`). It finds any change to those files on the
//!   card. The scrub bypasses the kernel's page cache, which may still hold a good copy for the
//!   repair.
//! - **Hash comparison:** in a cluster, every 6 hours (`--corrupt-check-time`). It finds data that
//!   has valid checksums, but differs from the majority's.
//!
//! A scrub reads at most 4 MB a second, uses at most a tenth of the time, and writes nothing.
//! Setting either flag to 0 turns its check off.
//!
//! Every finding is logged as `found corrupt data`, and counted in the metrics (`docs/status.md`).
//! The last 20 are listed in `member/repair.json`.
//!
//! After a power cut, corruption of the WAL's very last write looks like an unfinished write, and
//! is not reported. `docs/durability.md` gives the consequences.
//!
//! # Repairs from local files
//!
//! - **A scrub finds corruption in the checkpoint, and the page cache holds the data intact:** the
//!   member rewrites the file while serving. This needs as much free space as the store.
//! - **A scrub finds corruption in the WAL:** the member writes a checkpoint from memory while
//!   serving, so that this part of the WAL is no longer needed.
//! - **The checkpoint's header (LMDB's two meta pages), or the whole flash page that holds it, is
//!   damaged or outdated:** the member restores it at startup, from a copy in `db.head`.
//! - **The newest checkpoint is corrupt:** the member rebuilds it at startup from the previous one
//!   and the WAL.
//! - **WAL entries that the checkpoint covers are corrupt:** the member skips them at startup.
//!
//! No repair returns the member to an older state. If a scrub finds corruption that needs a
//! restart, the member postpones its exit while the quorum needs it and no peer could repair it.
//!
//! # Repairs from the peers
//!
//! A member of a cluster uses the smallest repair that is safe:
//!
//! - **The checkpoint is damaged, while the end of the WAL is intact:** it fetches a peer's state,
//!   and keeps its id, vote and log. This needs one running peer, and no leader. That peer may lag
//!   by as much as this member's WAL reaches back: normally 5,000 writes or more.
//! - **Nothing is damaged, but the member has booted from an older card or copy:** it fetches the
//!   current state, and keeps its id. The newer disk stays usable. This needs all other members.
//! - **The end of the WAL is damaged:** it has the leader remove its id and add a new one, because
//!   it may have forgotten votes and writes. The name stays, and a learner stays a learner. This
//!   needs a majority without this member, which a cluster of two lacks.
//!
//! If the disk has no space for a second checkpoint, the member gets a new id too. A repair needs
//! no credentials besides the member's peer certificate, and continues after an interruption. The
//! network and the card set its time: at 10 MB a second, 100 MB take 10 s.
//!
//! - **The superseded files move to `member/damaged`**, and those of a separate `--wal-dir` to
//!   `damaged` in that directory. If the member got a new id, `bramble verify --data-dir` can read
//!   them. They stay until the next such repair, unless the disk lacks space. The owner may delete
//!   them.
//! - **After three such repairs of corruption in 30 days, the member asks for a new disk.** While
//!   the others have no quorum, it fetches a state up to ten times.

mod backups;
mod bootstrap;
mod context;
mod directories;
mod discovery;
mod execute;
mod failures;
mod fetch;
mod guard;
mod hold;
mod inspect;
mod open;
mod own_log;
mod plan;
mod recovery;
mod replace;
mod standby;
mod tuning;
mod wait;

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures_lite::future;

use super::checkpointer::Checkpointer;
use super::handle::Handle;
use super::io::{Io, NoPeers, PeerIo};
use super::links::PeerLinks;
use super::message::Input;
use super::run::{EventLoop, Parts};
use super::shared::Shared;
use crate::config::Config;
use crate::error::{Error, Fault};
use crate::host::Host;
use crate::metrics;
use crate::net::reach::addresses;
use crate::transport::{Links, TransportContext};
use crate::wal;
use bootstrap::FindMembers;
use discovery::{StartupLinks, discover_cluster};

pub use bootstrap::{Discovery, merge_cluster_views};
pub(crate) use context::{BackupError, StartupBackups, StartupHooks};
pub(super) use context::{ClusterAccess, StartupIo};
pub(super) use guard::Guard;
pub(crate) use open::MAX_32_BIT_QUOTA;
pub(super) use open::{Opened, open};
pub use tuning::Tuning;

/// A running member. Dropping it without [`Server::stop`] leaves it running.
pub struct Server {
    handle: Handle,
    shared: Arc<Shared>,
    thread: JoinHandle<Result<(), Fault>>,
    ended: smol::channel::Receiver<!>,
    stopping: smol::channel::Sender<!>,
}

impl Server {
    /// Starts a member that uses the peer transport. Returns when it can serve or, in a cluster of
    /// several members, when no leader has appeared for a while.
    ///
    /// `on_links` is called before anything is sent, so that the caller can start to accept peer
    /// connections.
    ///
    /// # Errors
    /// A fault that names the problem with the data directory or the flags, and its remedy.
    pub(crate) fn start_linked(
        config: &Config,
        hooks: StartupHooks<'_>,
        host: Host,
        observer: Arc<dyn wal::Observer>,
        context: &TransportContext,
        on_links: impl FnOnce(&Handle, &Links),
    ) -> Result<Server, Fault> {
        let configured =
            if config.dial_initial_cluster { config.initial_cluster.clone() } else { Vec::new() };
        let connect = |own: &Handle| {
            let linked = PeerLinks::new(own, context.clone(), configured.clone());
            on_links(own, linked.links());
            Ok(Box::new(linked) as Box<dyn PeerIo>)
        };
        // The peers' cluster id is compared with that of the discovered members.
        let discovered = &OnceCell::new();
        let find = hooks
            .find_members
            .map(|find| move || find().map(|found| discovered.get_or_init(|| found).clone()));
        let find_members = find.as_ref().map(|find| find as FindMembers<'_>);
        let ask =
            |urls: &[String]| discover_cluster(context, urls, discovered.get().unwrap_or(config));
        let discovery = Discovery { ask: &ask, resolve: &addresses };
        let io = StartupLinks { context, configured: &configured, status: hooks.status };
        let cluster = ClusterAccess {
            discovery,
            io: Some(&io),
            transport: Some(context),
            hooks: StartupHooks { find_members, ..hooks },
        };
        Server::start_tuned(config, host, observer, Tuning::default(), cluster, connect)
    }

    /// Starts a member without listeners, a peer transport or scheduled backups.
    ///
    /// # Errors
    /// A fault that names the problem with the data directory or the flags, and its remedy.
    pub fn start(
        config: &Config,
        host: Host,
        observer: Arc<dyn wal::Observer>,
    ) -> Result<Server, Fault> {
        // Ignoring either setting would found an empty cluster.
        if config.restore_if_empty || config.member_source.is_some() {
            return Err(Fault::new(
                "cannot start an embedded member with --restore-if-empty or a --discovery-* flag: \
                 remove the flag, or call cli::serve",
            ));
        }
        // Other members are unreachable, so waiting for a leader is pointless.
        let tuning = Tuning { ready_wait: Duration::from_millis(50), ..Tuning::default() };
        Server::start_tuned(config, host, observer, tuning, Discovery::EMPTY, |_| {
            Ok(Box::new(NoPeers))
        })
    }

    /// Starts a member. `cluster` is queried if it has no usable state, and `connect` creates its
    /// transport.
    pub(super) fn start_tuned<'a>(
        config: &Config,
        host: Host,
        observer: Arc<dyn wal::Observer>,
        tuning: Tuning,
        cluster: impl Into<ClusterAccess<'a>>,
        connect: impl FnOnce(&Handle) -> Result<Box<dyn PeerIo>, Fault>,
    ) -> Result<Server, Fault> {
        let cluster = cluster.into();
        let Opened { wal, core, settings, compactor, applied, locks, shared, stopping, guard } =
            standby::until_disk_works(config, &host, cluster, || {
                open(config, &host, tuning, cluster)
            })?;
        let handle = Handle::new(shared.clone());
        let reports = shared.clone();
        let wal = wal::Writer::start(
            wal,
            observer,
            Box::new(move |report| reports.inbox.push(Input::Wal(report))),
        )?;
        shared.wal_progress.watch(wal.sync_timer(), settings.request_timeout);
        let (ready, is_ready) = sync_channel(1);
        let parts = Parts {
            settings,
            core,
            io: Io {
                wal: Box::new(wal),
                checkpointer: Box::new(Checkpointer::start(shared.clone())?),
                peers: connect(&handle)?,
                locks,
            },
            compactor,
            applied,
            // Startup may have stopped waiting.
            ready: Box::new(move || {
                let _ = ready.send(());
            }),
            shared: shared.clone(),
        };
        let (end, ended) = smol::channel::bounded(1);
        let thread = thread::Builder::new()
            .name("loop".into())
            .spawn(move || {
                let _end: smol::channel::Sender<!> = end;
                EventLoop::new(parts).run()
            })
            .map_err(|e| Fault::new(format!("cannot start the event loop thread: {e}")))?;
        if let Some((guard, context)) = guard.zip(cluster.transport) {
            let watch = guard.watch(shared.clone(), context.clone());
            context.executor.spawn(future::or(watch, until_closed(ended.clone()))).detach();
        }
        // Keep waiting for a single member, which becomes the leader as soon as its disk allows,
        // unless it finds other members in its log. Also wait for the initial corruption check and
        // for the end of a repair: unchecked or incomplete data must not be served.
        let waited = loop {
            match is_ready.recv_timeout(tuning.ready_wait) {
                Err(RecvTimeoutError::Timeout)
                    if shared.is_single_member() || shared.lifecycle.in_initial_check() => {}
                Err(RecvTimeoutError::Timeout) if shared.repairs.is_catching_up() => {}
                waited => break waited,
            }
        };
        match waited {
            // The member may have left service during its catch-up.
            Ok(()) => handle.update_availability(|_| true),
            Err(RecvTimeoutError::Timeout) if handle.is_catching_up() => {}
            // Requests that need no leader are served anyway.
            Err(RecvTimeoutError::Timeout) => {
                log::warn!(
                    "no leader yet: too few members are reachable, or they are still starting"
                )
            }
            Err(RecvTimeoutError::Disconnected) => {
                // The event loop exited before the member became ready.
                let end = thread.join().expect("a panic aborts the process");
                let why = if shared.lifecycle.is_removed() {
                    shared.removal_fault()
                } else {
                    Fault::new("stopped while starting")
                };
                return Err(end.err().unwrap_or(why));
            }
        }
        start_write_statistics(&shared);
        Ok(Server { handle, shared, thread, ended, stopping })
    }

    /// The member's request API.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Gives tests access to internal state.
    #[cfg(test)]
    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Resolves when the event loop has exited, for any reason.
    pub fn ended(&self) -> impl Future<Output = ()> + use<> {
        until_closed(self.ended.clone())
    }

    /// Transfers leadership before a shutdown, if this member is the leader and another voter is
    /// active, so that clients need not wait for an election. Blocks for at most one election
    /// timeout.
    pub fn transfer_leadership(&self) {
        match smol::block_on(self.handle.move_leader(None)) {
            // This member is not the leader, has no successor, or has already stopped.
            Ok(()) | Err(Error::NotLeader | Error::BadLeaderTransferee | Error::Stopped) => {}
            Err(error) => log::warn!(error:? = error; "leadership transfer before shutdown failed"),
        }
    }

    /// Starts the shutdown by closing the clients' streams. Other requests are still served.
    pub fn begin_stop(&self) {
        self.stopping.close();
    }

    /// Asks the event loop to exit, without waiting. Requests in flight fail with `Stopped`.
    pub fn stop(&self) {
        self.shared.inbox.push(Input::Stop);
    }

    /// Waits for the event loop to exit.
    ///
    /// # Errors
    /// The fault that stopped it.
    pub fn wait(self) -> Result<(), Fault> {
        self.thread.join().expect("a panic aborts the process")
    }
}

/// Starts to count writes. The rows so far were replayed, and are no new writes.
fn start_write_statistics(shared: &Shared) {
    let store = &shared.state.store;
    store.count_writes_after(store.current());
    metrics::DAILY_WRITES.restart(crate::host::written_bytes);
}

/// Nothing is ever sent: closing the channel is the signal.
async fn until_closed(channel: smol::channel::Receiver<!>) {
    let _ = channel.recv().await;
}
