//! The parts of the status page that the server and the commands share.

mod volumes;

pub use volumes::{CardLoss, UnsavedReason, UnsavedVolume, VolumeReport};
