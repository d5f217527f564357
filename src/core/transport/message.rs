//! Wire encoding of Raft messages: sender, recipient, term, a type byte, and the fields of that
//! [`Body`] variant. Integers are little-endian u64. An entry is its term, a kind byte, the payload
//! length (u32) and the payload; its index follows from its position.

use bytes::Bytes;

use super::frame::{self, Put};
use crate::raft::{Body, ConfState, Entry, EntryKind, Index, LogId, MemberId, Message, Term};

const PRE_VOTE: u8 = 1;
const PRE_VOTE_RESPONSE: u8 = 2;
const VOTE: u8 = 3;
const VOTE_RESPONSE: u8 = 4;
const APPEND: u8 = 5;
const APPENDED: u8 = 6;
const APPEND_REJECTED: u8 = 7;
const HEARTBEAT: u8 = 8;
const HEARTBEAT_RESPONSE: u8 = 9;
const TIMEOUT_NOW: u8 = 10;
const SNAPSHOT: u8 = 11;
const READ_INDEX: u8 = 12;
const READ_INDEX_RESPONSE: u8 = 13;
const REMOVED: u8 = 14;

impl frame::Body for Message {
    fn write(&self, to: &mut impl Put) {
        numbers(to, &[self.from.0, self.to.0, self.term.0]);
        match &self.body {
            Body::PreVote { last, commit } => {
                to.put(&[PRE_VOTE]);
                ids(to, &[*last, *commit]);
            }
            Body::PreVoteResponse { granted, commit } => {
                to.put(&[PRE_VOTE_RESPONSE, u8::from(*granted)]);
                ids(to, &[*commit]);
            }
            Body::Vote { last, forced, commit } => {
                to.put(&[VOTE]);
                ids(to, &[*last]);
                to.put(&[u8::from(*forced)]);
                ids(to, &[*commit]);
            }
            Body::VoteResponse { granted, commit } => {
                to.put(&[VOTE_RESPONSE, u8::from(*granted)]);
                ids(to, &[*commit]);
            }
            Body::Append { prev, entries, commit } => {
                to.put(&[APPEND]);
                ids(to, &[*prev]);
                numbers(to, &[commit.0]);
                for entry in entries {
                    write_entry(to, entry);
                }
            }
            Body::Appended { matched } => {
                to.put(&[APPENDED]);
                numbers(to, &[matched.0]);
            }
            Body::AppendRejected { prev, hint } => {
                to.put(&[APPEND_REJECTED]);
                numbers(to, &[prev.0]);
                ids(to, &[*hint]);
            }
            Body::Heartbeat { commit, round } => {
                to.put(&[HEARTBEAT]);
                numbers(to, &[commit.0, *round]);
            }
            Body::HeartbeatResponse { round } => {
                to.put(&[HEARTBEAT_RESPONSE]);
                numbers(to, &[*round]);
            }
            Body::TimeoutNow => to.put(&[TIMEOUT_NOW]),
            Body::Snapshot { last, conf } => {
                to.put(&[SNAPSHOT]);
                ids(to, &[*last]);
                numbers(to, &[conf.voters.len() as u64]);
                for member in conf.voters.iter().chain(&conf.learners) {
                    numbers(to, &[member.0]);
                }
            }
            Body::ReadIndex { number } => {
                to.put(&[READ_INDEX]);
                numbers(to, &[*number]);
            }
            Body::ReadIndexResponse { number, index } => {
                to.put(&[READ_INDEX_RESPONSE]);
                numbers(to, &[*number, index.0]);
            }
            Body::Removed { applied } => {
                to.put(&[REMOVED]);
                numbers(to, &[applied.0]);
            }
        }
    }
}

fn numbers(to: &mut impl Put, numbers: &[u64]) {
    for number in numbers {
        to.put(&number.to_le_bytes());
    }
}

fn ids(to: &mut impl Put, ids: &[LogId]) {
    for id in ids {
        numbers(to, &[id.term.0, id.index.0]);
    }
}

fn write_entry(to: &mut impl Put, entry: &Entry) {
    let kind = match entry.kind {
        EntryKind::Normal => 0,
        EntryKind::ConfChange => 1,
    };
    let length = u32::try_from(entry.data.len()).expect("an entry is far smaller than 4 GiB");
    let mut header = [0; 13];
    header[..8].copy_from_slice(&entry.id.term.0.to_le_bytes());
    header[8] = kind;
    header[9..].copy_from_slice(&length.to_le_bytes());
    to.put(&header);
    to.share(&entry.data);
}

/// Decodes a message. Its entries share memory with `body`. The error describes the malformed
/// input.
pub fn read(body: Bytes) -> Result<Message, &'static str> {
    let mut fields = Fields(body);
    let [from, to, term] = [fields.number()?, fields.number()?, fields.number()?];
    if from == 0 || to == 0 {
        return Err("the message has member id 0");
    }
    let body = read_body(&mut fields)?;
    if !fields.0.is_empty() {
        return Err("the message has trailing bytes");
    }
    Ok(Message { from: MemberId(from), to: MemberId(to), term: Term(term), body })
}

fn read_body(fields: &mut Fields) -> Result<Body, &'static str> {
    Ok(match fields.byte()? {
        PRE_VOTE => Body::PreVote { last: fields.id()?, commit: fields.id()? },
        PRE_VOTE_RESPONSE => {
            Body::PreVoteResponse { granted: fields.flag()?, commit: fields.id()? }
        }
        VOTE => Body::Vote { last: fields.id()?, forced: fields.flag()?, commit: fields.id()? },
        VOTE_RESPONSE => Body::VoteResponse { granted: fields.flag()?, commit: fields.id()? },
        APPEND => {
            let prev = fields.id()?;
            let commit = Index(fields.number()?);
            Body::Append { prev, entries: read_entries(fields, prev.index)?, commit }
        }
        APPENDED => Body::Appended { matched: Index(fields.number()?) },
        APPEND_REJECTED => {
            Body::AppendRejected { prev: Index(fields.number()?), hint: fields.id()? }
        }
        HEARTBEAT => Body::Heartbeat { commit: Index(fields.number()?), round: fields.number()? },
        HEARTBEAT_RESPONSE => Body::HeartbeatResponse { round: fields.number()? },
        TIMEOUT_NOW => Body::TimeoutNow,
        SNAPSHOT => Body::Snapshot { last: fields.id()?, conf: read_conf(fields)? },
        READ_INDEX => Body::ReadIndex { number: fields.number()? },
        READ_INDEX_RESPONSE => {
            Body::ReadIndexResponse { number: fields.number()?, index: Index(fields.number()?) }
        }
        REMOVED => Body::Removed { applied: Index(fields.number()?) },
        _ => return Err("the message has an unknown type"),
    })
}

/// Decodes entries up to the end of the message.
fn read_entries(fields: &mut Fields, prev: Index) -> Result<Vec<Entry>, &'static str> {
    let mut entries = Vec::new();
    let mut index = prev.0;
    while !fields.0.is_empty() {
        index = index.checked_add(1).ok_or("an entry's index is too large")?;
        let id = LogId { term: Term(fields.number()?), index: Index(index) };
        let kind = if fields.flag()? { EntryKind::ConfChange } else { EntryKind::Normal };
        let length = u32::from_le_bytes(fields.array()?) as usize;
        entries.push(Entry { id, kind, data: fields.take(length)? });
    }
    Ok(entries)
}

/// Decodes a voter count, that many voters, and then learners up to the end of the message.
fn read_conf(fields: &mut Fields) -> Result<ConfState, &'static str> {
    let count = fields.number()?;
    let mut conf = ConfState::default();
    while !fields.0.is_empty() {
        let member = MemberId(fields.number()?);
        let is_voter = (conf.voters.len() as u64) < count;
        if is_voter { conf.voters.push(member) } else { conf.learners.push(member) }
    }
    if conf.voters.len() as u64 == count { Ok(conf) } else { Err(TRUNCATED) }
}

const TRUNCATED: &str = "the message is truncated";

/// A cursor over the undecoded rest of a frame body. Every method fails if too few bytes remain.
pub struct Fields(pub Bytes);

impl Fields {
    /// Reads `length` bytes without copying.
    pub fn take(&mut self, length: usize) -> Result<Bytes, &'static str> {
        if length > self.0.len() { Err(TRUNCATED) } else { Ok(self.0.split_to(length)) }
    }

    /// Reads a fixed-size array.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let bytes = *self.0.first_chunk::<N>().ok_or(TRUNCATED)?;
        bytes::Buf::advance(&mut self.0, N);
        Ok(bytes)
    }

    /// Reads one byte.
    pub fn byte(&mut self) -> Result<u8, &'static str> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads a little-endian u64.
    pub fn number(&mut self) -> Result<u64, &'static str> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn flag(&mut self) -> Result<bool, &'static str> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err("a boolean field is neither 0 nor 1"),
        }
    }

    fn id(&mut self) -> Result<LogId, &'static str> {
        Ok(LogId { term: Term(self.number()?), index: Index(self.number()?) })
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::Body as _;
    use super::*;

    /// Collects an encoded body.
    #[derive(Default)]
    struct Gathered(Vec<u8>);

    impl Put for Gathered {
        fn put(&mut self, bytes: &[u8]) {
            self.0.extend_from_slice(bytes);
        }

        fn share(&mut self, bytes: &Bytes) {
            self.put(bytes);
        }
    }

    fn all() -> Vec<Message> {
        let id = |term, index| LogId { term: Term(term), index: Index(index) };
        let last = id(7, 1 << 40);
        let commit = id(6, 99);
        let entry = |index, kind, data: &'static [u8]| Entry {
            id: id(3, index),
            kind,
            data: Bytes::from_static(data),
        };
        let entries =
            vec![entry(100, EntryKind::Normal, b""), entry(101, EntryKind::ConfChange, b"change")];
        let conf =
            ConfState { voters: vec![MemberId(1), MemberId(2)], learners: vec![MemberId(3)] };
        let bodies = vec![
            Body::PreVote { last, commit },
            Body::PreVoteResponse { granted: true, commit },
            Body::Vote { last, forced: true, commit },
            Body::VoteResponse { granted: false, commit },
            Body::Append { prev: commit, entries, commit: Index(98) },
            Body::Append { prev: commit, entries: vec![], commit: Index(98) },
            Body::Appended { matched: Index(5) },
            Body::AppendRejected { prev: Index(8), hint: commit },
            Body::Heartbeat { commit: Index(4), round: 17 },
            Body::HeartbeatResponse { round: 17 },
            Body::TimeoutNow,
            Body::Snapshot { last, conf },
            Body::Snapshot { last, conf: ConfState::default() },
            Body::ReadIndex { number: u64::MAX },
            Body::ReadIndexResponse { number: 3, index: Index(9) },
            Body::Removed { applied: Index(12) },
        ];
        bodies
            .into_iter()
            .map(|body| Message { from: MemberId(1), to: MemberId(2), term: Term(7), body })
            .collect()
    }

    fn written(message: &Message) -> Vec<u8> {
        let mut gathered = Gathered::default();
        message.write(&mut gathered);
        gathered.0
    }

    #[test]
    fn messages_round_trip() {
        for message in all() {
            assert_eq!(read(written(&message).into()), Ok(message));
        }
    }

    #[test]
    fn truncated_message_never_decodes_to_the_original() {
        for message in all() {
            let bytes = written(&message);
            for length in 0..bytes.len() {
                // A cut between entries or learners leaves a valid but different message.
                assert_ne!(read(Bytes::copy_from_slice(&bytes[..length])), Ok(message.clone()));
            }
            assert_ne!(read([&bytes[..], &[0]].concat().into()), Ok(message));
        }
    }
}
