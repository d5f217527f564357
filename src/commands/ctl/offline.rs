//! `etcdutl defrag` and `etcdutl hashkv`, which work on a stopped member's files.
//!
//! A `--timeout` of 0 waits forever; otherwise both commands exit with code 1 if the member still
//! runs. `hashkv` includes the writes in Bramble's WAL. It cannot find a WAL in a separate
//! `--wal-dir`: it then warns, and the hash covers all writes only if the member was shut down
//! cleanly. With a separate WAL, and for a snapshot or etcd's file, it needs space for a copy in
//! `$TMPDIR` or `/var/tmp`.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use argh::{ArgsInfo, FromArgs};
use bramble_core::backup;
use bramble_core::config::lossless;
use bramble_core::error::Error;
use bramble_core::server::offline::{check_stopped, defragment, member_of_checkpoint};

use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::output::Output;
use crate::frontend::saved_state::{print_warnings, read_identities};
use crate::frontend::session::show;
use crate::terminal::progress::{with_elapsed, with_progress};
use crate::terminal::{CommandError, failure};

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Return a stopped member's unused database space to the file system
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "defrag")]
pub struct DefragArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
    /// data directory of a stopped member (required)
    #[argh(option, arg_name = "TEXT")]
    data_dir: Option<String>,
}

impl Run for DefragArgs {
    /// Like etcdutl, it prints nothing on stdout.
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let Some(dir) = &self.data_dir else {
            return Err(failure("required flag(s) \"data-dir\" not set"));
        };
        let dir = lossless::path(dir);
        wait_until_stopped(&dir, line);
        defrag_directory(&dir)
    }
}

/// Defragments a member's data directory. Fails at once if the member is running.
pub fn defrag_directory(dir: &Path) -> Result<(), CommandError> {
    with_elapsed("Defragmenting", || defragment(dir)).map_err(|fault| {
        let advice =
            if fault.is_corruption() { ". Start the member first, which repairs it" } else { "" };
        let message = format!(
            "Failed to defragment etcd data[{}] ({}){advice}",
            dir.display(),
            fault.cause()
        );
        failure(bramble_core::escape::text(&message))
    })
}

/// Hash the key history of a snapshot, or of a stopped member's member/snap/db
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "hashkv")]
pub struct HashKvArgs {
    #[argh(positional, arg_name = "FILE")]
    args: Vec<String>,
    /// hash the history up to this revision; 0 means the latest
    #[argh(option, arg_name = "N", default = "0")]
    rev: i64,
    /// file with the age secret key of an encrypted backup; may be repeated
    #[argh(option, arg_name = "TEXT")]
    identity: Vec<String>,
}

impl Run for HashKvArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [path] = &self.args[..] else {
            return Err(failure(format!("accepts 1 arg(s), received {}", self.args.len())));
        };
        let mut out = Output::new(line)?;
        let path = lossless::path(path);
        let identities = read_identities(&self.identity)?;
        wait_until_stopped(&member_of_checkpoint(&path).unwrap_or_else(|| path.clone()), line);
        let hashed =
            with_progress(|progress| backup::hash_kv(&path, &identities, self.rev, progress))?;
        print_warnings(&hashed.warnings);
        let hash = hashed.hash.map_err(|error| match error {
            Error::Compacted => failure("mvcc: required revision has been compacted"),
            _ => failure("mvcc: required revision is a future revision"),
        })?;
        show(&hash, &mut out)
    }
}

/// Gives a member that is shutting down `--timeout` to release `dir`. The command itself refuses
/// one that still runs.
fn wait_until_stopped(dir: &Path, line: &CommandLine) {
    let timeout = line.flags.timeout;
    let started = Instant::now();
    if check_stopped(dir).is_err() {
        eprintln_lossy!("Waiting for the member that uses {dir:?} to stop");
    }
    while check_stopped(dir).is_err() && (timeout.is_zero() || started.elapsed() < timeout) {
        thread::sleep(LOCK_POLL_INTERVAL);
    }
}
