//! Runs each lookup once for all its callers, and keeps the answer.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use event_listener::Event;
use futures_lite::future;

use super::file::{self, Record};
use super::{Answer, Host, LookupError, MAX_ANSWER_HOSTS, MAX_PEER_ENTRIES, NameService, Query};
use crate::net::timers::Timers;

/// How long an answer is used without a new lookup. The C library does not report TTLs. Only a new
/// connection causes a lookup, so a short time costs little.
pub(super) const ANSWER_TTL: Duration = Duration::from_secs(5);
/// How long a failure is reported without a new lookup.
pub(super) const FAILURE_TTL: Duration = Duration::from_secs(2);
/// How long after the start of a lookup its callers fall back to the stale answer.
pub(super) const STALE_AFTER: Duration = Duration::from_millis(500);
/// Capacity of the cache.
pub(super) const MAX_ENTRIES: usize = 256;
/// Most concurrent lookups per [`NameService`], so that a silent name server does not delay mDNS.
pub(super) const MAX_THREADS: usize = 16;
/// Stack size of a lookup thread, in bytes.
const STACK_BYTES: usize = 512 << 10;
/// Initial and maximum pause after a write of the address file. It doubles with each write, which
/// bounds the flash wear from answers that keep changing.
const SAVE_PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_mins(10));
/// Minimum pause after a failed write of the address file.
const SAVE_RETRY: Duration = Duration::from_secs(30);

/// Performs one lookup. Blocks.
pub(super) type Lookup = Box<dyn Fn(&Query) -> Result<Vec<Host>, LookupError> + Send + Sync>;

pub(super) struct Cache {
    lookup: Lookup,
    timers: Arc<dyn Timers>,
    state: Mutex<State>,
    /// Notified when an entry's answer may have changed.
    changed: Event,
}

#[derive(Default)]
struct State {
    /// Least recently used first.
    entries: Vec<Entry>,
    /// The number of lookup threads, by [`NameService`].
    threads: [usize; 2],
    /// The path of the address file, if the process has one.
    path: Option<PathBuf>,
    /// Whether the address file may be out of date.
    is_dirty: bool,
    /// Whether the thread that writes the address file is running.
    is_saving: bool,
    save_pause: Duration,
}

struct Entry {
    query: Query,
    answer: Answer,
    /// When `answer` needs a new lookup.
    expires: Duration,
    /// When the unfinished lookup was requested, if there is one.
    pending_since: Option<Duration>,
    /// Whether a thread has taken the unfinished lookup.
    is_running: bool,
    is_peer: bool,
}

impl Cache {
    pub fn new(lookup: Lookup, timers: Arc<dyn Timers>) -> Arc<Cache> {
        Arc::new(Cache { lookup, timers, state: Mutex::default(), changed: Event::new() })
    }

    pub fn now(&self) -> Duration {
        self.timers.now()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("lock poisoned")
    }

    /// Returns the answer to `query`, after a lookup if it has expired. An unfinished lookup is
    /// awaited until it is [`STALE_AFTER`] old and, unless there is a stale answer, for `wait`.
    pub async fn get(self: Arc<Self>, query: Query, wait: Duration) -> Answer {
        let deadline = self.now().saturating_add(wait);
        self.request(&query);
        loop {
            let changed = self.changed.listen();
            let found =
                self.state().find(&query).map(|entry| (entry.answer.clone(), entry.pending_since));
            let Some((mut answer, pending_since)) = found else {
                let why = format!("more than {MAX_ENTRIES} DNS lookups are in progress");
                return Answer { error: Some(LookupError::Unavailable(why)), ..Answer::default() };
            };
            let Some(since) = pending_since else { return answer };
            let until = if answer.valid().is_empty() {
                deadline.max(since + STALE_AFTER)
            } else {
                since + STALE_AFTER
            };
            let remaining = until.saturating_sub(self.now());
            if remaining.is_zero() {
                let why = match query.source {
                    NameService::Dns => "DNS has not responded yet",
                    NameService::Mdns => "no host has responded to mDNS yet",
                };
                answer.error.get_or_insert_with(|| LookupError::Unavailable(why.into()));
                return answer;
            }
            future::or(changed, self.timers.sleep(remaining)).await;
        }
    }

    /// Starts a lookup, unless the answer is current or a lookup is unfinished.
    pub fn request(self: &Arc<Self>, query: &Query) {
        let now = self.now();
        let source = query.source;
        let mut state = self.state();
        let Some(entry) = state
            .touch(query)
            .filter(|entry| entry.pending_since.is_none() && now >= entry.expires)
        else {
            return;
        };
        entry.pending_since = Some(now);
        if state.threads[source as usize] == MAX_THREADS {
            return;
        }
        let cache = self.clone();
        match spawn("dns", Box::new(move || cache.run_lookups(source))) {
            Ok(()) => state.threads[source as usize] += 1,
            Err(error) => {
                let error = LookupError::Unavailable(format!(
                    "cannot start a thread for the DNS lookup: {error}"
                ));
                state.find(query).expect("inserted above").finish(Err(error), now);
            }
        }
    }

    /// Performs the pending lookups of `source` until there are none.
    fn run_lookups(self: &Arc<Self>, source: NameService) {
        let mut state = self.state();
        let is_queued = |entry: &Entry| {
            entry.query.source == source && entry.pending_since.is_some() && !entry.is_running
        };
        while let Some(entry) = state.entries.iter_mut().find(|entry| is_queued(entry)) {
            entry.is_running = true;
            let query = entry.query.clone();
            drop(state);
            let result = (self.lookup)(&query);
            state = self.state();
            let entry =
                state.find(&query).expect("an entry with an unfinished lookup is not evicted");
            let before = entry.answer.clone();
            entry.finish(result, self.now());
            let after = entry.answer.clone();
            let is_peer = entry.is_peer;
            if is_peer && before.valid() != after.valid() {
                self.schedule_save(&mut state);
            }
            // Logging may block on the disk.
            drop(state);
            self.changed.notify(usize::MAX);
            if is_peer {
                log_change(&query.host, &before, &after);
            }
            state = self.state();
        }
        state.threads[source as usize] -= 1;
    }

    /// Marks the entries about `host` as a peer's.
    pub fn mark_as_peer(self: &Arc<Self>, host: &Host) {
        let mut state = self.state();
        let mut is_new = false;
        for entry in
            state.entries.iter_mut().filter(|entry| entry.query.host == *host && !entry.is_peer)
        {
            (entry.is_peer, is_new) = (true, true);
        }
        if is_new {
            state.limit_peers();
            self.schedule_save(&mut state);
        }
    }

    /// Adds `records` as stale answers, and saves later changes to `path`.
    pub fn restore(self: &Arc<Self>, records: Vec<Record>, path: PathBuf) {
        let mut state = self.state();
        for (query, hosts) in records {
            let Some(entry) = state.touch(&query) else { continue };
            entry.is_peer = true;
            // Anything that this process has learnt is newer, including that the record is
            // withdrawn.
            if entry.answer.last_known.is_empty() {
                entry.answer.last_known = hosts;
            }
        }
        state.limit_peers();
        state.path = Some(path);
        if state.entries.iter().any(|entry| entry.is_peer) {
            self.schedule_save(&mut state);
        }
        self.changed.notify(usize::MAX);
    }

    fn schedule_save(self: &Arc<Self>, state: &mut State) {
        state.is_dirty = true;
        if let Some(path) = state.path.clone().filter(|_| !state.is_saving) {
            let cache = self.clone();
            // If the thread cannot start, the next change tries again.
            state.is_saving =
                spawn("dns-save", Box::new(move || cache.save_while_dirty(&path))).is_ok();
        }
    }

    fn save_while_dirty(&self, path: &Path) {
        let mut state = self.state();
        while std::mem::take(&mut state.is_dirty) {
            let peers = state
                .entries
                .iter()
                .filter(|entry| entry.is_peer && !entry.answer.valid().is_empty());
            let records: Vec<Record> =
                peers.map(|entry| (entry.query.clone(), entry.answer.last_known.clone())).collect();
            let doubled = (state.save_pause * 2).clamp(SAVE_PAUSE.0, SAVE_PAUSE.1);
            drop(state);
            let saved = file::save(path, &records);
            let pause = match &saved {
                Ok(false) => None,
                Ok(true) => Some(doubled),
                Err(error) => {
                    log::warn!(path:% = path.display(), error:% = error; "cannot save the peers' addresses, retrying");
                    Some(doubled.max(SAVE_RETRY))
                }
            };
            thread::sleep(pause.unwrap_or_default());
            state = self.state();
            state.save_pause = pause.unwrap_or(state.save_pause);
            state.is_dirty |= saved.is_err();
        }
        state.is_saving = false;
    }

    /// Whether no thread of the cache is running.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.state();
        state.threads == [0, 0] && !state.is_saving
    }
}

impl State {
    fn find(&mut self, query: &Query) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|entry| entry.query == *query)
    }

    /// Finds or creates the entry for `query`, and makes it the most recently used. Returns `None`
    /// if the cache is full and no entry can be evicted.
    fn touch(&mut self, query: &Query) -> Option<&mut Entry> {
        let entry = match self.entries.iter().position(|entry| entry.query == *query) {
            Some(index) => self.entries.remove(index),
            None => Entry::new(query.clone()),
        };
        if self.entries.len() == MAX_ENTRIES {
            let evicted = self
                .entries
                .iter()
                .position(|entry| !entry.is_peer && entry.pending_since.is_none())?;
            self.entries.remove(evicted);
        }
        self.entries.push(entry);
        self.entries.last_mut()
    }

    /// Unmarks the least recently used peers beyond the limit, such as members that were removed
    /// long ago.
    fn limit_peers(&mut self) {
        self.entries
            .iter_mut()
            .rev()
            .filter(|entry| entry.is_peer)
            .skip(MAX_PEER_ENTRIES)
            .for_each(|entry| entry.is_peer = false);
    }
}

impl Entry {
    fn new(query: Query) -> Entry {
        Entry {
            query,
            answer: Answer::default(),
            expires: Duration::ZERO,
            pending_since: None,
            is_running: false,
            is_peer: false,
        }
    }

    fn finish(&mut self, result: Result<Vec<Host>, LookupError>, now: Duration) {
        (self.pending_since, self.is_running) = (None, false);
        match result
            .and_then(|hosts| if hosts.is_empty() { Err(LookupError::NotFound) } else { Ok(hosts) })
        {
            Ok(mut hosts) => {
                hosts.truncate(MAX_ANSWER_HOSTS);
                self.answer = Answer { last_known: hosts, is_withdrawn: false, error: None };
                self.expires = now + ANSWER_TTL;
            }
            Err(error) => {
                self.answer.is_withdrawn |= error == LookupError::NotFound;
                self.answer.error = Some(error);
                self.expires = now + FAILURE_TTL;
            }
        }
    }
}

/// Logs when the lookups of a host that has resolved before start or stop failing.
fn log_change(host: &Host, before: &Answer, after: &Answer) {
    let last_known = after.last_known.iter().map(Host::to_string).collect::<Vec<_>>().join(",");
    match (&before.error, &after.error) {
        _ if before.last_known.is_empty() => {}
        (None, Some(error)) => {
            log::warn!(host:% = host, error:% = error, "last-known":% = last_known; "DNS lookup of a peer failed");
        }
        (Some(_), None) => {
            log::info!(host:% = host, answer:% = last_known; "DNS lookup of a peer succeeded again")
        }
        _ => {}
    }
}

fn spawn(name: &str, work: Box<dyn FnOnce() + Send>) -> std::io::Result<()> {
    thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(work).map(drop)
}
