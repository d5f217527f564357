//! Drives a streaming call.

use std::sync::Arc;

use futures_lite::future;

use super::{CallReport, CallResources, Dismissal, OpenCall};
use crate::grpc::frame::Reader;
use crate::grpc::{Code, Status};
use crate::rpc::stream::{CallError, ClientGone, Incoming, RequestStream, ResponseQueue};

/// Runs a streaming call to its end or its `dismissal`, usually in a task of its own.
pub async fn stream(
    shared: Arc<CallResources>,
    mut open_call: OpenCall,
    dismissal: Option<Arc<Dismissal>>,
) {
    let reservation = open_call.reservation.take();
    if run_stream(&shared, open_call, dismissal).await.is_ok() {
        shared.finished.push(reservation);
    }
}

/// Returns [`ClientGone`] if no trailers were sent. The connection task is not woken in that case,
/// so it would never release a reservation in [`super::FinishedCalls`].
async fn run_stream(
    shared: &CallResources,
    open_call: OpenCall,
    dismissal: Option<Arc<Dismissal>>,
) -> Result<(), ClientGone> {
    let OpenCall { method, call, encoding, body, mut sender, .. } = open_call;
    let mut report = CallReport::new(shared, method);
    report.start();
    let timer = call.deadline.map(|at| shared.timers.sleep(at.saturating_sub(shared.timers.now())));
    let incoming = Incoming::new(
        Reader::new(shared.message_limit, encoding),
        body,
        &shared.requests,
        Code::Internal,
    );
    let requests = RequestStream::new(incoming, shared.observer.clone(), method);
    let queue = Arc::new(ResponseQueue::new(&shared.streamed));
    let _abandon = AbandonOnDrop(&queue);
    let responses = queue.sender(shared.observer.clone(), method);
    let handler = shared.services.clone().stream(method, call, requests, responses);
    let dismissed = async move {
        match dismissal {
            Some(dismissal) => _ = dismissal.wait().await,
            None => std::future::pending().await,
        }
        Err(Status::new(Code::Unavailable, "the connection is draining"))
    };
    let handler = future::or(handler, dismissed);
    let outcome = {
        let work = async { Ok::<(), CallError>(queue.serve(handler, &mut sender).await??) };
        let deadline = async {
            match timer {
                Some(timer) => timer.await,
                None => std::future::pending().await,
            }
            Err(Status::deadline_exceeded().into())
        };
        future::or(work, deadline).await
    };
    match outcome {
        Ok(()) => {
            report.code = Code::Ok;
            sender.finish(Ok(()));
        }
        Err(CallError::Failed(status)) => {
            report.code = status.code;
            // Trailers cannot follow half a message.
            if queue.is_within_message() { sender.reset() } else { sender.finish(Err(&status)) }
        }
        Err(CallError::ClientGone) => return Err(ClientGone),
    }
    Ok(())
}

/// Abandons the response queue when the call ends or its task is cancelled.
struct AbandonOnDrop<'a>(&'a ResponseQueue);

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        self.0.abandon();
    }
}
