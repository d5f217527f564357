//! An in-memory connection. The server's end is asynchronous, and the client's end never blocks.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use futures_lite::{AsyncRead, AsyncWrite};

/// Buffer size per direction in bytes, like a socket buffer.
const CAPACITY: usize = 64 * 1024;

/// The buffer for one direction.
#[derive(Default)]
struct Channel {
    bytes: VecDeque<u8>,
    closed: bool,
    wakers: Vec<Waker>,
}

impl Channel {
    fn wait<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        self.wakers.push(cx.waker().clone());
        Poll::Pending
    }

    fn wake(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Channel>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Channel> {
        self.0.lock().expect("the lock is not poisoned")
    }

    fn close(&self) {
        let mut channel = self.lock();
        channel.closed = true;
        channel.wake();
    }
}

/// The server's end.
pub struct ServerEnd {
    read: Shared,
    write: Shared,
}

/// The client's end.
pub struct ClientEnd {
    read: Shared,
    write: Shared,
}

/// Creates a connected pair of ends.
pub fn pipe() -> (ClientEnd, ServerEnd) {
    let up = Shared::default();
    let down = Shared::default();
    (ClientEnd { read: down.clone(), write: up.clone() }, ServerEnd { read: up, write: down })
}

impl ClientEnd {
    /// Writes as many bytes as fit in the buffer and returns their number.
    pub fn write(&self, bytes: &[u8]) -> usize {
        let mut channel = self.write.lock();
        let count = bytes.len().min(CAPACITY - channel.bytes.len());
        if !channel.closed {
            channel.bytes.extend(&bytes[..count]);
        }
        channel.wake();
        count
    }

    /// Reads all buffered bytes.
    pub fn read(&self) -> Vec<u8> {
        let mut channel = self.read.lock();
        let bytes = channel.bytes.drain(..).collect();
        channel.wake();
        bytes
    }

    /// Closes the write side.
    pub fn finish(&self) {
        self.write.close();
    }
}

impl Drop for ClientEnd {
    fn drop(&mut self) {
        self.read.close();
        self.write.close();
    }
}

impl AsyncRead for ServerEnd {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut channel = self.read.lock();
        if channel.bytes.is_empty() && !channel.closed {
            return channel.wait(cx);
        }
        Poll::Ready(io::Read::read(&mut channel.bytes, buffer))
    }
}

impl AsyncWrite for ServerEnd {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut channel = self.write.lock();
        if channel.closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let count = bytes.len().min(CAPACITY - channel.bytes.len());
        if count == 0 && !bytes.is_empty() {
            return channel.wait(cx);
        }
        channel.bytes.extend(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write.close();
        Poll::Ready(Ok(()))
    }
}

impl Drop for ServerEnd {
    fn drop(&mut self) {
        self.read.close();
        self.write.close();
    }
}
