//! Prometheus metrics under etcd's names.
//!
//! ```text
//! kinds.rs     counters, gauges and histograms: const-constructed relaxed atomics
//! names.rs     the process-wide metrics
//! peers.rs     per-peer metrics
//! backups.rs   the health of scheduled backups
//! rejections.rs  requests and connections given up under overload
//! connection_limit.rs  clients that wait for a connection
//! day.rs       write statistics for the last 24 hours
//! text.rs      the text exposition format
//! process.rs   process metrics from /proc
//! ```
//!
//! Any module may record metrics except `raft` and `lease`, which are pure; this module depends on
//! none. Updating a counter, gauge or histogram never blocks, allocates or fails. Values that are
//! cheaper to read on demand are collected by the `/metrics` handler instead. Metrics are global,
//! so several servers in one process (tests, the simulator) share them.
//!
//! Names, types, labels and buckets are those of etcd 3.7, so existing dashboards and alerts work.
//! There are no `go_*` metrics: there is no Go runtime, and constant values would mislead. The
//! prometheus crate has neither constant constructors nor Go's number format.

mod backups;
mod connection_limit;
mod day;
mod kinds;
mod local_clients;
mod names;
mod peers;
pub mod process;
mod rejections;
pub mod text;

pub use backups::DeferredSpan;
pub(crate) use backups::{BACKUPS, BackupStatus, LogStatus, PlainKeys};
pub(crate) use connection_limit::ConnectionWait;
pub use day::WriteStats;
pub(crate) use day::prefix as key_prefix;
pub use kinds::Histogram;
pub(crate) use kinds::{Counter, Gauge, GaugeGuard, HistogramValues, Scale};
pub(crate) use local_clients::{LOCAL_CLIENTS, RejectedClient};
pub use names::*;
pub(crate) use peers::{PeerCounts, SnapshotCounts, peer};
pub(crate) use rejections::Rejection;
