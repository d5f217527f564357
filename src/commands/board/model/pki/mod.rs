//! The cluster's CA, its keys and its roster.
//!
//! ```text
//! roster.rs        the boards of a cluster, and the file that lists them
//! certificates.rs  the CA, and the certificates that it issues
//! record.rs        the roster with the issued and revoked keys, and how two copies merge
//! kubernetes.rs    the endpoints and certificates of a Kubernetes server
//! client_folder.rs the folder of an application
//! ```

pub mod certificates;
pub mod client_folder;
pub mod kubernetes;
pub mod record;
pub mod roster;
