//! Public names from earlier releases, kept so that code written against them still compiles.
//!
//! Everything here is hidden from the documentation. New code uses the names that these point to.
//! A renamed type, function or constant has its alias in its own module.

mod methods;
pub mod rpc;
