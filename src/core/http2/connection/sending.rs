//! Produces the server's frames, and does the flow-control accounting (RFC 9113 §5.2).

use std::task::{Context, Poll};

use bytes::Bytes;

use super::Connection;
use crate::http2::frame::{FrameHeader, MAX_FRAME_SIZE, Reason, flag, kind};
use crate::http2::stream::{StreamId, register_waker};

impl<H> Connection<H> {
    /// Waits for flow-control window, and returns how many of the `wanted` bytes may be sent. The
    /// window is not reserved, so the caller must send them immediately.
    pub(crate) fn poll_capacity(
        &mut self,
        id: StreamId,
        wanted: usize,
        cx: &Context<'_>,
    ) -> Poll<Result<usize, Reason>> {
        let stream = &mut self.streams[id.slot];
        if let Some(reason) = stream.reset {
            return Poll::Ready(Err(reason));
        }
        // A stream may bypass the queue only if it is empty. Otherwise a large response, woken by
        // its own stream window, would take the whole connection window every time.
        let is_next = self.turn.map_or(self.window_waiters.is_empty(), |slot| slot == id.slot);
        stream.is_blocked = !(is_next && stream.send_window > 0 && self.send_window > 0);
        if !stream.is_blocked {
            self.turn = None;
            let capacity =
                usize::try_from(stream.send_window.min(self.send_window)).unwrap_or(usize::MAX);
            return Poll::Ready(Ok(capacity.min(wanted)));
        }
        register_waker(&mut stream.writer, cx);
        if stream.send_window <= 0 {
            self.pass_turn(id.slot);
        } else if !std::mem::replace(&mut stream.is_waiting, true) {
            self.window_waiters.push_back(id.slot);
        }
        Poll::Pending
    }

    /// Gives the turn to the first waiting stream, if the connection window is open and no stream
    /// has the turn.
    pub(super) fn grant_next_turn(&mut self) {
        while self.send_window > 0
            && self.turn.is_none()
            && let Some(slot) = self.window_waiters.pop_front()
        {
            let stream = &mut self.streams[slot];
            stream.is_waiting = false;
            if !stream.is_send_closed() {
                self.turn = Some(slot);
                stream.wake_writer();
            }
        }
    }

    /// Passes the turn to the next waiting stream, if this stream has it.
    pub(super) fn pass_turn(&mut self, slot: usize) {
        if self.turn.take_if(|next| *next == slot).is_some() {
            self.grant_next_turn();
        }
    }

    /// Sends response headers. Each field is `(name, value, index)`; set `index` for a field that
    /// will be repeated, to add it to the HPACK dynamic table.
    pub(crate) fn send_headers<'a>(
        &mut self,
        id: StreamId,
        status: u16,
        fields: impl IntoIterator<Item = (&'a [u8], &'a [u8], bool)>,
        ends: bool,
    ) {
        self.send_block(id, Some(status), fields, ends);
    }

    /// Sends trailers, which end the response.
    pub(crate) fn send_trailers<'a>(
        &mut self,
        id: StreamId,
        fields: impl IntoIterator<Item = (&'a [u8], &'a [u8], bool)>,
    ) {
        self.send_block(id, None, fields, true);
    }

    fn send_block<'a>(
        &mut self,
        id: StreamId,
        status: Option<u16>,
        fields: impl IntoIterator<Item = (&'a [u8], &'a [u8], bool)>,
        ends: bool,
    ) {
        let stream = &mut self.streams[id.slot];
        if stream.is_send_closed() {
            return;
        }
        stream.is_local_closed = ends;
        stream.may_idle = true;
        let mut block = std::mem::take(&mut self.scratch);
        self.encoder.begin(&mut block);
        if let Some(status) = status {
            self.encoder.status(&mut block, status);
        }
        for (name, value, index) in fields {
            self.encoder.field(&mut block, name, value, index);
        }
        self.put_block(id.number, &block, ends);
        block.clear();
        self.scratch = block;
        self.activity.has_replied = true;
        self.update_stream(id.slot);
    }

    fn put_block(&mut self, stream: u32, block: &[u8], ends: bool) {
        let mut kind = kind::HEADERS;
        let mut flags = if ends { flag::END_STREAM } else { 0 };
        let mut rest = block;
        loop {
            let (now, later) = rest.split_at(rest.len().min(MAX_FRAME_SIZE));
            if later.is_empty() {
                flags |= flag::END_HEADERS;
            }
            self.outgoing.put(&FrameHeader { length: now.len(), kind, flags, stream }.bytes());
            self.outgoing.put(now);
            if later.is_empty() {
                return;
            }
            (rest, kind, flags) = (later, kind::CONTINUATION, 0);
        }
    }

    /// Sends `prefix` and then `body` as DATA frames. `held` is dropped once they have been
    /// written.
    ///
    /// # Panics
    /// If they exceed the window that [`Connection::poll_capacity`] returned.
    pub fn send_data(
        &mut self,
        id: StreamId,
        prefix: &[u8],
        mut body: Bytes,
        held: Option<H>,
        ends: bool,
    ) {
        let stream = &mut self.streams[id.slot];
        if stream.is_send_closed() {
            return;
        }
        let mut left = prefix.len() + body.len();
        let length = i64::try_from(left).expect("the length of buffered data fits");
        stream.send_window -= length;
        self.send_window -= length;
        stream.sent += left as u64;
        assert!(
            left == 0 || (stream.send_window >= 0 && self.send_window >= 0),
            "DATA exceeds the send window"
        );
        stream.is_local_closed = ends;
        let mut prefix = Some(prefix);
        loop {
            let now = left.min(MAX_FRAME_SIZE);
            left -= now;
            let flags = if ends && left == 0 { flag::END_STREAM } else { 0 };
            self.outgoing.put(
                &FrameHeader { length: now, kind: kind::DATA, flags, stream: id.number }.bytes(),
            );
            let first = prefix.take().unwrap_or_default();
            self.outgoing.put(first);
            self.outgoing.put_body(body.split_to(now - first.len()));
            if left == 0 {
                break;
            }
        }
        if let Some(held) = held {
            self.outgoing.hold(held);
        }
        self.activity.has_replied = true;
        self.grant_next_turn();
        self.update_stream(id.slot);
    }

    /// Returns `count` consumed bytes to the stream's receive window.
    pub(super) fn release_stream_window(&mut self, slot: usize, count: u32) {
        let stream = &mut self.streams[slot];
        stream.consumed += count;
        if !stream.is_remote_closed && stream.consumed >= self.settings.stream_window / 2 {
            let more = std::mem::take(&mut stream.consumed);
            stream.receive_window += i64::from(more);
            let number = stream.number;
            self.put_window_update(number, more);
        }
    }

    /// Returns `count` consumed bytes to the connection's receive window. WINDOW_UPDATE is sent
    /// only once half of the window has accumulated.
    pub(super) fn release_window(&mut self, count: u32) {
        self.consumed += count;
        if self.consumed >= self.settings.connection_window / 2 {
            let more = std::mem::take(&mut self.consumed);
            self.receive_window += i64::from(more);
            self.put_window_update(0, more);
        }
    }

    pub(super) fn put_window_update(&mut self, stream: u32, more: u32) {
        self.outgoing
            .put(&FrameHeader { length: 4, kind: kind::WINDOW_UPDATE, flags: 0, stream }.bytes());
        self.outgoing.put(&more.to_be_bytes());
    }

    pub(super) fn put_reset(&mut self, stream: u32, reason: Reason) {
        self.outgoing
            .put(&FrameHeader { length: 4, kind: kind::RST_STREAM, flags: 0, stream }.bytes());
        self.outgoing.put(&reason.0.to_be_bytes());
    }

    pub(super) fn put_ping(&mut self, flags: u8, payload: &[u8]) {
        self.outgoing.put(&FrameHeader { length: 8, kind: kind::PING, flags, stream: 0 }.bytes());
        self.outgoing.put(payload);
    }

    pub(super) fn put_go_away(&mut self, last: u32, reason: Reason, debug_data: &[u8]) {
        self.outgoing.put(
            &FrameHeader { length: 8 + debug_data.len(), kind: kind::GOAWAY, flags: 0, stream: 0 }
                .bytes(),
        );
        self.outgoing.put(&last.to_be_bytes());
        self.outgoing.put(&reason.0.to_be_bytes());
        self.outgoing.put(debug_data);
    }
}
