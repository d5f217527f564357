//! Records: the contents of a frame's payload.
//!
//! A record is one kind byte followed by fixed little-endian fields; an entry's data follows its
//! length. An entry that directly follows the previous one in its frame omits term and index.
//! Records have no checksum of their own, because the frame's CRC covers them.

use std::io;

use crate::raft::{Entry, EntryKind, HardState, Index, LogId, MemberId, Term};

use super::segment::{u32_at, u64_at};

const HARD_STATE: u8 = 1;
const NORMAL: u8 = 2;
const CONF_CHANGE: u8 = 3;
const IN_RUN: u8 = 4;
const CLEAN_SHUTDOWN: u8 = 5;
const NEXT: u8 = 6;

const HARD_STATE_BYTES: usize = 25;
const ENTRY_BYTES: usize = 21;
const NEXT_BYTES: usize = 5;
const IN_RUN_BYTES: usize = 9;
const CLEAN_SHUTDOWN_BYTES: usize = 1;

/// One decoded record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Record<'a> {
    /// Replaces the previous hard state.
    HardState(HardState),
    /// Follows the log's last entry, or replaces the log's tail from its index on.
    Entry { id: LogId, kind: EntryKind, data: &'a [u8] },
    /// The frame was written while earlier frames were unsynced.
    InRun(InRun),
    /// The clean-shutdown marker: all earlier frames are synced, and the process wrote nothing
    /// after it.
    CleanShutdown,
}

/// How far the WAL was synced when a frame was written. A frame without this record was written
/// with all earlier frames synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InRun {
    /// Distance in bytes from the frame back to the start of its run.
    pub back: u32,
    /// The CRC chain at the start of the run.
    pub chain: u32,
}

/// The records to encode in one frame.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Payload<'a> {
    /// Set if earlier frames are unsynced.
    pub in_run: Option<InRun>,
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Entries in index order.
    pub entries: &'a [Entry],
    /// Whether to add the clean-shutdown marker.
    pub clean_shutdown: bool,
    /// Number of further copies of the hard state, which only take up space.
    pub repeats: usize,
}

impl<'a> Payload<'a> {
    /// A payload for one batch from Raft.
    pub(super) fn new(hard_state: Option<HardState>, entries: &'a [Entry]) -> Payload<'a> {
        Payload { hard_state, entries, ..Payload::default() }
    }

    /// A payload of more than `bytes` bytes that only repeats the current hard state.
    pub(super) fn padding(current: HardState, bytes: usize) -> Payload<'a> {
        Payload {
            hard_state: Some(current),
            repeats: bytes / HARD_STATE_BYTES,
            ..Payload::default()
        }
    }

    /// The encoded size in bytes.
    pub(super) fn size(&self) -> usize {
        self.in_run.map_or(0, |_| IN_RUN_BYTES)
            + self.hard_state.map_or(0, |_| HARD_STATE_BYTES * (1 + self.repeats))
            + pairs(self.entries).map(|(before, entry)| entry_size(before, entry)).sum::<usize>()
            + if self.clean_shutdown { CLEAN_SHUTDOWN_BYTES } else { 0 }
    }

    /// Encodes the payload as a series of slices passed to `put`, without copying entry data.
    pub(super) fn encode(&self, mut put: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        if let Some(InRun { back, chain }) = self.in_run {
            let mut bytes = [IN_RUN; IN_RUN_BYTES];
            bytes[1..5].copy_from_slice(&back.to_le_bytes());
            bytes[5..9].copy_from_slice(&chain.to_le_bytes());
            put(&bytes)?;
        }
        if let Some(state) = self.hard_state {
            let mut bytes = [HARD_STATE; HARD_STATE_BYTES];
            bytes[1..9].copy_from_slice(&state.term.0.to_le_bytes());
            bytes[9..17].copy_from_slice(&state.vote.map_or(0, |member| member.0).to_le_bytes());
            bytes[17..25].copy_from_slice(&state.commit.0.to_le_bytes());
            (0..=self.repeats).try_for_each(|_| put(&bytes))?;
        }
        for (before, entry) in pairs(self.entries) {
            let len = u32::try_from(entry.data.len())
                .expect("an entry is far smaller than 4 GiB")
                .to_le_bytes();
            if follows(before, entry) {
                let mut bytes = [NEXT; NEXT_BYTES];
                bytes[1..5].copy_from_slice(&len);
                put(&bytes)?;
            } else {
                let mut bytes = [0; ENTRY_BYTES];
                bytes[0] = match entry.kind {
                    EntryKind::Normal => NORMAL,
                    EntryKind::ConfChange => CONF_CHANGE,
                };
                bytes[1..9].copy_from_slice(&entry.id.term.0.to_le_bytes());
                bytes[9..17].copy_from_slice(&entry.id.index.0.to_le_bytes());
                bytes[17..21].copy_from_slice(&len);
                put(&bytes)?;
            }
            put(&entry.data)?;
        }
        if self.clean_shutdown { put(&[CLEAN_SHUTDOWN]) } else { Ok(()) }
    }
}

/// The encoded size of `entry` in bytes, given the entry before it in the frame.
pub(super) fn entry_size(before: Option<&Entry>, entry: &Entry) -> usize {
    entry.data.len() + if follows(before, entry) { NEXT_BYTES } else { ENTRY_BYTES }
}

/// Pairs each entry with its predecessor.
pub(super) fn pairs(entries: &[Entry]) -> impl Iterator<Item = (Option<&Entry>, &Entry)> {
    std::iter::once(None).chain(entries.iter().map(Some)).zip(entries)
}

/// Whether the entry's term and index are implied by its predecessor.
fn follows(before: Option<&Entry>, entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal && before.is_some_and(|before| next(before.id) == entry.id)
}

fn next(LogId { term, index }: LogId) -> LogId {
    LogId { term, index: Index(index.0.wrapping_add(1)) }
}

/// Decodes a payload's records in order. An error describes the defect and ends the iteration.
pub(super) fn decode(mut payload: &[u8]) -> impl Iterator<Item = Result<Record<'_>, &'static str>> {
    let mut last = None;
    std::iter::from_fn(move || {
        let record = (!payload.is_empty()).then(|| split_record(payload, last))?;
        if let Ok((Record::Entry { id, .. }, _)) = record {
            last = Some(id);
        }
        // After an error nothing more can be read.
        payload = record.as_ref().map_or(&[], |(_, rest)| rest);
        Some(record.map(|(record, _)| record))
    })
}

/// Splits the first record off `bytes`. `last` is the previous entry in the frame.
fn split_record(bytes: &[u8], last: Option<LogId>) -> Result<(Record<'_>, &[u8]), &'static str> {
    const SHORT: &str = "a record ends beyond its frame";
    let kind = match bytes[0] {
        HARD_STATE => {
            let (fixed, rest) = bytes.split_at_checked(HARD_STATE_BYTES).ok_or(SHORT)?;
            let vote = u64_at(fixed, 9);
            let state = HardState {
                term: Term(u64_at(fixed, 1)),
                vote: (vote != 0).then_some(MemberId(vote)),
                commit: Index(u64_at(fixed, 17)),
            };
            return Ok((Record::HardState(state), rest));
        }
        IN_RUN => {
            let (fixed, rest) = bytes.split_at_checked(IN_RUN_BYTES).ok_or(SHORT)?;
            return Ok((
                Record::InRun(InRun { back: u32_at(fixed, 1), chain: u32_at(fixed, 5) }),
                rest,
            ));
        }
        CLEAN_SHUTDOWN => return Ok((Record::CleanShutdown, &bytes[CLEAN_SHUTDOWN_BYTES..])),
        NEXT => {
            let (fixed, rest) = bytes.split_at_checked(NEXT_BYTES).ok_or(SHORT)?;
            let (data, rest) = rest.split_at_checked(u32_at(fixed, 1) as usize).ok_or(SHORT)?;
            let id =
                next(last.ok_or("an entry with an implied index has no predecessor in its frame")?);
            return Ok((Record::Entry { id, kind: EntryKind::Normal, data }, rest));
        }
        NORMAL => EntryKind::Normal,
        CONF_CHANGE => EntryKind::ConfChange,
        _ => return Err("a record has an unknown kind"),
    };
    let (fixed, rest) = bytes.split_at_checked(ENTRY_BYTES).ok_or(SHORT)?;
    let (data, rest) = rest.split_at_checked(u32_at(fixed, 17) as usize).ok_or(SHORT)?;
    let id = LogId { term: Term(u64_at(fixed, 1)), index: Index(u64_at(fixed, 9)) };
    Ok((Record::Entry { id, kind, data }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn records_round_trip() {
        let state = HardState { term: Term(3), vote: Some(MemberId(4)), commit: Index(5) };
        let id = LogId { term: Term(3), index: Index(6) };
        let [second, third, later] = [(3, 7), (3, 8), (4, 9)]
            .map(|(term, index)| LogId { term: Term(term), index: Index(index) });
        let entries = [
            Entry { id, kind: EntryKind::Normal, data: Bytes::from_static(b"put") },
            Entry { id: second, kind: EntryKind::Normal, data: Bytes::from_static(b"the next") },
            Entry { id: third, kind: EntryKind::ConfChange, data: Bytes::new() },
            Entry { id: later, kind: EntryKind::Normal, data: Bytes::new() },
        ];
        let in_run = InRun { back: 4096, chain: 0x0102_0304 };
        let written = Payload {
            in_run: Some(in_run),
            hard_state: Some(state),
            entries: &entries,
            clean_shutdown: true,
            repeats: 0,
        };
        let mut payload = Vec::new();
        written
            .encode(|chunk| {
                payload.extend_from_slice(chunk);
                Ok(())
            })
            .unwrap();
        assert_eq!(payload.len(), written.size());
        let records: Vec<_> = decode(&payload).map(Result::unwrap).collect();
        assert_eq!(
            records,
            [
                Record::InRun(in_run),
                Record::HardState(state),
                Record::Entry { id, kind: EntryKind::Normal, data: b"put" },
                Record::Entry { id: second, kind: EntryKind::Normal, data: b"the next" },
                Record::Entry { id: third, kind: EntryKind::ConfChange, data: b"" },
                Record::Entry { id: later, kind: EntryKind::Normal, data: b"" },
                Record::CleanShutdown,
            ]
        );
        for cut in 1..payload.len() {
            let read: Vec<_> = decode(&payload[..cut]).collect();
            let whole = read.iter().filter(|record| record.is_ok()).count();
            assert!(whole < records.len() && read.len() <= whole + 1, "cut at {cut}: {read:?}");
        }
    }

    #[test]
    fn unknown_kind_ends_decoding() {
        assert_eq!(decode(&[9, 1, 1]).collect::<Vec<_>>().len(), 1);
    }

    #[test]
    fn implied_id_without_predecessor_is_rejected() {
        assert!(decode(&[NEXT, 1, 0, 0, 0, b'x']).next().unwrap().is_err());
    }
}
