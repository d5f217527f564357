//! Renders responses as normalised text.

use bramble::pb::etcdserverpb::{
    AuthenticateResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, WatchResponse,
};
use bramble::pb::health::HealthCheckResponse;
use bytes::Bytes;
use prost::Message;

use super::normalise::Normalise;
use crate::support::requests::Unary;

/// The rendered responses to one call.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The text that is compared.
    pub text: String,
    /// The revision in the response header, or 0.
    pub revision: i64,
}

/// Decodes one response message. Unknown fields are reported in `text`.
fn read<A: Message + Default>(message: &Bytes, text: &mut String) -> A {
    let response = A::decode(message.clone()).expect("the response decodes");
    if response.encoded_len() != message.len() {
        *text += &format!(
            "of {} bytes only {} are known: {message:x?}\n",
            message.len(),
            response.encoded_len()
        );
    }
    response
}

/// Renders the single response of a unary method.
pub fn unary<Q: Unary<Response: Normalise<Q>> + Default>(
    request: &Bytes,
    messages: &[Bytes],
) -> Outcome {
    let mut text = String::new();
    let [message] = messages else {
        return Outcome { text: format!("{} messages\n", messages.len()), revision: 0 };
    };
    let mut response = read::<Q::Response>(message, &mut text);
    let revision = response.revision();
    response.normalise(Q::decode(request.clone()).ok().as_ref());
    Outcome { text: text + &format!("{response:#?}\n"), revision }
}

/// Renders the responses of a method in which no field may differ.
pub fn verbatim<Q: Unary>(_: &Bytes, messages: &[Bytes]) -> Outcome {
    let mut text = String::new();
    let responses: Vec<Q::Response> =
        messages.iter().map(|message| read(message, &mut text)).collect();
    Outcome { text: text + &format!("{responses:#?}\n"), revision: 0 }
}

/// Renders the response to `Authenticate` without its token, which is random.
pub fn authenticate(_: &Bytes, messages: &[Bytes]) -> Outcome {
    let mut text = String::new();
    for message in messages {
        let AuthenticateResponse { header, token } = read(message, &mut text);
        text += &format!("{header:?}, has a token: {}\n", !token.is_empty());
    }
    Outcome { text, revision: 0 }
}

/// Merges the chunks of a `RangeStream`. Chunk boundaries are unspecified, but only the last chunk
/// may carry the header and totals.
pub fn range_stream(request: &Bytes, messages: &[Bytes]) -> Outcome {
    let mut text = String::new();
    let mut whole = RangeResponse::default();
    for message in messages {
        let chunk =
            read::<RangeStreamResponse>(message, &mut text).range_response.expect("a range");
        if whole.header.is_some() {
            text += "a chunk after the final one\n";
        }
        whole.kvs.extend(chunk.kvs);
        whole = RangeResponse { kvs: whole.kvs, ..chunk };
    }
    whole.normalise(RangeRequest::decode(request.clone()).ok().as_ref());
    Outcome {
        revision: Normalise::<RangeRequest>::revision(&whole),
        text: text + &format!("{whole:#?}\n"),
    }
}

/// Renders lease keep-alive responses in order.
pub fn keep_alive(_: &Bytes, messages: &[Bytes]) -> Outcome {
    let mut outcome = Outcome::default();
    for message in messages {
        let mut response = read::<LeaseKeepAliveResponse>(message, &mut outcome.text);
        outcome.revision =
            outcome.revision.max(Normalise::<LeaseKeepAliveRequest>::revision(&response));
        response.normalise(None::<&LeaseKeepAliveRequest>);
        outcome.text += &format!("{response:?}\n");
    }
    outcome
}

/// `Health/Check`.
pub fn health(_: &Bytes, messages: &[Bytes]) -> Outcome {
    let mut text = String::new();
    let responses: Vec<HealthCheckResponse> =
        messages.iter().map(|message| read(message, &mut text)).collect();
    Outcome { text: text + &format!("{responses:?}\n"), revision: 0 }
}

/// Renders the responses to watch create and cancel requests, in order. Events are omitted because
/// their timing varies.
pub fn watch(_: &Bytes, messages: &[Bytes]) -> Outcome {
    let mut outcome = Outcome::default();
    for message in messages {
        let response: WatchResponse = read(message, &mut outcome.text);
        if response.created || response.canceled && response.compact_revision == 0 {
            outcome.text += &format!("{response:?}\n");
        }
    }
    outcome
}
