//! An in-process watch. It reads history on the blocking pool when it has fallen behind.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use smol::lock::Semaphore;

use super::client::report;
use crate::error::Error;
use crate::metrics::Rejection;
use crate::mvcc::Event;
use crate::mvcc::watch::{Delivery, NewWatch, WatchStream};
use crate::server::Handle;

pub struct Events {
    server: Handle,
    stream: WatchStream,
    read_permits: Arc<Semaphore>,
}

impl Events {
    /// Watches the changes after `revision`. An empty `range_end` means only `key`.
    pub fn after(
        server: &Handle,
        read_permits: &Arc<Semaphore>,
        key: Bytes,
        range_end: Bytes,
        revision: i64,
    ) -> Events {
        let mut stream = server.open_watch_stream();
        stream.create(&NewWatch {
            key,
            range_end,
            start_revision: revision + 1,
            ..NewWatch::default()
        });
        Events { server: server.clone(), stream, read_permits: read_permits.clone() }
    }

    /// Waits for the next events, which are whole transactions in revision order. Returns `None` if
    /// a compaction has removed them; the caller must then read the keys again.
    ///
    /// # Errors
    /// `TooManyRequests` if the memory budget for watches is exhausted, or `Stopped`.
    pub async fn next(&mut self) -> Result<Option<Vec<Arc<Event>>>, Error> {
        loop {
            let delivery = poll_fn(|cx| match self.stream.poll_next(cx) {
                Poll::Pending if self.stream.needs_history() => Poll::Ready(None),
                polled => polled.map(Some),
            });
            match delivery.await {
                None => self.catch_up().await?,
                Some(Delivery::Events(batch)) => return Ok(Some(batch.events)),
                Some(Delivery::Compacted { .. }) => return Ok(None),
                Some(Delivery::Refused { .. }) => {
                    Rejection::Watches.record();
                    return Err(Error::TooManyRequests);
                }
                Some(_) => {}
            }
        }
    }

    async fn catch_up(&mut self) -> Result<(), Error> {
        let permit = self.read_permits.acquire_arc().await;
        let Some(page) = self.stream.next_page() else { return Ok(()) };
        let (page, _permit) = smol::unblock(move || (page.read(), permit)).await;
        self.stream.finish_catch_up(page).map_err(|fault| report(&self.server, fault))
    }
}
