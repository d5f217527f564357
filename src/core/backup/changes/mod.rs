//! The backup log: the changes since a full backup, in numbered pieces. A full backup and its log
//! form a chain.
//!
//! | Module | Job |
//! |---|---|
//! | [`mod@format`], [`chain`] | The contents of a piece; the names of pieces, and their listing |
//! | [`capture`] | Turn the difference between two states into a piece |
//! | [`sender`], [`link`] | Send a piece per interval; coordinate that with the full backups |
//! | [`replay`], [`rows`] | Apply a log to its full backup |
//!
//! A piece is read from a view of the store, as a full backup is. So requests do no work for the
//! log, nothing is queued for an absent destination, and only committed changes are sent, under any
//! leader.

mod capture;
mod chain;
mod format;
mod link;
mod replay;
mod rows;
mod sender;

pub use capture::Summary;
#[cfg(test)]
pub(crate) use chain::Piece;
pub use chain::{Chain, Stop, log_name};
pub(crate) use chain::{SavedState, open_full, remove_log};
pub(crate) use link::Base;
pub use link::Link;
pub use replay::Replayed;
pub use sender::requests_per_month;
pub(crate) use sender::{LogSender, log_headroom};
