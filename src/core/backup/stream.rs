//! Exports a running member's state on a separate thread.
//!
//! That thread owns the [`StateView`] and gives it up when the consumer stalls, so neither a dead
//! client nor a hung mount can suspend compaction for long.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future;
use smol::channel::{self, Receiver, Sender};

use super::export::Export;
use super::throttle::{Pace, Throttle, cpu_time};
use crate::error::Fault;
use crate::metrics;
use crate::mvcc::StoreSnapshot;
use crate::pb::etcdserverpb::AlarmType;
use crate::server::{Handle, StateView};

/// How long a consumer may take for one [`Chunk`].
pub const STALL_TIMEOUT: Duration = Duration::from_mins(1);
const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 2;

/// A part of a snapshot. The last chunk is the checksum alone.
pub struct Chunk {
    pub bytes: Bytes,
    /// Bytes of the database that follow this chunk, without the checksum.
    pub remaining: u64,
}

/// A chunk, or `None` after the last one.
type Item = Result<Option<Chunk>, Fault>;

/// The receiving end of an export. Dropping it cancels the export.
pub struct SnapshotStream {
    receiver: Receiver<Item>,
    timeout: Duration,
}

impl SnapshotStream {
    /// Starts exporting `view` for a client. `permit` is dropped when the export thread ends.
    pub fn start(view: StateView, permit: impl Send + 'static) -> Result<SnapshotStream, Fault> {
        SnapshotStream::of(STALL_TIMEOUT, move |producer| {
            let _permit = permit;
            export(view, producer, Pace::Foreground)
        })
    }

    /// Starts exporting `view` in the background, for a consumer that may take `timeout` for one
    /// [`Chunk`].
    pub fn with_stall_timeout(view: StateView, timeout: Duration) -> Result<SnapshotStream, Fault> {
        SnapshotStream::of(timeout, move |producer| export(view, producer, Pace::Background))
    }

    /// Runs `produce` on the export thread.
    pub(super) fn of(
        timeout: Duration,
        produce: impl FnOnce(&Producer) -> Result<(), Fault> + Send + 'static,
    ) -> Result<SnapshotStream, Fault> {
        let (sender, receiver) = channel::bounded(QUEUED_CHUNKS);
        let run = move || {
            let producer = Producer { sender, timeout };
            let result = produce(&producer);
            // If this fails, the consumer is gone or will find the channel closed.
            let _ = send(&producer.sender, result.map(|()| None), timeout);
        };
        let spawned = thread::Builder::new().name("snapshot".into()).spawn(run);
        spawned
            .map_err(|error| Fault::new(format!("cannot start the snapshot thread: {error}")))?;
        Ok(SnapshotStream { receiver, timeout })
    }

    /// Returns the next chunk, or `None` once the snapshot is complete.
    pub async fn next(&mut self) -> Item {
        self.receiver.recv().await.unwrap_or_else(|_| Err(abandoned(self.timeout)))
    }
}

/// The sending end of an export.
pub struct Producer {
    sender: Sender<Item>,
    timeout: Duration,
}

impl Producer {
    /// Fails if the consumer is gone or has stalled.
    pub fn send(&self, chunk: Chunk) -> Result<(), Fault> {
        send(&self.sender, Ok(Some(chunk)), self.timeout)
    }

    /// Returns the function to call between two batches of `keyspace`. It fails once the consumer
    /// is gone.
    pub fn throttle<'a>(
        &'a self,
        keyspace: &StoreSnapshot,
        pace: Pace,
    ) -> impl FnMut() -> Result<(), Fault> + use<'a> {
        let store_revision = keyspace.store_revision();
        let mut throttle = Throttle::new(pace, keyspace.revision());
        move || {
            thread::sleep(throttle.pause(store_revision(), cpu_time()));
            if self.sender.is_closed() { Err(abandoned(self.timeout)) } else { Ok(()) }
        }
    }
}

fn export(view: StateView, producer: &Producer, pace: Pace) -> Result<(), Fault> {
    let started = Instant::now();
    let mut pause = producer.throttle(&view.keyspace, pace);
    let export = Export::new(view, &mut pause)?;
    let mut remaining = export.database_bytes();
    let mut buffer = Vec::with_capacity(CHUNK_BYTES);
    let checksum = export.write(&mut |mut bytes| {
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - buffer.len()));
            buffer.extend_from_slice(part);
            remaining = remaining.saturating_sub(part.len() as u64);
            bytes = rest;
            if buffer.len() == CHUNK_BYTES || remaining == 0 {
                let full = std::mem::replace(&mut buffer, Vec::with_capacity(CHUNK_BYTES));
                producer.send(Chunk { bytes: full.into(), remaining })?;
            }
        }
        Ok(())
    })?;
    metrics::SNAPSHOT_EXPORT.observe(started.elapsed());
    producer.send(Chunk { bytes: Bytes::copy_from_slice(&checksum), remaining: 0 })
}

fn send(sender: &Sender<Item>, item: Item, timeout: Duration) -> Result<(), Fault> {
    let expiry = async {
        smol::Timer::after(timeout).await;
        sender.close();
        Err(abandoned(timeout))
    };
    future::block_on(future::or(
        async { sender.send(item).await.map_err(|_| abandoned(timeout)) },
        expiry,
    ))
}

fn abandoned(timeout: Duration) -> Fault {
    Fault::new(format!(
        "the snapshot was abandoned because its destination accepted no data for {timeout:?}"
    ))
}

/// Takes a view of the store for a backup.
pub fn trusted_view(server: &Handle) -> Result<StateView, Fault> {
    let view = smol::block_on(server.state_view())
        .map_err(|_| Fault::new("the member is stopping or has no data yet"))?;
    let own = server.header(0).member_id;
    if view
        .tables
        .alarms
        .list()
        .iter()
        .any(|alarm| alarm.alarm() == AlarmType::Corrupt && alarm.member_id == own)
    {
        return Err(Fault::new(
            "this member has a CORRUPT alarm, so its data must not replace the existing backups",
        ));
    }
    Ok(view)
}
