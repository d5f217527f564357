//! A cluster of server processes whose peer traffic passes through a fault-injecting proxy.

pub mod directory;
pub mod members;
pub mod net;
