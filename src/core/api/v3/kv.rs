//! `etcdserverpb.KV`. Ranges are served from the store's encoded rows without decoding them. Writes
//! go through Raft.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use prost::Message;
use smol::lock::{Semaphore, SemaphoreGuardArc};

use super::{Api, encode};
use crate::api::context::RequestContext;
use crate::api::metrics::{self, CallType};
use crate::api::validate::{self, PrecheckError};
use crate::auth::Caller;
use crate::error::{Error, Fault};
use crate::grpc::{Code, Status};
use crate::host::disk_reads;
use crate::memory::Reservation;
use crate::mvcc::{BudgetedResponse, RangeResult, ResponseReservation, Rows};
use crate::net::timers::with_timeout;
use crate::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, PutRequest, RangeRequest,
    ResponseHeader, TxnRequest, TxnResponse,
};
use crate::rpc::service::{CHUNK_BYTES, RESPONSE_STALL_TIMEOUT, UnaryResponse};
use crate::rpc::stream::{self as streaming, Outbound};
use crate::server::{Handle, RequestError};

/// A response of many rows is encoded before any memory is reserved only up to this size, in bytes.
/// Many such responses are built concurrently, and their clients may not be reading.
const EAGER_BYTES: usize = 16 << 10;
/// Most rows read inside the connection's task. More could mean many page faults on a slow SD card,
/// so they are read on the blocking pool.
const INLINE_ROWS: usize = 64;
/// The chunks of a long response are encoded inside the connection's task too, because a switch of
/// threads costs more than a chunk. One that takes this long has probably waited for the disk, so
/// the rest go to the blocking pool.
const MAX_INLINE_CHUNK_TIME: Duration = Duration::from_millis(2);
/// Most rows in the first chunk of a `RangeStream`, as in etcd, so that the client sees rows early.
const FIRST_CHUNK_ROWS: usize = 10;
/// Cap on the bytes reserved for one chunk. `--max-request-bytes` may be gigabytes, and one stream
/// would otherwise take the whole budget.
const MAX_CHUNK_BYTES: usize = 10 << 20;

/// Most concurrent transactions with potentially large responses, each of which is in memory
/// several times while it is built. Ranges that load values to sort by them count too. Writes have
/// a separate set of permits, because they may wait for the disk.
pub const LARGE_TRANSACTIONS: usize = 2;

/// `Range`.
pub async fn range(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: RangeRequest,
) -> Result<UnaryResponse, Status> {
    validate::range(&request)?;
    let (RangeResult { revision, count, more, rows }, reservation) =
        select_rows(api, ctx, &request).await?;
    // Capturing the header would take this future above 1 KiB, where glibc's allocator is slower.
    let server = api.server.clone();
    let defer_long = !ctx.charges_first_chunk
        || !ctx.response_budget.allows(usize::MAX)
        || needs_own_task(&server, &rows);
    let (rows, (mut first, rest)) = read(&api.server, rows, move |rows| {
        encode_first_chunk(rows, &server.header(revision), defer_long)
    })
    .await?;
    if rows.is_empty() {
        encode::end(&mut first, more, count);
        return Ok(UnaryResponse::Whole(first.freeze()));
    }
    let tail = encode::tail(more, count);
    let total = first.len() + rest.bytes + tail.len();
    // grpc-go's largest message, which is etcd's only limit here.
    if total > i32::MAX as usize {
        let why = format!("trying to send message larger than max ({total} vs. {})", i32::MAX);
        return Err(Status::new(Code::ResourceExhausted, why));
    }
    let total = u32::try_from(total).expect("checked against i32::MAX");
    let pieces = chunks(api.server.clone(), first.freeze(), rows, rest.chunk_target(), tail)
        .inspect(move |_| _ = &reservation);
    let reserve =
        u32::try_from(rest.longest.max(CHUNK_BYTES)).expect("a row is no longer than the total");
    Ok(UnaryResponse::Pieces { total, reserve, pieces: Box::pin(pieces) })
}

/// Selects the rows of a range, if the caller may read them.
async fn select_rows(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: &RangeRequest,
) -> Result<(RangeResult, Option<Reservation>), RequestError> {
    if !request.serializable || api.server.is_catching_up() {
        read_index(api, ctx).await?;
    }
    // Without auth, a single key needs no further future. The epoch shows whether auth was enabled
    // meanwhile.
    let epoch = api.server.auth_epoch();
    if request.range_end.is_empty() && !epoch.is_enabled() {
        let result = api.server.range_local(request)?;
        if api.server.auth_epoch() == epoch {
            return Ok((result, None));
        }
    }
    let check = |caller: &Caller| api.server.check_read(caller, &request.key, &request.range_end);
    Box::pin(api.read_if_permitted(ctx, check, || select_local_rows(api, ctx, request))).await
}

/// Selects the rows of a range once the budget has capacity for their list, and charges that list.
async fn select_local_rows(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: &RangeRequest,
) -> Result<(RangeResult, Option<Reservation>), Error> {
    if request.range_end.is_empty() || request.count_only {
        return Ok((api.server.range_local(request)?, None));
    }
    let result = if validate::reads_rows_to_select(request) {
        let permit = acquire_permit(ctx, &api.large_reads).await;
        let server = api.server.clone();
        let request = request.clone();
        let read = move || {
            let _permit = permit;
            server.range_local(&request)
        };
        smol::unblock(read).await?
    } else {
        // A list's size is known only afterwards. One that is too large for the connection's floor
        // is dropped while the budget is exhausted, and selected again after the wait.
        let mut bytes = 1;
        loop {
            // No await may follow before the charge, or other calls would see the same free
            // capacity.
            ctx.retained_budget.wait_until_allowed(bytes).await;
            let result = api.server.range_local(request)?;
            bytes = result.rows.retained_bytes();
            if ctx.retained_budget.allows(bytes) {
                break result;
            }
        }
    };
    let reservation = ctx.retained_budget.charge(result.rows.retained_bytes());
    Ok((result, Some(reservation)))
}

/// Waits for the read index, and then for capacity in the response budget. Many reads share one
/// read index and their response sizes are unknown until then, so the check before the call started
/// is not enough.
async fn read_index(api: &Api, ctx: &RequestContext<'_>) -> Result<(), Error> {
    api.server.read_index().await?;
    ctx.response_budget.wait_for_capacity().await;
    Ok(())
}

/// A permit for memory-intensive work. It moves with the work, which runs to its end even if the
/// client cancels.
type Permit = Arc<SemaphoreGuardArc>;

/// Acquires a permit at a moment when the connection's budget also allows a response of any size.
async fn acquire_permit(ctx: &RequestContext<'_>, permits: &Arc<Semaphore>) -> Permit {
    loop {
        ctx.retained_budget.wait_until_allowed(usize::MAX).await;
        let permit = permits.acquire_arc().await;
        if ctx.retained_budget.allows(usize::MAX) {
            return Arc::new(permit);
        }
    }
}

/// The size of the rows that are not encoded yet.
#[derive(Default)]
struct Remainder {
    bytes: usize,
    /// Size of the longest row, in bytes. A row is never split across chunks.
    longest: usize,
}

impl Remainder {
    /// The length at which a chunk takes no further row. Unless rows are long, the chunk then stays
    /// within [`CHUNK_BYTES`] with its framing. A longer one would be reallocated, and would take a
    /// second write because it exceeds rustls's send buffer.
    fn chunk_target(&self) -> usize {
        const FRAMING_BYTES: usize = 256;
        if self.longest <= CHUNK_BYTES / 4 {
            CHUNK_BYTES - FRAMING_BYTES - self.longest
        } else {
            CHUNK_BYTES
        }
    }
}

/// Encodes the start of the response, up to [`CHUNK_BYTES`], and measures the remaining rows. With
/// `defer_long`, even a single long row is left for a chunk that waits for its reservation.
fn encode_first_chunk(
    rows: &mut Rows,
    header: &ResponseHeader,
    defer_long: bool,
) -> Result<(BytesMut, Remainder), Fault> {
    let mut first = BytesMut::with_capacity(512);
    encode::header(&mut first, header);
    let framed = |rows: &mut Rows| {
        let mut rest = Remainder::default();
        rows.lengths(|row| {
            rest = Remainder {
                bytes: rest.bytes + encode::framed_len(row),
                longest: rest.longest.max(row),
            }
        })?;
        Ok(rest)
    };
    if rows.len() > INLINE_ROWS || defer_long {
        let rest = framed(rows)?;
        if rest.bytes > EAGER_BYTES {
            return Ok((first, rest));
        }
    }
    encode::rows(&mut first, rows, usize::MAX, CHUNK_BYTES)?;
    let rest = framed(rows)?;
    Ok((first, rest))
}

/// The chunks of a range response. If the store fails, the stream ends early, which the transport
/// detects from the declared length.
fn chunks(
    server: Handle,
    first: Bytes,
    rows: Rows,
    target: usize,
    tail: Bytes,
) -> impl stream::Stream<Item = Bytes> + Send {
    let rest = stream::unfold(
        (server, Some(rows), tail, true),
        move |(server, rows, tail, is_fast)| async move {
            let encode_chunk = move |rows: &mut Rows| {
                let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
                encode::rows(&mut chunk, rows, usize::MAX, target)?;
                Ok(chunk)
            };
            let started = Instant::now();
            let (rows, mut chunk) = read_with(&server, rows?, is_fast, encode_chunk).await.ok()?;
            let is_fast = is_fast && started.elapsed() < MAX_INLINE_CHUNK_TIME;
            if !rows.is_empty() {
                return Some((chunk.freeze(), (server, Some(rows), tail, is_fast)));
            }
            chunk.extend_from_slice(&tail);
            Some((chunk.freeze(), (server, None, tail, is_fast)))
        },
    );
    stream::once(std::future::ready(first)).chain(rest)
}

/// Like [`read_with`], which is short for few rows.
fn read<T: Send + 'static>(
    server: &Handle,
    rows: Rows,
    work: impl FnOnce(&mut Rows) -> Result<T, Fault> + Send + 'static,
) -> impl Future<Output = Result<(Rows, T), Error>> {
    let is_short = rows.len() <= INLINE_ROWS;
    read_with(server, rows, is_short, work)
}

/// Whether a read of `rows` must not block the connection's task, which has to send a GOAWAY if the
/// member leaves service.
fn needs_own_task(server: &Handle, rows: &Rows) -> bool {
    (server.may_leave_service() || disk_reads::is_hung()) && rows.may_read_disk()
}

/// Runs `work` on `rows`, and then releases the read transaction. Unless it `is_short`, it runs on
/// the blocking pool.
async fn read_with<T>(
    server: &Handle,
    mut rows: Rows,
    is_short: bool,
    work: impl FnOnce(&mut Rows) -> Result<T, Fault> + Send + 'static,
) -> Result<(Rows, T), Error>
where
    T: Send + 'static,
{
    let is_inline = is_short && !needs_own_task(server, &rows);
    if !is_inline {
        // This bounds read transactions by the number of threads, not by the number of waiting
        // clients.
        rows.release_reader();
    }
    let read = move || {
        let result = work(&mut rows)?;
        rows.release_reader();
        Ok((rows, result))
    };
    let outcome = if is_inline {
        read()
    } else {
        let task = if is_short { disk_reads::spawn(read) } else { smol::unblock(read) };
        task.await
    };
    outcome.map_err(|fault: Fault| {
        server.fail(fault);
        Error::Stopped
    })
}

/// `RangeStream`: sends one range in chunks, all at the same revision. Only the last chunk has a
/// header, `more` and `count`.
pub async fn range_stream(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: RangeRequest,
    responses: &mut impl Outbound,
) -> Result<(), Status> {
    validate::range_stream(&request)?;
    let (RangeResult { revision, count, more, mut rows }, _reservation) =
        select_rows(api, ctx, &request).await?;
    // A slow client must not hold a read transaction: a defragmentation would wait for it, and
    // block every other reader.
    rows.release_reader();
    let header = api.server.header(revision);
    // A chunk stays near the largest request size, even if long rows follow short ones.
    let target = api.limits.max_request_bytes.min(MAX_CHUNK_BYTES);
    let mut limit = FIRST_CHUNK_ROWS;
    loop {
        // The full target is reserved even for a small chunk, whose first row may be that long.
        let Some(reserved) = with_timeout(
            &*api.timers,
            RESPONSE_STALL_TIMEOUT,
            streaming::reserve(responses, target),
        )
        .await
        else {
            return Err(Error::DeadlineExceeded.into());
        };
        let (_reserved, most) = reserved?;
        let (left, chunk) = read(&api.server, rows, move |rows| {
            let mut chunk = BytesMut::new();
            encode::rows(&mut chunk, rows, limit, most)?;
            Ok(chunk.freeze())
        })
        .await?;
        rows = left;
        if rows.is_empty() {
            let tail = encode::tail(more, count);
            return Ok(responses.send(encode::chunk(chunk, Some((&header, tail))).into())?);
        }
        if chunk.len() < target / 2 {
            limit = limit.saturating_mul(2);
        }
        responses.send(encode::chunk(chunk, None).into())?;
    }
}

/// `Put`.
pub async fn put(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: PutRequest,
) -> Result<UnaryResponse, Status> {
    if let Err(error) = validate::put(&request) {
        return Err(Box::pin(reject_invalid(api, ctx, error, || api.server.admit_put(&request)))
            .await
            .into());
    }
    let BudgetedResponse { mut response, held } =
        api.server.put_as(&api.identify(ctx).await?, request).await?;
    response.header = Some(api.complete_header(response.header));
    Ok(charge_if_large(ctx, encode::put(&response), held))
}

/// The error for an invalid write. As in etcd, a lack of space takes precedence; valid writes get
/// that check when they are proposed. It depends on the store and may raise an alarm, so it needs
/// credentials.
async fn reject_invalid(
    api: &Api,
    ctx: &RequestContext<'_>,
    error: Error,
    admit: impl FnOnce() -> Result<(), Error>,
) -> Error {
    match api.identify(ctx).await {
        Ok(caller) if !api.server.lacks_credentials(&caller) => admit().err().unwrap_or(error),
        _ => error,
    }
}

/// `DeleteRange`.
pub async fn delete_range(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: DeleteRangeRequest,
) -> Result<UnaryResponse, Status> {
    validate::delete_range(&request)?;
    let BudgetedResponse { mut response, held } =
        api.server.delete_range_as(&api.identify(ctx).await?, request).await?;
    response.header = Some(api.complete_header(response.header));
    Ok(charge_if_large(ctx, encode::message(&response), held))
}

/// Charges a large response to the connection's budget until the client has read it.
fn charge_if_large(
    ctx: &RequestContext<'_>,
    reply: UnaryResponse,
    held: ResponseReservation,
) -> UnaryResponse {
    match reply {
        UnaryResponse::Whole(message) if message.len() > CHUNK_BYTES => {
            let reservation = ctx.retained_budget.charge(message.len());
            UnaryResponse::buffered(message, (reservation, held))
        }
        reply => reply,
    }
}

/// `Txn`. It takes the encoded request, to bound its size before decoding. A read-only transaction
/// bypasses the Raft log. The headers of nested responses hold only the revision.
pub async fn txn(
    api: &Api,
    ctx: &RequestContext<'_>,
    message: Bytes,
) -> Result<UnaryResponse, Status> {
    let request: TxnRequest = match validate::encoded_txn(&message, api.limits.max_txn_ops) {
        Ok(()) => api.decode_and_check(ctx, message.clone())?,
        Err(PrecheckError::Malformed) => {
            return Err(Status::undecodable(
                "a field of the transaction is malformed or cut short",
            ));
        }
        Err(PrecheckError::TooManyOps) => {
            api.check_metadata(ctx, CallType::Unary)?;
            return Err(Error::TooManyOps.into());
        }
    };
    if let Err(error) = validate::txn(&request, api.limits.max_txn_ops) {
        return Err(Box::pin(reject_invalid(api, ctx, error, || api.server.admit_txn(&request)))
            .await
            .into());
    }
    let read_only = validate::is_read_only(&request);
    let is_large =
        validate::may_return_many(&request) || read_only && validate::compares_many(&request);
    if !is_large {
        return run_txn(api, ctx, request, read_only, None).await;
    }
    // A waiting request is charged at its encoded size, and is up to twenty times larger decoded.
    drop(request);
    let permit =
        Box::pin(acquire_permit(ctx, if read_only { &api.large_reads } else { &api.large_writes }))
            .await;
    run_txn(
        api,
        ctx,
        TxnRequest::decode(message).map_err(Status::undecodable)?,
        read_only,
        Some(permit),
    )
    .await
}

/// Runs a validated transaction. It has a `permit` if it may read or return many rows.
async fn run_txn(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: TxnRequest,
    read_only: bool,
    permit: Option<Permit>,
) -> Result<UnaryResponse, Status> {
    let start = api.timers.now();
    let outcome = if read_only {
        // Boxed, to keep the future of the far more frequent writing transactions small.
        Box::pin(read_txn(api, ctx, request, permit.clone())).await
    } else {
        api.server.txn_as(&api.identify(ctx).await?, request).await
    };
    metrics::observe_txn(read_only, outcome.is_ok(), api.timers.now().saturating_sub(start));
    let BudgetedResponse { mut response, held } = outcome?;
    response.header = Some(api.complete_header(response.header));
    Ok(charge_if_large(ctx, encode::txn(&response), held))
}

/// Runs a read-only transaction, on the blocking pool if it has a `permit` or the disk hangs.
async fn read_txn(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: TxnRequest,
    permit: Option<Permit>,
) -> Result<BudgetedResponse<TxnResponse>, RequestError> {
    if !validate::is_serializable(&request) || api.server.is_catching_up() {
        match permit {
            // A permit holder must not wait for its client, so this skips the response budget.
            Some(_) => api.server.read_index().await?,
            None => read_index(api, ctx).await?,
        }
    }
    if permit.is_none() && !disk_reads::is_hung() {
        let check = |caller: &Caller| api.server.check_txn(caller, &request);
        return api
            .read_if_permitted(ctx, check, || {
                std::future::ready(api.server.read_txn_local(&request))
            })
            .await;
    }
    let request = Arc::new(request);
    let server = api.server.clone();
    let shared = request.clone();
    let read = move || {
        let _permit = permit;
        server.read_txn_local(&shared)
    };
    api.read_if_permitted(
        ctx,
        |caller| api.server.check_txn(caller, &request),
        || smol::unblock(read),
    )
    .await
}

/// `Compact`.
pub async fn compact(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: CompactionRequest,
) -> Result<UnaryResponse, Status> {
    let revision = api.server.compact_as(&api.identify(ctx).await?, request).await?;
    Ok(encode::message(&CompactionResponse { header: Some(api.server.header(revision)) }))
}
