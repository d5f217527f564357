//! `etcdserverpb.KV`. Ranges are answered from the store's rows without decoding them; writes go through the log.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use prost::Message;
use smol::lock::{Semaphore, SemaphoreGuardArc};

use super::allowance::Ticket;
use super::call::{FORGOTTEN, PIECE};
use super::encode;
use super::grpc::{Call, Replies, Reply};
use super::services::Api;
use super::status::{Code, Status};
use super::{calls, check};
use crate::error::{Error, Fault};
use crate::mvcc::{Answered, Held, RangeAnswer, Rows};
use crate::net::timers::within;
use crate::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest, TxnResponse,
};
use crate::server::Handle;

/// An answer of many rows up to so many bytes is made at once: on another thread, beside others that nobody may be reading.
const SMALL: usize = 16 << 10;
/// So many rows are read inside the connection's task. More might be many page faults on a slow card, and are read off it.
const INLINE_ROWS: usize = 64;
/// Rows in the first chunk of a stream at the most, as in etcd: the client sees the first rows soon.
const FIRST_CHUNK: usize = 10;
/// No chunk counts for more while it is made: requests may be allowed gigabytes, and one stream would take the room of all.
const LONGEST_CHUNK: usize = 10 << 20;

/// Transactions at a time whose answers may be large: each is in memory as a whole, several times while it is made. Ranges count too while the
/// values are in memory by which they are sorted. Those that write have as many places of their own: they may wait for a disk.
pub const LARGE_TRANSACTIONS: usize = 2;

/// `Range`.
pub async fn range(api: &Api, call: &Call, request: RangeRequest) -> Result<Reply, Status> {
    check::range(&request)?;
    let (RangeAnswer { revision, count, more, rows }, listed) = choose(api, call, &request).await?;
    let header = api.server.header(revision);
    let (rows, (mut first, rest)) = read(&api.server, rows, move |rows| begin(rows, &header)).await?;
    if rows.is_empty() {
        encode::end(&mut first, more, count);
        return Ok(Reply::Whole(first.freeze()));
    }
    let tail = encode::tail(more, count);
    let total = first.len() + rest.bytes + tail.len();
    // What gRPC's Go library can send at the most, which is etcd's only limit here.
    if total > i32::MAX as usize {
        let why = format!("trying to send message larger than max ({total} vs. {})", i32::MAX);
        return Err(Status::new(Code::ResourceExhausted, why));
    }
    let total = u32::try_from(total).expect("it is not above i32::MAX");
    let pieces = pieces(api.server.clone(), first.freeze(), rows, tail).inspect(move |_| _ = &listed);
    let reserve = u32::try_from(rest.longest.max(PIECE)).expect("a row is part of the total");
    Ok(Reply::Pieces { total, reserve, pieces: Box::pin(pieces) })
}

/// The answer to a range, as soon as there is room for the list of its rows.
async fn choose(api: &Api, call: &Call, request: &RangeRequest) -> Result<(RangeAnswer, Option<Ticket>), Error> {
    if !request.serializable {
        read_index(api, call).await?;
    }
    if request.range_end.is_empty() || request.count_only {
        return Ok((api.server.range_here(request)?, None));
    }
    let answer = if check::may_read_to_choose(request) {
        let place = place(call, &api.large_reads).await;
        let (server, request) = (api.server.clone(), request.clone());
        let read = move || {
            let _place = place;
            server.range_here(&request)
        };
        smol::unblock(read).await?
    } else {
        // Nothing may wait from here on: others would find the same room.
        call.lists.room().await;
        api.server.range_here(request)?
    };
    let listed = call.lists.ticket(answer.rows.listed_bytes());
    Ok((answer, Some(listed)))
}

/// Waits until this member knows what was acknowledged when it was asked. Many reads wait for that together, and what their answers take shows only
/// then: so each waits once more until its client has taken enough of the others.
async fn read_index(api: &Api, call: &Call) -> Result<(), Error> {
    api.server.read_index().await?;
    call.replies.room().await;
    Ok(())
}

/// A place for what takes much memory while it is made. It goes with the work, which goes on to its end although its client has given up.
type Place = Arc<SemaphoreGuardArc>;

async fn place(call: &Call, places: &Arc<Semaphore>) -> Place {
    loop {
        call.lists.room().await;
        let place = places.acquire_arc().await;
        if call.lists.has_room() {
            return Arc::new(place);
        }
    }
}

/// What rows will add to an answer.
#[derive(Default)]
struct Rest {
    bytes: usize,
    /// Bytes of the longest. It is not cut, however short pieces are meant to be.
    longest: usize,
}

/// The beginning of the answer, up to [`PIECE`], and what the rows left will add.
fn begin(rows: &mut Rows, header: &ResponseHeader) -> Result<(BytesMut, Rest), Fault> {
    let mut first = BytesMut::with_capacity(512);
    encode::header(&mut first, header);
    let framed = |rows: &mut Rows| {
        let mut rest = Rest::default();
        rows.lengths(|row| rest = Rest { bytes: rest.bytes + encode::framed_len(row), longest: rest.longest.max(row) })?;
        Ok(rest)
    };
    if rows.len() > INLINE_ROWS {
        let rest = framed(rows)?;
        if rest.bytes > SMALL {
            return Ok((first, rest));
        }
    }
    encode::rows(&mut first, rows, usize::MAX, PIECE)?;
    let rest = framed(rows)?;
    Ok((first, rest))
}

/// The rest of an answer, piece by piece. Ends early if the store breaks, which the transport takes for what it is.
fn pieces(server: Handle, first: Bytes, rows: Rows, tail: Bytes) -> impl stream::Stream<Item = Bytes> + Send {
    let rest = stream::unfold((server, Some(rows), tail), async |(server, rows, tail)| {
        let (rows, mut piece) = read(&server, rows?, |rows| {
            let mut piece = BytesMut::with_capacity(PIECE);
            encode::rows(&mut piece, rows, usize::MAX, PIECE)?;
            Ok(piece)
        })
        .await
        .ok()?;
        if !rows.is_empty() {
            return Some((piece.freeze(), (server, Some(rows), tail)));
        }
        piece.extend_from_slice(&tail);
        Some((piece.freeze(), (server, None, tail)))
    });
    stream::once(std::future::ready(first)).chain(rest)
}

/// Lets `work` read rows, few of them here and many where a slow disk holds up no connection, and lets go of the store.
async fn read<T>(
    server: &Handle,
    mut rows: Rows,
    work: impl FnOnce(&mut Rows) -> Result<T, Fault> + Send + 'static,
) -> Result<(Rows, T), Error>
where
    T: Send + 'static,
{
    let few = rows.len() <= INLINE_ROWS;
    if !few {
        // Read transactions are as many as threads, not as many as clients that wait for one.
        rows.park();
    }
    let read = move || {
        let result = work(&mut rows)?;
        rows.park();
        Ok((rows, result))
    };
    let outcome = if few { read() } else { smol::unblock(read).await };
    outcome.map_err(|fault: Fault| {
        server.fail(fault);
        Error::Stopped
    })
}

/// `RangeStream`: the answer of one range in chunks. All rows are of the revision that the range was answered at; only the last
/// chunk has a header, `more` and `count`.
pub async fn range_stream(api: &Api, call: &Call, request: RangeRequest, replies: &mut Replies) -> Result<(), Status> {
    check::range_stream(&request)?;
    let (RangeAnswer { revision, count, more, mut rows }, _listed) = choose(api, call, &request).await?;
    // The client may not be ready for long, and a defragmentation would wait for its read transaction, and all others for that.
    rows.park();
    let header = api.server.header(revision);
    // A chunk never grows much beyond the longest request, however long the rows are that come after short ones.
    let target = api.limits.max_request_bytes.min(LONGEST_CHUNK);
    let mut limit = FIRST_CHUNK;
    loop {
        // However short the chunk is to be, its first row may be as long as a request.
        let Some(reserved) = within(&*api.timers, FORGOTTEN, replies.reserve(target)).await else {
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
            return Ok(replies.push(encode::chunk(chunk, Some((&header, tail))))?);
        }
        if chunk.len() < target / 2 {
            limit = limit.saturating_mul(2);
        }
        replies.push(encode::chunk(chunk, None))?;
    }
}

/// `Put`.
pub async fn put(api: &Api, call: &Call, request: PutRequest) -> Result<Reply, Status> {
    if let Err(error) = check::put(&request) {
        // Want of space comes first. A sound request is told of it on its way to the log.
        api.server.admit_put(&request)?;
        return Err(error.into());
    }
    let Answered { mut response, held } = api.server.put(request).await?;
    response.header = Some(api.completed(response.header));
    Ok(counted(call, encode::put(&response), held))
}

/// `DeleteRange`.
pub async fn delete_range(api: &Api, call: &Call, request: DeleteRangeRequest) -> Result<Reply, Status> {
    check::delete_range(&request)?;
    let Answered { mut response, held } = api.server.delete_range(request).await?;
    response.header = Some(api.completed(response.header));
    Ok(counted(call, encode::message(&response), held))
}

/// A reply that is there as a whole. A long one counts until its client has taken it.
fn counted(call: &Call, reply: Reply, held: Held) -> Reply {
    match reply {
        Reply::Whole(message) if message.len() > PIECE => {
            let listed = call.lists.ticket(message.len());
            Reply::held(message, (listed, held))
        }
        reply => reply,
    }
}

/// `Txn`, and the `message` that it came in. One that only reads takes no part of the log. The headers of its operations hold the
/// revision alone, as the store made them.
pub async fn txn(api: &Api, call: &Call, request: TxnRequest, message: Bytes) -> Result<Reply, Status> {
    api.server.admit_txn(&request)?;
    check::txn(&request, api.limits.max_txn_ops)?;
    let only_reads = check::is_read_only(&request);
    let is_large = check::tells_of_many(&request) || only_reads && check::compares_many(&request);
    if !is_large {
        return answer(api, call, request, only_reads, None).await;
    }
    // What waits is counted as it came, and takes twenty times as much when it is decoded.
    drop(request);
    let place = place(call, if only_reads { &api.large_reads } else { &api.large_writes }).await;
    answer(api, call, TxnRequest::decode(message).map_err(Status::undecodable)?, only_reads, Some(place)).await
}

/// `place`: it may tell of many rows, or have to read them.
async fn answer(api: &Api, call: &Call, request: TxnRequest, only_reads: bool, place: Option<Place>) -> Result<Reply, Status> {
    let begun = api.timers.now();
    let answered = if only_reads { read_txn(api, call, request, place.clone()).await } else { api.server.txn(request).await };
    calls::transacted(only_reads, answered.is_ok(), api.timers.now().saturating_sub(begun));
    let Answered { mut response, held } = answered?;
    response.header = Some(api.completed(response.header));
    Ok(counted(call, encode::message(&response), held))
}

/// Runs a transaction that only reads. Where its rows may be many, nobody else waits for the disk.
async fn read_txn(api: &Api, call: &Call, request: TxnRequest, place: Option<Place>) -> Result<Answered<TxnResponse>, Error> {
    let is_serializable = check::is_serializable(&request);
    let Some(place) = place else {
        if !is_serializable {
            read_index(api, call).await?;
        }
        return api.server.read_txn_here(&request);
    };
    if !is_serializable {
        // Whoever has a place waits for no client.
        api.server.read_index().await?;
    }
    let server = api.server.clone();
    let read = move || {
        let _place = place;
        server.read_txn_here(&request)
    };
    smol::unblock(read).await
}

/// `Compact`.
pub async fn compact(api: &Api, request: CompactionRequest) -> Result<Reply, Status> {
    let revision = api.server.compact(request).await?;
    Ok(encode::message(&CompactionResponse { header: Some(api.server.header(revision)) }))
}
