//! Drives a unary call inside its connection's task.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use futures_lite::future::yield_now;
use futures_util::{Stream, StreamExt};

use super::{CallReport, CallResources, OpenCall};
use crate::grpc::frame::Reader;
use crate::grpc::{Code, Status};
use crate::memory::{CapacityWaiter, Reservation};
use crate::net::timers::with_timeout;
use crate::rpc::service::{MethodId, RESPONSE_STALL_TIMEOUT, UnaryResponse};
use crate::rpc::stream::{CallError, ClientGone, Incoming, Segment, Sender};

/// Runs a unary call to its end.
///
/// This is no `async fn`, which would keep a second copy of `open_call` in its future. Allocators
/// are much faster for blocks of up to 1 KiB.
pub fn unary(shared: Arc<CallResources>, open_call: OpenCall) -> impl Future<Output = ()> {
    let OpenCall { id, method, call, encoding, body, mut sender, reservation } = open_call;
    async move {
        let mut report = CallReport::new(&shared, method);
        // A call whose deadline has already passed does not start.
        let outcome = if call.deadline.is_some_and(|at| at <= shared.timers.now()) {
            drop(body);
            Err(Status::deadline_exceeded().into())
        } else {
            let mut deadline = call.deadline.map(|at| shared.deadlines.wait_until(at, id));
            // The request stays charged until the handler returns, because the handler keeps it
            // alive.
            let mut incoming = Incoming::new(
                Reader::new(shared.message_limit, encoding),
                body,
                &shared.requests,
                Code::Unknown,
            );
            let mut work = pin!(async {
                let message = incoming.next().await?.ok_or(Status::new(Code::Unknown, "EOF"))?;
                let _running = wait_to_run(&shared).await;
                report.start();
                shared.services.received(method, message.len());
                Ok::<UnaryResponse, CallError>(
                    shared.services.clone().unary(method, call, message).await?,
                )
            });
            poll_fn(|cx| {
                if let Poll::Ready(outcome) = work.as_mut().poll(cx) {
                    return Poll::Ready(outcome);
                }
                if deadline.as_mut().is_some_and(|deadline| Pin::new(deadline).poll(cx).is_ready())
                {
                    return Poll::Ready(Err(Status::deadline_exceeded().into()));
                }
                sender.poll_client_gone(cx).map(|()| Err(CallError::ClientGone))
            })
            .await
        };
        match outcome {
            Ok(response) => {
                if send_response(&shared, method, response, sender).await.is_ok() {
                    report.code = Code::Ok;
                }
            }
            Err(CallError::Failed(status)) => {
                report.code = status.code;
                sender.finish(Err(&status));
            }
            Err(CallError::ClientGone) => drop(sender),
        }
        shared.finished.push(reservation);
    }
}

/// Waits until the connection's response budget has capacity and few enough calls are running.
async fn wait_to_run(shared: &CallResources) -> Reservation {
    let mut replies = CapacityWaiter::of(&shared.replies);
    let mut running = CapacityWaiter::of(&shared.running);
    poll_fn(|cx| {
        ready!(replies.poll(cx));
        running.poll(cx)
    })
    .await;
    shared.running.charge(1)
}

async fn send_response(
    shared: &CallResources,
    method: MethodId,
    response: UnaryResponse,
    mut sender: Sender,
) -> Result<(), ClientGone> {
    match response {
        UnaryResponse::Whole(message) => {
            let length = u32::try_from(message.len()).expect("a gRPC message is under 4 GiB");
            shared.services.sent(method, u64::from(length));
            sender.send(Segment::first(length, message).charged_to(&shared.replies)).await?;
        }
        UnaryResponse::Pieces { total, reserve, pieces } => {
            shared.services.sent(method, u64::from(total));
            // Boxed, to keep the futures of all other calls small.
            if let Err(why) =
                Box::pin(send_chunks(shared, total, reserve as usize, pieces, &mut sender)).await?
            {
                log::error!(bytes = total; "reset a stream with an incomplete response: {why}");
                sender.reset();
                return Err(ClientGone);
            }
        }
    }
    sender.finish(Ok(()));
    Ok(())
}

/// Sends a message chunk by chunk, producing each one only when the budget has capacity. The inner
/// error explains why the message cannot be completed.
async fn send_chunks(
    shared: &CallResources,
    total: u32,
    reserve: usize,
    mut pieces: Pin<Box<dyn Stream<Item = Bytes> + Send>>,
    sender: &mut Sender,
) -> Result<Result<(), &'static str>, ClientGone> {
    const STALLED: Result<Result<(), &str>, ClientGone> = Ok(Err("the client stopped reading"));
    let mut left = u64::from(total);
    let mut prefix = Some(total);
    loop {
        // The first chunk already exists, so it needs no reservation.
        let reserved = match prefix {
            Some(_) => None,
            None => {
                match with_timeout(
                    &*shared.timers,
                    RESPONSE_STALL_TIMEOUT,
                    unless_client_gone(sender, shared.replies.reserve(reserve)),
                )
                .await
                {
                    Some(reserved) => Some(reserved?),
                    None => return STALLED,
                }
            }
        };
        let is_first = prefix.is_some();
        let chunk = unless_client_gone(sender, pieces.next()).await?;
        let at_end = chunk.is_none();
        let chunk = chunk.unwrap_or_default();
        match left.checked_sub(chunk.len() as u64) {
            Some(rest) => left = rest,
            None => return Ok(Err("the response is longer than its declared length")),
        }
        let segment = match prefix.take() {
            Some(total) => Segment::first(total, chunk),
            None => Segment::plain(chunk),
        };
        let segment = segment.charged_to(&shared.replies);
        drop(reserved);
        match with_timeout(&*shared.timers, RESPONSE_STALL_TIMEOUT, sender.send(segment)).await {
            Some(sent) => sent?,
            None => return STALLED,
        }
        if at_end {
            return Ok(if left == 0 {
                Ok(())
            } else {
                Err("the response is shorter than its declared length")
            });
        }
        // The connection then writes this chunk, and the client reads it while the next one is
        // produced. The first may be only a header.
        if !is_first && left > 0 {
            yield_now().await;
        }
    }
}

/// Runs `work` unless the client goes away first.
async fn unless_client_gone<T>(
    sender: &mut Sender,
    work: impl Future<Output = T>,
) -> Result<T, ClientGone> {
    let mut work = pin!(work);
    poll_fn(|cx| match sender.poll_client_gone(cx) {
        Poll::Ready(()) => Poll::Ready(Err(ClientGone)),
        Poll::Pending => work.as_mut().poll(cx).map(Ok),
    })
    .await
}
