//! Raft consensus as a sans-I/O state machine. The caller feeds it [`Event`]s and proposals
//! ([`Core::propose`]) and carries out the [`Effects`] that it returns. The core uses no clock,
//! socket, file, thread or random source: its seed is part of [`Config`], so one seed replays one
//! run.
//!
//! "Paper" means Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm*
//! (extended version). "Thesis" means Ongaro, *Consensus: Bridging Theory and Practice*.
//!
//! # Invariants
//!
//! - applied <= returned in [`Effects::commit`] <= committed <= last index. An entry is returned
//!   for applying only once it is durable on this member, unless `Core::apply_ahead` allows a lead.
//! - A member casts one vote per term. No message reveals a term, a vote or an entry before it is
//!   durable, except for a leader's own entries (thesis §10.2.1).
//! - An entry of an older term commits only through an entry of the leader's own term (paper
//!   §5.4.2, figure 8).
//! - The log is never truncated at or below the commit index. A leader whose log conflicts with
//!   that prefix causes a [`crate::error::Fault`].
//! - A peer's message cannot make the core panic: malformed messages are ignored.
//!
//! The safety properties of the paper's figure 3 are argued beside the code that relies on them:
//!
//! | Property | Code |
//! |---|---|
//! | Election Safety | `Core::handle_vote`, `ConfState::check_step_to`, `Core::may_campaign` |
//! | Leader Append-Only | `Log::push`, `Core::accept_leader` |
//! | Log Matching | `Core::handle_append_entries`, `Log::merge` |
//! | Leader Completeness | `Core::handle_vote`, `Core::maybe_commit` |
//! | State Machine Safety | `Log::take_committed`, `Log::check_history` |
//!
//! # Design choices
//!
//! PreVote and CheckQuorum are always on (thesis §9.6, §6.2). As in etcd, a configuration takes
//! effect when it is *applied*. Membership changes one voter at a time; there is no joint
//! consensus. A sole voter elects itself on its first event.
//!
//! # Driving the core
//!
//! In each iteration the caller feeds in all pending input (`step`, `propose`), calls
//! [`Core::effects`] once, and then:
//!
//! 1. Sends `send_now`.
//! 2. Passes `persist`, `send_then` and `seq` to the WAL thread, in order. Once the write is
//!    durable, that thread sends `send_then`, and the event loop receives [`Event::Persisted`] with
//!    `seq`. Many persists may be outstanding, and one fsync may cover several.
//! 3. Applies `commit` in order, calling [`Core::apply_conf_change`] for each configuration change,
//!    and reports [`Event::Applied`].
//! 4. Serves each of `reads` once its index is applied, and fails `lost_reads`.
//! 5. Starts to send a snapshot to each of `snapshots`. The transfer ends with a
//!    [`Body::Snapshot`].
//!
//! `install` precedes all of these: the snapshot replaces the state machine, and `persist` goes to
//! a new log that starts after the snapshot. The switch must be atomic: a crash leaves either the
//! old state and log, or the snapshot.
//!
//! # Why the safety properties hold
//!
//! The scripts that these modules name are in `tests/golden/scripts/raft`.
//!
//! - **Election safety:** a member casts one vote per term, durable before it is sent. Majorities
//!   of adjacent configurations intersect. Scripts: `vote_once`, `election`.
//! - **Leader append-only:** nothing else modifies a leader's log, and messages from a second
//!   leader of the same term are ignored. Scripts: `malformed_messages`.
//! - **Log matching:** an append names the preceding entry. A suffix is truncated only where terms
//!   differ, and never at or below the commit index. Scripts: `log_conflict`, `figure_7`.
//! - **Leader completeness:** votes go only to logs that are at least as up to date. Only entries
//!   of the leader's term are committed by counting, and only durable replicas count. Scripts:
//!   `vote_log`, `figure_8`, `commit`.
//! - **State machine safety:** entries are released in order, once committed. The applied index and
//!   the state share one transaction. Scripts: `restart`.
//!
//! Safety depends on the assumptions about the disk (`docs/durability.md`). With
//! `--wal-page-size=0`, or a disk that ignores syncs, a power cut can make a member forget synced
//! entries. It then raises its term (`docs/internals/formats.md`), but a committed entry can still
//! be lost if too few other members hold it.
//!
//! # Further differences
//!
//! From the paper: vote requests and responses carry the commit index. A member adopts it if it
//! holds that very entry (log matching), because it may need that knowledge to apply a change and
//! win an election.
//!
//! From etcd's raft:
//!
//! - The reads of a batch share a round number instead of a context.
//! - An append rejection that yields no new probe position waits for the next heartbeat.
//! - Finishing a snapshot transfer does not advance the follower's progress; only its
//!   acknowledgement does.
//! - A removed member is notified by a Raft message.

mod conf;
mod core;
mod election;
mod failover;
mod log;
mod message;
mod progress;
mod quorum;
mod read_only;
mod replication;
mod snapshot;
mod timer;
mod types;

pub use core::{Config, Core, Effects, Event, ProposeError, Restored, Snapshot};
pub use message::{Body, Message};
pub use types::{
    ConfState, Entry, EntryKind, HardState, Index, LogId, MemberId, PersistSeq, Term, Unsynced,
};
pub(crate) use types::{Leadership, ReadState};
