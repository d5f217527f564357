//! Black-box tests: a real client on one end of a pipe, and test services on the other.
//!
//! Time advances only when a test moves it, and each step runs until all tasks are idle, so there
//! are no sleeps or races.

mod backpressure;
mod calls;
mod connections;
mod limits;
pub(crate) mod rig;
mod sockets;
