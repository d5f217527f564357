//! Works on data directories while no server is running: creates them, verifies, defragments,
//! repairs and salvages them.

mod builder;
mod condition;
mod defrag;
mod loaded;
mod member;
mod member_builder;
mod repair;
mod replay;
mod roll_forward;
mod running;
mod salvage;

use std::time::Duration;

use crate::lease;

pub(crate) use super::storage::checkpoint::Completeness;
pub(crate) use builder::{CheckpointBuilder, InitialState, LogStart};
pub use condition::Condition;
pub use defrag::defragment;
pub(crate) use loaded::LoadedCheckpoint;
pub(crate) use member::read_checkpoint;
pub use member::{StoppedMember, Verified};
pub(crate) use member_builder::{MemberBuilder, StagedMember};
pub(crate) use repair::{reached_index, repair_checkpoint};
pub(crate) use roll_forward::{RollForward, RolledForward};
pub(crate) use running::check_wal_dir_stopped;
pub use running::{check_stopped, member_of_checkpoint};
pub use salvage::Salvage;

/// Leases are neither granted by clients nor expired offline, so these values have no effect.
const LEASE_CONFIG: lease::Config = lease::Config {
    min_ttl_secs: 1,
    retry_interval: Duration::ZERO,
    checkpoint_interval: Duration::ZERO,
};
