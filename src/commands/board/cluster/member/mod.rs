//! The cluster commands that run on a board. They need the network, and no CA key.
//!
//! ```text
//! arguments.rs     their arguments, and the help
//! configuration.rs the files of a board's folder that follow from the roster
//! install.rs       `install`, which makes a board match its folder
//! install_plan.rs  its decisions, without I/O
//! settings.rs      the variables that it gives to the service
//! endpoints.rs     how it points a removed board's Kubernetes server at the other members
//! founding.rs      when it may found an empty cluster
//! hosts_file.rs    warns of names that cloud-init would remove
//! restart.rs       when it restarts a running member
//! peer_urls.rs     how it updates the URLs of boards that have moved
//! removal.rs       how it removes members
//! recover.rs       `recover`, which continues alone after the quorum is lost
//! rejoin.rs        `rejoin`, which replaces a board's store with that of the running cluster
//! report.rs        the reports of `install` and `rejoin`
//! ```

pub mod arguments;
pub mod configuration;
mod endpoints;
mod founding;
mod hosts_file;
pub mod install;
pub mod install_plan;
mod peer_urls;
pub mod recover;
pub mod rejoin;
mod removal;
mod report;
mod restart;
pub mod settings;
