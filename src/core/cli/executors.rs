//! The threads that serve connections, and their replacement when a read of the disk blocks one.
//!
//! Small reads run on the connection's thread, because a switch of threads costs more than the
//! read. If the kernel has evicted the page and the disk stalls, a new thread takes over the other
//! tasks.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use smol::Executor;

use crate::error::Fault;
use crate::host::disk_reads;
use crate::net::poller::Poller;

/// Maximum number of client executor threads. On a small board, the event loop and the disk cannot
/// keep more of them busy.
const MAX_EXECUTORS: usize = 4;
/// Most threads of one executor, of which all but one are blocked. Once a read hangs, further ones
/// use the blocking pool.
const MAX_THREADS: usize = 8;

/// The executors of a server, each on a thread of its own. On a shared executor, a thread that
/// finds work wakes another one, which dominates the cost of sequential requests.
pub(super) struct Executors {
    pub peers: Arc<Executor<'static>>,
    pub clients: Vec<Arc<Executor<'static>>>,
}

impl Executors {
    pub fn start() -> Result<Executors, Fault> {
        Executors::try_start()
            .map_err(|e| Fault::new(format!("cannot start an executor thread: {e}")))
    }

    fn try_start() -> io::Result<Executors> {
        let mut workers = vec![Worker::start("peers".into())?];
        for n in 0..thread::available_parallelism().map_or(1, NonZero::get).min(MAX_EXECUTORS) {
            workers.push(Worker::start(format!("rpc-{n}"))?);
        }
        let peers = workers[0].executor.clone();
        let clients = workers[1..].iter().map(|worker| worker.executor.clone()).collect();
        thread::Builder::new().name("read-monitor".into()).spawn(move || monitor(workers))?;
        Ok(Executors { peers, clients })
    }
}

/// Neither logs nor touches the disk, so it never blocks.
fn monitor(mut workers: Vec<Worker>) {
    loop {
        thread::sleep(disk_reads::SAMPLE_INTERVAL);
        disk_reads::sample();
        for worker in &mut workers {
            worker.replace_if_blocked();
        }
    }
}

/// An executor, and the threads that run it.
struct Worker {
    name: String,
    executor: Arc<Executor<'static>>,
    poller: Arc<Poller>,
    threads: Vec<JoinHandle<()>>,
    /// The poller's turn at the last sample.
    sampled_turn: Option<u32>,
}

impl Worker {
    fn start(name: String) -> io::Result<Worker> {
        let mut worker = Worker {
            name,
            executor: Arc::default(),
            poller: Poller::new()?,
            threads: Vec::new(),
            sampled_turn: None,
        };
        worker.spawn(|poller, executor| poller.run_until_replaced(executor))?;
        Ok(worker)
    }

    fn spawn(
        &mut self,
        run: impl FnOnce(Arc<Poller>, &Executor<'static>) + Send + 'static,
    ) -> io::Result<()> {
        let poller = self.poller.clone();
        let executor = self.executor.clone();
        let work = move || {
            disk_reads::set_executor(executor.clone());
            run(poller, &executor);
        };
        self.threads.push(thread::Builder::new().name(self.name.clone()).spawn(work)?);
        Ok(())
    }

    fn replace_if_blocked(&mut self) {
        self.threads.retain(|thread| !thread.is_finished());
        let earlier = std::mem::replace(&mut self.sampled_turn, self.poller.busy_turn());
        let is_blocked = earlier == self.sampled_turn && disk_reads::is_hung();
        if let Some(turn) = earlier
            && is_blocked
            && self.threads.len() < MAX_THREADS
        {
            // After a failure, the next sample tries again.
            _ = self.spawn(move |poller, executor| poller.take_over(turn, executor));
        }
    }
}
