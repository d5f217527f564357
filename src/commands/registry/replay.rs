//! Follows a server's writes over a revision range or a time span.

use std::time::{Duration, Instant};

use bramble_core::pb::etcdserverpb::WatchCreateRequest;
use bramble_core::pb::mvccpb::Event;

use super::server::Server;
use crate::client::{Client, block_on, timeout_after};
use crate::frontend::watch_stream::{WatchStream, reason};
use crate::terminal::{CommandError, failure};

/// How often progress is requested while waiting for a revision.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// When a replay stops.
#[derive(Clone, Copy, Debug)]
pub enum Until {
    /// After all events up to this revision.
    Revision(i64),
    /// After this much time.
    Time(Duration),
    Never,
}

/// How a replay ended.
#[derive(Clone, Copy, Debug)]
pub enum ReplayEnd {
    Complete,
    /// The next event is compacted. This is the oldest revision that remains.
    Compacted(i64),
}

/// Calls `each` for every event of the watch that `create` describes.
pub fn follow(
    server: &mut Server,
    create: WatchCreateRequest,
    until: Until,
    each: &mut dyn FnMut(Event) -> Result<(), CommandError>,
) -> Result<ReplayEnd, CommandError> {
    let mut events =
        if server.may_be_stale { WatchStream::without_leader() } else { WatchStream::default() };
    let client = &mut server.session.client;
    events.add(client, create)?;
    let outcome = receive(client, &mut events, until, each);
    events.close(client);
    outcome
}

fn receive(
    client: &mut Client,
    events: &mut WatchStream,
    until: Until,
    each: &mut dyn FnMut(Event) -> Result<(), CommandError>,
) -> Result<ReplayEnd, CommandError> {
    let start = Instant::now();
    loop {
        let pause = match until {
            Until::Revision(_) => PROGRESS_INTERVAL,
            Until::Time(time) => time.saturating_sub(start.elapsed()),
            Until::Never => Duration::MAX,
        };
        let Some(notification) =
            block_on(timeout_after(Some(pause), events.next(client))).transpose()?
        else {
            if matches!(until, Until::Time(_)) {
                return Ok(ReplayEnd::Complete);
            }
            events.request_progress(client)?;
            continue;
        };
        if notification.response.canceled {
            return match notification.response.compact_revision {
                oldest @ 1.. => Ok(ReplayEnd::Compacted(oldest)),
                _ => Err(failure(reason(&notification.response))),
            };
        }
        if matches!(until, Until::Revision(last) if notification.is_progress() && notification.revision() >= last)
        {
            return Ok(ReplayEnd::Complete);
        }
        let mut revision = 0;
        for event in notification.response.events {
            revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if matches!(until, Until::Revision(last) if revision > last) {
                return Ok(ReplayEnd::Complete);
            }
            each(event)?;
        }
        // Only a fragment can end within a revision.
        if !notification.response.fragment
            && matches!(until, Until::Revision(last) if revision == last)
        {
            return Ok(ReplayEnd::Complete);
        }
    }
}
