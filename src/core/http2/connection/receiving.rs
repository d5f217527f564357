//! Validates and handles the client's frames (RFC 9113 §6).

use std::sync::Arc;

use super::abuse::KEPT_STREAMS;
use super::{
    Connection, ConnectionError, MAX_WINDOW, Outcome, PartialBlock, Phase, Request, SHUTDOWN_PING,
    connection_error,
};
use crate::http2::PREFACE;
use crate::http2::frame::{self, FrameHeader, MAX_FRAME_SIZE, Reason, flag, kind, setting, u32_at};
use crate::http2::headers::{HeadersBuilder, HeadersResult, RequestHeaders};
use crate::http2::hpack::Field;
use crate::http2::stream::{Stream, StreamId};

/// Maximum CONTINUATION frames per header block.
const MAX_CONTINUATIONS: u32 = 128;
/// The number of decoded header blocks cached per connection.
const CACHED_BLOCKS: usize = 4;
/// The size of the largest header block that is cached, in bytes.
const MAX_CACHED_BLOCK: usize = 256;
/// The largest header list that is cached, in bytes. A short block can decode to a long list.
const MAX_CACHED_LIST: usize = 2048;

impl<H> Connection<H> {
    /// Processes bytes from the client, which may be split anywhere.
    pub(super) fn process(&mut self, mut bytes: &[u8]) -> Outcome {
        if !self.is_established() {
            let count = bytes.len().min(PREFACE.len() - self.preface);
            if bytes[..count] != PREFACE[self.preface..self.preface + count] {
                return connection_error(Reason::PROTOCOL_ERROR, "invalid connection preface");
            }
            self.preface += count;
            bytes = &bytes[count..];
        }
        while !bytes.is_empty() {
            if self.partial.is_empty()
                && let Some(header) = parse_frame_header(bytes)?
                && let Some((payload, rest)) =
                    bytes[frame::HEADER_LEN..].split_at_checked(header.length)
            {
                self.handle_frame(header, payload)?;
                bytes = rest;
                continue;
            }
            // Reassemble a frame that is split across reads.
            let wanted = match parse_frame_header(&self.partial)? {
                Some(header) => frame::HEADER_LEN + header.length,
                None => frame::HEADER_LEN,
            };
            let count = bytes.len().min(wanted - self.partial.len());
            self.partial.extend_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
            if let Some(header) = parse_frame_header(&self.partial)?
                .filter(|header| self.partial.len() == frame::HEADER_LEN + header.length)
            {
                let whole = std::mem::take(&mut self.partial);
                self.handle_frame(header, &whole[frame::HEADER_LEN..])?;
            }
        }
        Ok(())
    }

    fn handle_frame(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        if self.block.is_some() && header.kind != kind::CONTINUATION {
            return connection_error(
                Reason::PROTOCOL_ERROR,
                "header block interrupted by another frame",
            );
        }
        if !std::mem::replace(&mut self.has_settings, true)
            && (header.kind != kind::SETTINGS || header.has(flag::ACK))
        {
            return connection_error(Reason::PROTOCOL_ERROR, "the first frame is not SETTINGS");
        }
        match header.kind {
            kind::DATA => self.handle_data(header, payload),
            kind::HEADERS => self.handle_headers(header, payload),
            kind::PRIORITY => self.handle_priority(header, payload),
            kind::RST_STREAM => self.handle_rst_stream(header, payload),
            kind::SETTINGS => self.handle_settings(header, payload),
            kind::PUSH_PROMISE => {
                connection_error(Reason::PROTOCOL_ERROR, "PUSH_PROMISE from a client")
            }
            kind::PING => self.handle_ping(header, payload),
            kind::GOAWAY => self.handle_go_away(header, payload),
            kind::WINDOW_UPDATE => self.handle_window_update(header, payload),
            kind::CONTINUATION => self.handle_continuation(header, payload),
            // Unknown frame types are ignored (RFC 9113 §5.5).
            _ => Ok(()),
        }
    }

    fn handle_data(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        let number = self.non_idle_stream(header)?;
        let data = unpadded(header, payload)?;
        let ends = header.has(flag::END_STREAM);
        if payload.is_empty() && !ends && !self.empty_frames.allows() {
            return connection_error(Reason::ENHANCE_YOUR_CALM, "too many empty DATA frames");
        }
        // Padding counts against both flow-control windows (RFC 9113 §6.1).
        let length = payload.len() as u32;
        self.receive_window -= i64::from(length);
        if self.receive_window < 0 {
            return connection_error(
                Reason::FLOW_CONTROL_ERROR,
                "DATA exceeds the connection flow-control window",
            );
        }
        let Some(slot) = self.open_streams.get(number) else {
            // The frame may have been in flight when the stream closed.
            self.release_window(length);
            return Ok(());
        };
        let stream = &mut self.streams[slot];
        stream.receive_window -= i64::from(length);
        let reason = if stream.is_remote_closed {
            Some(Reason::STREAM_CLOSED)
        } else if stream.receive_window + stream.window_slack < 0 && self.enforces_stream_window {
            Some(Reason::FLOW_CONTROL_ERROR)
        } else {
            stream.content_remaining =
                stream.content_remaining.map(|left| left.wrapping_sub(data.len() as u64));
            let is_wrong = stream
                .content_remaining
                .is_some_and(|left| left > i64::MAX as u64 || (ends && left > 0));
            is_wrong.then_some(Reason::PROTOCOL_ERROR)
        };
        if let Some(reason) = reason {
            self.release_window(length);
            return self.stream_error(slot, reason);
        }
        stream.body.extend_from_slice(data);
        stream.is_remote_closed = ends;
        stream.wake_reader();
        if let padding @ 1.. = length - data.len() as u32 {
            self.release_stream_window(slot, padding);
            self.release_window(padding);
        }
        self.update_stream(slot);
        Ok(())
    }

    fn handle_headers(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        let number = header.stream;
        if number.is_multiple_of(2) {
            return connection_error(
                Reason::PROTOCOL_ERROR,
                "HEADERS with an even stream identifier",
            );
        }
        let mut bytes = unpadded(header, payload)?;
        if header.has(flag::PRIORITY) {
            let Some((priority, rest)) = bytes.split_at_checked(5) else {
                return connection_error(
                    Reason::FRAME_SIZE_ERROR,
                    "HEADERS frame too short for its priority",
                );
            };
            if u32_at(priority, 0) & 0x7fff_ffff == number {
                return connection_error(Reason::PROTOCOL_ERROR, "stream depends on itself");
            }
            bytes = rest;
        }
        let ends_stream = header.has(flag::END_STREAM);
        if header.has(flag::END_HEADERS) {
            return self.handle_header_block(number, ends_stream, bytes);
        }
        self.block = Some(PartialBlock {
            stream: number,
            ends_stream,
            bytes: bytes.to_vec(),
            continuations: 0,
        });
        Ok(())
    }

    fn handle_continuation(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        let Some(block) = self.block.as_mut().filter(|block| block.stream == header.stream) else {
            return connection_error(Reason::PROTOCOL_ERROR, "unexpected CONTINUATION frame");
        };
        block.continuations += 1;
        if block.continuations > MAX_CONTINUATIONS
            || block.bytes.len() + payload.len() > self.settings.max_header_list_size as usize
        {
            return connection_error(Reason::ENHANCE_YOUR_CALM, "header block too large");
        }
        block.bytes.extend_from_slice(payload);
        if header.has(flag::END_HEADERS)
            && let Some(PartialBlock { stream, ends_stream, bytes, .. }) = self.block.take()
        {
            return self.handle_header_block(stream, ends_stream, &bytes);
        }
        Ok(())
    }

    /// Handles a complete header block: the headers of a new request, or trailers.
    fn handle_header_block(&mut self, number: u32, ends: bool, block: &[u8]) -> Outcome {
        if number <= self.last_stream_id {
            return self.handle_trailers(number, ends, block);
        }
        self.last_stream_id = number;
        let read = self.decode_headers(block)?;
        if matches!(self.phase, Phase::Draining(last) if number > last) {
            return Ok(());
        }
        let slot = self.streams.insert(Stream::new(
            number,
            self.settings.stream_window,
            self.initial_window,
        ));
        if !self.enforces_stream_window {
            // A client may take window for a frame, acknowledge SETTINGS on another thread, and
            // only then write the frame. Go's net/http does.
            self.streams[slot].window_slack =
                i64::from(self.widest_stream_window - self.settings.stream_window);
        }
        self.had_burst |= slot >= KEPT_STREAMS;
        self.open_streams.push(number, slot);
        self.streams[slot].is_remote_closed = ends;
        let head = match read {
            Ok(head) => head,
            Err(HeadersResult::TooLarge) => {
                self.send_headers(StreamId { slot, number }, 431, [], true);
                if self.streams.contains(slot) {
                    self.reset_stream(slot, Reason::NO_ERROR);
                }
                return Ok(());
            }
            Err(_) => return self.stream_error(slot, Reason::PROTOCOL_ERROR),
        };
        if self.open_streams.len() > self.settings.max_concurrent_streams as usize {
            self.put_reset(number, Reason::REFUSED_STREAM);
            self.open_streams.remove(number);
            self.free_stream(slot);
            return Ok(());
        }
        if ends && head.content_length.is_some_and(|length| length > 0) {
            return self.stream_error(slot, Reason::PROTOCOL_ERROR);
        }
        let stream = &mut self.streams[slot];
        stream.content_remaining = head.content_length;
        stream.holders = 2;
        self.requests.push_back(Request { id: StreamId { slot, number }, head });
        Ok(())
    }

    /// Decodes request headers through the cache. A block decodes to the same fields while the
    /// dynamic table is unchanged, and most clients repeat a few blocks.
    fn decode_headers(
        &mut self,
        block: &[u8],
    ) -> Result<Result<Arc<RequestHeaders>, HeadersResult>, ConnectionError> {
        if let Some((_, head)) =
            self.header_cache.iter().find(|(header_cache, _)| **header_cache == *block)
        {
            return Ok(Ok(head.clone()));
        }
        let mut reader = HeadersBuilder::new(self.settings.max_header_list_size as usize);
        let table_changed = self.decode(block, |field| reader.push(field))?;
        let head = match reader.finish() {
            HeadersResult::Valid(head) => Arc::new(head),
            other => return Ok(Err(other)),
        };
        if !table_changed && block.len() <= MAX_CACHED_BLOCK && head.size <= MAX_CACHED_LIST {
            self.header_cache.truncate(CACHED_BLOCKS - 1);
            self.header_cache.push_front((block.into(), head.clone()));
        }
        Ok(Ok(head))
    }

    fn handle_trailers(&mut self, number: u32, ends: bool, block: &[u8]) -> Outcome {
        // Always decode, to keep the dynamic table in sync (RFC 9113 §4.3).
        let mut is_pseudo = false;
        self.decode(block, |field| is_pseudo |= field.name.starts_with(b":"))?;
        let Some(slot) = self.open_streams.get(number) else {
            // Trailers may have been in flight when the stream closed. Ignoring a new request here
            // would leave the client waiting forever, so that is an error (RFC 9113 §5.1.1).
            return if is_pseudo {
                connection_error(Reason::PROTOCOL_ERROR, "request on a closed stream")
            } else {
                Ok(())
            };
        };
        let stream = &mut self.streams[slot];
        if stream.is_remote_closed {
            return self.stream_error(slot, Reason::STREAM_CLOSED);
        }
        if !ends || is_pseudo || stream.content_remaining.is_some_and(|left| left > 0) {
            return self.stream_error(slot, Reason::PROTOCOL_ERROR);
        }
        stream.is_remote_closed = true;
        stream.wake_reader();
        self.update_stream(slot);
        Ok(())
    }

    /// Decodes a block. Returns whether the dynamic table changed, which clears the header cache.
    fn decode(&mut self, block: &[u8], each: impl FnMut(Field)) -> Result<bool, ConnectionError> {
        let table_changed = self.decoder.decode(block, each);
        if table_changed != Ok(false) {
            self.header_cache.clear();
        }
        table_changed.map_err(|_| ConnectionError {
            reason: Reason::COMPRESSION_ERROR,
            why: "HPACK decoding failed",
        })
    }

    fn handle_priority(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        if header.stream == 0 {
            return connection_error(Reason::PROTOCOL_ERROR, "PRIORITY on stream 0");
        }
        let reason = match payload.len() {
            5 if u32_at(payload, 0) & 0x7fff_ffff == header.stream => Reason::PROTOCOL_ERROR,
            5 => return Ok(()),
            _ => Reason::FRAME_SIZE_ERROR,
        };
        match self.open_streams.get(header.stream) {
            Some(slot) => self.stream_error(slot, reason),
            None => Ok(()),
        }
    }

    fn handle_rst_stream(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        if payload.len() != 4 {
            return connection_error(Reason::FRAME_SIZE_ERROR, "RST_STREAM with an invalid length");
        }
        let number = self.non_idle_stream(header)?;
        if let Some(slot) = self.open_streams.get(number) {
            self.streams[slot].reset = Some(Reason(u32_at(payload, 0)));
            self.update_stream(slot);
        }
        Ok(())
    }

    fn handle_settings(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        if header.stream != 0 {
            return connection_error(Reason::PROTOCOL_ERROR, "SETTINGS on a stream other than 0");
        }
        if header.has(flag::ACK) {
            self.unacknowledged_settings = self.unacknowledged_settings.saturating_sub(1);
            self.enforces_stream_window |= self.unacknowledged_settings == 0;
            return if payload.is_empty() {
                Ok(())
            } else {
                connection_error(Reason::FRAME_SIZE_ERROR, "SETTINGS ACK with a payload")
            };
        }
        if !payload.len().is_multiple_of(6) {
            return connection_error(Reason::FRAME_SIZE_ERROR, "SETTINGS with an invalid length");
        }
        let mut window = self.initial_window;
        for pair in payload.as_chunks::<6>().0 {
            let value = u32_at(pair, 2);
            match u16::from_be_bytes([pair[0], pair[1]]) {
                setting::HEADER_TABLE_SIZE => self.encoder.set_max_size(value as usize),
                setting::ENABLE_PUSH if value > 1 => {
                    return connection_error(
                        Reason::PROTOCOL_ERROR,
                        "SETTINGS_ENABLE_PUSH must be 0 or 1",
                    );
                }
                setting::INITIAL_WINDOW_SIZE if i64::from(value) > MAX_WINDOW => {
                    return connection_error(
                        Reason::FLOW_CONTROL_ERROR,
                        "flow-control window exceeds 2^31 - 1",
                    );
                }
                // The last value in the frame wins (RFC 9113 §6.5.3).
                setting::INITIAL_WINDOW_SIZE => window = i64::from(value),
                setting::MAX_FRAME_SIZE => match value as usize {
                    // Accept a larger limit but do not use it: larger frames would delay other
                    // streams.
                    MAX_FRAME_SIZE..0x100_0000 => {}
                    _ => {
                        return connection_error(
                            Reason::PROTOCOL_ERROR,
                            "SETTINGS_MAX_FRAME_SIZE must be 2^14 to 2^24 - 1",
                        );
                    }
                },
                _ => {}
            }
        }
        if window != self.initial_window {
            self.set_initial_window(window)?;
        }
        self.outgoing.put(
            &FrameHeader { length: 0, kind: kind::SETTINGS, flags: flag::ACK, stream: 0 }.bytes(),
        );
        Ok(())
    }

    /// Applies a new SETTINGS_INITIAL_WINDOW_SIZE, also to open streams (RFC 9113 §6.9.2).
    fn set_initial_window(&mut self, window: i64) -> Outcome {
        if !self.window_changes.allows() {
            return connection_error(
                Reason::ENHANCE_YOUR_CALM,
                "too many SETTINGS_INITIAL_WINDOW_SIZE changes",
            );
        }
        let more = window - self.initial_window;
        self.initial_window = window;
        let mut widest = window;
        for (_, stream) in &mut self.streams {
            stream.send_window += more;
            widest = widest.max(stream.send_window);
            if more > 0 {
                stream.wake_writer();
            }
        }
        if widest > MAX_WINDOW {
            return connection_error(
                Reason::FLOW_CONTROL_ERROR,
                "flow-control window exceeds 2^31 - 1",
            );
        }
        Ok(())
    }

    fn handle_ping(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        if header.stream != 0 {
            return connection_error(Reason::PROTOCOL_ERROR, "PING on a stream other than 0");
        }
        if payload.len() != 8 {
            return connection_error(Reason::FRAME_SIZE_ERROR, "PING with an invalid length");
        }
        if !header.has(flag::ACK) {
            self.activity.pings += 1;
            self.put_ping(flag::ACK, payload);
        } else if payload == SHUTDOWN_PING && self.phase == Phase::GoAwaySent {
            self.phase = Phase::Draining(self.last_stream_id);
            self.put_go_away(self.last_stream_id, Reason::NO_ERROR, b"");
        }
        Ok(())
    }

    fn handle_go_away(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        if header.stream != 0 {
            return connection_error(Reason::PROTOCOL_ERROR, "GOAWAY on a stream other than 0");
        }
        if payload.len() < 8 {
            return connection_error(Reason::FRAME_SIZE_ERROR, "GOAWAY with an invalid length");
        }
        self.received_goaway = true;
        Ok(())
    }

    fn handle_window_update(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        if payload.len() != 4 {
            return connection_error(
                Reason::FRAME_SIZE_ERROR,
                "WINDOW_UPDATE with an invalid length",
            );
        }
        let more = i64::from(u32_at(payload, 0) & 0x7fff_ffff);
        if header.stream == 0 {
            self.send_window += more;
            if more == 0 {
                return connection_error(
                    Reason::PROTOCOL_ERROR,
                    "WINDOW_UPDATE with a zero increment",
                );
            }
            if self.send_window > MAX_WINDOW {
                return connection_error(
                    Reason::FLOW_CONTROL_ERROR,
                    "flow-control window exceeds 2^31 - 1",
                );
            }
            self.grant_next_turn();
            return Ok(());
        }
        let number = self.non_idle_stream(header)?;
        let Some(slot) = self.open_streams.get(number) else { return Ok(()) };
        let stream = &mut self.streams[slot];
        stream.send_window += more;
        if more == 0 {
            return self.stream_error(slot, Reason::PROTOCOL_ERROR);
        }
        if stream.send_window > MAX_WINDOW {
            return self.stream_error(slot, Reason::FLOW_CONTROL_ERROR);
        }
        stream.wake_writer();
        Ok(())
    }

    /// Returns the frame's stream identifier, if the client has opened that stream. Any other is a
    /// connection error (RFC 9113 §5.1).
    fn non_idle_stream(&self, header: FrameHeader) -> Result<u32, ConnectionError> {
        if header.stream == 0
            || header.stream.is_multiple_of(2)
            || header.stream > self.last_stream_id
        {
            return Err(ConnectionError {
                reason: Reason::PROTOCOL_ERROR,
                why: "frame on a stream that was never opened",
            });
        }
        Ok(header.stream)
    }

    /// Resets a stream for a stream error (RFC 9113 §5.4.2). Too many become a connection error.
    fn stream_error(&mut self, slot: usize, reason: Reason) -> Outcome {
        self.reset_stream(slot, reason);
        if !self.stream_errors.allows() {
            return connection_error(Reason::ENHANCE_YOUR_CALM, "too many stream errors");
        }
        Ok(())
    }
}

/// Parses the frame header, if `bytes` contains all of it. An oversized frame is rejected here,
/// before its payload is buffered (RFC 9113 §4.2).
pub(in crate::http2) fn parse_frame_header(
    bytes: &[u8],
) -> Result<Option<FrameHeader>, ConnectionError> {
    let header = (bytes.len() >= frame::HEADER_LEN).then(|| FrameHeader::read(bytes));
    match header {
        Some(header) if header.length > MAX_FRAME_SIZE => Err(ConnectionError {
            reason: Reason::FRAME_SIZE_ERROR,
            why: "frame larger than 16384 bytes",
        }),
        header => Ok(header),
    }
}

/// A frame's payload without its padding.
pub(in crate::http2) fn unpadded(
    header: FrameHeader,
    payload: &[u8],
) -> Result<&[u8], ConnectionError> {
    if !header.has(flag::PADDED) {
        return Ok(payload);
    }
    let cut = payload
        .split_first()
        .and_then(|(&padding, rest)| rest.get(..rest.len().checked_sub(usize::from(padding))?));
    cut.ok_or(ConnectionError {
        reason: Reason::PROTOCOL_ERROR,
        why: "padding exceeds the frame payload",
    })
}
