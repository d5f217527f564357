//! The server as a process: its listeners, threads and signals, and its notifications to systemd.
//!
//! The root package's `cli` reads the command line, and calls this. The two share a name because
//! they share their log targets.

mod clients;
mod executors;
mod ready;
pub mod serve;
pub mod systemd;
