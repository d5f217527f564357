//! Reads keys and their history from a server or from a backup file, with the same results.

use bramble_core::backup::{Keyspace, Location};
use bramble_core::pb::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest,
};
use bramble_core::pb::mvccpb::KeyValue;
use bytes::Bytes;

use super::View;
use super::replay::{ReplayEnd, Until, follow};
use super::server::Server;
use crate::frontend::flags::CommandLine;
use crate::frontend::prefix::prefix_end;
use crate::frontend::saved_state::Named;
use crate::frontend::spool::Sorter;
use crate::terminal::{CommandError, failure, misuse};

/// The number of keys per range request.
const BATCH: usize = 500;
/// The same where a value can take a megabyte.
pub const LARGE_VALUE_BATCH: usize = 16;
/// After small values, a request for large ones asks for as many as would have this size.
const LARGE_VALUE_BATCH_BYTES: usize = 64 << 10;
/// The most keys in such a request.
const MAX_LARGE_VALUE_BATCH: usize = 128;
/// The number of keys per request without values.
const KEY_BATCH: usize = 5000;

/// The store that a command reads.
pub enum KeySource {
    Server(Box<Server>),
    Backup(Keyspace),
}

/// A range of keys.
pub struct Keys {
    start: Bytes,
    end: Bytes,
    /// The number of keys per range request.
    batch: usize,
    keys_only: bool,
}

impl Keys {
    /// The keys that start with `prefix`.
    pub fn under(prefix: &str) -> Keys {
        Keys {
            start: prefix.to_owned().into(),
            end: prefix_end(prefix.as_bytes()).into(),
            batch: BATCH,
            keys_only: false,
        }
    }

    /// A single key.
    pub fn one(key: &str) -> Keys {
        Keys { end: format!("{key}\0").into(), ..Keys::under(key) }
    }

    /// Reads few keys per request, to bound the memory.
    pub fn of_large_values(self) -> Keys {
        Keys { batch: LARGE_VALUE_BATCH, ..self }
    }

    /// Lets a server omit the values from a list.
    pub fn without_values(self) -> Keys {
        Keys { batch: KEY_BATCH, keys_only: true, ..self }
    }

    fn request(&self, revision: i64, limit: usize) -> RangeRequest {
        RangeRequest {
            key: self.start.clone(),
            range_end: self.end.clone(),
            revision,
            limit: limit as i64,
            keys_only: self.keys_only,
            ..RangeRequest::default()
        }
    }
}

/// A handle for [`KeySource::load`]. Values stay in their store until they are needed.
#[derive(Clone, Debug)]
pub enum Stored {
    OnServer { key: Vec<u8>, revision: i64 },
    InFile(Location),
}

/// A put, or a deletion if the version is 0.
pub struct Write {
    pub kv: KeyValue,
    /// The position of the write, if it is in a backup.
    pub location: Option<Location>,
    /// The value that this write replaced, if it was requested from a server and is retained.
    pub previous: Option<Bytes>,
}

impl Write {
    /// The handle for loading this put again, at a `revision` that has it.
    pub(super) fn handle(&self, revision: i64) -> Stored {
        self.location.map_or_else(
            || Stored::OnServer { key: self.kv.key.to_vec(), revision },
            Stored::InFile,
        )
    }

    /// A write in a backup.
    pub(super) fn in_file(kv: KeyValue, location: Location) -> Write {
        Write { kv, location: Some(location), previous: None }
    }
}

/// Receives the writes of a query. An error ends the query.
pub type Visitor<'a> = &'a mut dyn FnMut(Write) -> Result<(), CommandError>;

impl KeySource {
    /// Opens a saved state.
    pub fn of_backup(named: &Named, view: &View) -> Result<KeySource, CommandError> {
        named
            .inspect(view.identities()?, |backup, progress| {
                view.carried_keys.borrow_mut().add_carried(&backup.attachments);
                Keyspace::of(backup, named.source.to_string(), progress)
            })
            .map(KeySource::Backup)
    }

    /// Connects to the server that the global flags name.
    pub fn of_server(line: &CommandLine) -> Result<KeySource, CommandError> {
        Ok(KeySource::Server(Box::new(Server::open(line)?)))
    }

    /// The server, unless this is a backup.
    pub fn server(&mut self) -> Option<&mut Server> {
        if let KeySource::Server(server) = self { Some(server) } else { None }
    }

    /// Whether `key` can no longer be read at `revision`.
    pub fn is_compacted(&mut self, key: &str, revision: i64) -> Result<bool, CommandError> {
        match self {
            KeySource::Server(server) => server.is_compacted(key, revision),
            KeySource::Backup(keyspace) => Ok(revision < keyspace.compacted),
        }
    }

    /// The current revision. A server is asked for `key`, which the user must be allowed to read.
    pub fn revision(&mut self, key: &str) -> Result<i64, CommandError> {
        match self {
            KeySource::Server(_) => Ok(self.get(key, 0)?.header.unwrap_or_default().revision),
            KeySource::Backup(keyspace) => Ok(keyspace.revision),
        }
    }

    /// Reads one key at `revision` (0: the latest).
    pub fn get(&mut self, key: &str, revision: i64) -> Result<RangeResponse, CommandError> {
        let current = match self {
            KeySource::Server(server) => {
                return server.range(&RangeRequest {
                    key: key.to_owned().into(),
                    revision,
                    ..RangeRequest::default()
                });
            }
            KeySource::Backup(keyspace) => keyspace.revision,
        };
        let mut kvs = Vec::new();
        self.list(&Keys::one(key), revision, &mut |write| {
            kvs.push(write.kv);
            Ok(())
        })?;
        let header = Some(ResponseHeader { revision: current, ..ResponseHeader::default() });
        Ok(RangeResponse { header, count: kvs.len() as i64, kvs, ..RangeResponse::default() })
    }

    /// Whether none of `keys` exists now.
    pub fn is_empty(&mut self, keys: &Keys) -> Result<bool, CommandError> {
        match self {
            KeySource::Server(server) => Ok(server.range(&keys.request(0, 1))?.kvs.is_empty()),
            KeySource::Backup(keyspace) => Ok(index(keyspace, keys, 0)?.next().is_none()),
        }
    }

    /// Visits the last put of each key that exists at `revision` (0: the latest), in key order.
    pub fn list(
        &mut self,
        keys: &Keys,
        revision: i64,
        visit: Visitor<'_>,
    ) -> Result<(), CommandError> {
        match self {
            KeySource::Server(server) => list_in_batches(server, keys, revision, visit),
            KeySource::Backup(keyspace) => {
                for (_, location) in index(keyspace, keys, revision)? {
                    visit(Write::in_file(keyspace.read(location)?, location))?;
                }
                Ok(())
            }
        }
    }

    /// Visits the writes from revision `from` on (0: new writes only). A `from` of 1 means all
    /// writes since the last compaction. Any other compacted revision is an error.
    pub fn replay(
        &mut self,
        keys: &Keys,
        from: i64,
        until: Until,
        with_previous: bool,
        visit: Visitor<'_>,
    ) -> Result<(), CommandError> {
        let mut start = from;
        loop {
            match self.try_replay(keys, start, until, with_previous, visit)? {
                ReplayEnd::Complete => return Ok(()),
                ReplayEnd::Compacted(oldest) if from == 1 => start = oldest,
                // The revision before `from` is readable, so a power cut has skipped those up to
                // `gap_end`, and they have no writes.
                ReplayEnd::Compacted(gap_end)
                    if from > 1
                        && start == from
                        && !self
                            .is_compacted(&String::from_utf8_lossy(&keys.start), from - 1)? =>
                {
                    start = gap_end
                }
                ReplayEnd::Compacted(oldest) => return Err(compacted(oldest)),
            }
        }
    }

    /// Visits every retained write up to revision `last`: first the puts that survived the last
    /// compaction, in key order, and then the writes since, in revision order. Returns the oldest
    /// revision that can be read.
    pub fn history(
        &mut self,
        keys: &Keys,
        last: i64,
        visit: Visitor<'_>,
    ) -> Result<i64, CommandError> {
        let mut first = 1;
        let until = Until::Revision(last);
        let mut has_begun = false;
        let mut outcome = self.try_replay(keys, 1, until, false, &mut |write| {
            has_begun = true;
            visit(write)
        })?;
        if let (ReplayEnd::Compacted(oldest), false) = (outcome, has_begun)
            && oldest <= last
        {
            self.list(keys, oldest, &mut |write| {
                if write.kv.mod_revision < oldest { visit(write) } else { Ok(()) }
            })?;
            outcome = self.try_replay(keys, oldest, until, false, visit)?;
            first = oldest;
        }
        match outcome {
            ReplayEnd::Complete => Ok(first),
            ReplayEnd::Compacted(_) => Err(compacted_meanwhile()),
        }
    }

    fn try_replay(
        &mut self,
        keys: &Keys,
        from: i64,
        until: Until,
        prev_kv: bool,
        visit: Visitor<'_>,
    ) -> Result<ReplayEnd, CommandError> {
        match (self, until) {
            (KeySource::Server(server), _)
                if server.pinned_revision.is_none() || matches!(until, Until::Revision(_)) =>
            {
                let key = keys.start.clone();
                let range_end = keys.end.clone();
                // Without fragments, all events of a revision arrive in one message.
                let create = WatchCreateRequest {
                    key,
                    range_end,
                    start_revision: from,
                    prev_kv,
                    fragment: true,
                    ..WatchCreateRequest::default()
                };
                follow(server, create, until, &mut |event| {
                    visit(Write {
                        kv: event.kv.unwrap_or_default(),
                        location: None,
                        previous: event.prev_kv.map(|kv| kv.value),
                    })
                })
            }
            (KeySource::Backup(keyspace), Until::Revision(_)) if from < keyspace.compacted => {
                Ok(ReplayEnd::Compacted(keyspace.compacted))
            }
            (KeySource::Backup(keyspace), Until::Revision(last)) => {
                scan(keyspace, keys, last, &mut |write| {
                    if write.kv.mod_revision < from { Ok(()) } else { visit(write) }
                })?;
                Ok(ReplayEnd::Complete)
            }
            _ => Err(misuse(
                "a backup receives no new writes: omit --backup and --at to follow a server",
            )),
        }
    }

    /// Returns the values behind handles into this source, in their order.
    pub fn load<'a>(
        &mut self,
        handles: impl Iterator<Item = &'a Stored>,
    ) -> Result<Vec<Bytes>, CommandError> {
        match self {
            KeySource::Server(server) => {
                let request = |handle: &Stored| match handle {
                    Stored::OnServer { key, revision } => RangeRequest {
                        key: key.clone().into(),
                        revision: *revision,
                        ..RangeRequest::default()
                    },
                    Stored::InFile(_) => unreachable!("a server issues no locations"),
                };
                server.values(&handles.map(request).collect::<Vec<_>>())
            }
            KeySource::Backup(keyspace) => {
                let read = |handle: &Stored| match handle {
                    Stored::InFile(location) => Ok(keyspace.read(*location)?.value),
                    Stored::OnServer { .. } => {
                        unreachable!("each write of a backup has a location")
                    }
                };
                handles.map(read).collect()
            }
        }
    }
}

/// Reads all batches at the revision of the first one.
fn list_in_batches(
    server: &mut Server,
    keys: &Keys,
    revision: i64,
    visit: Visitor<'_>,
) -> Result<(), CommandError> {
    let mut request = keys.request(revision, keys.batch);
    loop {
        let response = server.range(&request)?;
        let next = response
            .kvs
            .last()
            .filter(|_| response.more)
            .map(|last| [&last.key[..], &[0]].concat());
        let largest = response.kvs.iter().map(|kv| kv.value.len()).max().unwrap_or(0);
        let affordable = (LARGE_VALUE_BATCH_BYTES / largest.max(1)).min(MAX_LARGE_VALUE_BATCH);
        request.limit = keys.batch.max(affordable) as i64;
        for kv in response.kvs {
            visit(Write { kv, location: None, previous: None })?;
        }
        let Some(next) = next else { return Ok(()) };
        request.key = next.into();
        if request.revision <= 0 {
            request.revision = response.header.unwrap_or_default().revision;
        }
    }
}

/// Visits all of a backup's writes up to revision `last`, including those that survived a
/// compaction.
pub(super) fn scan(
    keyspace: &Keyspace,
    keys: &Keys,
    last: i64,
    visit: Visitor<'_>,
) -> Result<(), CommandError> {
    let mut result = Ok(());
    keyspace.scan(&keys.start, &keys.end, &mut |kv, location| {
        if kv.mod_revision > last {
            return false;
        }
        result = visit(Write::in_file(kv, location));
        result.is_ok()
    })?;
    result
}

/// A put in a backup, or a deletion if it has no location.
#[derive(prost::Message)]
struct IndexEntry {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(message)]
    location: Option<Location>,
}

/// Returns the keys that exist in a backup at `revision` (0: the latest), in order, each with the
/// location of its last put.
pub(super) fn index(
    keyspace: &Keyspace,
    keys: &Keys,
    revision: i64,
) -> Result<impl Iterator<Item = (Vec<u8>, Location)>, CommandError> {
    let revision = if revision > 0 { revision } else { keyspace.revision };
    check_not_future(revision, keyspace.revision)?;
    if revision < keyspace.compacted {
        return Err(compacted(keyspace.compacted));
    }
    let mut sorter = Sorter::by_key(|entry: &IndexEntry| entry.key.clone());
    scan(keyspace, keys, revision, &mut |Write { kv, location, .. }| {
        sorter
            .push(IndexEntry { key: kv.key.into(), location: location.filter(|_| kv.version > 0) });
        Ok(())
    })?;
    let mut sorted = sorter.into_sorted().peekable();
    Ok(std::iter::from_fn(move || {
        loop {
            let (key, entry) = sorted.next()?;
            if let Some(location) = entry.location
                && sorted.peek().is_none_or(|(next, _)| *next != key)
            {
                return Some((key, location));
            }
        }
    }))
}

/// Fails if the store has not reached `revision`.
pub fn check_not_future(revision: i64, current: i64) -> Result<(), CommandError> {
    if revision > current {
        return Err(failure(format!(
            "revision {revision} is in the future: the current revision is {current}"
        )));
    }
    Ok(())
}

/// The error for a read that a compaction has overtaken.
pub fn compacted_meanwhile() -> CommandError {
    failure("the history was compacted while it was being read: run the command again")
}

fn compacted(oldest: i64) -> CommandError {
    failure(format!(
        "etcdserver: mvcc: required revision has been compacted; the oldest available revision is {oldest}"
    ))
}
