//! The components that keep the store within its quota and its disk.

pub(super) mod auto_defrag;
pub(super) mod disarm;
pub(super) mod disk_space;
pub(super) mod reclaim;
pub(super) mod rescue;
