//! The state that commands leave behind.
//!
//! ```text
//! outage.rs  the causes of an outage that the server cannot report
//! ```

pub mod outage;
