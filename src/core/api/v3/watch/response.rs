//! Encodes events as `WatchResponse` messages.
//!
//! Rows are already encoded (see [`crate::mvcc::RowFields`]). Small ones are copied into the
//! message, and large ones become parts of it without copying.

use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::{encoded_len_varint, message};

use crate::mvcc::watch::EventBatch;
use crate::mvcc::{Event, EventKind};
use crate::pb::etcdserverpb::ResponseHeader;
use crate::pb::field::{put_length, put_number};

/// Field numbers of `mvccpb.Event` and `WatchResponse`. All are below 16, so each tag takes one
/// byte.
const TYPE: u32 = 1;
const KV: u32 = 2;
const PREV_KV: u32 = 3;
const HEADER: u32 = 1;
const WATCH_ID: u32 = 2;
const FRAGMENT: u32 = 7;
const EVENTS: u32 = 11;

/// Rows of at least this many bytes are not copied.
const LARGE_ROW: usize = 8 * 1024;

/// Caches a stream's last encoded header, because consecutive responses usually have the same
/// revision.
#[derive(Default)]
pub struct Header {
    of: ResponseHeader,
    /// The field, tag and length included.
    field: Vec<u8>,
}

impl Header {
    pub fn encode(&mut self, header: ResponseHeader) -> &[u8] {
        if self.field.is_empty() || self.of != header {
            self.of = header;
            self.field.clear();
            message::encode(HEADER, &self.of, &mut self.field);
        }
        &self.field
    }
}

/// An encoded `WatchResponse`.
pub enum Encoded {
    /// A message without large rows.
    Whole(Bytes),
    /// The concatenation of these parts.
    Parts(Vec<Bytes>),
}

impl Encoded {
    /// The message's parts, in order.
    pub fn parts(&self) -> &[Bytes] {
        match self {
            Encoded::Whole(message) => std::slice::from_ref(message),
            Encoded::Parts(parts) => parts,
        }
    }
}

/// Encodes a batch and passes each message to `message`. The batch is fragmented
/// if its watch allows that and it reaches `max_bytes`. `prev_rows` has each event's previous row,
/// or is empty without `prev_kv`.
pub fn encode(
    last: &mut Header,
    header: ResponseHeader,
    batch: &EventBatch,
    mut prev_rows: &[Option<Bytes>],
    max_bytes: usize,
    mut message: impl FnMut(Encoded),
) {
    let mut preamble =
        Preamble { header: last.encode(header), watch_id: batch.watch_id, fragment: false };
    let size = || {
        preamble.len() + events(&batch.events, prev_rows).map(|event| event.len()).sum::<usize>()
    };
    if !batch.fragment || batch.events.len() < 2 || size() < max_bytes {
        return message(encode_message(&preamble, events(&batch.events, prev_rows)));
    }
    let mut rest = &batch.events[..];
    while !rest.is_empty() {
        preamble.fragment = true;
        let fitting = fragment_len(events(rest, prev_rows), preamble.len(), max_bytes);
        let (first, after) = rest.split_at(fitting);
        preamble.fragment = !after.is_empty();
        message(encode_message(&preamble, events(first, prev_rows)));
        (rest, prev_rows) = (after, prev_rows.get(fitting..).unwrap_or_default());
    }
}

fn events<'a>(
    events: &'a [Arc<Event>],
    prev_rows: &'a [Option<Bytes>],
) -> impl Iterator<Item = EncodedEvent<'a>> + Clone {
    events.iter().enumerate().map(move |(at, event)| {
        EncodedEvent::new(event, prev_rows.get(at).and_then(Option::as_ref))
    })
}

/// The number of events that keep a fragment below `max_bytes`, but at least one.
fn fragment_len<'a>(
    events: impl Iterator<Item = EncodedEvent<'a>>,
    preamble_len: usize,
    max_bytes: usize,
) -> usize {
    let mut size = preamble_len;
    let fits = events.take_while(|event| {
        size += event.len();
        size < max_bytes
    });
    fits.count().max(1)
}

fn encode_message<'a>(
    preamble: &Preamble<'_>,
    events: impl Iterator<Item = EncodedEvent<'a>> + Clone,
) -> Encoded {
    let copied: usize = events.clone().map(|event| event.copied_len()).sum();
    let mut parts =
        Parts { copied: Vec::with_capacity(preamble.len() + copied), large_rows: Vec::new() };
    // `events` has the highest field number, so appending it gives prost's field order.
    preamble.put(&mut parts);
    for event in events {
        event.put(&mut parts);
    }
    parts.finish()
}

/// The fields that precede the events.
pub struct Preamble<'a> {
    pub header: &'a [u8],
    pub watch_id: i64,
    pub fragment: bool,
}

impl Preamble<'_> {
    pub fn len(&self) -> usize {
        let watch_id = if self.watch_id == 0 {
            0
        } else {
            1 + encoded_len_varint(self.watch_id.cast_unsigned())
        };
        self.header.len() + watch_id + if self.fragment { 2 } else { 0 }
    }

    pub fn put(&self, parts: &mut Parts) {
        parts.copied.extend_from_slice(self.header);
        if self.watch_id != 0 {
            put_number(&mut parts.copied, WATCH_ID, self.watch_id.cast_unsigned());
        }
        if self.fragment {
            put_number(&mut parts.copied, FRAGMENT, 1);
        }
    }
}

pub struct EncodedEvent<'a> {
    is_delete: bool,
    kv: &'a Bytes,
    prev_kv: Option<&'a Bytes>,
}

impl<'a> EncodedEvent<'a> {
    pub fn new(event: &'a Event, prev_kv: Option<&'a Bytes>) -> EncodedEvent<'a> {
        EncodedEvent { is_delete: event.kind == EventKind::Delete, kv: &event.kv, prev_kv }
    }

    fn body_len(&self) -> usize {
        let kind = if self.is_delete { 2 } else { 0 };
        kind + field_len(self.kv.len()) + self.prev_kv.map_or(0, |row| field_len(row.len()))
    }

    pub fn len(&self) -> usize {
        field_len(self.body_len())
    }

    /// The number of bytes that are copied, which excludes large rows.
    fn copied_len(&self) -> usize {
        let uncopied = |row: &Bytes| if row.len() >= LARGE_ROW { row.len() } else { 0 };
        self.len() - uncopied(self.kv) - self.prev_kv.map_or(0, uncopied)
    }

    pub fn put(&self, parts: &mut Parts) {
        put_length(&mut parts.copied, EVENTS, self.body_len());
        if self.is_delete {
            put_number(&mut parts.copied, TYPE, 1);
        }
        put_length(&mut parts.copied, KV, self.kv.len());
        parts.put_row(self.kv);
        if let Some(row) = self.prev_kv {
            put_length(&mut parts.copied, PREV_KV, row.len());
            parts.put_row(row);
        }
    }
}

/// The encoded size of a field with a one-byte tag and `len` bytes of content.
fn field_len(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

/// A message under construction.
#[derive(Default)]
pub struct Parts {
    /// Everything but the large rows.
    copied: Vec<u8>,
    /// Each large row, with the offset in `copied` at which it belongs.
    large_rows: Vec<(usize, Bytes)>,
}

impl Parts {
    fn put_row(&mut self, row: &Bytes) {
        if row.len() < LARGE_ROW {
            self.copied.extend_from_slice(row);
        } else {
            self.large_rows.push((self.copied.len(), row.clone()));
        }
    }

    pub fn finish(self) -> Encoded {
        let mut rest = Bytes::from(self.copied);
        if self.large_rows.is_empty() {
            return Encoded::Whole(rest);
        }
        let mut parts = Vec::with_capacity(2 * self.large_rows.len() + 1);
        let mut taken = 0;
        for (offset, row) in self.large_rows {
            parts.extend([rest.split_to(offset - taken), row]);
            taken = offset;
        }
        parts.extend(Some(rest).filter(|rest| !rest.is_empty()));
        Encoded::Parts(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{Prev, Revision, RowFields, encode_delete, encode_row};
    use crate::pb::etcdserverpb::WatchResponse;
    use crate::pb::mvccpb;
    use prost::Message;

    fn header() -> ResponseHeader {
        ResponseHeader { cluster_id: u64::MAX, member_id: 7, revision: 300, raft_term: 2 }
    }

    fn row(key: &str, main: i64, value: &[u8]) -> Bytes {
        let key = key.as_bytes();
        encode_row(&RowFields {
            key,
            create_revision: main,
            mod_revision: main,
            version: 1,
            value,
            lease: 0,
        })
    }

    fn event(
        key: &str,
        main: i64,
        kind: EventKind,
        value: &[u8],
        prev: Option<Bytes>,
    ) -> Arc<Event> {
        let kv = if kind == EventKind::Put {
            row(key, main, value)
        } else {
            encode_delete(key.as_bytes(), main)
        };
        let prev = Prev { revision: None, row: prev };
        let key = Bytes::copy_from_slice(key.as_bytes());
        Arc::new(Event { revision: Revision::first_of(main), kind, key, kv, prev })
    }

    fn batch(events: Vec<Arc<Event>>, prev_kv: bool, fragment: bool) -> EventBatch {
        EventBatch::of(9, 300, events, prev_kv, fragment)
    }

    fn encode(batch: &EventBatch, max_bytes: usize) -> Vec<Vec<Bytes>> {
        let mut messages = Vec::new();
        let prev_rows: Vec<_> = batch
            .events
            .iter()
            .filter(|_| batch.prev_kv)
            .map(|event| event.prev.row.clone())
            .collect();
        super::encode(&mut Header::default(), header(), batch, &prev_rows, max_bytes, |message| {
            messages.push(message.parts().to_vec())
        });
        messages
    }

    /// The same events as a prost message.
    fn expected(events: &[Arc<Event>], prev_kv: bool, fragment: bool) -> WatchResponse {
        let decode = |row: &Bytes| mvccpb::KeyValue::decode(row.clone()).unwrap();
        let events = events.iter().map(|event| mvccpb::Event {
            r#type: (event.kind == EventKind::Delete).into(),
            kv: Some(decode(&event.kv)),
            prev_kv: event.prev.row.as_ref().filter(|_| prev_kv).map(decode),
        });
        let events = events.collect();
        WatchResponse {
            header: Some(header()),
            watch_id: 9,
            fragment,
            events,
            ..WatchResponse::default()
        }
    }

    fn some_events() -> Vec<Arc<Event>> {
        vec![
            event("a", 2, EventKind::Put, b"v", None),
            event("b", 2, EventKind::Put, &[5; 20_000], Some(row("b", 1, b"old"))),
            event("a", 3, EventKind::Delete, b"", Some(row("a", 2, &[6; 9_000]))),
            event("", 4, EventKind::Put, b"", None),
        ]
    }

    #[test]
    fn bytes_match_prost() {
        for prev_kv in [false, true] {
            let messages = encode(&batch(some_events(), prev_kv, false), 1);
            assert_eq!(messages.len(), 1);
            assert_eq!(
                messages[0].concat(),
                expected(&some_events(), prev_kv, false).encode_to_vec()
            );
        }
    }

    #[test]
    fn cached_header_follows_the_revision() {
        let mut last = Header::default();
        for (revision, watch_id) in [(300, 0), (300, 1), (301, 300), (0, -1)] {
            let header = ResponseHeader { revision, ..header() };
            let batch = EventBatch::of(watch_id, revision, some_events(), false, false);
            let expected = WatchResponse {
                header: Some(header),
                watch_id,
                ..expected(&some_events(), false, false)
            };
            super::encode(&mut last, header, &batch, &[], 1, |message| {
                assert_eq!(message.parts().concat(), expected.encode_to_vec())
            });
        }
    }

    #[test]
    fn rule_63_fragments_split_as_in_etcd() {
        let events: Vec<Arc<Event>> =
            (0..10).map(|n| event("k", 2 + n, EventKind::Put, &[1; 100], None)).collect();
        let whole = expected(&events, false, false).encoded_len();
        let split = |max_bytes| -> Vec<WatchResponse> {
            let messages = encode(&batch(events.clone(), false, true), max_bytes);
            messages
                .iter()
                .map(|parts| WatchResponse::decode(&parts.concat()[..]).unwrap())
                .collect()
        };
        assert_eq!(split(whole + 1), [expected(&events, false, false)], "smaller than the limit");
        let three = expected(&events[..3], false, true).encoded_len();
        let fragments = split(three + 1);
        let sizes: Vec<usize> = fragments.iter().map(|fragment| fragment.events.len()).collect();
        assert_eq!(sizes, [3, 3, 3, 1]);
        assert_eq!(
            split(three).iter().map(|f| f.events.len()).max(),
            Some(2),
            "a fragment stays below the limit"
        );
        assert_eq!(split(1).len(), 10, "one event at least");
        let marks: Vec<bool> = fragments.iter().map(|fragment| fragment.fragment).collect();
        assert_eq!(marks, [true, true, true, false]);
        let joined: Vec<_> = fragments.into_iter().flat_map(|fragment| fragment.events).collect();
        assert_eq!(joined, expected(&events, false, false).events);
    }
}
