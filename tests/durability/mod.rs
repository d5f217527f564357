//! Acknowledged writes survive kills and power loss, and histories are linearizable. Flash wear
//! stays low.

mod crash;
pub mod linearizability;
mod page_loss;
pub mod power_cut;
mod syncs;
mod wear;
