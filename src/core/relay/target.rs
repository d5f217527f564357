//! A member that takes relayed connections, and the two ways in which those end.
//!
//! The bytes are encrypted, so the relay can neither see a request nor send a GOAWAY. It therefore
//! asks the target to drain a connection, and cuts one only if the target is lost.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

use async_io::Timer;
use futures_lite::future;
use smol::lock::OnceCell;

use super::pipe;
use crate::server::PATIENCE;

/// Most connections to drain with one question. Dozens of handshakes at once would pause an API
/// server.
const DRAINS_PER_QUESTION: usize = 2;
/// Silence is counted in this many parts of [`PATIENCE`], so that a pause of this process is not
/// the target's.
const SILENT_INTERVALS: u32 = 8;

pub(super) struct Target {
    pub name: String,
    pub addresses: Vec<SocketAddr>,
    /// The source address of each relayed connection.
    connections: Mutex<VecDeque<SocketAddr>>,
    /// Counts its answers, and its responses on any relayed connection.
    signs_of_life: AtomicUsize,
    cut: OnceCell<()>,
}

impl Target {
    pub fn new(name: String, addresses: Vec<SocketAddr>) -> Target {
        Target {
            name,
            addresses,
            connections: Mutex::default(),
            signs_of_life: AtomicUsize::new(0),
            cut: OnceCell::new(),
        }
    }

    /// Relays `client` over `dialed`, until either closes or this target is lost.
    pub async fn serve(&self, client: &TcpStream, dialed: &TcpStream) {
        let Ok(source) = dialed.local_addr() else { return };
        self.connections().push_back(source);
        // Either side learns of an error by the end of its connection.
        let copied = async { _ = pipe::copy(client, dialed, || self.mark_alive()).await };
        future::or(async { *self.cut.wait().await }, future::or(copied, self.silent())).await;
        self.connections().retain(|other| *other != source);
    }

    pub fn mark_alive(&self) {
        self.signs_of_life.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends all connections at once.
    pub fn cut(&self) {
        _ = self.cut.set_blocking(());
    }

    /// The connections to name in the next question. Each gets another turn, because its handshake
    /// may not have ended yet.
    pub fn next_to_drain(&self) -> Vec<String> {
        let mut connections = self.connections();
        let next: Vec<String> =
            connections.iter().take(DRAINS_PER_QUESTION).map(SocketAddr::to_string).collect();
        connections.rotate_left(next.len());
        next
    }

    async fn silent(&self) {
        let mut intervals = 0;
        while intervals < SILENT_INTERVALS {
            let earlier = self.signs_of_life.load(Ordering::Relaxed);
            Timer::after(PATIENCE / SILENT_INTERVALS).await;
            intervals = if self.signs_of_life.load(Ordering::Relaxed) == earlier {
                intervals + 1
            } else {
                0
            };
        }
    }

    fn connections(&self) -> MutexGuard<'_, VecDeque<SocketAddr>> {
        self.connections.lock().expect("a panic aborts the process")
    }
}
