//! Watches all keys from a past revision, as fast as the server sends the events.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request};
use prost::Message;

use super::TIMEOUT;
use super::connection::{Connection, End, ResponseHandler};
use super::engine::{Driver, Turn, drive};
use super::watching::WatchSummary;
use crate::support::requests::WATCH;

/// The driver of a historical watch.
pub struct History {
    is_requested: bool,
    request: WatchCreateRequest,
    events: u64,
    wanted: u64,
}

impl History {
    /// Receives `wanted` events, starting at revision `from`. Returns the elapsed time.
    pub fn read(of: SocketAddr, from: i64, wanted: u64) -> io::Result<Duration> {
        let request = WatchCreateRequest {
            key: b"\0".to_vec().into(),
            range_end: b"\0".to_vec().into(),
            start_revision: from,
            ..Default::default()
        };
        let mut connections = [Connection::open(of, WATCH, 0)?];
        let started = Instant::now();
        drive(
            &mut connections,
            &mut History { is_requested: false, request, events: 0, wanted },
            TIMEOUT,
        )?;
        Ok(started.elapsed())
    }
}

impl ResponseHandler for History {
    fn message(&mut self, _: &mut Connection, _: u32, _: u32, message: &[u8]) -> io::Result<()> {
        let summary = WatchSummary::of(message, |_| {})
            .ok_or_else(|| io::Error::other("malformed watch response"))?;
        if summary.canceled {
            return Err(io::Error::other("the watch was canceled"));
        }
        self.events += summary.events;
        Ok(())
    }

    fn end(&mut self, _: &mut Connection, _: u32, end: End) -> io::Result<()> {
        Err(io::Error::other(format!("the watch ended: {end:?}")))
    }
}

impl Driver for History {
    fn turn(&mut self, connections: &mut [Connection]) -> io::Result<Turn> {
        if self.events >= self.wanted {
            return Ok(Turn::Done);
        }
        if !std::mem::replace(&mut self.is_requested, true) {
            let request = WatchRequest {
                request_union: Some(watch_request::RequestUnion::CreateRequest(
                    self.request.clone(),
                )),
            };
            let stream = connections[0].begin(0)?;
            connections[0].send(stream, false, |out| {
                request.encode(out).expect("encoding into a Vec cannot fail")
            });
        }
        Ok(Turn::Wait)
    }
}
