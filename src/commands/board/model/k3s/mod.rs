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
//! names.rs         the keys under which the API server stores its objects
//! node.rs          what the store holds about a node
//! record.rs        the version and flags that backups carry
//! files.rs         the files that they carry
//! keyring.rs       the API server's encryption configuration
//! api_server.rs    finds that configuration on this machine
//! additions.rs     the owner's files that no setting names
//! storage.rs       the disks and links of its data and volumes
//! installer.rs     the line that installs the recorded k3s
//! coverage.rs      whether they have everything
//! snapshots.rs     translates the settings of k3s's etcd snapshots
//! handover.rs      the record of an unfinished switch or return of several servers
//! ```
//!
//! # Assumptions about k3s
//!
//! These rules come from k3s's source, in the places named. The lab's stand-in implements them
//! around real kine, etcd and kube-apiserver.
//!
//! - The configuration file is `K3S_CONFIG_FILE`, else `--config`, else the default. Its `.d` files
//!   follow in name order, and may exist alone. Their values become flags that precede the command
//!   line's (`pkg/configfilearg/parser.go`).
//! - An existing `db/etcd/member/wal` selects the embedded etcd, whatever the endpoint.
//!   `cluster-init` selects it only without an endpoint (`assignManagedDriver` in
//!   `pkg/cluster/managed.go`, `IsInitialized` in `pkg/etcd/etcd.go`).
//! - A new embedded etcd imports `state.db` with plain puts, which resets the revisions. The
//!   endpoint `sqlite://` means that file (`migrateFromSQLite` in `pkg/etcd/etcd.go`).
//! - `disable-etcd` and `disable-apiserver` exclude an endpoint (`pkg/cli/server/server.go`).
//! - With an endpoint, k3s reads its CAs from the datastore, under a key that the token determines
//!   (`pkg/cluster/bootstrap.go`).
//! - A list becomes repeated flags, `key+` appends, and the first `--config` counts
//!   (`readConfigFile` and `findConfigFileFlag` in `pkg/configfilearg/parser.go`).
//! - An agent reads the same files, and exits on a server's key. Only a server reads
//!   `K3S_DATASTORE_*` (`pkg/configfilearg/defaultparser.go`, `pkg/cli/cmds/server.go`).
//! - A configured token overrides the `token` file. A newer, different file in `tls` or `cred` is
//!   fatal, and a missing directory is extracted again (`ReconcileBootstrapData` in
//!   `pkg/cluster/bootstrap.go`).
//! - SQLite turns all elections off. k3s's own has the host's name as its identity, and takes its
//!   timings from `CATTLE_ELECTION_*` (`NoLeaderElect` in `pkg/server/server.go`; wrangler's
//!   `pkg/leader`).
//! - `token rotate` writes the token file before the datastore (`RotateBootstrapToken` and its
//!   caller).
//! - The uninstaller removes the unit, its variables, `/etc/rancher/k3s` and the data directory,
//!   but not the unit's drop-ins or the node's password (`install.sh`).
//! - `--cluster-reset` with a restore path refuses `server`, restores nothing while there is an
//!   endpoint, and keeps the revisions. An empty `--server=` overrides the setting
//!   (`pkg/cli/server/server.go`; `Reset` and `Restore` in `pkg/etcd/etcd.go`).
//! - A server with `server`, a token and no data joins as a learner, also with `cluster-init`
//!   (`pkg/cluster/bootstrap.go`; `join` in `pkg/etcd/etcd.go`).
//! - The unit reports readiness, and a stop leaves the pods running (`Type=notify` and
//!   `KillMode=process` in `k3s.service`).

pub mod additions;
pub mod api_server;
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
pub mod keyring;
pub mod names;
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
pub use record::K3sRecord;
pub use snapshots::Snapshots;
pub use state::State;
pub use token::{Fit, Tokens};
