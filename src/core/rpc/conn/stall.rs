//! Closes stalled connections while memory is scarce.
//!
//! The budgets make clients wait, but only closing a connection frees the memory that a stalled
//! client holds. While memory is plentiful, a connection is not checked and has no timer.
//!
//! Memory is scarce while one of the budgets `Calls`, `SmallRequests`, `Responses` and `RowLists`
//! is exhausted, or the queue of large requests is stuck. Each connection is then checked every
//! 3 s. It is closed if it has moved under 16 KiB while a response waits for it, or while it has an
//! unfinished header block or HTTP/2 request other than a watch or keepalive stream.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use event_listener::EventListener;
use futures_lite::{AsyncRead, AsyncWrite};

use super::context::ConnectionContext;
use crate::memory::Reservation;
use crate::metrics::Rejection;
use crate::net::BoxFuture;
use crate::net::stream::Stream;

/// Time between two checks of a connection. Ordinary bursts exhaust a budget too, so a client on a
/// busy board must be able to pause for a moment.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// A transfer has stalled if it moved fewer bytes than this between two checks.
pub const MIN_PROGRESS_BYTES: u64 = 16 * 1024;
/// Memory of the frames or headers that queue up behind a full socket, in bytes.
const BLOCKED_OUTPUT_BYTES: usize = 32 * 1024;
/// The size of rustls's send buffer, in bytes.
const TLS_OUTPUT_BYTES: usize = 64 * 1024;

/// Decides when one connection is closed for stalling.
pub struct StallGuard {
    conn: Arc<ConnectionContext>,
    wait: Wait,
    /// Covers the connection's output buffers while its socket is full.
    buffers: Option<Reservation>,
    /// The total bytes written at the last check, if the socket was full then.
    written_when_full: Option<u64>,
}

enum Wait {
    Scarcity(EventListener),
    NextCheck(BoxFuture<()>),
    /// Nothing is awaited yet.
    Start,
}

impl StallGuard {
    pub fn new(conn: Arc<ConnectionContext>) -> StallGuard {
        StallGuard { conn, wait: Wait::Start, buffers: None, written_when_full: None }
    }

    /// Records whether output is waiting for the socket.
    pub fn set_socket_full(&mut self, is_full: bool) {
        if !is_full {
            (self.buffers, self.written_when_full) = (None, None);
        } else if self.buffers.is_none() {
            let tls = if self.conn.peer.tls { TLS_OUTPUT_BYTES } else { 0 };
            self.buffers = Some(self.conn.memory.charge_output(BLOCKED_OUTPUT_BYTES + tls));
        }
    }

    /// Ready when the connection must be closed. At each check, `probe` receives whether the socket
    /// is full. It returns the total bytes written, and whether the protocol has seen the client
    /// stall since the previous check.
    pub fn poll(
        &mut self,
        cx: &mut Context<'_>,
        probe: &mut dyn FnMut(bool) -> (u64, bool),
    ) -> Poll<()> {
        loop {
            match &mut self.wait {
                Wait::Start => {}
                Wait::Scarcity(listener) => ready!(Pin::new(listener).poll(cx)),
                Wait::NextCheck(timer) => {
                    ready!(timer.as_mut().poll(cx));
                    // Whether memory is still scarce does not matter. The first eviction ends
                    // scarcity for a moment, until a waiting client takes the freed memory.
                    if self.check(probe) {
                        self.wait = Wait::Start;
                        Rejection::StalledConnection.record();
                        log::debug!("remote-addr":% = self.conn.peer.addr; "closing a connection: stalled while memory is scarce");
                        return Poll::Ready(());
                    }
                }
            }
            // Listen first, in case memory becomes scarce in between.
            self.wait = Wait::Scarcity(self.conn.memory.listen_for_scarcity());
            if self.conn.memory.is_scarce() {
                // This only records the starting point for the next check.
                self.check(probe);
                self.wait = Wait::NextCheck(self.conn.timers.sleep(CHECK_INTERVAL));
            }
        }
    }

    /// Whether the client has stalled since the previous call.
    fn check(&mut self, probe: &mut dyn FnMut(bool) -> (u64, bool)) -> bool {
        let is_full = self.buffers.is_some();
        let (written, has_stalled) = probe(is_full);
        let before = std::mem::replace(&mut self.written_when_full, is_full.then_some(written));
        has_stalled || before.is_some_and(|before| written - before < MIN_PROGRESS_BYTES)
    }
}

/// A stream whose writes fail when its [`StallGuard`] closes it. It carries HTTP/1.1 and WebSocket.
pub struct GuardedStream {
    stream: Stream,
    guard: StallGuard,
    /// Total bytes written.
    written: u64,
}

impl GuardedStream {
    pub fn new(stream: Stream, conn: Arc<ConnectionContext>) -> GuardedStream {
        GuardedStream { stream, guard: StallGuard::new(conn), written: 0 }
    }

    fn after_write(
        &mut self,
        outcome: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.guard.set_socket_full(outcome.is_pending());
        if let Poll::Ready(outcome) = outcome {
            return Poll::Ready(outcome.inspect(|count| self.written += *count as u64));
        }
        ready!(self.guard.poll(cx, &mut |_| (self.written, false)));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")))
    }
}

impl AsyncRead for GuardedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for GuardedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.after_write(outcome, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.stream).poll_flush(cx).map_ok(|()| 0);
        self.after_write(outcome, cx).map_ok(drop)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.stream).poll_close(cx).map_ok(|()| 0);
        self.after_write(outcome, cx).map_ok(drop)
    }
}
