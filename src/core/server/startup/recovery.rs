//! Opens the WAL at startup: creates it, or recovers it and appends what the kind of start
//! requires.

use bytes::Bytes;

use super::bootstrap::{FirstStart, Origin};
use super::context::Startup;
use super::plan::Mode;
use super::tuning::Tuning;
use crate::config::{AUTO_WAL_PAGE_SIZE, Config};
use crate::data_dir::{DataDir, Marker};
use crate::error::{Fault, Remedy};
use crate::host::{Host, MIN_VALID_UNIX_TIME};
use crate::metrics;
use crate::mvcc::Store;
use crate::pb::etcdserverpb::SkipRevisionsRequest;
use crate::raft::{ConfState, Entry, EntryKind, HardState, Index, LogId, MemberId, Term};
use crate::server::repair_log::PowerCut;
use crate::server::state::command::Command;
use crate::server::state::membership::{Change, Member, Membership};
use crate::server::state::request::Request;
use crate::server::storage::checkpoint::Stored;
use crate::server::storage::relaxed::MAX_UNSYNCED;
use crate::server::storage::restore_revision::record_restore;
use crate::server::storage::revision_skip::{TailLoss, skip_after_restore};
use crate::server::storage::{FIRST_TERM, WAL_NUMBERS, wal_dir};
use crate::wal::{self, BootMarker, MAX_LOST_TERMS, Recovery, Unopened, Wal};

/// The WAL, open for appending, and its contents.
pub(super) struct RecoveredWal {
    pub wal: Wal,
    pub identity: wal::Identity,
    pub hard_state: HardState,
    /// [`Stored::kept`], unless the WAL has lost entries that the checkpoint covers.
    pub base: LogId,
    /// The entries after `base`. The checkpoint may already cover the first of them.
    pub entries: Vec<Entry>,
    /// The corruption that was skipped without loss, as one sentence.
    pub repaired: Option<String>,
    /// Present if the machine went down while the last process ran.
    pub power_cut: Option<PowerCut>,
}

/// The layout of new WAL segments.
pub(super) fn wal_layout(config: &Config, tuning: Tuning) -> wal::Layout {
    let options = wal::Options {
        segment_bytes: tuning.wal_segment_bytes,
        no_fsync: config.unsafe_no_fsync,
        max_unsynced: if config.relaxed.is_some() { MAX_UNSYNCED } else { 0 },
        ..wal::Options::default()
    };
    match config.wal_page_size {
        AUTO_WAL_PAGE_SIZE => wal::Layout::folding(options),
        page_bytes => wal::Layout { options, page_bytes, folds: false },
    }
}

pub(super) fn boot_marker(Startup { config, host, dirs, .. }: &Startup<'_>) -> BootMarker {
    let trusts_syncs = config.wal_page_size != AUTO_WAL_PAGE_SIZE;
    BootMarker::new(host.disk.clone(), &dirs.member, config.unsafe_no_fsync)
        .trusting_syncs(trusts_syncs)
}

/// Recovers `wal`, which continues `stored`, or creates a WAL if there is none.
pub(super) fn open_wal(
    start: &Startup<'_>,
    mode: Mode,
    stored: &Stored,
    store: &Store,
    wal: Option<Unopened<'_>>,
    first: &FirstStart<'_>,
) -> Result<RecoveredWal, Fault> {
    let mut marker = boot_marker(start);
    let mut log = match wal {
        Some(unopened) => {
            // These are left over from a snapshot installation that finished or was interrupted.
            let mut others = WAL_NUMBERS.into_iter().filter(|number| *number != stored.log);
            others.try_for_each(|number| {
                Wal::remove(start.host, &wal_dir(&start.dirs.wal, number))
            })?;
            let (wal, recovery) = unopened.with_pin(start.pin).open(Some(&mut marker))?;
            resume(start, mode, stored, store, first, wal, recovery)?
        }
        None => create(start, mode, first)?,
    };
    log.wal.start_running(marker)?;
    Ok(log)
}

/// Creates the WAL of a member that has no data.
fn create(start: &Startup<'_>, mode: Mode, first: &FirstStart<'_>) -> Result<RecoveredWal, Fault> {
    let Startup { config, host, dirs, wal_layout, .. } = *start;
    if mode.forces_new_cluster() {
        log::warn!("--force-new-cluster has nothing to do: there is no data yet");
    }
    let origin = dirs.origin(first)?;
    if !config.unsafe_no_fsync {
        dirs.sync_ancestors(&*host.disk)?;
    }
    let mut wal = Wal::create(host, &dirs.wal, origin.identity, LogId::default(), wal_layout)?;
    wal.set_pin(start.pin);
    bootstrap(wal, origin)
}

/// Appends what must precede any new entry in a recovered WAL.
fn resume(
    start: &Startup<'_>,
    mode: Mode,
    stored: &Stored,
    store: &Store,
    first: &FirstStart<'_>,
    wal: Wal,
    recovery: Recovery,
) -> Result<RecoveredWal, Fault> {
    let Startup { config, host, dirs, .. } = *start;
    let loss = TailLoss::of(&recovery);
    let Recovery {
        log: recovered,
        base,
        is_tail_suspect,
        is_after_power_cut,
        has_lost_synced_frames,
        repaired,
        ..
    } = recovery;
    let power_cut = is_after_power_cut.then(|| PowerCut {
        time: host.clock.unix_time().as_secs(),
        skipped_revisions: 0,
        has_lost_writes: has_lost_synced_frames,
    });
    if let Some((path, at)) = &recovered.torn {
        let reason = match recovered.may_have_lost {
            _ if is_tail_suspect => "it was interrupted or is damaged",
            0 => "it was never acknowledged",
            _ => "it was never synced",
        };
        log::warn!(path:% = path.display(), offset = *at; "truncated a torn write at the end of the WAL: {reason}");
    }
    let wal::Recovered { identity, hard_state, last, entries, .. } = recovered;
    let mut log = RecoveredWal {
        wal,
        identity,
        hard_state,
        base: base.unwrap_or(stored.kept),
        entries,
        repaired,
        power_cut,
    };
    if last.index == Index(0) {
        log = resume_first_start(config, host, dirs, first, log)?;
    } else if mode.forces_new_cluster() {
        log.force_new_cluster(stored)?;
    }
    if last.index > Index(0) || is_tail_suspect {
        cover_lost_writes(start, stored, store, &mut log, loss)?;
    }
    Ok(log)
}

/// Handles a WAL without entries: the first start was interrupted before its first write.
fn resume_first_start(
    config: &Config,
    host: &Host,
    dirs: &DataDir,
    first: &FirstStart<'_>,
    log: RecoveredWal,
) -> Result<RecoveredWal, Fault> {
    if !config.unsafe_no_fsync {
        dirs.sync_ancestors(&*host.disk)?;
    }
    if config.join_existing || log.hard_state.term > Term(0) {
        // The member has joined but has not received any entries yet.
        return Ok(log);
    }
    let origin = dirs.origin(first)?;
    if origin.identity != log.identity {
        return Err(Fault::new(format!(
            "the WAL was created for {}, but the flags now specify {}: delete the data directory, or restore the flags",
            log.identity, origin.identity
        )));
    }
    bootstrap(log.wal, origin)
}

/// Ensures that no revision or term is used again which clients or peers may have seen, but which
/// the WAL lacks because of a restore or a power cut.
fn cover_lost_writes(
    Startup { config, host, dirs, .. }: &Startup<'_>,
    stored: &Stored,
    store: &Store,
    log: &mut RecoveredWal,
    loss: TailLoss,
) -> Result<(), Fault> {
    let membership = log.members(stored, Index(u64::MAX))?;
    let members = membership.list();
    let conf = membership.conf_state();
    let is_single_member = conf.is_single_member(MemberId(log.identity.member_id));
    if is_single_member && config.initial_cluster.len() > 1 {
        let named = || config.initial_cluster.iter().flat_map(|(_, urls)| urls);
        if !named().any(|url| members[0].peer_urls.contains(url)) {
            log::warn!(
            peer_urls:% = members[0].peer_urls.join(","), path:% = dirs.member.display();
            "--initial-cluster is ignored because the data directory already holds a single-member cluster. To join the \
                             other members instead, move this path away and start again"
            );
        }
    }
    if dirs.has(Marker::Recover) && is_single_member {
        log::warn!(
            "recovered from a lost quorum: revision bumped and history compacted; watchers must re-list"
        );
        // An outage is no time to insist on a clock: one that is not set leaves the fixed bump.
        return log.skip_after_restore(dirs, stored, store, host);
    }
    if dirs.has(Marker::Restored) {
        if !is_single_member {
            return Err(Fault::new(format!(
                "{} is marked as restored, but belongs to a cluster of {} members",
                config.data_dir.display(),
                members.len()
            ))
            .with_remedy(Remedy::RejoinOrRecover));
        }
        let now = host.clock.unix_time();
        if now < MIN_VALID_UNIX_TIME {
            return Err(Fault::new(format!(
                "{} is marked as restored, and the revision bump needs the wall clock, which is not set: set it \
                 (timedatectl) and start again",
                config.data_dir.display()
            )));
        }
        log::warn!(
            "restored from backup: revision bumped and history compacted; watchers must re-list"
        );
        return log.skip_after_restore(dirs, stored, store, host);
    }
    cover_tail_loss(config, stored, log, loss, &conf)
}

/// Skips the revisions or the terms that the entries lost from the end of the WAL may have used.
fn cover_tail_loss(
    config: &Config,
    stored: &Stored,
    log: &mut RecoveredWal,
    loss: TailLoss,
    conf: &ConfState,
) -> Result<(), Fault> {
    // The skip is a log entry, which only a sole voter can commit on its own.
    let is_sole_voter = log.is_sole_voter(stored)?;
    let skip = loss.revision_skip(conf).filter(|_| is_sole_voter);
    if !loss.includes_synced {
        let Some(skip) = skip else { return Ok(()) };
        log::warn!(
        skipped_revisions = skip.count;
        "unclean shutdown: writes with relaxed durability may have been lost if the power failed; revision bumped"
        );
        return log.skip_revisions(stored, skip, 1);
    }
    metrics::WAL_TAIL_SUSPECT.set(1);
    let advice = match config.wal_page_size {
        0 => "--wal-page-size=0 allows this loss at a power cut",
        _ => "A disk that honours syncs loses no synced write at a power cut",
    };
    if let Some(skip) = skip {
        log::warn!(
        skipped_revisions = skip.count;
        "a power cut or disk fault may have destroyed the last acknowledged writes: revision bumped; a client that has seen \
         a lost write must re-list. {advice}"
        );
        return log.skip_revisions(stored, skip, MAX_LOST_TERMS);
    }
    log::warn!(
        "a power cut or disk fault may have destroyed the end of the WAL: term raised, so that a newly elected leader sends the \
         missing entries. {advice}"
    );
    // This member has neither voted nor acknowledged anything in the new term, so it can break no
    // promise there. The current leader steps down, and its successor probes this log afresh.
    log.append(
        HardState {
            term: Term(log.hard_state.term.0 + MAX_LOST_TERMS),
            vote: None,
            ..log.hard_state
        },
        Vec::new(),
    )
}

/// The membership at `index`: the checkpoint's, plus the changes in `entries`.
pub(super) fn members_at(
    stored: &Stored,
    entries: &[Entry],
    index: Index,
) -> Result<Membership, Fault> {
    let mut members = stored.tables.membership.clone();
    for entry in entries
        .iter()
        .filter(|entry| entry.id.index > stored.applied.index && entry.id.index <= index)
    {
        // A change that was rejected when it was applied is rejected again. That depends on the
        // peer URLs at the time, so URL updates are replayed too.
        if entry.kind == EntryKind::ConfChange {
            let _ = members.change(Change::decode(entry.data.clone())?);
        } else if Request::is_member_update(&entry.data)
            && let Command::MemberUpdate(id, urls) = Request::decode(entry.data.clone())?.0.command
        {
            let _ = members.update(id, urls);
        }
    }
    Ok(members)
}

/// Whether the member alone decides what is committed. An uncommitted removal of the last other
/// voter does not suffice: that voter may have committed other entries since.
pub(super) fn is_sole_voter(
    stored: &Stored,
    entries: &[Entry],
    commit: Index,
    identity: wal::Identity,
) -> Result<bool, Fault> {
    let is_at = |index| {
        Ok(members_at(stored, entries, index)?.conf_state().voters
            == [MemberId(identity.member_id)])
    };
    Ok(is_at(commit)? && is_at(Index(u64::MAX))?)
}

impl RecoveredWal {
    fn members(&self, stored: &Stored, index: Index) -> Result<Membership, Fault> {
        members_at(stored, &self.entries, index)
    }

    fn is_sole_voter(&self, stored: &Stored) -> Result<bool, Fault> {
        is_sole_voter(stored, &self.entries, self.hard_state.commit, self.identity)
    }

    /// The last entry.
    fn last_entry(&self, stored: &Stored) -> LogId {
        self.entries.last().map_or(stored.applied, |entry| entry.id)
    }

    /// Implements `--force-new-cluster`: appends and commits the removal of all other members,
    /// without their consent. It is meant for a cluster that has permanently lost its quorum.
    ///
    /// Uncommitted entries are kept. They may have been acknowledged, and no member remains that
    /// could overwrite them.
    fn force_new_cluster(&mut self, stored: &Stored) -> Result<(), Fault> {
        let own = MemberId(self.identity.member_id);
        let committed = self.hard_state.commit.max(stored.applied.index);
        self.discard_own_removal(own, committed)?;
        let mut members = self.members(stored, Index(u64::MAX))?;
        if members.get(own).is_none() {
            return Err(Fault::new(format!(
                "--force-new-cluster: {own} is not a member of the cluster in this data directory"
            )));
        }
        let mut changes: Vec<Change> = members
            .get(own)
            .filter(|own| own.learner)
            .map(|own| Change::Promote(own.id))
            .into_iter()
            .collect();
        changes.extend(
            members
                .list()
                .iter()
                .filter(|member| member.id != own)
                .map(|member| Change::Remove(member.id)),
        );
        let was_alone =
            self.members(stored, committed)?.list().iter().all(|member| member.id == own);
        if changes.is_empty() && was_alone {
            log::warn!("--force-new-cluster has nothing to do: this is the cluster's only member");
            return Ok(());
        }
        let mut last = self.last_entry(stored);
        let mut entries = Vec::new();
        for change in changes {
            log::warn!("--force-new-cluster: {change}");
            last = LogId { term: self.hard_state.term, index: Index(last.index.0 + 1) };
            entries.push(Entry { id: last, kind: EntryKind::ConfChange, data: change.encode() });
            members.change(change).map_err(|error| {
                Fault::new(format!(
                    "--force-new-cluster: membership change rejected: {}",
                    error.in_words()
                ))
            })?;
        }
        self.append(HardState { commit: last.index, ..self.hard_state }, entries)
    }

    /// Replaces an uncommitted removal of this member with a no-op, since the members that could
    /// commit it are being abandoned. The later entries are kept under a new term, because other
    /// members may still have them together with the removal (Log Matching, Raft paper §5.3).
    fn discard_own_removal(&mut self, own: MemberId, committed: Index) -> Result<(), Fault> {
        let removal = Change::Remove(own).encode();
        let is_removal = |entry: &Entry| {
            entry.id.index > committed
                && entry.kind == EntryKind::ConfChange
                && entry.data == removal
        };
        let Some(at) = self.entries.iter().position(is_removal) else { return Ok(()) };
        log::warn!("--force-new-cluster: discarding the uncommitted removal of this member");
        let mut tail = self.entries.split_off(at);
        (tail[0].kind, tail[0].data) = (EntryKind::Normal, Bytes::new());
        let term = Term(self.hard_state.term.0 + 1);
        for entry in &mut tail {
            entry.id.term = term;
        }
        self.append(HardState { term, vote: Some(own), ..self.hard_state }, tail)
    }

    fn append(&mut self, hard_state: HardState, entries: Vec<Entry>) -> Result<(), Fault> {
        self.wal.append_in_recovery(hard_state, &entries)?;
        self.hard_state = hard_state;
        self.entries.extend(entries);
        Ok(())
    }

    /// Skips the revisions that clients may have seen before a restore or a recovery.
    fn skip_after_restore(
        &mut self,
        dirs: &DataDir,
        stored: &Stored,
        store: &Store,
        host: &Host,
    ) -> Result<(), Fault> {
        let skip = skip_after_restore(
            dirs,
            store,
            stored.applied.index,
            &self.entries,
            host.clock.unix_time(),
        )?;
        self.skip_revisions(stored, skip, MAX_LOST_TERMS)?;
        record_restore(&dirs.root, skip.at_least);
        Ok(())
    }

    /// Appends a command that skips revisions. Entries may have been lost after the last one, and
    /// clients may have seen their revisions, which must not be reused. Logging the skip before
    /// anything else makes every replay count the same way. A single voter may do this: it acts as
    /// the leader of a new term that has only this entry.
    ///
    /// The term rises by `terms`, which must be [`MAX_LOST_TERMS`] if synced entries, and so their
    /// terms, may be lost. The WAL pads such a jump, so that no later power cut destroys the entry.
    fn skip_revisions(
        &mut self,
        stored: &Stored,
        request: SkipRevisionsRequest,
        terms: u64,
    ) -> Result<(), Fault> {
        if let Some(power_cut) = &mut self.power_cut {
            power_cut.skipped_revisions = request.count;
        }
        let id = LogId {
            term: Term(self.hard_state.term.0 + terms),
            index: Index(self.last_entry(stored).index.0 + 1),
        };
        let entry = Entry {
            id,
            kind: EntryKind::Normal,
            data: Request::internal(Command::SkipRevisions(request)).encode(0),
        };
        let hard_state = HardState {
            term: id.term,
            vote: Some(MemberId(self.identity.member_id)),
            commit: id.index,
        };
        self.append(hard_state, vec![entry])
    }
}

/// Writes a new cluster's first entries, which add its members. Every member writes the same
/// entries and marks them all as committed, so that none computes a quorum from a partial
/// membership.
fn bootstrap(mut wal: Wal, origin: &Origin) -> Result<RecoveredWal, Fault> {
    let identity = origin.identity;
    if origin.members.is_empty() {
        return Ok(RecoveredWal {
            wal,
            identity,
            base: LogId::default(),
            hard_state: HardState::default(),
            entries: Vec::new(),
            repaired: None,
            power_cut: None,
        });
    }
    let entry = |(n, member): (usize, &Member)| Entry {
        id: LogId { term: FIRST_TERM, index: Index(n as u64 + 1) },
        kind: EntryKind::ConfChange,
        data: Change::Add(member.clone()).encode(),
    };
    let entries: Vec<Entry> = origin.members.iter().enumerate().map(entry).collect();
    let hard_state =
        HardState { term: FIRST_TERM, vote: None, commit: Index(entries.len() as u64) };
    wal.append_in_recovery(hard_state, &entries)?;
    Ok(RecoveredWal {
        wal,
        identity,
        base: LogId::default(),
        hard_state,
        entries,
        repaired: None,
        power_cut: None,
    })
}
