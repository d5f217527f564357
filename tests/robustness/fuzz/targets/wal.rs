//! Fuzzes WAL recovery: writes a WAL, corrupts it and opens it. A recovered WAL must equal a state
//! that was written, and an error must name a file.
//!
//! Input: the write operations, formats and restarts, then the corruptions, then the checkpoint's
//! index.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;

use bramble_core::host::sim::{SimClock, SimDisk, SimRandom};
use bramble_core::host::{Disk, Host};
use bramble_core::raft::{Entry, EntryKind, HardState, Index, LogId, MemberId, Term};
use bramble_core::wal::{Identity, Options, Recovered, Wal};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::DeflateEncoder;

use super::input::Input;

const DIR: &str = "/data/wal";
const IDENTITY: Identity = Identity { cluster_id: 0xc1, member_id: 0xa1 };
const SECTOR: usize = 512;
/// Small segments, so that a few entries span several of them.
const OPTIONS: Options = Options {
    segment_bytes: 6 * SECTOR as u64,
    max_spares: 2,
    buffer_bytes: 2 * SECTOR,
    no_fsync: false,
    max_unsynced: 0,
};

pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let written = Written::generate(&mut input);
    let forged = corrupt(&written.disk, &mut input);
    let after = match input.byte() {
        255 => Index(input.u64()),
        small => Index(u64::from(small)),
    };
    match open(&host(&written.disk, 2), after, options(&mut input)) {
        Err(error) => assert!(error.contains(DIR), "{error:?} names no file"),
        Ok((mut wal, recovered)) => {
            check(&recovered, after);
            assert!(
                forged || written.find_state(&recovered, after).is_some(),
                "{recovered:?} was never written"
            );
            append_and_reopen(&written.disk, &mut wal, recovered, after);
        }
    }
}

/// Picks a WAL format: without relaxed durability, or with short or long runs.
fn options(input: &mut Input<'_>) -> Options {
    Options { max_unsynced: input.pick(&[0, 4, 1000]), ..OPTIONS }
}

/// A WAL and every state that it has had.
struct Written {
    disk: SimDisk,
    states: Vec<(HardState, Vec<Entry>)>,
    /// Index in `states` of the last state known to be synced.
    synced: usize,
    /// Entries up to this index have been released.
    released: Index,
}

impl Written {
    fn generate(input: &mut Input<'_>) -> Written {
        let disk = SimDisk::new(7);
        let mut wal = Wal::create(
            &host(&disk, 1),
            Path::new(DIR),
            IDENTITY,
            LogId::default(),
            options(input),
        )
        .expect("an empty disk");
        let mut written = Written {
            disk,
            states: vec![(wal.hard_state(), Vec::new())],
            synced: 0,
            released: Index(0),
        };
        for step in 0..input.byte() % 32 {
            match input.byte() % 12 {
                0 => wal.seal().expect("no I/O error is injected"),
                1 => {
                    let (synced, _) = written.states[written.synced];
                    let up_to = Index(u64::from(input.byte())).min(synced.commit);
                    written.released = written.released.max(up_to);
                    wal.release(up_to);
                }
                2 => {
                    if let Some(job) = wal.next_file_job() {
                        wal.finish_file_job(job.run()).expect("no I/O error is injected");
                    }
                }
                3 => drop(wal.sync().expect("no I/O error is injected")),
                4 => wal = written.restart(wal, 100 + u64::from(step), input),
                kind => written.append(&mut wal, kind >= 8, input),
            }
            if wal.is_synced() {
                written.synced = written.states.len() - 1;
            }
        }
        written
    }

    /// Restarts after a clean shutdown, a kill or a power loss. Only a power loss may lose data,
    /// and only unsynced data.
    fn restart(&mut self, mut wal: Wal, seed: u64, input: &mut Input<'_>) -> Wal {
        let mut kept = self.states.len() - 1;
        let acknowledged = wal.last().index;
        match input.byte() % 3 {
            0 => wal.mark_clean_shutdown().expect("no I/O error is injected"),
            1 => self.disk.kill(),
            _ => {
                self.disk.power_cut();
                kept = self.synced;
            }
        }
        let (wal, recovered) = open(&host(&self.disk, seed), self.released, options(input))
            .expect("the WAL is not corrupt");
        let found =
            self.find_state(&recovered, self.released).expect("the recovered state was written");
        assert!(found >= kept, "recovered state {found}, but state {kept} was durable");
        assert!(
            acknowledged.0 - recovered.last.index.0 <= recovered.may_have_lost.into(),
            "`may_have_lost` bounds the lost entries"
        );
        self.states.truncate(found + 1);
        wal
    }

    /// Appends after the last entry, or overwrites an uncommitted suffix.
    fn append(&mut self, wal: &mut Wal, is_relaxed: bool, input: &mut Input<'_>) {
        let (state, mut entries) = self.states.last().expect("the initial state exists").clone();
        let replaced = u64::from(input.byte() % 4).min(entries.len() as u64 - state.commit.0);
        entries.truncate(entries.len() - replaced as usize);
        let term = Term(state.term.0 + u64::from(input.byte() % 2));
        let first = entries.len();
        for _ in 0..input.byte() % 4 {
            let index = Index(entries.len() as u64 + 1);
            let kind =
                if input.byte() % 8 == 7 { EntryKind::ConfChange } else { EntryKind::Normal };
            let data = Bytes::from(vec![input.byte(); usize::from(input.u16() % 2000)]);
            entries.push(Entry { id: LogId { term, index }, kind, data });
        }
        if entries.len() == first {
            // Without new entries, the suffix is not overwritten.
            entries.clone_from(&self.states.last().expect("the initial state exists").1);
        }
        let commit = Index(state.commit.0.max(u64::from(input.byte())).min(entries.len() as u64));
        let state = HardState { term, vote: input.bool().then_some(MemberId(0xa1)), commit };
        let new = if entries.len() == first { &[] } else { &entries[first.min(entries.len())..] };
        let append = if is_relaxed { Wal::append_relaxed } else { Wal::append };
        append(wal, Some(state), new).expect("no I/O error is injected");
        self.states.push((state, entries));
    }

    /// Index of the latest written state that equals `recovered`, if any.
    fn find_state(&self, recovered: &Recovered, after: Index) -> Option<usize> {
        self.states.iter().rposition(|(state, entries)| {
            let above: Vec<&Entry> =
                entries.iter().filter(|entry| entry.id.index > after).collect();
            let last = entries.last().map_or_else(LogId::default, |entry| entry.id);
            // If no entry is needed, recovery reads the state from a later segment's header, which
            // must agree.
            recovered.hard_state == *state
                && recovered.last == last
                && recovered.entries.iter().eq(above)
        })
    }
}

/// Corrupts the files in ways that a crash cannot. Returns true if checksums were recomputed, which
/// makes the corruption undetectable.
fn corrupt(disk: &SimDisk, input: &mut Input<'_>) -> bool {
    let mut forged = false;
    for _ in 0..input.byte() % 8 {
        let names = disk.list(Path::new(DIR)).expect("the directory exists");
        let Some(name) = names.get(usize::from(input.byte()) % names.len().max(1)) else { break };
        let path = Path::new(DIR).join(name);
        let mut bytes = disk.bytes(&path);
        let at = usize::from(input.u16()) % bytes.len().max(1);
        match input.byte() % 10 {
            0 if !bytes.is_empty() => bytes[at] ^= 1 << (input.byte() % 8),
            1 => overwrite(&mut bytes, at, input.chunk()),
            2 => bytes.truncate(at),
            3 => bytes.resize(bytes.len() + usize::from(input.u16()), input.byte()),
            4 => overwrite(&mut bytes, at, &[0; SECTOR]),
            5 => {
                disk.remove(&path).expect("the file exists");
                continue;
            }
            6 => {
                let to = Path::new(DIR).join(other_name(input));
                disk.rename(&path, &to).expect("the file exists");
                continue;
            }
            7 => {
                disk.set_bytes(&Path::new(DIR).join(other_name(input)), bytes);
                continue;
            }
            9 if name.ends_with(".wal") => {
                let edits = input.byte() % 3;
                forged |= edits > 0;
                disk.set_bytes(&path.with_extension("fold"), fold(&bytes, edits, input));
                if input.bool() {
                    disk.remove(&path).expect("the file exists");
                }
                continue;
            }
            _ => {
                forged = true;
                overwrite(&mut bytes, at, input.chunk());
                recompute_checksums(&mut bytes);
            }
        }
        disk.set_bytes(&path, bytes);
    }
    forged
}

fn overwrite(bytes: &mut [u8], at: usize, with: &[u8]) {
    let count = with.len().min(bytes.len() - at);
    bytes[at..at + count].copy_from_slice(&with[..count]);
}

/// Encodes a segment as a folded one with a valid CRC, after `edits` changes to its extents.
fn fold(segment: &[u8], edits: u8, input: &mut Input<'_>) -> Vec<u8> {
    let mut extents = Vec::new();
    for (sector, at) in segment.chunks(SECTOR).zip((0u64..).step_by(SECTOR)) {
        extents
            .extend([&at.to_le_bytes()[..], &(sector.len() as u32).to_le_bytes(), sector].concat());
    }
    for _ in 0..edits {
        let at = usize::from(input.u16()) % extents.len().max(1);
        overwrite(&mut extents, at, input.chunk());
    }
    let mut encoder = DeflateEncoder::new(b"BRMBLFD1".to_vec(), Compression::fast());
    encoder.write_all(&extents).expect("writing to a vector cannot fail");
    let mut file = encoder.finish().expect("writing to a vector cannot fail");
    file.extend(crc32c::crc32c(&file).to_le_bytes());
    file
}

fn other_name(input: &mut Input<'_>) -> String {
    let suffix = input.pick(&["wal", "spare", "tmp", "wal.bak", "fold"]);
    match input.byte() {
        255 => format!("{:016x}.{suffix}", input.u64()),
        254 => {
            format!("{}.{suffix}", String::from_utf8_lossy(input.chunk()).replace(['/', '\0'], "_"))
        }
        small => format!("{small:016x}.{suffix}"),
    }
}

/// Recomputes the checksums of a segment's header and of every recognizable frame, following the
/// on-disk format.
fn recompute_checksums(bytes: &mut [u8]) {
    if bytes.len() < SECTOR {
        return;
    }
    let crc = crc32c::crc32c(&bytes[..SECTOR - 4]);
    bytes[SECTOR - 4..SECTOR].copy_from_slice(&crc.to_le_bytes());
    let mut chain = crc;
    let mut end = SECTOR;
    let unit = if bytes[8] == 2 { 8 } else { SECTOR };
    let begins = |bytes: &[u8], at: usize| {
        at + 24 <= bytes.len() && matches!(&bytes[at..at + 4], b"FRAM" | b"SEAL")
    };
    while let Some(at) =
        [end, end.next_multiple_of(SECTOR)].into_iter().find(|at| begins(bytes, *at))
    {
        let payload =
            u32::from_le_bytes(bytes[at + 4..at + 8].try_into().expect("four bytes")) as usize;
        let total = (24 + payload).next_multiple_of(unit);
        if total > bytes.len() - at {
            return;
        }
        bytes[at + 16..at + 20].copy_from_slice(&chain.to_le_bytes());
        let frame = &bytes[at..at + total];
        chain = crc32c::crc32c_append(crc32c::crc32c(&frame[..20]), &frame[24..]);
        bytes[at + 20..at + 24].copy_from_slice(&chain.to_le_bytes());
        end = at + total;
    }
}

fn host(disk: &SimDisk, seed: u64) -> Host {
    Host {
        disk: Arc::new(disk.clone()),
        clock: Arc::new(SimClock::default()),
        random: Arc::new(SimRandom::new(seed)),
    }
}

fn open(host: &Host, after: Index, options: Options) -> Result<(Wal, Recovered), String> {
    Wal::open(host, Path::new(DIR), Some(IDENTITY), after, options)
        .map_err(|fault| fault.to_string())
}

/// Asserts the invariants of [`Recovered`], which hold for any disk contents.
fn check(recovered: &Recovered, after: Index) {
    let Recovered { entries, last, hard_state, .. } = recovered;
    for pair in entries.windows(2) {
        assert_eq!(pair[1].id.index.0 - 1, pair[0].id.index.0, "no gap");
    }
    if let (Some(first), Some(end)) = (entries.first(), entries.last()) {
        assert_eq!(
            (first.id.index.0 - 1, end.id),
            (after.0, *last),
            "the entries span from the requested index to the last"
        );
    }
    assert!(hard_state.commit <= last.index, "all committed entries are present");
}

/// Asserts that a recovered WAL accepts another entry and that all entries survive the next start.
fn append_and_reopen(disk: &SimDisk, wal: &mut Wal, recovered: Recovered, after: Index) {
    let (Some(index), Recovered { mut entries, hard_state, .. }) =
        (recovered.last.index.0.checked_add(1), recovered)
    else {
        return;
    };
    let next = Entry {
        id: LogId { term: hard_state.term, index: Index(index) },
        kind: EntryKind::Normal,
        data: Bytes::from_static(b"one more"),
    };
    wal.append(None, std::slice::from_ref(&next)).expect("no I/O error is injected");
    if next.id.index > after {
        entries.push(next.clone());
    }
    let (_, again) = open(&host(disk, 3), after, OPTIONS)
        .unwrap_or_else(|error| panic!("cannot reopen a recovered WAL: {error}"));
    // Trailing bytes may be reported as a torn write again, but they are not part of the log.
    assert_eq!((again.last, again.hard_state), (next.id, hard_state));
    assert_eq!(again.entries, entries);
}
