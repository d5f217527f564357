//! Golden scripts that drive the pure Raft and lease state machines.

mod lease;
mod raft;
mod script;
