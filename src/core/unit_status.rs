//! The status text of the systemd unit, which the server sets and the commands read.

/// The start of the status text of a server that systemd counts as running, although it still
/// waits. The phase follows.
pub const STARTING_STATUS: &str = "still starting: ";
/// The start of the status text of a server that exits with an error. The cause follows.
pub const FAILED_STATUS: &str = "failed: ";
/// Follows that cause, and precedes the command to run next.
pub const COMMAND_SEPARATOR: &str = " | run: ";
/// The command to run next, unless the cause suggests a better one.
pub const SHOW_LOG: &str = "sudo journalctl -u bramble -n 50";
