//! `k3s switch --ssh` and `k3s leave --ssh`: move several k3s servers between their embedded etcd
//! and a Bramble cluster.
//!
//! ```text
//! protocol.rs     the steps, and what a board reports
//! plan.rs         checks the reports, and chooses the next step, without I/O
//! coordinator.rs  asks the owner, and has the boards take the steps
//! agent.rs        `k3s step`, the board's end of the connection
//! inspect.rs      a board's report
//! enter.rs        its steps towards Bramble
//! leave.rs        its steps towards etcd
//! grow.rs         chooses the boards that get the settings of another after a cluster command
//! invitation.rs   passes them on
//! ```
//!
//! Any two members of three are a quorum, so no single rename commits. Instead, k3s is held down on
//! every board while more than one store could serve. The coordinator keeps no state: it derives
//! each step from the boards' records, so any machine can continue.

pub mod agent;
pub mod coordinator;
mod enter;
pub mod grow;
mod inspect;
mod invitation;
mod leave;
pub mod plan;
pub mod protocol;

pub use invitation::Terms;
