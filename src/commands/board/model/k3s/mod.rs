//! The model of this board's k3s, which every command and the status use.
//!
//! ```text
//! config.rs        reads k3s's settings
//! installation.rs  its role, its unit and its tokens
//! datastore.rs     the datastore that it selects
//! token.rs         whether its token and CAs fit the store
//! facts.rs         gathers all of that, and what the store holds
//! state.rs         the table from the facts to a state and a next step
//! drop_in.rs       the files in which Bramble selects a datastore
//! elections.rs     the leader election settings
//! node.rs          what the store holds about a node
//! record.rs        the version and flags that backups carry
//! files.rs         the files that they carry
//! additions.rs     the owner's files that no setting names
//! storage.rs       the disks and links of its data and volumes
//! installer.rs     the line that installs the recorded k3s
//! coverage.rs      whether they have everything
//! snapshots.rs     translates the settings of k3s's etcd snapshots
//! journal.rs       the record of an unfinished `k3s switch` or `k3s leave`
//! handover.rs      the same for several servers
//! ```

pub mod additions;
pub mod config;
pub mod coverage;
pub mod datastore;
pub mod drop_in;
pub mod elections;
pub mod facts;
pub mod files;
pub mod handover;
pub mod installation;
pub mod installer;
pub mod journal;
pub mod node;
pub mod record;
pub mod snapshots;
pub mod state;
pub mod storage;
pub mod token;

pub use config::{Origin, Settings};
pub use datastore::Datastore;
pub use facts::{K3sFacts, StoreKind, carried_files};
pub use handover::{Handover, LogEnd, Stage};
pub use installation::{Installation, Role};
pub use journal::{Direction, Journal};
pub use record::K3sRecord;
pub use snapshots::Snapshots;
pub use state::State;
pub use token::{Fit, Tokens};
