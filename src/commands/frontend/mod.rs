//! The shared front end of the commands: flags, help, the connection and the output formats.
//!
//! ```text
//! command.rs       what makes an argh struct a command
//! flags.rs         the global flags
//! syntax.rs        rewrites etcdctl's command-line syntax into argh's
//! values.rs        checks the values of arguments as etcdctl does
//! help.rs          formats a command's help
//! session.rs       the client and output that the global flags configure
//! discovery.rs     endpoints from DNS SRV records
//! password.rs      password prompts
//! output.rs        buffered stdout and tables
//! spool.rs         queues and sorts records in compressed memory
//! format/          each response type in each output format
//! watch_stream.rs  watches that resume after a reconnect
//! prefix.rs        the key range of a prefix
//! saved_state.rs   opens the backup that a command names
//! ```

pub mod command;
mod discovery;
pub mod flags;
pub mod format;
pub mod help;
pub mod output;
pub mod password;
pub mod prefix;
pub mod saved_state;
pub mod session;
pub mod spool;
pub mod syntax;
pub mod values;
pub mod watch_stream;

/// The name of the user and of the role that may do everything.
pub const ROOT_NAME: &str = "root";
