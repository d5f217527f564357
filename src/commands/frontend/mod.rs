//! The shared front end of the commands: flags, help, the connection and the output formats.
//!
//! ```text
//! flags.rs         the parser for etcdctl's command-line syntax
//! help.rs          the parts of help that all commands share
//! native.rs        the adapter from that syntax to argh, for Bramble's own commands
//! native_help.rs   their help
//! session.rs       global flags, and the client and output that they configure
//! discovery.rs     endpoints from DNS SRV records
//! password.rs      password prompts
//! output.rs        buffered stdout and tables
//! spool.rs         queues and sorts records in compressed memory
//! format/          each response type in each output format
//! watch_stream.rs  watches that resume after a reconnect
//! prefix.rs        the key range of a prefix
//! saved_state.rs   the flags that name a backup
//! ```

mod discovery;
pub mod flags;
pub mod format;
pub mod help;
pub mod native;
pub mod native_help;
pub mod output;
pub mod password;
pub mod prefix;
pub mod saved_state;
pub mod session;
pub mod spool;
pub mod watch_stream;

/// The name of the user and of the role that may do everything.
pub const ROOT_NAME: &str = "root";
