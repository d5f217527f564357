//! Public names from earlier releases, kept so that code written against them still compiles.
//!
//! Everything here is hidden from the documentation. New code uses the names that these point to.

pub mod rpc;
