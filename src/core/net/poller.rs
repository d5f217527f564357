//! A per-thread epoll reactor: each executor thread waits for the sockets that it serves.
//!
//! This replaces smol's reactor (async-io, which async-net uses) for accepted sockets only.
//! async-io has one reactor thread for the whole process, which wakes the thread that serves a
//! socket. For sequential requests that costs an extra thread switch and about ten system calls per
//! request. With this poller, the CPU time per read with one client fell from 36-43 µs to 25 µs.
//! Tasks still run on smol's executor, and listeners, outbound connections and timers still use its
//! reactor.
//!
//! A task passes its socket to [`adopt`] and gets a stream back. Sockets are registered
//! edge-triggered, so a socket counts as ready until a read or write shows that it is exhausted.

pub(crate) mod wakeups;

use std::cell::OnceCell;
use std::future::pending;
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

use futures_lite::{AsyncRead, AsyncWrite};
use futures_util::task::AtomicWaker;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};
use rustix::io::Errno;
use rustix::net::Shutdown;
use slab::Slab;
use smol::Executor;

use wakeups::{Sleeper, Target};

/// Maximum number of events per `epoll_wait`.
const MAX_EVENTS: usize = 256;
/// The epoll token of the waker's eventfd. A socket's token is its slab index.
const WAKER_TOKEN: u64 = u64::MAX;
const ZERO_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

thread_local! {
    static CURRENT: OnceCell<Arc<Poller>> = const { OnceCell::new() };
}

/// The epoll reactor of one executor thread.
pub struct Poller {
    epoll: OwnedFd,
    waker: Arc<EventFdWaker>,
    sockets: Mutex<Slab<Arc<Readiness>>>,
    /// Odd while the thread runs tasks. The thread that makes it even goes on to wait for the
    /// sockets, so only one ever does.
    turn: AtomicU32,
}

/// Interrupts the thread's `epoll_wait` when one of its tasks is woken, from any thread.
struct EventFdWaker {
    event: OwnedFd,
    notified: AtomicBool,
    /// Whether the thread is in `epoll_wait`, or about to enter it.
    asleep: AtomicBool,
}

impl Wake for EventFdWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // No wakeup is lost: the poller sets `asleep` before it reads `notified`, and this sets
        // `notified` before it reads `asleep`.
        if !self.notified.swap(true, Ordering::SeqCst) && self.asleep.load(Ordering::SeqCst) {
            wakeups::wake(Target::Pollers, self);
        }
    }
}

impl Sleeper for EventFdWaker {
    fn interrupt(&self) {
        // The write fails only if the counter is full, and then a wakeup is already pending.
        let _ = rustix::io::write(&self.event, &1_u64.to_ne_bytes());
    }
}

impl Poller {
    /// Creates a poller, to be run by a new thread.
    ///
    /// # Errors
    /// The process has run out of file descriptors.
    pub fn new() -> io::Result<Arc<Poller>> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        epoll::add(
            &epoll,
            &event,
            EventData::new_u64(WAKER_TOKEN),
            EventFlags::IN | EventFlags::ET,
        )?;
        let waker = EventFdWaker {
            event,
            notified: AtomicBool::new(false),
            asleep: AtomicBool::new(false),
        };
        Ok(Arc::new(Poller {
            epoll,
            waker: Arc::new(waker),
            sockets: Mutex::default(),
            turn: AtomicU32::new(0),
        }))
    }

    /// Identifies the current run of tasks; `None` while the thread waits for sockets.
    pub(crate) fn busy_turn(&self) -> Option<u32> {
        Some(self.turn.load(Ordering::Acquire)).filter(|turn| turn % 2 == 1)
    }

    /// Takes the place of the thread that is still in `turn`, if it is. That thread keeps the task
    /// that blocks it.
    pub(crate) fn take_over(self: Arc<Poller>, turn: u32, executor: &Executor<'_>) {
        if self.end_turn(turn) {
            self.run_until_replaced(executor);
        }
    }

    fn end_turn(&self, turn: u32) -> bool {
        self.turn
            .compare_exchange(turn, turn.wrapping_add(1), Ordering::AcqRel, Ordering::Relaxed)
            .is_ok()
    }

    /// Runs the executor's tasks on the calling thread, until another has called [`Poller::take_over`].
    pub(crate) fn run_until_replaced(self: Arc<Poller>, executor: &Executor<'_>) {
        CURRENT.with(|current| {
            current.set(self.clone()).unwrap_or_else(|_| panic!("a thread has one poller"))
        });
        let waker = Waker::from(self.waker.clone());
        let mut tasks = pin!(executor.run(pending::<!>()));
        let mut events = Vec::with_capacity(MAX_EVENTS);
        loop {
            self.waker.notified.store(false, Ordering::SeqCst);
            let turn = self.turn.fetch_add(1, Ordering::AcqRel).wrapping_add(1);
            let Poll::Pending = tasks.as_mut().poll(&mut Context::from_waker(&waker));
            if !self.end_turn(turn) {
                return;
            }
            self.wait(&mut events);
        }
    }

    /// Blocks until a socket is ready or a task is woken, then wakes the tasks of the ready
    /// sockets.
    fn wait(&self, events: &mut Vec<epoll::Event>) {
        self.waker.asleep.store(true, Ordering::SeqCst);
        let timeout = self.waker.notified.load(Ordering::SeqCst).then_some(&ZERO_TIMEOUT);
        events.clear();
        match epoll::wait(&self.epoll, rustix::buffer::spare_capacity(events), timeout) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => panic!("cannot wait for sockets: {error}"),
        }
        self.waker.asleep.store(false, Ordering::SeqCst);
        for event in events {
            let flags = event.flags;
            let index = event.data.u64();
            // The index may have been reused by a new socket, which then sees one spurious wakeup.
            let socket =
                usize::try_from(index).ok().and_then(|index| self.sockets().get(index).cloned());
            if let Some(socket) = socket {
                socket.set_ready(flags);
            }
        }
    }

    fn sockets(&self) -> MutexGuard<'_, Slab<Arc<Readiness>>> {
        self.sockets.lock().expect("a panic aborts the process")
    }

    fn adopt(self: &Arc<Poller>, socket: OwnedFd) -> io::Result<PolledSocket> {
        let readiness = Arc::new(Readiness::default());
        let index = self.sockets().insert(readiness.clone());
        let adopted = PolledSocket { socket, readiness, index, poller: self.clone() };
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&self.epoll, &adopted.socket, EventData::new_u64(index as u64), flags)?;
        Ok(adopted)
    }
}

/// Registers a non-blocking stream socket with the calling thread's poller. If the thread has none,
/// the socket is returned as `Ok(Err(socket))`.
///
/// # Errors
/// `epoll_ctl` failed, for lack of memory or of epoll watches.
pub fn adopt(socket: OwnedFd) -> io::Result<Result<PolledSocket, OwnedFd>> {
    match CURRENT.with(|current| current.get().cloned()) {
        Some(poller) => poller.adopt(socket).map(Ok),
        None => Ok(Err(socket)),
    }
}

/// A socket's readiness. A set flag means that the operation may succeed and should be tried.
struct Readiness {
    readable: AtomicBool,
    writable: AtomicBool,
    /// The peer hung up or the socket failed. No further event will come, so reads are always
    /// tried.
    is_closed: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Default for Readiness {
    fn default() -> Readiness {
        let readable = AtomicBool::new(true);
        let writable = AtomicBool::new(true);
        let reader = AtomicWaker::new();
        let writer = AtomicWaker::new();
        Readiness { readable, writable, is_closed: AtomicBool::new(false), reader, writer }
    }
}

impl Readiness {
    fn set_ready(&self, flags: EventFlags) {
        let closed = EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR;
        if flags.intersects(closed) {
            self.is_closed.store(true, Ordering::SeqCst);
        }
        if flags.intersects(closed | EventFlags::IN) {
            self.readable.store(true, Ordering::SeqCst);
            self.reader.wake();
        }
        if flags.intersects(EventFlags::OUT | EventFlags::HUP | EventFlags::ERR) {
            self.writable.store(true, Ordering::SeqCst);
            self.writer.wake();
        }
    }
}

/// A socket registered with the poller of the thread that serves it.
pub struct PolledSocket {
    socket: OwnedFd,
    readiness: Arc<Readiness>,
    index: usize,
    poller: Arc<Poller>,
}

/// Closing the socket removes it from the epoll set.
impl Drop for PolledSocket {
    fn drop(&mut self) {
        self.poller.sockets().remove(self.index);
    }
}

/// Runs `work` while the socket may be ready, until it does not block. `is_exhausted` decides from
/// the byte count whether the next call would block.
fn attempt(
    is_ready: &AtomicBool,
    waker: &AtomicWaker,
    cx: &Context<'_>,
    mut work: impl FnMut() -> Result<usize, Errno>,
    is_exhausted: impl FnOnce(usize) -> bool,
) -> Poll<io::Result<usize>> {
    loop {
        // Clear the flag before the attempt, so that an event during the attempt sets it again.
        if !is_ready.swap(false, Ordering::SeqCst) {
            waker.register(cx.waker());
            if !is_ready.swap(false, Ordering::SeqCst) {
                return Poll::Pending;
            }
        }
        match work() {
            Err(Errno::AGAIN) => {}
            Err(Errno::INTR) => is_ready.store(true, Ordering::SeqCst),
            result => {
                if !result.is_ok_and(is_exhausted) {
                    is_ready.store(true, Ordering::SeqCst);
                }
                return Poll::Ready(result.map_err(io::Error::from));
            }
        }
    }
}

impl AsyncRead for PolledSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let Readiness { readable, reader, is_closed, .. } = &*self.readiness;
        let requested = buffer.len();
        // epoll(7): on a stream socket, a short read means that no more data is available.
        let is_exhausted = |count| count < requested && !is_closed.load(Ordering::SeqCst);
        attempt(readable, reader, cx, || rustix::io::read(&self.socket, &mut *buffer), is_exhausted)
    }
}

impl AsyncWrite for PolledSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Readiness { writable, writer, .. } = &*self.readiness;
        let length = slices.iter().map(|slice| slice.len()).sum::<usize>();
        attempt(
            writable,
            writer,
            cx,
            || rustix::io::writev(&self.socket, slices),
            |count| count < length,
        )
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(rustix::net::shutdown(&self.socket, Shutdown::Write).map_err(io::Error::from))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::thread;

    use futures_lite::{AsyncReadExt, AsyncWriteExt, future};

    use super::*;

    /// An executor on a thread of its own.
    fn executor() -> Arc<Executor<'static>> {
        let executor = Arc::new(Executor::new());
        let poller = Poller::new().unwrap();
        let run = executor.clone();
        thread::spawn(move || poller.run_until_replaced(&run));
        executor
    }

    #[test]
    fn another_thread_serves_the_sockets_of_a_blocked_one() {
        let executor = Arc::new(Executor::new());
        let poller = Poller::new().unwrap();
        let first = thread::spawn({
            let poller = poller.clone();
            let executor = executor.clone();
            move || poller.run_until_replaced(&executor)
        });
        let mut echo = served(&executor, |mut socket| async move {
            let mut byte = [0];
            while socket.read_exact(&mut byte).await.is_ok() {
                socket.write_all(&byte).await.unwrap();
            }
        });
        let mut exchange = |byte| {
            let mut bytes = [byte];
            echo.write_all(&bytes).unwrap();
            echo.read_exact(&mut bytes).unwrap();
            assert_eq!(bytes, [byte]);
        };
        exchange(1);
        let barrier = Arc::new(std::sync::Barrier::new(2));
        let blocking = barrier.clone();
        executor
            .spawn(async move {
                blocking.wait();
                blocking.wait();
            })
            .detach();
        barrier.wait();
        let turn = poller.busy_turn().unwrap();
        thread::spawn(move || poller.take_over(turn, &executor));
        exchange(2);
        barrier.wait();
        first.join().unwrap();
        exchange(3);
    }

    /// Runs `serve` on the executor with one end of a socket pair, and returns the other end.
    fn served<F: Future<Output = ()> + Send + 'static>(
        executor: &Executor<'static>,
        serve: impl FnOnce(PolledSocket) -> F + Send + 'static,
    ) -> UnixStream {
        let (ours, theirs) = UnixStream::pair().unwrap();
        theirs.set_nonblocking(true).unwrap();
        let task = async move {
            let adopted =
                adopt(theirs.into()).unwrap().unwrap_or_else(|_| panic!("the thread has a poller"));
            serve(adopted).await;
        };
        executor.spawn(task).detach();
        ours
    }

    async fn echo(mut socket: PolledSocket) {
        let mut buffer = vec![0; 1000];
        loop {
            let count = socket.read(&mut buffer).await.unwrap();
            if count == 0 {
                return;
            }
            socket.write_all(&buffer[..count]).await.unwrap();
        }
    }

    #[test]
    fn events_reach_the_right_socket() {
        let executor = executor();
        let mut clients: Vec<_> = (0..50).map(|_| served(&executor, echo)).collect();
        for round in 0..20_u8 {
            for (n, client) in clients.iter_mut().enumerate() {
                client.write_all(&[n as u8, round]).unwrap();
            }
            for (n, client) in clients.iter_mut().enumerate().rev() {
                let mut response = [0; 2];
                client.read_exact(&mut response).unwrap();
                assert_eq!(response, [n as u8, round]);
            }
            // New sockets reuse the slab indexes.
            clients.truncate(40);
            clients.extend((0..10).map(|_| served(&executor, echo)));
        }
    }

    #[test]
    fn large_transfer_works_in_both_directions() {
        let sent: Vec<u8> = (0..5_000_000_u32).map(|n| (n % 251) as u8).collect();
        let mut client = served(&executor(), echo);
        let mut writer = client.try_clone().unwrap();
        let expected = sent.clone();
        let writing = thread::spawn(move || {
            writer.write_all(&sent).unwrap();
            writer.shutdown(std::net::Shutdown::Write).unwrap();
        });
        let mut received = Vec::new();
        client.read_to_end(&mut received).unwrap();
        writing.join().unwrap();
        assert!(received == expected, "{} bytes", received.len());
    }

    #[test]
    fn eof_with_the_last_bytes_is_seen() {
        let executor = executor();
        for _ in 0..100 {
            let (sender, receiver) = smol::channel::bounded(1);
            let mut client = served(&executor, |mut socket| async move {
                let mut all = Vec::new();
                socket.read_to_end(&mut all).await.unwrap();
                sender.send(all).await.unwrap();
            });
            client.write_all(b"the last words").unwrap();
            drop(client);
            assert_eq!(future::block_on(receiver.recv()).unwrap(), b"the last words");
        }
    }

    #[test]
    fn other_threads_wake_an_idle_poller() {
        let executor = executor();
        let (request_sender, requests) = smol::channel::bounded::<u32>(1);
        let (response, responses) = smol::channel::bounded(1);
        let double = async move {
            while let Ok(number) = requests.recv().await {
                response.send(2 * number).await.unwrap();
            }
        };
        executor.spawn(double).detach();
        for number in 0..1000 {
            request_sender.send_blocking(number).unwrap();
            assert_eq!(responses.recv_blocking().unwrap(), 2 * number);
        }
    }

    #[test]
    fn socket_is_returned_without_a_poller() {
        let (_ours, theirs) = UnixStream::pair().unwrap();
        assert!(adopt(theirs.into()).unwrap().is_err());
    }
}
