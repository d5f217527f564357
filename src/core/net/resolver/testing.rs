//! A resolver with scripted lookups and a manual clock, and builders for DNS packets.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use simple_dns::rdata::{PTR, RData};
use simple_dns::{CLASS, Name, Packet, ResourceRecord, WritingOptions};

use super::cache::ANSWER_TTL;
use super::{Host, LookupError, NameService, Query, Resolver};
use crate::net::testing::TestTimers;

pub fn host(text: &str) -> Host {
    Host::parse(text).unwrap()
}

/// Parses hosts that are separated by spaces.
pub fn hosts(text: &str) -> Vec<Host> {
    text.split_whitespace().map(host).collect()
}

/// The error of a name server that is down.
pub fn down() -> LookupError {
    LookupError::Unavailable("DNS is down".into())
}

/// An A, AAAA or PTR record, depending on `value`.
pub fn record(name: &str, value: &str) -> ResourceRecord<'static> {
    let data = match value.parse() {
        Ok(IpAddr::V4(address)) => RData::A(address.into()),
        Ok(IpAddr::V6(address)) => RData::AAAA(address.into()),
        Err(_) => RData::PTR(PTR(Name::new(value).unwrap())),
    };
    ResourceRecord::new(Name::new(name).unwrap(), CLASS::IN, 10, data).into_owned()
}

/// The response to the packet `query`.
pub fn response(query: &[u8], answers: Vec<ResourceRecord<'static>>) -> Vec<u8> {
    let mut packet = Packet::parse(query).unwrap().into_reply();
    packet.answers = answers;
    // Without `mdns`, a record would lose its cache-flush bit.
    packet.build_bytes_vec_with(WritingOptions::new().compression(true).mdns(true)).unwrap()
}

/// Waits until `condition` holds, and panics after a minute.
pub fn until(mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_mins(1), "timed out");
        thread::sleep(Duration::from_millis(1));
    }
}

/// How the scripted lookups behave.
#[derive(Default)]
pub struct Script {
    /// The results. Any other DNS lookup finds nothing, and any other mDNS lookup gets no response.
    results: BTreeMap<Query, Result<Vec<Host>, LookupError>>,
    /// Whether DNS lookups block.
    is_stalled: bool,
    /// The lookups that have started.
    pub lookups: Vec<Query>,
}

/// A resolver that makes no real lookups.
pub struct MockResolver {
    pub resolver: Resolver,
    pub timers: TestTimers,
    script: Arc<(Mutex<Script>, Condvar)>,
}

impl MockResolver {
    pub fn new() -> MockResolver {
        let script = Arc::<(Mutex<Script>, Condvar)>::default();
        let timers = TestTimers::default();
        let shared = script.clone();
        let lookup = move |query: &Query| {
            let mut script = shared.0.lock().unwrap();
            script.lookups.push(query.clone());
            let script = shared
                .1
                .wait_while(script, |script| script.is_stalled && query.source == NameService::Dns)
                .unwrap();
            let missing = match query.source {
                NameService::Dns => LookupError::NotFound,
                NameService::Mdns => LookupError::Unavailable("mDNS is silent".into()),
            };
            script.results.get(query).cloned().unwrap_or(Err(missing))
        };
        MockResolver {
            resolver: Resolver::new(Box::new(lookup), Arc::new(timers.clone())),
            timers,
            script,
        }
    }

    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.script.0.lock().unwrap()
    }

    /// Sets the result of later lookups of `asked`.
    pub fn set(&self, source: NameService, asked: &str, result: Result<&str, LookupError>) {
        self.script().results.insert(Query { source, host: host(asked) }, result.map(hosts));
    }

    /// Blocks or releases the DNS lookups.
    pub fn stall(&self, is_stalled: bool) {
        self.script().is_stalled = is_stalled;
        self.script.1.notify_all();
    }

    /// Waits until all lookups and writes have finished.
    pub fn settle(&self) {
        until(|| self.resolver.cache.is_idle());
    }

    /// Lets all cached answers expire.
    pub fn expire(&self) {
        self.settle();
        self.timers.advance(ANSWER_TTL);
    }
}
