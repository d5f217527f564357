//! The request and response streams of a call.
//!
//! Streaming handlers are written against [`Inbound`] and [`Outbound`], so any transport can drive
//! them. [`RequestStream`] and [`ResponseSender`] implement the two for gRPC over HTTP/2.

mod h2;
mod requests;
mod responses;
mod segment;
mod sender;
mod traits;

pub(super) use h2::{RequestBody, ResponseWriter, Streams, header_map};
pub use requests::RequestStream;
pub(super) use requests::{CallError, Incoming};
pub(super) use responses::ResponseQueue;
pub use responses::ResponseSender;
pub use segment::Segment;
pub(super) use sender::Sender;
pub(super) use traits::MessageObserver;
pub(crate) use traits::{ClientGone, Inbound, Outbound, first, next, reserve, send};
