//! The log as a start finds it: begun, continued beside its checkpoint, or cut off by a power cut.

use bytes::Bytes;

use super::boot::Dirs;
use super::bootstrap::{FirstStart, Origin};
use super::checkpoint::Stored;
use super::command::Command;
use super::copy::{LOG_NUMBERS, log_dir};
use super::membership::{Change, Member, Membership};
use super::run::FIRST_TERM;
use crate::config::Config;
use crate::error::Fault;
use crate::host::{CERTAINLY_PAST, Host};
use crate::pb::etcdserverpb::SkipRevisionsRequest;
use crate::raft::{Entry, EntryKind, HardState, Index, LogId, MemberId, Term};
use crate::wal::{self, Wal};

/// More revisions than any store has given out since a copy of it was made: 1000 a second for eleven days. etcd's restore takes as many if it is
/// told to count on. But the same copy may be put back again, and what was given out since the last time has to be skipped too: so revisions go on no
/// lower than the microseconds since 1970, which outrun them, and which JavaScript's numbers still hold. The gap is for a copy that is there already: it
/// was made under a clock that was ahead.
const RESTORED_GAP: u32 = 1_000_000_000;

/// The log, open for appending.
pub(super) struct Log {
    pub wal: Wal,
    pub identity: wal::Identity,
    pub hard_state: HardState,
    /// Behind [`Stored::kept`]: those that the checkpoint does not cover, and some before them.
    pub entries: Vec<Entry>,
}

/// Opens the log, or begins one beside a checkpoint that is empty.
///
/// # Errors
/// A fault if the two do not belong together, or the log is damaged.
pub(super) fn open_log(
    config: &Config,
    host: &Host,
    dirs: &Dirs,
    stored: &Stored,
    first: &FirstStart<'_>,
    options: wal::Options,
) -> Result<Log, Fault> {
    let dir = log_dir(&dirs.wal, stored.log);
    let others = LOG_NUMBERS.into_iter().filter(|number| *number != stored.log).map(|number| log_dir(&dirs.wal, number));
    if !Wal::exists(host, &dir)? {
        if stored.identity.is_some() {
            return Err(Fault::corrupt(format!(
                "{} holds no WAL, but the checkpoint in {} was written beside one: writes may be missing. Put the WAL back (is \
                 --wal-dir right?)",
                dir.display(),
                dirs.snap.display()
            )));
        }
        for other in others {
            if Wal::exists(host, &other)? {
                return Err(Fault::new(format!(
                    "{} holds a WAL that goes on from a checkpoint, and {} holds none: put it back, or remove this member from its cluster, \
                     delete its data directory and add it again",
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
            dirs.make_names_durable(&*host.disk)?;
        }
        let wal = Wal::create(host, &dir, origin.identity, LogId::default(), options)?;
        return bootstrap(config, wal, origin);
    }
    // A copy of the state has taken their place, or was about to.
    others.into_iter().try_for_each(|other| Wal::remove(host, &other))?;
    let (wal, recovered) = Wal::open(host, &dir, stored.identity, stored.kept.index, options)?;
    if let Some((path, at)) = &recovered.torn {
        let what = if recovered.may_have_lost > 0 { "it was never synced" } else { "it was never acknowledged" };
        log::warn!("cut an unfinished write off {} at byte {at}: {what}", path.display());
    }
    if recovered.last.index == Index(0) {
        // The first start was cut short before its first write.
        if !config.unsafe_no_fsync {
            dirs.make_names_durable(&*host.disk)?;
        }
        if config.join_existing || recovered.hard_state.term > Term(0) {
            // It has joined, and has not been told anything yet.
            let (identity, hard_state) = (recovered.identity, recovered.hard_state);
            return Ok(Log { wal, identity, hard_state, entries: Vec::new() });
        }
        let origin = dirs.origin(first)?;
        if origin.identity != recovered.identity {
            return Err(Fault::new(format!(
                "the WAL was begun for {}, and the flags now name {}: delete the data directory, or put the flags back",
                recovered.identity, origin.identity
            )));
        }
        return bootstrap(config, wal, origin);
    }
    if recovered.last.index < stored.applied.index {
        return Err(Fault::corrupt(format!(
            "the WAL in {} ends at {}, but the checkpoint in {} holds everything up to {}: they are not of one time",
            dir.display(),
            recovered.last,
            dirs.snap.display(),
            stored.applied
        )));
    }
    let may_have_lost = recovered.may_have_lost;
    let mut log = Log { wal, identity: recovered.identity, hard_state: recovered.hard_state, entries: recovered.entries };
    if config.force_new_cluster {
        log.leave_others(stored)?;
    }
    let members = log.members(stored, Index(u64::MAX))?.list();
    let is_alone = members.len() == 1 && members[0].id.0 == log.identity.member_id;
    if is_alone && config.initial_cluster.len() > 1 {
        let named = || config.initial_cluster.iter().flat_map(|(_, urls)| urls);
        if !named().any(|url| members[0].peer_urls.contains(url)) {
            log::warn!(
                "this store is a cluster of its own, whose only member is known at {}: --initial-cluster counts only where there is no store yet. \
                 To have the keys of other members instead, delete {} and start again",
                members[0].peer_urls.join(","),
                config.data_dir.join("member").display()
            );
        }
    }
    if dirs.is_restored() {
        if !is_alone {
            return Err(Fault::new(format!(
                "{} is marked as restored, but its member is one of {}: if the others still run, remove this one there and add it again with an \
                 empty data directory; if not, start it once with --force-new-cluster",
                config.data_dir.display(),
                members.len()
            )));
        }
        let now = host.clock.unix_time();
        if now < CERTAINLY_PAST {
            return Err(Fault::new(format!(
                "{} is marked as restored, and revisions go on by the clock, which is not set: set it (timedatectl), and start again",
                config.data_dir.display()
            )));
        }
        log::warn!("the data are of an earlier time: revisions go on far higher, and whoever watched has to read all anew");
        let at_least = i64::try_from(now.as_micros()).unwrap_or(0);
        log.skip_revisions(stored, SkipRevisionsRequest { count: RESTORED_GAP, compact: true, at_least })?;
    } else if may_have_lost > 0 && is_alone {
        log::warn!(
            "the last run did not end in good order: writes of the relaxed class may be lost if the power failed; revisions go on \
             {may_have_lost} higher"
        );
        log.skip_revisions(stored, SkipRevisionsRequest { count: may_have_lost, ..SkipRevisionsRequest::default() })?;
    }
    Ok(log)
}

impl Log {
    /// Who the members are at `index`, if the checkpoint has these.
    fn members(&self, stored: &Stored, index: Index) -> Result<Membership, Fault> {
        let mut members = stored.tables.membership.clone();
        for entry in self.entries.iter().filter(|entry| entry.id.index > stored.applied.index && entry.id.index <= index) {
            // What was refused when it was applied is refused again; that depends on who had which URLs then.
            if entry.kind == EntryKind::ConfChange {
                let _ = members.change(Change::decode(entry.data.clone())?);
            } else if Command::is_member_update(&entry.data)
                && let (Command::MemberUpdate(id, urls), _) = Command::decode(entry.data.clone())?
            {
                let _ = members.update(id, urls);
            }
        }
        Ok(members)
    }

    /// The last entry.
    fn end(&self, stored: &Stored) -> LogId {
        self.entries.last().map_or(stored.applied, |entry| entry.id)
    }

    /// `--force-new-cluster`: this member goes on alone with all that it has, and the log says that all others are removed. They are not asked:
    /// it is for a cluster that has lost most of them for ever. What it does not know to be committed may have been acknowledged, and nobody is
    /// left who could contradict it.
    fn leave_others(&mut self, stored: &Stored) -> Result<(), Fault> {
        let own = MemberId(self.identity.member_id);
        let committed = self.hard_state.commit.max(stored.applied.index);
        self.stay(own, committed)?;
        let mut members = self.members(stored, Index(u64::MAX))?;
        if members.get(own).is_none() {
            return Err(Fault::new(format!("--force-new-cluster: {own} is no member of the cluster whose data this is")));
        }
        let mut changes: Vec<Change> =
            members.get(own).filter(|own| own.learner).map(|own| Change::Promote(own.id)).into_iter().collect();
        changes.extend(members.list().iter().filter(|member| member.id != own).map(|member| Change::Remove(member.id)));
        let was_alone = self.members(stored, committed)?.list().iter().all(|member| member.id == own);
        if changes.is_empty() && was_alone {
            log::warn!("--force-new-cluster has nothing to do: this member is alone in its cluster");
            return Ok(());
        }
        let mut last = self.end(stored);
        let mut entries = Vec::new();
        for change in changes {
            log::warn!("--force-new-cluster: {change}");
            last = LogId { term: self.hard_state.term, index: Index(last.index.0 + 1) };
            entries.push(Entry { id: last, kind: EntryKind::ConfChange, data: change.encode() });
            members
                .change(change)
                .map_err(|error| Fault::new(format!("--force-new-cluster: the members cannot change: {error:?}")))?;
        }
        self.append(HardState { commit: last.index, ..self.hard_state }, entries)
    }

    /// This member's own removal did not happen, if nobody is known to have confirmed it: whoever would have to has been given up. What stands
    /// behind it in the log stays, in a term of its own, because others may still have it with the removal.
    fn stay(&mut self, own: MemberId, committed: Index) -> Result<(), Fault> {
        let removal = Change::Remove(own).encode();
        let is_removal =
            |entry: &Entry| entry.id.index > committed && entry.kind == EntryKind::ConfChange && entry.data == removal;
        let Some(at) = self.entries.iter().position(is_removal) else { return Ok(()) };
        log::warn!("--force-new-cluster: this member was about to be removed, and stays");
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
                return Err(Fault::new("the disk is full: there is no room in the WAL to go on from where it ends"));
            }
            Err(wal::AppendError::Fault(fault)) => return Err(fault),
        }
        self.hard_state = hard_state;
        self.entries.extend(entries);
        Ok(())
    }

    /// Entries may be missing behind the last one, and clients may have seen what they did. Their revisions are not given out again: the log
    /// says that it goes on so much higher, before it takes anything else, so that every start counts alike. A voter that is alone may do so:
    /// it is the leader of a term of its own, in which this is the only entry.
    fn skip_revisions(&mut self, stored: &Stored, request: SkipRevisionsRequest) -> Result<(), Fault> {
        let id = LogId { term: Term(self.hard_state.term.0 + 1), index: Index(self.end(stored).index.0 + 1) };
        let entry = Entry { id, kind: EntryKind::Normal, data: Command::SkipRevisions(request).encode(0) };
        let hard_state = HardState { term: id.term, vote: Some(MemberId(self.identity.member_id)), commit: id.index };
        self.append(hard_state, vec![entry])
    }
}

/// Writes the log's first entries: the members that a new cluster begins with. Each of them writes the same, and knows all of it to be
/// committed, so that none counts votes by a part of it.
fn bootstrap(config: &Config, mut wal: Wal, origin: &Origin) -> Result<Log, Fault> {
    let identity = origin.identity;
    if origin.members.is_empty() {
        return Ok(Log { wal, identity, hard_state: HardState::default(), entries: Vec::new() });
    }
    let entry = |(n, member): (usize, &Member)| Entry {
        id: LogId { term: FIRST_TERM, index: Index(n as u64 + 1) },
        kind: EntryKind::ConfChange,
        data: Change::Add(member.clone()).encode(),
    };
    let entries: Vec<Entry> = origin.members.iter().enumerate().map(entry).collect();
    let hard_state = HardState { term: FIRST_TERM, vote: None, commit: Index(entries.len() as u64) };
    match wal.append(Some(hard_state), &entries) {
        Ok(_) => Ok(Log { wal, identity, hard_state, entries }),
        Err(wal::AppendError::Full) => {
            Err(Fault::new(format!("{} is full: there is no room for the first entry", config.data_dir.display())))
        }
        Err(wal::AppendError::Fault(fault)) => Err(fault),
    }
}
