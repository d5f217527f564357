//! [`Stream`] is the one type for all transports: TCP, Unix sockets, TLS over either, and simulated
//! pipes. [`Socket`] wraps it to make an HTTP/2 connection cheap:
//!
//! - It reads through a thread-local buffer, so an idle connection holds no read buffer.
//! - After a read that would block, it does not read again until the stream signals readiness.
//! - It reads at most 64 KiB per turn of the connection's task, so one client cannot monopolize a
//!   thread.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use bytes::{Buf, Bytes};
use futures_lite::{AsyncRead, AsyncWrite};
use futures_util::task::AtomicWaker;

/// Maximum bytes read in one turn of a connection's task.
const MAX_READ_PER_TURN: usize = 64 * 1024;
const SCRATCH_SIZE: usize = 32 * 1024;

thread_local! {
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH_SIZE].into());
}

/// Anything a connection can run over.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// A type-erased byte stream that can push bytes back.
pub struct Stream {
    io: Box<dyn Io>,
    /// Bytes that were pushed back, to be read before `io`.
    unread: Bytes,
}

impl Stream {
    /// Wraps `io`.
    pub fn new(io: impl Io) -> Stream {
        Stream { io: Box::new(io), unread: Bytes::new() }
    }

    /// Pushes bytes back, so that the next read returns them. Panics if earlier ones are still
    /// unread.
    pub fn unread(&mut self, bytes: Bytes) {
        assert!(self.unread.is_empty(), "bytes that were pushed back earlier are still unread");
        self.unread = bytes;
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, buffer);
        }
        let count = self.unread.len().min(buffer.len());
        self.unread.copy_to_slice(&mut buffer[..count]);
        Poll::Ready(Ok(count))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_close(cx)
    }
}

/// Reads at most `max` bytes into the thread-local buffer, and passes them to `take`.
pub(crate) fn poll_read_scratch(
    stream: &mut (impl AsyncRead + Unpin),
    cx: &mut Context<'_>,
    max: usize,
    take: impl FnOnce(&[u8]),
) -> Poll<io::Result<usize>> {
    BUFFER.with_borrow_mut(|buffer| {
        let max = max.min(buffer.len());
        let count = ready!(Pin::new(stream).poll_read(cx, &mut buffer[..max]))?;
        take(&buffer[..count]);
        Poll::Ready(Ok(count))
    })
}

/// The stream of an HTTP/2 connection, optimized as the module documentation describes.
pub struct Socket {
    stream: Stream,
    gate: Arc<Gate>,
    gate_waker: Waker,
    /// Bytes that may still be read in this turn.
    turn_left: usize,
    /// Total bytes read.
    received: u64,
}

/// A waker that records whether the stream has signalled readiness since a read last blocked.
struct Gate {
    open: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Gate {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.open.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl Socket {
    /// Wraps `stream`.
    pub fn new(stream: Stream) -> Socket {
        let gate = Arc::new(Gate { open: AtomicBool::new(true), task: AtomicWaker::new() });
        let gate_waker = Waker::from(gate.clone());
        Socket { stream, gate, gate_waker, turn_left: MAX_READ_PER_TURN, received: 0 }
    }

    /// Resets the read limit. The connection's task calls this each time it is polled.
    pub(crate) fn begin_turn(&mut self) {
        self.turn_left = MAX_READ_PER_TURN;
    }

    /// Total bytes read. An increase shows that the remote side is alive.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Reads once and passes the bytes to `take`. A count of zero means end of stream.
    pub fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        take: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<usize>> {
        if self.turn_left == 0 {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.gate.task.register(cx.waker());
        // Close the gate before the read, so that a wakeup during the read reopens it.
        if !self.gate.open.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let mut context = Context::from_waker(&self.gate_waker);
        let result =
            ready!(poll_read_scratch(&mut self.stream, &mut context, self.turn_left, take));
        self.gate.open.store(true, Ordering::Release);
        let count = result?;
        self.turn_left -= count;
        self.received += count as u64;
        Poll::Ready(Ok(count))
    }

    /// Writes once.
    pub fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    /// Shuts down the write half. The stream can still be read.
    pub fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }

    /// Flushes the stream's own buffer. Do not call it while a write is pending: async-net keeps
    /// one write interest per stream, and a flush that completes immediately drops it.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}
