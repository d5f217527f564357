//! `etcdserverpb.Watch`: one task per stream, between the client and its [`WatchStream`].
//!
//! The task handles the client's requests, deliveries from the watch hub, pages of history and
//! progress ticks. It sends one delivery at a time, in queue order, and only as fast as the client
//! reads. It keeps reading requests while responses are pending, until too many are. Anything that
//! may wait for the disk runs on the blocking pool.

mod access;
mod long_response;
mod response;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_lite::future::{poll_fn, yield_now};
use prost::Message;
use smol::lock::{Mutex, Semaphore, SemaphoreGuardArc};

use super::Api;
use crate::api::context::RequestContext;
use crate::error::{Error, Fault};
use crate::grpc::{Code, Status};
use crate::host::Random;
use crate::metrics::Rejection;
use crate::mvcc::watch::{
    Delivery, EventBatch, MAX_BATCH_BYTES, NewWatch, PageRead, Refusal, WatchOptions, WatchStream,
};
use crate::mvcc::{Event, History, HistoryError};
use crate::net::BoxFuture;
use crate::net::timers::Timers;
use crate::pb::etcdserverpb::watch_create_request::FilterType;
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::rpc::conn::GRPC_OVERHEAD;
use crate::rpc::intake::reject;
use crate::rpc::stream::{ClientGone, Inbound, Outbound};
use access::WatchAccess;
use long_response::{LongResponse, Piece};
use response::Encoded;

/// The watch id of a response that concerns no watch, or all watches of the stream.
const NO_WATCH: i64 = -1;

/// etcd's lower bound on the progress notification interval.
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Most requests, and most deliveries, handled in one turn.
const PER_TURN: usize = 64;

/// Number of turns after which the task yields.
const TURNS_IN_A_ROW: usize = 8;

/// The largest message that grpc-go sends.
const MAX_MESSAGE_BYTES: usize = i32::MAX as usize;

/// Most bytes of one transaction's previous rows that are read into memory together.
const MAX_LOOKUP_BYTES: usize = 4 << 20;

/// Most concurrent disk reads of each kind, over all streams. A read's result is charged only once
/// it exists, so thousands started together would all see the same free capacity.
const MAX_DISK_READS: usize = 8;

/// A permit for one disk read. It moves with the work and returns with the result.
type Permit = SemaphoreGuardArc;

/// A semaphore behind a lock that the first waiter holds. Without the lock, a stream that releases
/// a permit would take it again at once.
struct FairSemaphore(Arc<Mutex<Arc<Semaphore>>>);

impl FairSemaphore {
    fn new() -> FairSemaphore {
        FairSemaphore(Arc::new(Mutex::new(Arc::new(Semaphore::new(MAX_DISK_READS)))))
    }

    /// The future blocks later waiters, so it must be polled even while the client is not reading.
    fn acquire(&self) -> BoxFuture<Permit> {
        let permits = self.0.clone();
        Box::pin(async move { permits.lock().await.acquire_arc().await })
    }
}

/// The pending result of a disk read.
type Read<T> = oneshot::Receiver<(T, Permit)>;

/// Work that may wait for the disk.
pub type Work = Box<dyn FnOnce() + Send>;

/// Runs work on a thread that may block. It must run every job that it is given.
pub type Offload = Arc<dyn Fn(Work) + Send + Sync>;

/// The state that all Watch streams share.
pub struct WatchServer {
    header: Box<dyn Fn(i64) -> ResponseHeader + Send + Sync>,
    timers: Arc<dyn Timers>,
    random: Arc<dyn Random>,
    offload: Offload,
    /// Permits for reading pages of history.
    pages: FairSemaphore,
    /// Permits for `prev_kv` lookups. They are separate so that live events do not wait behind the
    /// catch-up of other streams.
    lookups: FairSemaphore,
    progress_interval: Duration,
    max_fragment_bytes: usize,
}

/// `Watch`.
pub(super) async fn watch(
    api: &Api,
    ctx: &RequestContext<'_>,
    requests: impl Inbound,
    responses: impl Outbound,
) -> Result<(), Status> {
    // Verify the token now, because creating a watch cannot wait. An invalid one fails each
    // creation.
    let _ = api.identify(ctx).await;
    let access = Some(WatchAccess::new(&api.server, ctx));
    let watches = if responses.takes_pieces() {
        api.server.open_bulk_watch_stream()
    } else {
        api.server.open_watch_stream()
    };
    match api.watches.serve(watches, access, requests, responses).await {
        Ok(status) => Err(status),
        Err(fault) => {
            api.server.fail(fault);
            Err(Error::Stopped.into())
        }
    }
}

impl WatchServer {
    /// `header` builds the response header for a revision. `progress_interval` is
    /// `--watch-progress-notify-interval`. Fragments stay below the largest request message, which
    /// follows from `max_request_bytes`.
    pub fn new(
        header: impl Fn(i64) -> ResponseHeader + Send + Sync + 'static,
        timers: Arc<dyn Timers>,
        random: Arc<dyn Random>,
        offload: Offload,
        progress_interval: Duration,
        max_request_bytes: usize,
    ) -> WatchServer {
        let progress_interval = progress_interval.max(MIN_PROGRESS_INTERVAL);
        let max_fragment_bytes = max_request_bytes.saturating_add(GRPC_OVERHEAD);
        let pages = FairSemaphore::new();
        let lookups = FairSemaphore::new();
        WatchServer {
            header: Box::new(header),
            timers,
            random,
            offload,
            pages,
            lookups,
            progress_interval,
            max_fragment_bytes,
        }
    }

    /// Serves one stream and returns the status that ends it. A half-closed stream keeps running.
    /// The caller drops the future when the client is gone.
    ///
    /// # Errors
    /// The store cannot be read, which is fatal.
    async fn serve<'a>(
        &'a self,
        watches: WatchStream,
        access: Option<WatchAccess<'a>>,
        requests: impl Inbound,
        responses: impl Outbound,
    ) -> Result<Status, Fault> {
        let interval = self.jittered_interval();
        let mut session = Session {
            server: self,
            watches,
            access,
            requests: Some(requests),
            responses,
            page_permit: None,
            lookup_permit: None,
            reading: None,
            looking_up: None,
            deferred: None,
            long: None,
            encoding: None,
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

    /// Adds up to 10% of jitter, so that streams opened together do not stay synchronised.
    fn jittered_interval(&self) -> Duration {
        let share = (self.random.next_u64() >> 32) as u32;
        self.progress_interval
            + (self.progress_interval / 10).mul_f64(f64::from(share) / f64::from(u32::MAX))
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

impl From<ClientGone> for End {
    fn from(gone: ClientGone) -> End {
        End::Status(gone.into())
    }
}

impl From<Fault> for End {
    fn from(fault: Fault) -> End {
        End::Fault(fault)
    }
}

/// The state of one stream.
struct Session<'a, I, O> {
    server: &'a WatchServer,
    watches: WatchStream,
    /// `None` if the client is trusted.
    access: Option<WatchAccess<'a>>,
    /// `None` once the client has half-closed the stream.
    requests: Option<I>,
    responses: O,
    /// Pending permits: to read a page of history, and to look up the previous rows of `deferred`.
    page_permit: Option<BoxFuture<Permit>>,
    lookup_permit: Option<BoxFuture<Permit>>,
    /// The page of history being read.
    reading: Option<Read<PageRead>>,
    /// Events whose previous rows are being looked up. They are sent next.
    looking_up: Option<(EventBatch, Read<Result<PrevRows, Fault>>)>,
    /// Events that did not fit into the last response with their previous rows, or that wait for a
    /// lookup permit. They precede any new delivery.
    deferred: Option<EventBatch>,
    /// A long response whose next piece waits for the client or for a lookup permit. It precedes
    /// `deferred`.
    long: Option<Box<LongResponse>>,
    /// The piece of a long response that is being encoded.
    encoding: Option<Read<EncodedPiece>>,
    /// The unsent messages of the last delivery, of which there are several if it was fragmented.
    unsent: VecDeque<Encoded>,
    header: response::Header,
    tick: BoxFuture<()>,
    interval: Duration,
}

impl<I: Inbound, O: Outbound> Session<'_, I, O> {
    /// Runs one turn. Pending if nothing could make progress.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        let read = self.poll_requests(cx)?.is_ready();
        let ticked = self.poll_tick(cx).is_ready();
        let caught_up = self.poll_history(cx)?.is_ready();
        let sent = self.poll_deliveries(cx)?.is_ready();
        if read || ticked || caught_up || sent { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        let mut turn = 0;
        let mut progress = 0;
        while turn < PER_TURN {
            let requests = self.requests.as_mut().filter(|_| !self.watches.is_congested());
            let Some(Poll::Ready(request)) = requests.map(|requests| requests.poll_next(cx)) else {
                break;
            };
            turn += 1;
            match request {
                Some(request) => self.handle_request(request?, &mut progress)?,
                None => self.requests = None,
            }
        }
        self.watches.request_progress(progress);
        if turn > 0 { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Handles one request. `progress` counts consecutive progress requests, which are submitted
    /// together.
    fn handle_request(&mut self, request: Bytes, progress: &mut usize) -> Result<(), Status> {
        let request = WatchRequest::decode(request).map_err(undecodable)?.request_union;
        if let Some(RequestUnion::ProgressRequest(_)) = request {
            *progress += 1;
            return Ok(());
        }
        self.watches.request_progress(std::mem::take(progress));
        match request {
            Some(RequestUnion::CreateRequest(create)) => {
                let mut watch = new_watch(create);
                if let Some(access) = &mut self.access {
                    access.screen(&mut watch);
                }
                self.watches.create(&watch);
            }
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
        if let Some(permit) = &mut self.page_permit {
            let permit = ready!(permit.as_mut().poll(cx));
            self.page_permit = None;
            // The response budget may have filled up during the wait for the permit.
            if self.responses.poll_ready_for_bulk(cx)?.is_ready() {
                self.reading = self
                    .watches
                    .next_page()
                    .map(|catch_up| self.offload(permit, move || catch_up.read()));
            }
            return Poll::Ready(Ok(()));
        }
        let Some(reading) = &mut self.reading else { return Poll::Pending };
        let (page, permit) =
            ready!(Pin::new(reading).poll(cx)).expect("offloaded work always runs");
        self.reading = None;
        if self.looking_up.is_none() && self.encoding.is_none() {
            // Reuse the permit for the lookup. Otherwise pages would pile up while their streams
            // wait for lookup permits.
            self.lookup_permit = Some(Box::pin(async { permit }));
        }
        Poll::Ready(Ok(self.watches.finish_catch_up(page)?))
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

    /// Sends one message: the next fragment of the last delivery, or the start of the next
    /// delivery.
    fn poll_delivery(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        if let Some(encoding) = &mut self.encoding {
            let (piece, _permit) =
                ready!(Pin::new(encoding).poll(cx)).expect("offloaded work always runs");
            self.encoding = None;
            return Poll::Ready(self.send_piece(piece));
        }
        if let Some((_, found)) = &mut self.looking_up {
            // Capacity was checked before the lookup. Waiting again would leave its result
            // uncharged.
            let (prev_rows, _permit) =
                ready!(Pin::new(found).poll(cx)).expect("offloaded work always runs");
            let (batch, _) = self.looking_up.take().expect("matched above");
            self.encode_first(batch, &prev_rows?)?;
        } else {
            let permit = match &mut self.lookup_permit {
                Some(permit) => Some(ready!(permit.as_mut().poll(cx))),
                None => None,
            };
            self.lookup_permit = None;
            // Deferred events need their previous rows from the disk. Other events share their
            // rows.
            let responses = &mut self.responses;
            let reads_disk = self.deferred.is_some() || self.long.is_some();
            ready!(if reads_disk {
                responses.poll_ready_for_bulk(cx)
            } else {
                responses.poll_ready(cx)
            })?;
            if self.unsent.is_empty() {
                ready!(self.poll_messages(cx, permit))?;
            }
        }
        match self.unsent.pop_front() {
            Some(Encoded::Whole(message)) => self.responses.send_whole(message)?,
            Some(Encoded::Parts(parts)) => self.responses.send(parts)?,
            None => {}
        }
        Poll::Ready(Ok(()))
    }

    /// Encodes the next delivery or starts its lookup, for which `permit` is used. If there is no
    /// delivery, requests history for watchers that are behind.
    fn poll_messages(
        &mut self,
        cx: &mut Context<'_>,
        permit: Option<Permit>,
    ) -> Poll<Result<(), End>> {
        if self.long.is_some() {
            self.encode_piece(permit);
            return Poll::Ready(Ok(()));
        }
        if let Some(batch) = self.deferred.take() {
            return Poll::Ready(self.deliver(batch, permit));
        }
        match self.watches.poll_next(cx) {
            Poll::Ready(Delivery::Events(batch)) => Poll::Ready(self.deliver(batch, permit)),
            Poll::Ready(delivery) => {
                let response = self.control_response(&delivery);
                self.unsent.push_back(Encoded::Whole(response.encode_to_vec().into()));
                Poll::Ready(Ok(()))
            }
            Poll::Pending => self.request_history(cx),
        }
    }

    fn request_history(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        if self.page_permit.is_some() || !self.watches.needs_history() {
            return Poll::Pending;
        }
        ready!(self.responses.poll_ready_for_bulk(cx))?;
        self.page_permit = Some(self.server.pages.acquire());
        Poll::Ready(Ok(()))
    }

    fn offload<T: Send + 'static>(
        &self,
        permit: Permit,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Read<T> {
        let (sender, receiver) = oneshot::channel();
        // The send fails if the stream has ended meanwhile.
        (self.server.offload)(Box::new(move || drop(sender.send((work(), permit)))));
        receiver
    }

    /// Encodes a batch of events, after looking up their previous rows if the watch has `prev_kv`.
    fn deliver(&mut self, batch: EventBatch, permit: Option<Permit>) -> Result<(), End> {
        self.access.iter().try_for_each(WatchAccess::check_may_deliver)?;
        if batch.bulk.is_some() {
            self.start_long_response(batch);
            return Ok(());
        }
        if !batch.prev_kv {
            return self.encode(&batch, &[]);
        }
        let history = self.watches.history().clone();
        if batch.events.iter().all(|event| history.prev_is_at_hand(event)) {
            let prev_rows = look_up(&*history, &batch.events, usize::MAX)?;
            return self.encode_first(batch, &prev_rows);
        }
        let Some(permit) = permit else {
            (self.deferred, self.lookup_permit) =
                (Some(batch), Some(self.server.lookups.acquire()));
            return Ok(());
        };
        let events = batch.events.clone();
        let max_bytes = if self.responses.takes_pieces() { MAX_LOOKUP_BYTES } else { usize::MAX };
        let found = self.offload(permit, move || look_up(&*history, &events, max_bytes));
        self.looking_up = Some((batch, found));
        Ok(())
    }

    /// Encodes the transactions that `prev_rows` reaches, and defers the rest.
    fn encode_first(
        &mut self,
        mut batch: EventBatch,
        prev_rows: &[Option<Bytes>],
    ) -> Result<(), End> {
        let last = batch.events[prev_rows.len() - 1].revision.main;
        let unread =
            batch.events[prev_rows.len()..].partition_point(|event| event.revision.main == last);
        self.deferred =
            Some(batch.split_off(prev_rows.len() + unread)).filter(|rest| !rest.events.is_empty());
        if unread == 0 {
            return self.encode(&batch, prev_rows);
        }
        self.start_long_response(batch);
        Ok(())
    }

    fn start_long_response(&mut self, batch: EventBatch) {
        let header = self.header.encode((self.server.header)(batch.revision)).to_vec();
        self.long = Some(Box::new(LongResponse::new(
            batch,
            self.watches.history().clone(),
            header,
            self.server.max_fragment_bytes,
        )));
    }

    fn encode_piece(&mut self, permit: Option<Permit>) {
        match permit {
            Some(permit) => {
                self.encoding = self
                    .long
                    .take()
                    .map(|mut long| self.offload(permit, move || (long.next_piece(), long)))
            }
            None => self.lookup_permit = Some(self.server.lookups.acquire()),
        }
    }

    fn send_piece(&mut self, (piece, rest): EncodedPiece) -> Result<(), End> {
        match piece {
            Ok(Some(Piece { length, data, bulk_events })) => {
                check_length(length.unwrap_or(0))?;
                self.long = Some(rest);
                self.watches.count_bulk_events(bulk_events);
                Ok(self.responses.send_piece(length, data)?)
            }
            Ok(None) => Ok(()),
            // Clients resume their watches after this code, and then learn of the compaction.
            Err(HistoryError::Compacted(_)) => Err(Status::new(
                Code::Unavailable,
                "bramble: a large deletion was compacted while it was being sent: watch again",
            )
            .into()),
            Err(HistoryError::Fault(fault)) => Err(fault.into()),
        }
    }

    fn encode(&mut self, batch: &EventBatch, prev_rows: &[Option<Bytes>]) -> Result<(), End> {
        let mut longest = 0;
        let header = (self.server.header)(batch.revision);
        response::encode(
            &mut self.header,
            header,
            batch,
            prev_rows,
            self.server.max_fragment_bytes,
            |message| {
                longest = longest.max(message.parts().iter().map(Bytes::len).sum());
                self.unsent.push_back(message);
            },
        );
        Ok(check_length(longest)?)
    }

    /// Builds the response for a delivery other than events.
    fn control_response(&mut self, delivery: &Delivery) -> WatchResponse {
        let at = |revision| WatchResponse {
            header: Some((self.server.header)(revision)),
            ..WatchResponse::default()
        };
        match *delivery {
            Delivery::Created { watch_id, revision } => {
                WatchResponse { watch_id, created: true, ..at(revision) }
            }
            Delivery::Refused { revision, refusal } => {
                let denial = self
                    .access
                    .as_mut()
                    .filter(|_| refusal == Refusal::Compacted)
                    .and_then(WatchAccess::next_denial);
                let cancel_reason = denial.unwrap_or_else(|| cancel_reason_of(refusal));
                WatchResponse {
                    watch_id: NO_WATCH,
                    created: true,
                    canceled: true,
                    cancel_reason,
                    ..at(revision)
                }
            }
            Delivery::Canceled { watch_id, revision } => {
                WatchResponse { watch_id, canceled: true, ..at(revision) }
            }
            Delivery::Compacted { watch_id, compact_revision } => {
                WatchResponse { watch_id, canceled: true, compact_revision, ..at(0) }
            }
            Delivery::Progress { watch_id, revision } => {
                WatchResponse { watch_id: watch_id.unwrap_or(NO_WATCH), ..at(revision) }
            }
            Delivery::Events(_) => unreachable!("events are encoded by `response`"),
        }
    }
}

fn check_length(bytes: usize) -> Result<(), Status> {
    if bytes > MAX_MESSAGE_BYTES {
        let text = format!(
            "grpc: trying to send message larger than max ({bytes} vs. {MAX_MESSAGE_BYTES})"
        );
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(())
}

/// The result of [`LongResponse::next_piece`], and the rest of the response.
type EncodedPiece = (Result<Option<Piece>, HistoryError>, Box<LongResponse>);

/// The previous row of each of a batch's first events.
type PrevRows = Vec<Option<Bytes>>;

/// Looks up the previous rows of as many whole transactions as fit into one response. The size is
/// known only now, and most clients reject messages above 4 MiB. It stops within a transaction at
/// `max_bytes`.
fn look_up(
    history: &dyn History,
    events: &[Arc<Event>],
    max_bytes: usize,
) -> Result<PrevRows, Fault> {
    let mut prev_rows = Vec::new();
    let mut bytes = 0;
    history.each_prev_row(events, &mut |row| {
        let event = &events[prev_rows.len()];
        bytes += event.kv.len() + row.as_ref().map_or(0, Bytes::len);
        prev_rows.push(row);
        bytes < MAX_BATCH_BYTES
            || bytes < max_bytes
                && events
                    .get(prev_rows.len())
                    .is_some_and(|next| next.revision.main == event.revision.main)
    })?;
    Ok(prev_rows)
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

/// etcd's texts, on which clients match. etcd has no limit on watches, so that case uses its
/// general overload error.
fn cancel_reason_of(refusal: Refusal) -> String {
    match refusal {
        Refusal::Compacted => Status::from(Error::Compacted).message.into_owned(),
        Refusal::EmptyRange => "mvcc: watcher range is empty".to_owned(),
        Refusal::TooMany => reject(Rejection::Watches).message.into_owned(),
        Refusal::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream".to_owned(),
    }
}

/// grpc-go's single error text for any undecodable message on a stream.
fn undecodable(_: prost::DecodeError) -> Status {
    let text = "grpc: failed to unmarshal the received message: proto: cannot parse invalid wire-format data";
    Status::new(Code::Internal, text)
}
