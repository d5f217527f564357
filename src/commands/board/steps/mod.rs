//! The steps that several commands take, and that tell the owner of their progress. The layers below
//! print nothing.
//!
//! ```text
//! service.rs  starts the service, and gives it its user and its listeners
//! restart.rs  restarts it if the cluster can spare it
//! store.rs    reads a store, or moves it aside
//! quorum.rs   changes the members of the running cluster
//! remote/     runs a command on another board
//! backups/    changes and takes the backups
//! volumes/    runs restic, and restores a volume
//! ```

pub mod backups;
pub mod quorum;
pub mod remote;
pub mod restart;
pub mod service;
pub mod store;
pub mod volumes;
