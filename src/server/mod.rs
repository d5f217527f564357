//! The only room that knows all the others: the order between disk, wire and state is decided here and nowhere else.
//!
//! In: calls on a [`Handle`], from any thread. Out: their answers, and events to the watch hub. One thread runs the loop
//! (`run.rs`); the WAL and the checkpoint have a thread each, so that a stalled disk stops neither reads nor watches. A simulator does
//! without threads (`stepped.rs`).
//!
//! Always: an answer leaves after its entry is durable (or written, if it is relaxed), committed and applied, and after its events are
//! with the hub; a checkpoint holds one moment whole, and is not ahead of what is durable of the log; the WAL lets go only of what a
//! checkpoint holds.

mod alarm;
mod apply;
mod boot;
mod bootstrap;
mod checkpoint;
mod command;
mod compactor;
mod copy;
mod handle;
mod inbox;
mod leavings;
mod links;
mod membership;
pub(crate) mod offline;
mod open_log;
mod questions;
mod relaxed;
mod run;
mod seams;
mod shared;
mod state;
pub mod stepped;
mod tables;
#[cfg(test)]
mod tests;

pub use alarm::Alarms;
pub use boot::{Server, Tuning};
pub use copy::{Incoming, Outgoing};
pub use handle::{Handle, LONGEST_ANSWER, LeaseTimes, Response, Status};
pub(crate) use membership::Membership;
pub use membership::{Change, Member, cluster_id, member_id};
pub use seams::Unanswered;
pub(crate) use state::StateView;
pub(crate) use tables::Tables;
