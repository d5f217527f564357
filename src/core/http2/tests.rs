//! Tests of the server side: valid requests, flow control, shutdown and protocol errors.

use std::assert_matches;
use std::io::IoSlice;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::frame::{FrameHeader, flag, kind};
use super::hpack::Encoder;
use super::*;

const SETTINGS: Settings = Settings {
    max_concurrent_streams: 4,
    max_header_list_size: 4096,
    stream_window: 100_000,
    connection_window: 200_000,
};

/// A server connection and the HPACK encoder of its client.
struct Pair {
    server: Connection<Arc<()>>,
    encoder: Encoder,
}

type Outcome = Result<(), ConnectionError>;

fn cx() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl Pair {
    fn new() -> Pair {
        Pair { server: Connection::new(SETTINGS), encoder: Encoder::new() }
    }

    /// A connection on which the prefaces have been exchanged.
    fn established() -> Pair {
        let mut pair = Pair::new();
        pair.server.receive(PREFACE).unwrap();
        pair.send(kind::SETTINGS, 0, 0, &[]).unwrap();
        assert!(pair.server.is_established());
        pair.frames_sent();
        pair
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Outcome {
        self.server.receive(&frame(kind, flags, stream, payload))
    }

    fn block(&mut self, fields: &[(&str, &str)]) -> Vec<u8> {
        let mut block = Vec::new();
        self.encoder.begin(&mut block);
        for (name, value) in fields {
            self.encoder.field(&mut block, name.as_bytes(), value.as_bytes(), true);
        }
        block
    }

    fn request(&mut self, stream: u32, flags: u8) -> Outcome {
        let block = self.block(&REQUEST);
        self.send(kind::HEADERS, flags | flag::END_HEADERS, stream, &block)
    }

    /// Sends request headers without END_STREAM, and accepts the request.
    fn open(&mut self, stream: u32) -> StreamId {
        self.request(stream, 0).unwrap();
        self.server.accept().expect("a request").id
    }

    /// Drains the server's pending frames as (type, flags, stream, payload).
    fn frames_sent(&mut self) -> Vec<(u8, u8, u32, Vec<u8>)> {
        let mut bytes = Vec::new();
        while self.server.outgoing() > 0 {
            let mut slices = [IoSlice::new(&[]); 3];
            let filled = self.server.slices(&mut slices);
            let count = slices[..filled].iter().map(|slice| bytes.extend_from_slice(slice)).count();
            assert_eq!(count, filled);
            let length = slices[..filled].iter().map(|slice| slice.len()).sum();
            self.server.mark_sent(length);
        }
        let mut frames = Vec::new();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let FrameHeader { length, kind, flags, stream } = FrameHeader::read(rest);
            frames.push((kind, flags, stream, rest[frame::HEADER_LEN..][..length].to_vec()));
            rest = &rest[frame::HEADER_LEN + length..];
        }
        frames
    }

    /// Drains the server's pending frames, and returns the stream and error code of each
    /// RST_STREAM.
    fn resets(&mut self) -> Vec<(u32, Reason)> {
        let frames = self.frames_sent().into_iter().filter(|(kind, ..)| *kind == kind::RST_STREAM);
        frames.map(|(_, _, stream, payload)| (stream, Reason(frame::u32_at(&payload, 0)))).collect()
    }

    fn body(&mut self, id: StreamId) -> Poll<Option<Result<Bytes, Reason>>> {
        self.server.poll_body(id, &cx())
    }

    fn capacity(&mut self, id: StreamId, wanted: usize) -> Poll<Result<usize, Reason>> {
        self.server.poll_capacity(id, wanted, &cx())
    }
}

const REQUEST: [(&str, &str); 5] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/a/b"),
    (":authority", "/run/some.sock"),
    ("te", "trailers"),
];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&FrameHeader { length: payload.len(), kind, flags, stream }.bytes()[..], payload].concat()
}

#[test]
fn requests_parse_at_any_chunk_size() {
    let mut client = Pair::new();
    let mut bytes = [&PREFACE[..], &frame(kind::SETTINGS, 0, 0, &[])].concat();
    for stream in [1, 3, 5] {
        let block = client.block(&REQUEST);
        let (first, second) = block.split_at(block.len() / 2);
        bytes.extend(frame(kind::HEADERS, 0, stream, first));
        bytes.extend(frame(kind::CONTINUATION, flag::END_HEADERS, stream, second));
        bytes.extend(frame(kind::DATA, 0, stream, b"some"));
        bytes.extend(frame(kind::DATA, flag::PADDED, stream, b"\x03 more\0\0\0"));
        bytes.extend(frame(99, 0xff, stream, b"an unknown frame type"));
        bytes.extend(frame(kind::DATA, flag::END_STREAM, stream, b"."));
    }
    for step in [1, 2, 9, 10, 100, usize::MAX] {
        let mut pair = Pair::new();
        for chunk in bytes.chunks(step.min(bytes.len())) {
            pair.server.receive(chunk).unwrap();
        }
        let mut all_headers = Vec::new();
        while let Some(Request { id, head }) = pair.server.accept() {
            assert_eq!(
                pair.body(id),
                Poll::Ready(Some(Ok(Bytes::from_static(b"some more.")))),
                "in steps of {step}"
            );
            assert_eq!(pair.body(id), Poll::Ready(None));
            all_headers.push(head);
        }
        assert_eq!(all_headers.len(), 3);
        assert_eq!(
            (&*all_headers[0].path, all_headers[0].authority.as_deref()),
            (&b"/a/b"[..], Some(&b"/run/some.sock"[..]))
        );
        assert!(all_headers.iter().all(|head| *head == all_headers[0]));
        assert!(
            Arc::ptr_eq(&all_headers[1], &all_headers[2]),
            "a repeated block comes from the cache"
        );
    }
}

#[test]
fn table_change_clears_header_cache() {
    let mut pair = Pair::established();
    for stream in [1, 3] {
        pair.open(stream);
    }
    let same = pair.block(&REQUEST);
    // Indexing one more field shifts the dynamic table: entry 62 becomes 63.
    let block = pair.block(&[&REQUEST[..], &[("x", "y")]].concat());
    pair.send(kind::HEADERS, flag::END_HEADERS, 5, &block).unwrap();
    assert_eq!(pair.server.accept().unwrap().head.get("x"), Some(&b"y"[..]));
    let sent = pair.send(kind::HEADERS, flag::END_HEADERS, 7, &same);
    let head = pair.server.accept().map(|request| request.head);
    assert!(
        sent.is_ok() && head.is_none_or(|head| head.path != "/a/b" || head.get("x").is_some()),
        "a stale cache entry was used"
    );
}

/// A description, the client's frame (type, flags, stream, payload) and the expected error code.
type Violation<'a> = (&'a str, u8, u8, u32, &'a [u8], Reason);

#[test]
fn connection_errors_send_goaway() {
    let long = vec![0; 16_385];
    let violations: [Violation<'_>; 22] = [
        ("DATA on stream 0", kind::DATA, 0, 0, b"x", Reason::PROTOCOL_ERROR),
        ("DATA on an idle stream", kind::DATA, 0, 9, b"x", Reason::PROTOCOL_ERROR),
        (
            "more padding than frame",
            kind::DATA,
            flag::PADDED,
            1,
            &[4, 0, 0],
            Reason::PROTOCOL_ERROR,
        ),
        ("a frame that is too long", kind::DATA, 0, 1, &long, Reason::FRAME_SIZE_ERROR),
        (
            "even stream identifier",
            kind::HEADERS,
            flag::END_HEADERS,
            2,
            &[0x82],
            Reason::PROTOCOL_ERROR,
        ),
        (
            "invalid HPACK",
            kind::HEADERS,
            flag::END_HEADERS,
            3,
            &[0xff; 9],
            Reason::COMPRESSION_ERROR,
        ),
        (
            "stream depends on itself",
            kind::HEADERS,
            flag::PRIORITY,
            3,
            &[0, 0, 0, 3, 0],
            Reason::PROTOCOL_ERROR,
        ),
        ("truncated priority", kind::HEADERS, flag::PRIORITY, 3, &[0, 0], Reason::FRAME_SIZE_ERROR),
        ("unexpected CONTINUATION", kind::CONTINUATION, 0, 1, &[], Reason::PROTOCOL_ERROR),
        ("RST_STREAM on an idle stream", kind::RST_STREAM, 0, 9, &[0; 4], Reason::PROTOCOL_ERROR),
        ("a short RST_STREAM", kind::RST_STREAM, 0, 1, &[0; 3], Reason::FRAME_SIZE_ERROR),
        ("SETTINGS on a stream", kind::SETTINGS, 0, 1, &[], Reason::PROTOCOL_ERROR),
        ("truncated SETTINGS", kind::SETTINGS, 0, 0, &[0; 5], Reason::FRAME_SIZE_ERROR),
        (
            "SETTINGS ACK with a payload",
            kind::SETTINGS,
            flag::ACK,
            0,
            &[0; 6],
            Reason::FRAME_SIZE_ERROR,
        ),
        ("ENABLE_PUSH of 2", kind::SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 2], Reason::PROTOCOL_ERROR),
        (
            "INITIAL_WINDOW_SIZE too large",
            kind::SETTINGS,
            0,
            0,
            &[0, 4, 0x80, 0, 0, 0],
            Reason::FLOW_CONTROL_ERROR,
        ),
        (
            "MAX_FRAME_SIZE too small",
            kind::SETTINGS,
            0,
            0,
            &[0, 5, 0, 0, 0x3f, 0xff],
            Reason::PROTOCOL_ERROR,
        ),
        ("a push", kind::PUSH_PROMISE, flag::END_HEADERS, 1, &[0, 0, 0, 2], Reason::PROTOCOL_ERROR),
        ("a short PING", kind::PING, 0, 0, &[0; 7], Reason::FRAME_SIZE_ERROR),
        ("PING on a stream", kind::PING, 0, 1, &[0; 8], Reason::PROTOCOL_ERROR),
        ("zero window increment", kind::WINDOW_UPDATE, 0, 0, &[0; 4], Reason::PROTOCOL_ERROR),
        (
            "window overflow",
            kind::WINDOW_UPDATE,
            0,
            0,
            &[0x7f, 0xff, 0xff, 0xff],
            Reason::FLOW_CONTROL_ERROR,
        ),
    ];
    for (what, kind, flags, stream, payload, reason) in violations {
        let mut pair = Pair::established();
        let id = pair.open(1);
        let error = pair.send(kind, flags, stream, payload).expect_err(what);
        assert_eq!(error.reason, reason, "{what}: {error}");
        let (kind, _, _, payload) = pair.frames_sent().pop().unwrap();
        assert_eq!((kind, frame::u32_at(&payload, 4)), (kind::GOAWAY, reason.0), "{what}");
        assert_matches!(
            pair.body(id),
            Poll::Ready(Some(Err(_))),
            "{what}: the body reader gets an error"
        );
    }
}

#[test]
fn closed_stream_ignores_trailers_and_rejects_requests() {
    let mut pair = Pair::established();
    pair.open(5);
    let trailers = pair.block(&[("x", "y")]);
    pair.send(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, 3, &trailers).unwrap();
    assert_eq!(pair.request(3, 0).unwrap_err().reason, Reason::PROTOCOL_ERROR);
}

#[test]
fn invalid_preface_is_rejected() {
    let mut pair = Pair::new();
    assert_eq!(
        pair.server.receive(b"PRI * HTTP/2.0\r\n\r\nXX").unwrap_err().reason,
        Reason::PROTOCOL_ERROR
    );
    let mut pair = Pair::new();
    pair.server.receive(PREFACE).unwrap();
    assert_eq!(pair.send(kind::PING, 0, 0, &[0; 8]).unwrap_err().reason, Reason::PROTOCOL_ERROR);
    let mut pair = Pair::new();
    pair.server.receive(PREFACE).unwrap();
    assert_eq!(
        pair.send(kind::SETTINGS, flag::ACK, 0, &[]).unwrap_err().reason,
        Reason::PROTOCOL_ERROR
    );
}

#[test]
fn malformed_request_resets_only_its_stream() {
    let with = |more: &[(&'static str, &'static str)]| [&REQUEST[..], more].concat();
    let blocks = [
        with(&[("Upper", "case")]),
        with(&[("connection", "close")]),
        with(&[("te", "gzip")]),
        with(&[(":path", "/again")]),
        with(&[("x", "a\nb")]),
        with(&[("content-length", "-1")]),
        with(&[("", "nameless")]),
        REQUEST[1..].to_vec(),
        [&[("x", "y")][..], &REQUEST].concat(),
        with(&[(":status", "200")]),
    ];
    let mut pair = Pair::established();
    for (at, fields) in blocks.into_iter().enumerate() {
        let stream = 2 * at as u32 + 1;
        let block = pair.block(&fields);
        pair.send(kind::HEADERS, flag::END_HEADERS, stream, &block).unwrap();
        assert_eq!(pair.resets(), [(stream, Reason::PROTOCOL_ERROR)], "{fields:?}");
        assert!(pair.server.accept().is_none());
    }
    assert_eq!(pair.server.streams(), 0);
    pair.open(101);
}

#[test]
fn stream_errors_send_rst_stream() {
    let length = [&REQUEST[..], &[("content-length", "3")]].concat();
    let violations: [(&str, u8, u8, &[u8], Reason); 6] = [
        ("less than content-length", kind::DATA, flag::END_STREAM, b"ab", Reason::PROTOCOL_ERROR),
        ("more than content-length", kind::DATA, 0, b"abcd", Reason::PROTOCOL_ERROR),
        ("zero window increment", kind::WINDOW_UPDATE, 0, &[0; 4], Reason::PROTOCOL_ERROR),
        (
            "window overflow",
            kind::WINDOW_UPDATE,
            0,
            &[0x7f, 0xff, 0xff, 0xff],
            Reason::FLOW_CONTROL_ERROR,
        ),
        (
            "trailers without END_STREAM",
            kind::HEADERS,
            flag::END_HEADERS,
            &[0x82],
            Reason::PROTOCOL_ERROR,
        ),
        ("truncated priority", kind::PRIORITY, 0, &[0; 4], Reason::FRAME_SIZE_ERROR),
    ];
    for (what, kind, flags, payload, reason) in violations {
        let mut pair = Pair::established();
        let block = pair.block(&length);
        pair.send(kind::HEADERS, flag::END_HEADERS, 1, &block).unwrap();
        let id = pair.server.accept().unwrap().id;
        pair.send(kind, flags, 1, payload).unwrap();
        assert_eq!(pair.resets(), [(1, reason)], "{what}");
        assert_eq!(pair.body(id), Poll::Ready(Some(Err(reason))), "{what}");
        pair.send(kind::DATA, 0, 1, b"on its way").unwrap();
        pair.server.release(id);
        pair.server.release(id);
        assert_eq!((pair.server.streams(), pair.frames_sent().len()), (0, 0), "{what}");
    }
    let mut pair = Pair::established();
    pair.request(1, flag::END_STREAM).unwrap();
    pair.send(kind::DATA, 0, 1, b"after the end").unwrap();
    assert_eq!(pair.resets(), [(1, Reason::STREAM_CLOSED)]);
}

#[test]
fn streams_beyond_the_limit_are_refused() {
    let mut pair = Pair::established();
    let open: Vec<StreamId> = [1, 3, 5, 7].map(|stream| pair.open(stream)).into();
    pair.request(9, 0).unwrap();
    assert_eq!(pair.resets(), [(9, Reason::REFUSED_STREAM)]);
    pair.send(kind::RST_STREAM, 0, 3, &[0, 0, 0, 8]).unwrap();
    assert_eq!(pair.server.poll_reset(open[1], &cx()), Poll::Ready(Reason::CANCEL));
    pair.open(11);
}

#[test]
fn oversized_headers_are_rejected() {
    let mut pair = Pair::established();
    let large = "x".repeat(5000);
    let block = pair.block(&[&REQUEST[..], &[("large", &large)]].concat());
    pair.send(kind::HEADERS, flag::END_HEADERS, 1, &block).unwrap();
    assert!(pair.server.accept().is_none());
    let frames = pair.frames_sent();
    assert_eq!((frames[0].0, frames[0].1), (kind::HEADERS, flag::END_STREAM | flag::END_HEADERS));
    assert_eq!((frames[1].0, pair.server.streams()), (kind::RST_STREAM, 0));
    // A header block that never ends is a connection error.
    let mut pair = Pair::established();
    pair.send(kind::HEADERS, 0, 1, &[0; 4000]).unwrap();
    assert_eq!(
        pair.send(kind::CONTINUATION, 0, 1, &[0; 4000]).unwrap_err().reason,
        Reason::ENHANCE_YOUR_CALM
    );
    let mut pair = Pair::established();
    pair.send(kind::HEADERS, 0, 1, &[]).unwrap();
    let end = (0..10_000).find_map(|_| pair.send(kind::CONTINUATION, 0, 1, &[]).err());
    assert_eq!(end.map(|error| error.reason), Some(Reason::ENHANCE_YOUR_CALM));
}

#[test]
fn receive_windows_are_enforced() {
    let mut pair = Pair::established();
    let id = pair.open(1);
    let chunk = [7; 10_000];
    for _ in 0..10 {
        pair.send(kind::DATA, 0, 1, &chunk).unwrap();
    }
    assert_eq!(pair.frames_sent(), [], "no WINDOW_UPDATE before the body is read");
    let Poll::Ready(Some(Ok(body))) = pair.body(id) else { panic!("the body is here") };
    assert_eq!(body.len(), 100_000);
    let updates: Vec<(u32, u32)> = pair
        .frames_sent()
        .iter()
        .map(|(_, _, stream, more)| (*stream, frame::u32_at(more, 0)))
        .collect();
    assert_eq!(updates, [(1, 100_000), (0, 100_000)]);
    for _ in 0..10 {
        pair.send(kind::DATA, 0, 1, &chunk).unwrap();
    }
    pair.send(kind::DATA, 0, 1, b"x").unwrap();
    assert_eq!(pair.resets(), [(1, Reason::FLOW_CONTROL_ERROR)]);
    // The unread data of a reset stream is returned to the connection window.
    let others = [3, 5].map(|stream| pair.open(stream));
    for stream in [3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 5, 5, 5, 5, 5, 5, 5, 5, 5] {
        pair.send(kind::DATA, 0, stream, &chunk).unwrap();
    }
    assert_matches!(pair.body(others[0]), Poll::Ready(Some(Ok(_))));
    // Streams that stay within their own windows can still exceed the connection's.
    let mut pair = Pair::established();
    for stream in [1, 3, 5] {
        pair.open(stream);
    }
    let end = [1, 3, 5]
        .into_iter()
        .cycle()
        .take(30)
        .find_map(|stream| pair.send(kind::DATA, 0, stream, &chunk).err());
    assert_eq!(end.map(|error| error.reason), Some(Reason::FLOW_CONTROL_ERROR));
}

#[test]
fn small_stream_window_binds_once_acknowledged() {
    let mut pair = Pair {
        server: Connection::new(Settings { stream_window: 100, ..SETTINGS }),
        encoder: Encoder::new(),
    };
    pair.server.receive(PREFACE).unwrap();
    pair.send(kind::SETTINGS, 0, 0, &[]).unwrap();
    let id = pair.open(1);
    pair.send(kind::DATA, 0, 1, &[0; 1000]).unwrap();
    pair.send(kind::SETTINGS, flag::ACK, 0, &[]).unwrap();
    pair.frames_sent();
    assert_matches!(pair.server.poll_body_within(id, 0, &cx()), Poll::Ready(Some(Ok(body))) if body.len() == 1000);
    assert!(
        pair.server.poll_body_within(id, 0, &cx()).is_pending() && pair.frames_sent().is_empty()
    );
    // The client's window is 900 bytes below zero (RFC 9113 §6.9.2).
    assert!(pair.server.poll_body_within(id, 500, &cx()).is_pending());
    assert_eq!(pair.frames_sent(), [(kind::WINDOW_UPDATE, 0, 1, 1400_u32.to_be_bytes().to_vec())]);
    // A stream from before the ACK may still use the default window, and the update on top of it.
    for chunk in vec![0; 65_535 + 1400 - 1000].chunks(16_384) {
        pair.send(kind::DATA, 0, 1, chunk).unwrap();
    }
    assert!(pair.resets().is_empty());
    pair.send(kind::DATA, 0, 1, &[0]).unwrap();
    pair.open(3);
    pair.send(kind::DATA, 0, 3, &[0; 101]).unwrap();
    assert_eq!(pair.resets(), [(1, Reason::FLOW_CONTROL_ERROR), (3, Reason::FLOW_CONTROL_ERROR)]);
}

#[test]
fn stream_window_changes_apply_to_open_streams() {
    let mut pair = Pair {
        server: Connection::new(Settings { stream_window: 100, ..SETTINGS }),
        encoder: Encoder::new(),
    };
    let announcement =
        |window: u32| [(kind::SETTINGS, 0, 0, [&[0, 4][..], &window.to_be_bytes()].concat())];
    pair.server.receive(PREFACE).unwrap();
    pair.send(kind::SETTINGS, 0, 0, &[]).unwrap();
    pair.frames_sent();
    pair.server.set_stream_window(1000);
    assert!(pair.frames_sent().is_empty(), "the first SETTINGS is not acknowledged");
    pair.send(kind::SETTINGS, flag::ACK, 0, &[]).unwrap();
    let id = pair.open(1);
    pair.server.set_stream_window(1000);
    assert_eq!(pair.frames_sent(), announcement(1000));
    pair.send(kind::DATA, 0, 1, &[0; 600]).unwrap();

    // The client has not seen the reduction yet.
    pair.server.set_stream_window(100);
    assert_eq!(pair.frames_sent(), announcement(100));
    pair.send(kind::SETTINGS, flag::ACK, 0, &[]).unwrap();
    pair.open(3);
    pair.send(kind::SETTINGS, flag::ACK, 0, &[]).unwrap();
    pair.send(kind::DATA, 0, 1, &[0; 400]).unwrap();
    pair.send(kind::DATA, 0, 3, &[0; 1000]).unwrap();
    assert!(pair.server.poll_body_within(id, 0, &cx()).is_ready() && pair.resets().is_empty());
    assert!(pair.server.poll_body_within(id, 500, &cx()).is_pending());
    assert_eq!(pair.frames_sent(), [(kind::WINDOW_UPDATE, 0, 1, 1400_u32.to_be_bytes().to_vec())]);
    pair.open(5);
    pair.send(kind::DATA, 0, 5, &[0; 101]).unwrap();
    assert_eq!(pair.resets(), [(5, Reason::FLOW_CONTROL_ERROR)]);
}

#[test]
fn stream_error_limit_is_a_rate() {
    let mut pair = Pair::established();
    for at in 0..5000 {
        pair.server.set_time(std::time::Duration::from_millis(u64::from(at) * 10));
        pair.send(kind::HEADERS, flag::END_HEADERS, 2 * at + 1, &[0x82]).unwrap();
    }
}

#[test]
fn send_windows_are_respected() {
    let mut pair = Pair::established();
    // The connection window is 65,535 bytes and each stream's is 100.
    pair.send(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 100]).unwrap();
    let id = pair.open(1);
    let held = Arc::new(());
    assert_eq!(pair.capacity(id, 1000), Poll::Ready(Ok(100)));
    pair.server.send_data(id, b"12345", vec![0; 95].into(), Some(held.clone()), false);
    assert_eq!(pair.capacity(id, 1), Poll::Pending);
    assert_eq!(Arc::strong_count(&held), 2, "the guard is held until the data is written");
    let frames = pair.frames_sent();
    assert_eq!((frames.len(), frames[1].3.len(), Arc::strong_count(&held)), (2, 100, 1));
    pair.send(kind::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 7]).unwrap();
    assert_eq!(pair.capacity(id, 1000), Poll::Ready(Ok(7)));
    // Lowering the initial window can make a stream's window negative (RFC 9113 §6.9.2).
    pair.send(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]).unwrap();
    pair.send(kind::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 93]).unwrap();
    assert_eq!(pair.capacity(id, 1000), Poll::Pending);
    pair.send(kind::SETTINGS, 0, 0, &[0, 4, 0, 1, 0, 0]).unwrap();
    assert_eq!(
        pair.capacity(id, 100_000),
        Poll::Ready(Ok(65_435)),
        "the connection window is now the smaller one"
    );
}

#[test]
fn initial_window_changes_are_limited() {
    let mut pair = Pair::established();
    let id = pair.open(1);
    let window = |size: u8| [0, 4, 0, 0, 0, size];
    pair.send(kind::SETTINGS, 0, 0, &[window(1), window(2)].concat().repeat(1000)).unwrap();
    assert_eq!(pair.capacity(id, 100), Poll::Ready(Ok(2)));
    assert!(
        (0..1000).all(|_| pair.send(kind::SETTINGS, 0, 0, &window(2)).is_ok()),
        "an unchanged value is not counted"
    );
    let end = (0..1000).find_map(|at| pair.send(kind::SETTINGS, 0, 0, &window(at as u8 % 2)).err());
    assert_eq!(end.map(|error| error.reason), Some(Reason::ENHANCE_YOUR_CALM));
}

#[test]
fn connection_window_is_granted_in_order() {
    use std::sync::atomic::{AtomicUsize, Ordering};
    #[derive(Default)]
    struct Count(AtomicUsize);
    impl std::task::Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let mut pair = Pair::established();
    let ids = [1, 3, 5, 7].map(|stream| pair.open(stream));
    assert_eq!(pair.capacity(ids[0], 70_000), Poll::Ready(Ok(65_535)));
    pair.server.send_data(ids[0], &[], vec![0; 65_535].into(), None, false);
    let woken: Vec<Arc<Count>> = ids[1..].iter().map(|_| Arc::default()).collect();
    let poll = |pair: &mut Pair, at: usize| {
        let waker = Waker::from(woken[at - 1].clone());
        pair.server.poll_capacity(ids[at], 10, &Context::from_waker(&waker))
    };
    for at in 1..4 {
        assert_eq!(poll(&mut pair, at), Poll::Pending);
    }
    let counts = || woken.iter().map(|count| count.0.load(Ordering::Relaxed)).collect::<Vec<_>>();
    pair.send(kind::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 15]).unwrap();
    assert_eq!(counts(), [1, 0, 0], "one at a time");
    assert_eq!(poll(&mut pair, 1), Poll::Ready(Ok(10)));
    pair.server.send_data(ids[1], &[], vec![0; 10].into(), None, false);
    assert_eq!(counts(), [1, 1, 0], "the next stream gets the remaining window");
    // A stream that is reset passes its turn on.
    pair.send(kind::RST_STREAM, 0, 5, &[0; 4]).unwrap();
    assert_eq!(counts()[2], 1);
    assert_eq!(poll(&mut pair, 3), Poll::Ready(Ok(5)));
}

#[test]
fn large_response_does_not_starve_others() {
    let mut pair = Pair::established();
    let [long, short, other] = [1, 3, 5].map(|stream| pair.open(stream));
    assert_eq!(pair.capacity(long, 100_000), Poll::Ready(Ok(65_535)));
    pair.server.send_data(long, &[], vec![0; 65_535].into(), None, false);
    assert_eq!(pair.capacity(short, 10), Poll::Pending);
    // The long response's stream window opens first, and it polls first.
    pair.send(kind::WINDOW_UPDATE, 0, 1, &[0, 1, 0, 0]).unwrap();
    pair.send(kind::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 100]).unwrap();
    assert_eq!(pair.capacity(long, 100_000), Poll::Pending);
    assert_eq!(pair.capacity(other, 10), Poll::Pending);
    assert_eq!(pair.capacity(short, 10), Poll::Ready(Ok(10)));
    pair.server.send_data(short, &[], vec![0; 10].into(), None, false);
    assert_eq!(pair.capacity(other, 10), Poll::Pending);
    // A stream that ends its response gives up its turn.
    pair.server.send_trailers(long, []);
    assert_eq!(pair.capacity(other, 10), Poll::Ready(Ok(10)));
}

#[test]
fn stream_is_freed_when_closed_and_released() {
    // Both sides send END_STREAM.
    let mut pair = Pair::established();
    pair.request(1, flag::END_STREAM).unwrap();
    let id = pair.server.accept().unwrap().id;
    pair.server.send_headers(id, 200, [], false);
    pair.server.send_trailers(id, [(&b"grpc-status"[..], &b"0"[..], true)]);
    pair.server.release(id);
    assert_eq!(pair.server.streams(), 1);
    pair.server.release(id);
    assert_eq!(pair.server.streams(), 0);
    assert!(pair.frames_sent().iter().all(|(kind, ..)| *kind == kind::HEADERS));
    // The request is still open: NO_ERROR after a complete response, CANCEL otherwise.
    for (responded, reason) in [(true, Reason::NO_ERROR), (false, Reason::CANCEL)] {
        let mut pair = Pair::established();
        let id = pair.open(1);
        if responded {
            pair.server.send_headers(id, 200, [], true);
        }
        pair.server.release(id);
        pair.server.release(id);
        assert_eq!((pair.resets(), pair.server.streams()), (vec![(1, reason)], 0));
    }
    // A request that is reset before it is accepted is dropped.
    let mut pair = Pair::established();
    pair.request(1, 0).unwrap();
    pair.send(kind::RST_STREAM, 0, 1, &[0; 4]).unwrap();
    assert!(pair.server.accept().is_none());
    assert_eq!(pair.server.streams(), 0);
}

#[test]
fn graceful_shutdown_serves_open_streams() {
    let mut pair = Pair::established();
    let first = pair.open(1);
    pair.server.start_graceful_shutdown();
    let frames = pair.frames_sent();
    assert_eq!((frames[0].0, frame::u32_at(&frames[0].3, 0)), (kind::GOAWAY, u32::MAX >> 1));
    let second = pair.open(3);
    pair.send(kind::PING, flag::ACK, 0, &frames[1].3).unwrap();
    assert_eq!(
        frame::u32_at(&pair.frames_sent()[0].3, 0),
        3,
        "stream 3 was in flight and is served"
    );
    pair.request(5, 0).unwrap();
    assert!(pair.server.accept().is_none() && !pair.server.is_finished());
    for id in [first, second] {
        pair.server.send_headers(id, 200, [], true);
        pair.server.release(id);
        pair.server.release(id);
    }
    assert!(pair.server.is_finished());
}

#[test]
fn pings_are_acknowledged_and_counted() {
    let mut pair = Pair::established();
    pair.send(kind::PING, 0, 0, b"12345678").unwrap();
    pair.send(kind::PING, flag::ACK, 0, b"an answer"[..8].try_into().unwrap()).unwrap();
    assert_eq!(pair.frames_sent(), [(kind::PING, flag::ACK, 0, b"12345678".to_vec())]);
    assert_eq!(pair.server.take_activity().pings, 1);
}

#[test]
fn stream_errors_and_empty_frames_are_limited() {
    let mut pair = Pair::established();
    pair.open(1);
    let end = (0..1000).find_map(|_| pair.send(kind::DATA, 0, 1, &[]).err());
    assert_eq!(end.map(|error| error.reason), Some(Reason::ENHANCE_YOUR_CALM));
    let mut pair = Pair::established();
    let end = (0..5000)
        .find_map(|at| pair.send(kind::HEADERS, flag::END_HEADERS, 2 * at + 1, &[0x82]).err());
    assert_eq!(end.map(|error| error.reason), Some(Reason::ENHANCE_YOUR_CALM));
    assert_eq!(pair.server.streams(), 0);
}

#[test]
fn large_header_block_uses_continuation_frames() {
    let mut pair = Pair::established();
    pair.request(1, flag::END_STREAM).unwrap();
    let id = pair.server.accept().unwrap().id;
    let message = vec![b'm'; 40_000];
    pair.server.send_headers(id, 200, [(&b"grpc-message"[..], &message[..], false)], true);
    let frames: Vec<(u8, u8, usize)> = pair
        .frames_sent()
        .iter()
        .map(|(kind, flags, _, block)| (*kind, *flags, block.len()))
        .collect();
    assert_eq!(frames[0], (kind::HEADERS, flag::END_STREAM, 16_384));
    assert_eq!(frames[1], (kind::CONTINUATION, 0, 16_384));
    assert_eq!(
        (frames[2].0, frames[2].1, frames.len()),
        (kind::CONTINUATION, flag::END_HEADERS, 3)
    );
}
