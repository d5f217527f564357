//! A gRPC and HTTP server that knows nothing of etcd's API; [`crate::api`] plugs that in.
//!
//! Each submodule uses only those below it:
//!
//! | Module | Job |
//! |---|---|
//! | [`conn`] | Listeners, protocol detection, HTTP/1.1 and HTTP/2 connections, keepalive, shutdown |
//! | [`call`] | Runs one unary or streaming call: deadline, cancellation, status |
//! | [`service`] | The traits that the application implements |
//! | [`stream`] | Request and response streams: transport-neutral traits and their HTTP/2 implementation |
//! | [`intake`] | Makes large requests wait for memory |
//! | [`route`] | Method ids |
//!
//! The memory that clients can make the server hold is bounded per connection and per process. No
//! client input causes a panic. A waiting handler never keeps its connection from reading, writing
//! or acknowledging PINGs.

mod call;
pub mod conn;
pub(crate) mod intake;
mod route;
pub mod service;
pub mod stream;

#[cfg(test)]
pub(crate) mod tests;
