//! Test doubles: in-memory pipes, a manual clock, and an address that never responds.

mod blackhole;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite};

use super::BoxFuture;
use super::timers::Timers;
pub use blackhole::Blackhole;

/// Timers that advance only when the test says so.
#[derive(Clone, Default)]
pub struct TestTimers(Arc<Mutex<TimerState>>);

#[derive(Default)]
struct TimerState {
    now: Duration,
    sleepers: Vec<(Duration, Waker)>,
}

impl TestTimers {
    pub fn advance(&self, time: Duration) {
        let mut state = self.0.lock().unwrap();
        state.now += time;
        let now = state.now;
        let due: Vec<_> = state.sleepers.extract_if(.., |(at, _)| *at <= now).collect();
        drop(state);
        for (_, waker) in due {
            waker.wake();
        }
    }
}

impl Timers for TestTimers {
    fn now(&self) -> Duration {
        self.0.lock().unwrap().now
    }

    fn sleep(&self, time: Duration) -> BoxFuture<()> {
        let state = self.0.clone();
        let at = self.now().saturating_add(time);
        Box::pin(poll_fn(move |cx| {
            let mut state = state.lock().unwrap();
            if state.now >= at {
                return Poll::Ready(());
            }
            state.sleepers.push((at, cx.waker().clone()));
            Poll::Pending
        }))
    }
}

/// One direction of a pipe.
#[derive(Default)]
struct Direction {
    bytes: VecDeque<u8>,
    closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
    writes: usize,
}

/// One end of a pipe that holds 64 KiB each way.
pub struct Pipe {
    read: Arc<Mutex<Direction>>,
    write: Arc<Mutex<Direction>>,
}

/// Counts the write calls on one end of a pipe.
pub struct Writes(Arc<Mutex<Direction>>);

impl Writes {
    pub fn count(&self) -> usize {
        self.0.lock().unwrap().writes
    }
}

pub fn pipe() -> (Pipe, Pipe) {
    let a = Arc::<Mutex<Direction>>::default();
    let b = Arc::<Mutex<Direction>>::default();
    (Pipe { read: a.clone(), write: b.clone() }, Pipe { read: b, write: a })
}

impl Pipe {
    /// Returns the counter of write calls on this end.
    pub fn writes(&self) -> Writes {
        Writes(self.write.clone())
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut direction = self.read.lock().unwrap();
        if direction.bytes.is_empty() && !direction.closed {
            direction.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = direction.bytes.len().min(buffer.len());
        io::Read::read_exact(&mut direction.bytes, &mut buffer[..count])?;
        if let Some(waker) = direction.writer.take() {
            waker.wake();
        }
        Poll::Ready(Ok(count))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut direction = self.write.lock().unwrap();
        if direction.closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let count = (64 * 1024 - direction.bytes.len()).min(bytes.len());
        if count == 0 && !bytes.is_empty() {
            direction.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        direction.writes += 1;
        direction.bytes.extend(&bytes[..count]);
        if let Some(waker) = direction.reader.take() {
            waker.wake();
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Like async-net, a flush that completes immediately drops the pending write's waker.
        self.write.lock().unwrap().writer = None;
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut direction = self.write.lock().unwrap();
        direction.closed = true;
        if let Some(waker) = direction.reader.take() {
            waker.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        for direction in [&self.read, &self.write] {
            let mut direction = direction.lock().unwrap();
            direction.closed = true;
            if let Some(waker) = direction.reader.take() {
                waker.wake();
            }
            if let Some(waker) = direction.writer.take() {
                waker.wake();
            }
        }
    }
}
