//! Opens the WAL at startup: creates it, or recovers it and checks it against the checkpoint.

use bytes::Bytes;

use super::bootstrap::{FirstStart, Origin};
use super::data_dir::Dirs;
use crate::config::Config;
use crate::error::Fault;
use crate::host::{Host, MIN_VALID_UNIX_TIME};
use crate::pb::etcdserverpb::SkipRevisionsRequest;
use crate::raft::{Entry, EntryKind, HardState, Index, LogId, MemberId, Term};
use crate::server::state::command::Command;
use crate::server::state::membership::{Change, Member, Membership};
use crate::server::state::request::Request;
use crate::server::storage::checkpoint::Stored;
use crate::server::storage::{FIRST_TERM, WAL_NUMBERS, wal_dir};
use crate::wal::{self, Wal};

/// The minimum revision bump after a restore from a backup. It covers 1000 writes per second for
/// eleven days, and is the value that etcd recommends for `--bump-revision`.
///
/// The same backup may be restored again, and the revisions used since the first restore must be
/// skipped too. The revision is therefore also raised to the Unix time in microseconds, which grows
/// faster than revisions and still fits a JavaScript number. The fixed bump covers a backup whose
/// revision is already higher, because it was restored under a clock that was ahead.
const RESTORE_REVISION_BUMP: u32 = 1_000_000_000;

/// The WAL, open for appending, and its contents.
pub(super) struct RecoveredWal {
    pub wal: Wal,
    pub identity: wal::Identity,
    pub hard_state: HardState,
    /// The entries after [`Stored::kept`]. The checkpoint may already cover the first of them.
    pub entries: Vec<Entry>,
}

/// Recovers the WAL, or creates one if the checkpoint is empty.
///
/// # Errors
/// A fault if the WAL is corrupt or does not match the checkpoint.
pub(super) fn open_wal(
    config: &Config,
    host: &Host,
    dirs: &Dirs,
    stored: &Stored,
    first: &FirstStart<'_>,
    options: wal::Options,
) -> Result<RecoveredWal, Fault> {
    let dir = wal_dir(&dirs.wal, stored.log);
    let others = WAL_NUMBERS.into_iter().filter(|number| *number != stored.log).map(|number| wal_dir(&dirs.wal, number));
    if !Wal::exists(host, &dir)? {
        if stored.identity.is_some() {
            return Err(Fault::corrupt(format!(
                "{} holds no WAL, but the checkpoint in {} requires one: writes may be missing. Put the WAL back (is \
                 --wal-dir right?)",
                dir.display(),
                dirs.snap.display()
            )));
        }
        for other in others {
            if Wal::exists(host, &other)? {
                return Err(Fault::new(format!(
                    "{} holds a WAL that continues a checkpoint, but {} holds none: put the checkpoint back, or remove this \
                     member from its cluster, delete its data directory and add it again",
                    other.display(),
                    dirs.snap.display()
                )));
            }
        }
        if config.force_new_cluster {
            log::warn!("--force-new-cluster has nothing to do: there is no data yet");
        }
        let origin = dirs.origin(first)?;
        if !config.unsafe_no_fsync {
            dirs.sync_ancestors(&*host.disk)?;
        }
        let wal = Wal::create(host, &dir, origin.identity, LogId::default(), options)?;
        return bootstrap(config, wal, origin);
    }
    // These are left over from a snapshot installation that finished or was interrupted.
    others.into_iter().try_for_each(|other| Wal::remove(host, &other))?;
    let (wal, recovered) = Wal::open(host, &dir, stored.identity, stored.kept.index, options)?;
    if let Some((path, at)) = &recovered.torn {
        let reason = if recovered.may_have_lost > 0 { "it was never synced" } else { "it was never acknowledged" };
        log::warn!(path:% = path.display(), offset = *at; "truncated a torn write at the end of the WAL: {reason}");
    }
    if recovered.last.index == Index(0) {
        // The first start was interrupted before its first write.
        if !config.unsafe_no_fsync {
            dirs.sync_ancestors(&*host.disk)?;
        }
        if config.join_existing || recovered.hard_state.term > Term(0) {
            // The member has joined but has not received any entries yet.
            let (identity, hard_state) = (recovered.identity, recovered.hard_state);
            return Ok(RecoveredWal { wal, identity, hard_state, entries: Vec::new() });
        }
        let origin = dirs.origin(first)?;
        if origin.identity != recovered.identity {
            return Err(Fault::new(format!(
                "the WAL was created for {}, but the flags now specify {}: delete the data directory, or restore the flags",
                recovered.identity, origin.identity
            )));
        }
        return bootstrap(config, wal, origin);
    }
    if recovered.last.index < stored.applied.index {
        return Err(Fault::corrupt(format!(
            "the WAL in {} ends at {}, but the checkpoint in {} covers entries up to {}: the WAL is older than the checkpoint",
            dir.display(),
            recovered.last,
            dirs.snap.display(),
            stored.applied
        )));
    }
    let may_have_lost = recovered.may_have_lost;
    let mut log =
        RecoveredWal { wal, identity: recovered.identity, hard_state: recovered.hard_state, entries: recovered.entries };
    if config.force_new_cluster {
        log.force_new_cluster(stored)?;
    }
    let members = log.members(stored, Index(u64::MAX))?.list();
    let is_single_member = members.len() == 1 && members[0].id.0 == log.identity.member_id;
    if is_single_member && config.initial_cluster.len() > 1 {
        let named = || config.initial_cluster.iter().flat_map(|(_, urls)| urls);
        if !named().any(|url| members[0].peer_urls.contains(url)) {
            log::warn!(
            peer_urls:% = members[0].peer_urls.join(","), path:% = config.data_dir.join("member").display();
            "--initial-cluster is ignored because the data directory already holds a single-member cluster. To join the \
                             other members instead, delete this path and start again"
            );
        }
    }
    if dirs.is_restored() {
        if !is_single_member {
            return Err(Fault::new(format!(
                "{} is marked as restored, but belongs to a cluster of {} members: if the others are still running, remove \
                 this member there and add it again with an empty data directory; otherwise start it once with \
                 --force-new-cluster",
                config.data_dir.display(),
                members.len()
            )));
        }
        let now = host.clock.unix_time();
        if now < MIN_VALID_UNIX_TIME {
            return Err(Fault::new(format!(
                "{} is marked as restored, and the revision bump needs the wall clock, which is not set: set it \
                 (timedatectl) and start again",
                config.data_dir.display()
            )));
        }
        log::warn!("restored from backup: revision bumped and history compacted; watchers must re-list");
        let at_least = i64::try_from(now.as_micros()).unwrap_or(0);
        log.skip_revisions(stored, SkipRevisionsRequest { count: RESTORE_REVISION_BUMP, compact: true, at_least })?;
    } else if may_have_lost > 0 && is_single_member {
        log::warn!(
        skipped_revisions = may_have_lost;
        "unclean shutdown: writes with relaxed durability may have been lost if the power failed; revision bumped"
        );
        log.skip_revisions(stored, SkipRevisionsRequest { count: may_have_lost, ..SkipRevisionsRequest::default() })?;
    }
    Ok(log)
}

impl RecoveredWal {
    /// The membership at `index`: the checkpoint's, plus the changes in the WAL.
    fn members(&self, stored: &Stored, index: Index) -> Result<Membership, Fault> {
        let mut members = stored.tables.membership.clone();
        for entry in self.entries.iter().filter(|entry| entry.id.index > stored.applied.index && entry.id.index <= index) {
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
            return Err(Fault::new(format!("--force-new-cluster: {own} is not a member of the cluster in this data directory")));
        }
        let mut changes: Vec<Change> =
            members.get(own).filter(|own| own.learner).map(|own| Change::Promote(own.id)).into_iter().collect();
        changes.extend(members.list().iter().filter(|member| member.id != own).map(|member| Change::Remove(member.id)));
        let was_alone = self.members(stored, committed)?.list().iter().all(|member| member.id == own);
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
            members
                .change(change)
                .map_err(|error| Fault::new(format!("--force-new-cluster: membership change rejected: {error:?}")))?;
        }
        self.append(HardState { commit: last.index, ..self.hard_state }, entries)
    }

    /// Replaces an uncommitted removal of this member with a no-op, since the members that could
    /// commit it are being abandoned. The later entries are kept under a new term, because other
    /// members may still have them together with the removal (Log Matching, Raft paper §5.3).
    fn discard_own_removal(&mut self, own: MemberId, committed: Index) -> Result<(), Fault> {
        let removal = Change::Remove(own).encode();
        let is_removal =
            |entry: &Entry| entry.id.index > committed && entry.kind == EntryKind::ConfChange && entry.data == removal;
        let Some(at) = self.entries.iter().position(is_removal) else { return Ok(()) };
        log::warn!("--force-new-cluster: discarding the uncommitted removal of this member");
        let mut tail = self.entries.split_off(at);
        (tail[0].kind, tail[0].data) = (EntryKind::Normal, Bytes::new());
        let term = Term(self.hard_state.term.0 + 1);
        tail.iter_mut().for_each(|entry| entry.id.term = term);
        self.append(HardState { term, vote: Some(own), ..self.hard_state }, tail)
    }

    fn append(&mut self, hard_state: HardState, entries: Vec<Entry>) -> Result<(), Fault> {
        match self.wal.append(Some(hard_state), &entries) {
            Ok(_) => {}
            Err(wal::AppendError::Full) => {
                return Err(Fault::new("cannot append to the WAL during recovery: the disk is full. Free some space"));
            }
            Err(wal::AppendError::Fault(fault)) => return Err(fault),
        }
        self.hard_state = hard_state;
        self.entries.extend(entries);
        Ok(())
    }

    /// Appends a command that skips revisions. Entries may have been lost after the last one, and
    /// clients may have seen their revisions, which must not be reused. Logging the skip before
    /// anything else makes every replay count the same way. A single voter may do this: it acts as
    /// the leader of a new term that has only this entry.
    fn skip_revisions(&mut self, stored: &Stored, request: SkipRevisionsRequest) -> Result<(), Fault> {
        let id = LogId { term: Term(self.hard_state.term.0 + 1), index: Index(self.last_entry(stored).index.0 + 1) };
        let entry = Entry { id, kind: EntryKind::Normal, data: Request::internal(Command::SkipRevisions(request)).encode(0) };
        let hard_state = HardState { term: id.term, vote: Some(MemberId(self.identity.member_id)), commit: id.index };
        self.append(hard_state, vec![entry])
    }
}

/// Writes a new cluster's first entries, which add its members. Every member writes the same
/// entries and marks them all as committed, so that none computes a quorum from a partial
/// membership.
fn bootstrap(config: &Config, mut wal: Wal, origin: &Origin) -> Result<RecoveredWal, Fault> {
    let identity = origin.identity;
    if origin.members.is_empty() {
        return Ok(RecoveredWal { wal, identity, hard_state: HardState::default(), entries: Vec::new() });
    }
    let entry = |(n, member): (usize, &Member)| Entry {
        id: LogId { term: FIRST_TERM, index: Index(n as u64 + 1) },
        kind: EntryKind::ConfChange,
        data: Change::Add(member.clone()).encode(),
    };
    let entries: Vec<Entry> = origin.members.iter().enumerate().map(entry).collect();
    let hard_state = HardState { term: FIRST_TERM, vote: None, commit: Index(entries.len() as u64) };
    match wal.append(Some(hard_state), &entries) {
        Ok(_) => Ok(RecoveredWal { wal, identity, hard_state, entries }),
        Err(wal::AppendError::Full) => {
            Err(Fault::new(format!("cannot write the first WAL entry: the disk of {} is full", config.data_dir.display())))
        }
        Err(wal::AppendError::Fault(fault)) => Err(fault),
    }
}
