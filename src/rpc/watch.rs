//! The Watch service's stream: one task between a client and its [`WatchStream`].
//!
//! In: the client's requests, deliveries of the hub, pages of history, ticks. Out: `WatchResponse`s, one delivery at a time and only
//! as fast as the client takes them. Always: requests are read while answers wait for the client, until too many wait;
//! answers leave in the order of the queue; nothing that may wait for the disk runs in this task.

mod response;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_lite::future::{poll_fn, yield_now};
use prost::Message;
use smol::lock::{Mutex, Semaphore, SemaphoreGuardArc};

use super::front::OVERHEAD;
use super::grpc::{Gone, Replies, Requests};
use super::status::{Code, Status};
use crate::error::{Error, Fault};
use crate::host::Random;
use crate::mvcc::watch::{Delivery, EventBatch, JOINED_BYTES, NewWatch, PageRead, Refusal, WatchOptions, WatchStream};
use crate::mvcc::{Event, History};
use crate::net::BoxFuture;
use crate::net::timers::Timers;
use crate::pb::etcdserverpb::watch_create_request::FilterType;
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};

/// The id that stands for no watch, or for all of a stream.
const NO_WATCH: i64 = -1;

/// etcd does not let progress be told more often.
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Requests and deliveries handled in one turn before the other kind is looked at.
const PER_TURN: usize = 64;

/// Turns after which other tasks go first.
const TURNS_IN_A_ROW: usize = 8;

/// The longest message that gRPC's Go library sends.
const MAX_MESSAGE_BYTES: usize = i32::MAX as usize;

/// Reads of a kind from the disk at a time, of all streams. What one brings is counted only when it is there: thousands that began together
/// would all have found the same room.
const READS: usize = 8;

/// The right to one of the [`READS`]. It goes with the work, and comes back with what was read.
type Place = SemaphoreGuardArc;

/// Places, behind a lock that the first in line holds: else a stream that gives its place back would take it again at once.
struct Line(Arc<Mutex<Arc<Semaphore>>>);

impl Line {
    fn new() -> Line {
        Line(Arc::new(Mutex::new(Arc::new(Semaphore::new(READS)))))
    }

    /// Others wait behind this, so it has to be polled whether the client reads or not.
    fn join(&self) -> BoxFuture<Place> {
        let places = self.0.clone();
        Box::pin(async move { places.lock().await.acquire_arc().await })
    }
}

/// What a read will bring.
type Read<T> = oneshot::Receiver<(T, Place)>;

/// Work that may wait for the disk.
pub type Work = Box<dyn FnOnce() + Send>;

/// Runs work away from the executor, on a thread that may wait. Every piece is run.
pub type Offload = Arc<dyn Fn(Work) + Send + Sync>;

/// What all Watch streams have in common.
pub struct WatchServer {
    header: Box<dyn Fn(i64) -> ResponseHeader + Send + Sync>,
    timers: Arc<dyn Timers>,
    random: Arc<dyn Random>,
    offload: Offload,
    pages: Line,
    /// For what keys held before: events of the present do not wait behind the history of others.
    lookups: Line,
    progress_interval: Duration,
    max_fragment_bytes: usize,
}

/// The client's messages, as the driver reads them.
pub trait Inbound {
    /// The next message; none: no more will come.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>>;
}

/// Where the driver puts its messages.
pub trait Outbound {
    /// Ready when a message may be sent.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Gone>>;

    /// Sends a message, given as its parts. Once after each `poll_ready`.
    ///
    /// # Errors
    /// Nobody listens.
    fn send(&mut self, parts: Vec<Bytes>) -> Result<(), Gone>;
}

impl Inbound for Requests {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        // What has arrived stays with the reader if this future is dropped.
        pin!(self.next()).poll(cx)
    }
}

impl Outbound for Replies {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Gone>> {
        Replies::poll_ready(self, cx)
    }

    fn send(&mut self, parts: Vec<Bytes>) -> Result<(), Gone> {
        self.push(parts)
    }
}

impl WatchServer {
    /// `header` makes the header of an answer at a revision. `progress_interval` is `--watch-progress-notify-interval`.
    /// `max_request_bytes` is the flag of that name: fragments stay below the longest message that a client may send.
    pub fn new(
        header: impl Fn(i64) -> ResponseHeader + Send + Sync + 'static,
        timers: Arc<dyn Timers>,
        random: Arc<dyn Random>,
        offload: Offload,
        progress_interval: Duration,
        max_request_bytes: usize,
    ) -> WatchServer {
        let progress_interval = progress_interval.max(MIN_PROGRESS_INTERVAL);
        let max_fragment_bytes = max_request_bytes.saturating_add(OVERHEAD);
        let (pages, lookups) = (Line::new(), Line::new());
        WatchServer { header: Box::new(header), timers, random, offload, pages, lookups, progress_interval, max_fragment_bytes }
    }

    /// Serves one stream until the client does something that ends it. A client that merely sends no more is served on. Dropped when
    /// the client is gone.
    ///
    /// # Errors
    /// The store cannot be read: the process has to end.
    pub async fn serve(&self, watches: WatchStream, requests: impl Inbound, replies: impl Outbound) -> Result<Status, Fault> {
        let interval = self.jittered_interval();
        let mut session = Session {
            server: self,
            watches,
            requests: Some(requests),
            replies,
            page_place: None,
            lookup_place: None,
            reading: None,
            looking_up: None,
            cut_off: None,
            unsent: VecDeque::new(),
            header: response::Header::default(),
            tick: self.timers.sleep(interval),
            interval,
        };
        let mut turns = 0;
        loop {
            match poll_fn(|cx| session.poll_turn(cx)).await {
                Ok(()) => turns = (turns + 1) % TURNS_IN_A_ROW,
                Err(End::Status(status)) => return Ok(status),
                Err(End::Fault(fault)) => return Err(fault),
            }
            if turns == 0 {
                yield_now().await;
            }
        }
    }

    /// Up to a tenth longer, so that watches made together do not speak together forever.
    fn jittered_interval(&self) -> Duration {
        let share = (self.random.next_u64() >> 32) as u32;
        self.progress_interval + (self.progress_interval / 10).mul_f64(f64::from(share) / f64::from(u32::MAX))
    }
}

/// Why a stream ends.
enum End {
    Status(Status),
    Fault(Fault),
}

impl From<Status> for End {
    fn from(status: Status) -> End {
        End::Status(status)
    }
}

impl From<Gone> for End {
    fn from(gone: Gone) -> End {
        End::Status(gone.into())
    }
}

impl From<Fault> for End {
    fn from(fault: Fault) -> End {
        End::Fault(fault)
    }
}

/// One stream.
struct Session<'a, I, O> {
    server: &'a WatchServer,
    watches: WatchStream,
    /// None: the client sends no more.
    requests: Option<I>,
    replies: O,
    /// The waits for a place to read a page, and to look up what is needed for `cut_off`.
    page_place: Option<BoxFuture<Place>>,
    lookup_place: Option<BoxFuture<Place>>,
    /// A page of history on its way.
    reading: Option<Read<PageRead>>,
    /// Events that wait for what their keys held before. They are next to be sent.
    looking_up: Option<(EventBatch, Read<Result<Before, Fault>>)>,
    /// Events that did not fit into the last answer with what their keys held before, or that wait for a place to look it up. They are next.
    cut_off: Option<EventBatch>,
    /// Messages of the last delivery: more than one if it was split.
    unsent: VecDeque<Vec<Bytes>>,
    header: response::Header,
    tick: BoxFuture<()>,
    interval: Duration,
}

impl<I: Inbound, O: Outbound> Session<'_, I, O> {
    /// Does what can be done. Pending: nothing could.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        let read = self.poll_requests(cx)?.is_ready();
        let ticked = self.poll_tick(cx).is_ready();
        let caught_up = self.poll_history(cx)?.is_ready();
        let sent = self.poll_deliveries(cx)?.is_ready();
        if read || ticked || caught_up || sent { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        let (mut turn, mut progress) = (0, 0);
        while turn < PER_TURN {
            let requests = self.requests.as_mut().filter(|_| !self.watches.is_congested());
            let Some(Poll::Ready(request)) = requests.map(|requests| requests.poll_next(cx)) else { break };
            turn += 1;
            match request {
                Some(request) => self.obey(request?, &mut progress)?,
                None => self.requests = None,
            }
        }
        self.watches.request_progress(progress);
        if turn > 0 { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// `progress`: requests for it that came right before. They are answered together.
    fn obey(&mut self, request: Bytes, progress: &mut usize) -> Result<(), Status> {
        let request = WatchRequest::decode(request).map_err(undecodable)?.request_union;
        if let Some(RequestUnion::ProgressRequest(_)) = request {
            *progress += 1;
            return Ok(());
        }
        self.watches.request_progress(std::mem::take(progress));
        match request {
            Some(RequestUnion::CreateRequest(create)) => self.watches.create(&new_watch(create)),
            Some(RequestUnion::CancelRequest(cancel)) => self.watches.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) | None => {}
        }
        Ok(())
    }

    fn poll_tick(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.tick.as_mut().poll(cx));
        self.tick = self.server.timers.sleep(self.interval);
        self.watches.progress_tick();
        Poll::Ready(())
    }

    fn poll_history(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        if let Some(place) = &mut self.page_place {
            let place = ready!(place.as_mut().poll(cx));
            self.page_place = None;
            // Those before it in line may have taken the room.
            if self.replies.poll_ready(cx)?.is_ready() {
                self.reading = self.watches.next_page().map(|catch_up| self.offload(place, move || catch_up.read()));
            }
            return Poll::Ready(Ok(()));
        }
        let Some(reading) = &mut self.reading else { return Poll::Pending };
        let (page, place) = ready!(Pin::new(reading).poll(cx)).expect("every piece of work is run");
        self.reading = None;
        if self.looking_up.is_none() {
            // Or pages would pile up while their streams wait in the other line.
            self.lookup_place = Some(Box::pin(async { place }));
        }
        Poll::Ready(Ok(self.watches.caught_up(page)?))
    }

    fn poll_deliveries(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        for turn in 0..PER_TURN {
            match self.poll_delivery(cx)? {
                Poll::Ready(()) => {}
                Poll::Pending if turn > 0 => break,
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Sends a message: the next of the last delivery, or the first of the next one.
    fn poll_delivery(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        if let Some((_, found)) = &mut self.looking_up {
            // There was room when this began. Waiting for more, it would be in nobody's count.
            let (before, _place) = ready!(Pin::new(found).poll(cx)).expect("every piece of work is run");
            let (batch, _) = self.looking_up.take().expect("it has just been found");
            self.encode_first(batch, &before?)?;
        } else {
            let place = match &mut self.lookup_place {
                Some(place) => Some(ready!(place.as_mut().poll(cx))),
                None => None,
            };
            self.lookup_place = None;
            ready!(self.replies.poll_ready(cx))?;
            if self.unsent.is_empty() {
                ready!(self.poll_messages(cx, place))?;
            }
        }
        if let Some(message) = self.unsent.pop_front() {
            self.replies.send(message)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Makes the messages of the next delivery, if nothing has to be looked up for them; with none to make, sees whether history has
    /// to be read. `place` is for a lookup.
    fn poll_messages(&mut self, cx: &mut Context<'_>, place: Option<Place>) -> Poll<Result<(), End>> {
        if let Some(batch) = self.cut_off.take() {
            return Poll::Ready(self.deliver(batch, place));
        }
        match self.watches.poll_next(cx) {
            Poll::Ready(Delivery::Events(batch)) => Poll::Ready(self.deliver(batch, place)),
            Poll::Ready(delivery) => {
                self.unsent.push_back(vec![self.answer(&delivery).encode_to_vec().into()]);
                Poll::Ready(Ok(()))
            }
            Poll::Pending => self.ask_for_history(),
        }
    }

    fn ask_for_history(&mut self) -> Poll<Result<(), End>> {
        if self.page_place.is_some() || !self.watches.needs_history() {
            return Poll::Pending;
        }
        self.page_place = Some(self.server.pages.join());
        Poll::Ready(Ok(()))
    }

    fn offload<T: Send + 'static>(&self, place: Place, work: impl FnOnce() -> T + Send + 'static) -> Read<T> {
        let (sender, receiver) = oneshot::channel();
        // The stream may end before.
        (self.server.offload)(Box::new(move || drop(sender.send((work(), place)))));
        receiver
    }

    /// Encodes events, after a look at what their keys held before if the client wants that.
    fn deliver(&mut self, batch: EventBatch, place: Option<Place>) -> Result<(), End> {
        if !batch.prev_kv {
            return self.encode(&batch, &[]);
        }
        let history = self.watches.history().clone();
        if batch.events.iter().all(|event| history.prev_is_at_hand(event)) {
            let before = look_up(&*history, &batch.events)?;
            return self.encode_first(batch, &before);
        }
        let Some(place) = place else {
            (self.cut_off, self.lookup_place) = (Some(batch), Some(self.server.lookups.join()));
            return Ok(());
        };
        let events = batch.events.clone();
        let found = self.offload(place, move || look_up(&*history, &events));
        self.looking_up = Some((batch, found));
        Ok(())
    }

    /// Encodes those events of which it is known what was `before`. The rest comes next.
    fn encode_first(&mut self, mut batch: EventBatch, before: &[Option<Bytes>]) -> Result<(), End> {
        self.cut_off = Some(batch.split_off(before.len())).filter(|rest| !rest.events.is_empty());
        self.encode(&batch, before)
    }

    fn encode(&mut self, batch: &EventBatch, before: &[Option<Bytes>]) -> Result<(), End> {
        let mut longest = 0;
        let header = (self.server.header)(batch.revision);
        response::encode(&mut self.header, header, batch, before, self.server.max_fragment_bytes, |parts| {
            longest = longest.max(parts.iter().map(Bytes::len).sum());
            self.unsent.push_back(parts);
        });
        if longest > MAX_MESSAGE_BYTES {
            let text = format!("grpc: trying to send message larger than max ({longest} vs. {MAX_MESSAGE_BYTES})");
            return Err(Status::new(Code::ResourceExhausted, text).into());
        }
        Ok(())
    }

    /// What a delivery that is no events says on the wire.
    fn answer(&self, delivery: &Delivery) -> WatchResponse {
        let at = |revision| WatchResponse { header: Some((self.server.header)(revision)), ..WatchResponse::default() };
        match *delivery {
            Delivery::Created { watch_id, revision } => WatchResponse { watch_id, created: true, ..at(revision) },
            Delivery::Refused { revision, refusal } => {
                let cancel_reason = reason(refusal);
                WatchResponse { watch_id: NO_WATCH, created: true, canceled: true, cancel_reason, ..at(revision) }
            }
            Delivery::Canceled { watch_id, revision } => WatchResponse { watch_id, canceled: true, ..at(revision) },
            Delivery::Compacted { watch_id, compact_revision } => {
                WatchResponse { watch_id, canceled: true, compact_revision, ..at(0) }
            }
            Delivery::Progress { watch_id, revision } => WatchResponse { watch_id: watch_id.unwrap_or(NO_WATCH), ..at(revision) },
            Delivery::Events(_) => unreachable!("events are encoded by `response`"),
        }
    }
}

/// What keys held before the first events of a batch, event by event.
type Before = Vec<Option<Bytes>>;

/// Looks it up for as many whole transactions as go into one answer: only now it is seen how long that gets, and most clients take no message
/// above 4 MiB.
fn look_up(history: &dyn History, events: &[Arc<Event>]) -> Result<Before, Fault> {
    let (mut before, mut bytes) = (Vec::new(), 0);
    for transaction in events.chunk_by(|a, b| a.revision.main == b.revision.main) {
        if bytes >= JOINED_BYTES {
            break;
        }
        for event in transaction {
            let row = history.prev_row(event)?;
            bytes += event.kv.len() + row.as_ref().map_or(0, Bytes::len);
            before.push(row);
        }
    }
    Ok(before)
}

fn new_watch(create: WatchCreateRequest) -> NewWatch {
    let has = |filter: FilterType| create.filters.contains(&filter.into());
    let options = WatchOptions {
        no_put: has(FilterType::Noput),
        no_delete: has(FilterType::Nodelete),
        prev_kv: create.prev_kv,
        fragment: create.fragment,
        progress_notify: create.progress_notify,
    };
    let WatchCreateRequest { key, range_end, start_revision, watch_id, .. } = create;
    NewWatch { key, range_end, start_revision, watch_id, options }
}

/// etcd's words, on which clients match. It knows no bound on watches; its word for too much of anything will do.
fn reason(refusal: Refusal) -> String {
    match refusal {
        Refusal::Compacted => Status::from(Error::Compacted).message.into_owned(),
        Refusal::EmptyRange => "mvcc: watcher range is empty".to_owned(),
        Refusal::TooMany => Status::from(Error::TooManyRequests).message.into_owned(),
        Refusal::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream".to_owned(),
    }
}

/// What gRPC's Go library says on a stream; it has one text for every way of being unreadable.
fn undecodable(_: prost::DecodeError) -> Status {
    let text = "grpc: failed to unmarshal the received message: proto: cannot parse invalid wire-format data";
    Status::new(Code::Internal, text)
}
