//! Tests of the WAL's guarantees, on a simulated disk.

mod append;
mod corruption;
mod covered;
mod edge_cases;
mod fold;
mod model;
mod page_loss;
mod relaxed;
mod retention;
mod scrub;
mod writer;

use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::segment::{Header, Name, SECTOR};
use super::{AppendError, Identity, Options, Recovered, Wal};
use crate::error::Fault;
use crate::host::Host;
use crate::host::sim::{self, SimDisk};
use crate::raft::{Entry, EntryKind, HardState, Index, LogId, MemberId, Term};

const DIR: &str = "/data/wal";
const IDENTITY: Identity = Identity { cluster_id: 0xc1, member_id: 0xa1 };
/// Each segment holds six sectors of frames, so a few entries cause a rotation.
const SMALL: Options = Options {
    segment_bytes: 8 * SECTOR as u64,
    max_spares: 2,
    buffer_bytes: 2 * SECTOR,
    no_fsync: false,
    max_unsynced: 0,
};

fn dir() -> &'static Path {
    Path::new(DIR)
}

fn segment(sequence: u64) -> PathBuf {
    Name::Segment(sequence).path(dir())
}

fn id(term: u64, index: u64) -> LogId {
    LogId { term: Term(term), index: Index(index) }
}

/// An entry with `len` bytes derived from its term and index.
fn entry(term: u64, index: u64, len: usize) -> Entry {
    let data = (0..len)
        .map(|at| (term as usize * 31 + index as usize * 7 + at) as u8)
        .collect::<Vec<u8>>();
    Entry { id: id(term, index), kind: EntryKind::Normal, data: Bytes::from(data) }
}

fn state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState {
        term: Term(term),
        vote: (vote != 0).then_some(MemberId(vote)),
        commit: Index(commit),
    }
}

fn create(host: &Host, options: Options) -> Wal {
    Wal::create(host, dir(), IDENTITY, LogId::default(), options).unwrap()
}

fn open(host: &Host, after: u64) -> Result<(Wal, Recovered), Fault> {
    Wal::open(host, dir(), Some(IDENTITY), Index(after), SMALL)
}

/// Seals the previous segment and runs all file jobs, as the writer's threads would.
fn run_file_jobs(wal: &mut Wal) {
    wal.seal().unwrap();
    while let Some(job) = wal.next_file_job() {
        wal.finish_file_job(job.run()).unwrap();
    }
}

/// A host on the same disk with a new random seed, as after a restart.
fn next_host(disk: &SimDisk, seed: u64) -> Host {
    Host { disk: std::sync::Arc::new(disk.clone()), ..sim::host(seed).0 }
}
