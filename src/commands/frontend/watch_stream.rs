//! Watches on one gRPC stream. After a reconnect, each watch resumes after the last event that
//! it received.

use bramble_core::grpc::Code;
use bramble_core::pb::etcdserverpb::watch_request::RequestUnion;
use bramble_core::pb::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use bramble_core::pb::mvccpb::Event;

use crate::client::{CallId, Client, Failure, Method, REQUIRE_LEADER, Renewals};

/// A set of watches that share a stream.
#[derive(Default)]
pub struct WatchStream {
    call: Option<CallId>,
    open: Vec<OpenWatch>,
    /// The number of watches ever added.
    count: usize,
    /// Whether progress was requested while no stream was open.
    wants_progress: bool,
    /// The token renewals since the server last accepted a watch.
    renewals: Renewals,
    /// Whether the stream stays on a member that has no leader.
    allows_no_leader: bool,
}

#[derive(Default)]
struct OpenWatch {
    number: usize,
    /// The request that resumes the watch from its current position.
    create: WatchCreateRequest,
    /// The watch id assigned by the server, once the watch is created.
    id: Option<i64>,
    /// The number of events of the start revision that the caller has received in fragments.
    delivered: usize,
    /// How many of those the current stream has yet to repeat.
    repeats: usize,
}

impl OpenWatch {
    /// Moves the position past the events of `response`, and removes those that were delivered
    /// before a reconnect.
    fn advance(&mut self, response: &mut WatchResponse) {
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let Some(last) = response.events.last().map(revision) else { return };
        let start = self.create.start_revision;
        let repeated = response
            .events
            .iter()
            .take(self.repeats)
            .take_while(|event| revision(event) == start)
            .count();
        response.events.drain(..repeated);
        self.repeats -= repeated;
        if response.fragment {
            // The next fragment may continue the last revision.
            self.resume_at(last);
            self.delivered +=
                response.events.iter().rev().take_while(|event| revision(event) == last).count();
        } else {
            self.resume_at(last + 1);
        }
    }

    fn resume_at(&mut self, revision: i64) {
        if revision != self.create.start_revision {
            self.create.start_revision = revision;
            self.delivered = 0;
            self.repeats = 0;
        }
    }
}

/// A watch response and the watches that it applies to.
pub struct Notification {
    /// The numbers that [`WatchStream::add`] returned for those watches.
    pub watches: Vec<usize>,
    /// The server's response.
    pub response: WatchResponse,
}

impl Notification {
    /// Whether this is a progress notification: all events up to the header's revision were sent.
    pub fn is_progress(&self) -> bool {
        self.response.events.is_empty()
            && !self.response.canceled
            && self.response.compact_revision == 0
    }

    /// The header's revision.
    pub fn revision(&self) -> i64 {
        self.response.header.unwrap_or_default().revision
    }
}

fn request(union: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(union) }
}

impl WatchStream {
    /// A stream that a member also serves without a leader, from its own history.
    pub fn without_leader() -> WatchStream {
        WatchStream { allows_no_leader: true, ..WatchStream::default() }
    }

    /// Whether no watch is open.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Adds a watch and returns its number. Numbers count from 0.
    pub fn add(
        &mut self,
        client: &mut Client,
        create: WatchCreateRequest,
    ) -> Result<usize, Failure> {
        let number = self.count;
        self.count += 1;
        self.open.push(OpenWatch { number, create: create.clone(), ..OpenWatch::default() });
        self.send(client, request(RequestUnion::CreateRequest(create)))?;
        Ok(number)
    }

    /// Requests a progress notification. The server responds once it has sent all earlier events.
    pub fn request_progress(&mut self, client: &mut Client) -> Result<(), Failure> {
        self.wants_progress = self.call.is_none();
        self.send(client, request(RequestUnion::ProgressRequest(WatchProgressRequest {})))
    }

    /// Ends the stream, so that the connection does not keep receiving its events.
    pub fn close(self, client: &mut Client) {
        if let (Some(call), Some(connection)) = (self.call, client.connected()) {
            connection.cancel(call);
        }
    }

    /// Sends `request` if a stream is open. A new stream starts by recreating all open watches.
    fn send(&mut self, client: &mut Client, request: WatchRequest) -> Result<(), Failure> {
        match (self.call, client.connected()) {
            (Some(call), Some(connection)) => connection.send(call, &request, false),
            _ => Ok(()),
        }
    }

    /// Waits for the next notification, reconnecting as needed. The future is cancel-safe.
    pub async fn next(&mut self, client: &mut Client) -> Result<Notification, Failure> {
        loop {
            let connection = client.connection(None).await?;
            let call = match self.call {
                Some(call) => call,
                None => {
                    let metadata = (!self.allows_no_leader).then_some(REQUIRE_LEADER);
                    let call = connection.start_call(WatchRequest::PATH, None, metadata);
                    for watch in &mut self.open {
                        watch.id = None;
                        connection.send(
                            call,
                            &request(RequestUnion::CreateRequest(watch.create.clone())),
                            false,
                        )?;
                    }
                    if std::mem::take(&mut self.wants_progress) {
                        connection.send(
                            call,
                            &request(RequestUnion::ProgressRequest(WatchProgressRequest {})),
                            false,
                        )?;
                    }
                    *self.call.insert(call)
                }
            };
            match connection.next::<WatchResponse>(call).await {
                Ok(Some(response))
                    if response.canceled
                        && client.renew_token(&response.cancel_reason, &mut self.renewals) =>
                {
                    // A stream keeps the token that it started with.
                    client.connected().expect("the response came from it").cancel(call);
                    self.call = None;
                }
                Ok(Some(response)) => {
                    if let Some(notification) = self.track(response) {
                        if notification.response.canceled {
                            // The server keeps the watch until the client cancels it too, and sends
                            // no progress while that watch lags.
                            let cancel =
                                WatchCancelRequest { watch_id: notification.response.watch_id };
                            self.send(client, request(RequestUnion::CancelRequest(cancel)))?;
                        }
                        return Ok(notification);
                    }
                }
                Ok(None)
                | Err(Failure::Lost(_) | Failure::Status { code: Code::Unavailable, .. }) => {
                    client.disconnect("the server closed the watch stream".into());
                    self.call = None;
                }
                Err(Failure::Status { message, .. })
                    if client.renew_token(&message, &mut self.renewals) =>
                {
                    self.call = None
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Advances the resume revision of each affected watch. Returns `None` if the response needs no
    /// handling by the caller.
    fn track(&mut self, response: WatchResponse) -> Option<Notification> {
        let revision = response.header.unwrap_or_default().revision;
        if response.created {
            // The server creates watches in request order.
            let watch = self.open.iter_mut().find(|watch| watch.id.is_none())?;
            watch.id = Some(response.watch_id);
            watch.repeats = watch.delivered;
            if watch.create.start_revision == 0 {
                watch.create.start_revision = revision + 1;
            }
            if !response.canceled {
                self.renewals = Renewals::default();
                return None;
            }
        }
        let mut notification = Notification { watches: Vec::new(), response };
        for watch in &mut self.open {
            // A requested progress notification has watch id -1 and applies to all watches.
            if watch.id != Some(notification.response.watch_id)
                && !(notification.is_progress() && notification.response.watch_id == -1)
            {
                continue;
            }
            notification.watches.push(watch.number);
            if notification.is_progress() {
                watch.resume_at(revision + 1);
                continue;
            }
            watch.advance(&mut notification.response);
            // A response that held only repeated events must not pass for a progress notification.
            if notification.is_progress() {
                return None;
            }
        }
        if notification.response.canceled {
            self.open.retain(|watch| watch.id != Some(notification.response.watch_id));
        }
        // Ignore responses for watches that are already closed.
        (!notification.watches.is_empty()).then_some(notification)
    }
}

/// The reason for a cancellation, worded as in etcd's Go client.
pub fn reason(response: &WatchResponse) -> &str {
    match &*response.cancel_reason {
        _ if response.compact_revision != 0 => {
            "etcdserver: mvcc: required revision has been compacted"
        }
        "" => "etcdserver: mvcc: required revision is a future revision",
        reason => reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bramble_core::pb::etcdserverpb::ResponseHeader;
    use bramble_core::pb::mvccpb::KeyValue;

    fn response(revision: i64, watch_id: i64) -> WatchResponse {
        WatchResponse {
            header: Some(ResponseHeader { revision, ..Default::default() }),
            watch_id,
            ..Default::default()
        }
    }

    fn watching(starts: &[i64]) -> WatchStream {
        let open = |(number, start): (usize, &i64)| OpenWatch {
            number,
            create: WatchCreateRequest { start_revision: *start, ..Default::default() },
            ..OpenWatch::default()
        };
        WatchStream {
            open: starts.iter().enumerate().map(open).collect(),
            count: starts.len(),
            ..WatchStream::default()
        }
    }

    fn starts(events: &WatchStream) -> Vec<i64> {
        events.open.iter().map(|watch| watch.create.start_revision).collect()
    }

    #[test]
    fn reconnect_between_fragments_delivers_each_event_once() {
        let mut stream = watching(&[4]);
        // Returns the resume revision and the delivered events. The tens of an event's number are
        // its revision.
        let mut connect = |responses: &[(&[i64], bool)]| {
            stream.open[0].id = None;
            stream.track(WatchResponse { created: true, ..response(9, 1) });
            let mut delivered = Vec::new();
            for &(numbers, fragment) in responses {
                let kvs = numbers.iter().map(|&version| KeyValue {
                    mod_revision: version / 10,
                    version,
                    ..Default::default()
                });
                let events = kvs.map(|kv| Event { kv: Some(kv), ..Default::default() }).collect();
                if let Some(notification) =
                    stream.track(WatchResponse { events, fragment, ..response(9, 1) })
                {
                    assert!(!notification.is_progress());
                    delivered.extend(
                        notification
                            .response
                            .events
                            .into_iter()
                            .map(|event| event.kv.unwrap().version),
                    );
                }
            }
            (starts(&stream)[0], delivered)
        };
        assert_eq!(connect(&[(&[40, 50], true), (&[51], true)]), (5, vec![40, 50, 51]));
        assert_eq!(connect(&[(&[50], true)]), (5, vec![]));
        assert_eq!(connect(&[(&[50], true), (&[51, 52], true)]), (5, vec![52]));
        assert_eq!(connect(&[(&[50, 51, 52], false)]), (6, vec![]));
        assert_eq!(connect(&[(&[60], true), (&[61], false)]), (7, vec![60, 61]));
    }

    #[test]
    fn watch_resumes_after_last_revision() {
        let mut events = watching(&[0, 3]);
        assert!(events.track(WatchResponse { created: true, ..response(10, 7) }).is_none());
        assert!(events.track(WatchResponse { created: true, ..response(10, 8) }).is_none());
        assert_eq!(
            starts(&events),
            [11, 3],
            "after the current revision, and at the requested one"
        );
        let event = Event {
            kv: Some(KeyValue { mod_revision: 5, ..Default::default() }),
            ..Default::default()
        };
        let notification =
            events.track(WatchResponse { events: vec![event], ..response(10, 8) }).unwrap();
        assert_eq!((notification.watches, starts(&events)), (vec![1], vec![11, 6]));
        let notification = events.track(response(20, -1)).unwrap();
        assert_eq!(
            (notification.watches, starts(&events)),
            (vec![0, 1], vec![21, 21]),
            "progress applies to all watches"
        );
        let notification = events
            .track(WatchResponse { canceled: true, compact_revision: 30, ..response(40, 7) })
            .unwrap();
        assert_eq!((notification.watches, events.open.len()), (vec![0], 1));
        assert!(
            events.track(WatchResponse { canceled: true, ..response(40, 7) }).is_none(),
            "the response to our own cancel is ignored"
        );
    }
}
