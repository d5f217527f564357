//! Simulation of whole servers: everything in a real member except its sockets, on simulated disks,
//! clocks and network. It checks what the core simulation cannot see: the responses to clients and
//! watchers.
//!
//! | File | Contents |
//! |---|---|
//! | `world.rs` | The event queue |
//! | `machine.rs`, `network.rs` | A member with its disk and clock; the traffic between members |
//! | `connections.rs` | Which member can dial which, and the messages that wait for a connection |
//! | `clients.rs`, `watchers.rs`, `admin.rs` | The workload |
//! | `auth.rs` | Users and roles: their changes and their checks |
//! | `faults.rs`, `corruption.rs` | The injected faults |
//! | `startup.rs`, `outages.rs` | A member's start; runs with old images, missing disks and forced clusters |
//! | `timing.rs`, `failover.rs` | The members' timeouts; scripted runs that check them |
//! | `elections.rs` | Runs that bound the time without a leader |
//! | `history.rs`, `leases.rs` | The checks |
//!
//! The simulator calls the steps that the server's threads call. LMDB's file is in memory, and
//! keeps its last commit at a power cut.
//!
//! Every third seed is a sequence of outages. Half of the other runs corrupt or delete checkpoints
//! and WALs, and half of all runs use auth. After the last fault, the members must have equal
//! hashes, leases, members and alarms, and respond within two seconds.

mod admin;
mod auth;
mod clients;
mod connections;
mod corruption;
mod elections;
mod failover;
mod faults;
mod history;
mod leases;
mod machine;
mod network;
mod outages;
mod startup;
mod timing;
mod watchers;
mod world;

pub use elections::Election;
pub use world::World;
