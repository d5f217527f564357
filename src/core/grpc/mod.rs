//! The gRPC wire protocol: status codes, message framing and metadata.
//!
//! This module does no I/O and depends on no other. The server ([`crate::rpc`]) and the client
//! (`bramble_commands::client`) both build on it.

pub mod frame;
pub(crate) mod metadata;
mod status;

pub use status::{Code, Status};
