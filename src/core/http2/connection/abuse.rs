//! Detects clients that waste the server's time or memory without violating the protocol.

use std::time::Duration;

use super::Connection;
use crate::http2::stream::StreamId;

/// The time in which a used-up [`RateLimit`] recovers completely.
const RECOVERY_SECS: u32 = 10;
/// The stream table gives its memory back after it has held more streams than this.
pub(super) const KEPT_STREAMS: usize = 128;

/// Allows a burst of `BURST` events, and that many more every [`RECOVERY_SECS`].
#[derive(Default)]
pub(super) struct RateLimit<const BURST: u32>(u32);

impl<const BURST: u32> RateLimit<BURST> {
    /// Counts an event, and returns whether it is within the limit.
    pub fn allows(&mut self) -> bool {
        self.0 += 1;
        self.0 <= BURST
    }

    fn recover(&mut self, secs: u32) {
        self.0 = self.0.saturating_sub(secs.saturating_mul(BURST / RECOVERY_SECS));
    }
}

impl<H> Connection<H> {
    /// Tells the connection the time, on any monotonic clock, which lets its rate limits recover.
    /// Without it they count over the connection's lifetime.
    pub(crate) fn set_time(&mut self, now: Duration) {
        if now.as_secs() > self.secs {
            let secs = u32::try_from(now.as_secs() - self.secs).unwrap_or(u32::MAX);
            self.secs = now.as_secs();
            self.stream_errors.recover(secs);
            self.empty_frames.recover(secs);
            self.window_changes.recover(secs);
        }
    }

    /// Lets the client pause a request indefinitely without [`Connection::probe_stall`] reporting
    /// it.
    pub(crate) fn allow_idle(&mut self, id: StreamId) {
        self.streams[id.slot].may_idle = true;
    }

    /// Whether the client held up a transfer at this call and at the previous one, and has moved
    /// fewer than `min_bytes` in between. The transfer is a response that lacks flow-control
    /// window, an incomplete frame or header block, or an incomplete request that may not idle.
    ///
    /// While the socket is full, windows are ignored: the client cannot return what it has not
    /// seen.
    pub(crate) fn probe_stall(&mut self, is_socket_full: bool, min_bytes: u64) -> bool {
        let awaits_window = !self.window_waiters.is_empty() && !is_socket_full;
        let in_frame = self.block.is_some() || !self.partial.is_empty();
        let before = std::mem::replace(
            &mut self.probe,
            Probe { awaits_window, in_frame, ..Probe::default() },
        );
        let mut sent = before.sent_by_freed;
        let mut has_stalled = false;
        let mut awaits_input = before.in_frame && in_frame;
        for (_, stream) in &mut self.streams {
            let is_blocked = stream.is_blocked
                && stream.send_window <= 0
                && !stream.is_send_closed()
                && !is_socket_full;
            has_stalled |= std::mem::replace(&mut stream.was_blocked, is_blocked)
                && is_blocked
                && stream.sent < min_bytes;
            sent += std::mem::take(&mut stream.sent);
            // A request without window is waiting for the server.
            let is_open = !stream.is_remote_closed && stream.reset.is_none();
            let is_arriving = is_open && !stream.may_idle && stream.receive_window > 0;
            awaits_input |= std::mem::replace(&mut stream.was_arriving, is_arriving) && is_arriving;
        }
        has_stalled
            || (before.awaits_window && awaits_window && sent < min_bytes)
            || (awaits_input && before.received < min_bytes)
    }

    /// Frees the tables that a burst of streams has enlarged, once few streams are left.
    pub(super) fn shrink_after_burst(&mut self) {
        if self.streams.len() < KEPT_STREAMS / 8 {
            self.had_burst = false;
            self.streams.shrink_to_fit();
            self.requests.shrink_to_fit();
            self.window_waiters.shrink_to_fit();
        }
    }
}

/// The state at the last [`Connection::probe_stall`], and the progress since.
#[derive(Default)]
pub(super) struct Probe {
    /// A response lacked the connection's send window.
    awaits_window: bool,
    /// A frame or header block was incomplete.
    in_frame: bool,
    /// Bytes received.
    pub received: u64,
    /// Response bytes of the streams that have been freed.
    pub sent_by_freed: u64,
}
