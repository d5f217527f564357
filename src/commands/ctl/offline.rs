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

use bramble_core::backup;
use bramble_core::config::lossless;
use bramble_core::config::value::Form;
use bramble_core::error::Error;
use bramble_core::server::offline::{check_stopped, defragment, member_of_checkpoint};

use super::Exit;
use crate::frontend::flags::{CommandLine, Flag, flag};
use crate::frontend::output::Output;
use crate::frontend::saved_state::{print_warnings, read_identities};
use crate::frontend::session::show;
use crate::terminal::progress::{with_elapsed, with_progress};

/// Flags of `defrag`.
pub const DEFRAG: &[Flag] =
    &[flag("data-dir", Form::Text, "", "data directory of a stopped member (required)")];
/// Flags of `hashkv`.
pub const HASH: &[Flag] = &[super::endpoint::HASH[0], super::snapshot::IDENTITY];

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `defrag --data-dir DIR`. Like etcdutl, it prints nothing on stdout.
pub fn defrag(line: &CommandLine) -> Result<(), Exit> {
    if !line.is_given("data-dir") {
        return Err(Exit::error("required flag(s) \"data-dir\" not set"));
    }
    let dir = lossless::path(line.text("data-dir"));
    wait_until_stopped(&dir, line);
    defrag_directory(&dir)
}

/// Defragments a member's data directory. Fails at once if the member is running.
pub fn defrag_directory(dir: &Path) -> Result<(), Exit> {
    with_elapsed("Defragmenting", || defragment(dir)).map_err(|fault| {
        let advice =
            if fault.is_corruption() { ". Start the member first, which repairs it" } else { "" };
        let failure = format!(
            "Failed to defragment etcd data[{}] ({}){advice}",
            dir.display(),
            fault.cause()
        );
        Exit::error(bramble_core::escape::text(&failure))
    })
}

/// `hashkv FILE`
pub fn hashkv(line: &CommandLine) -> Result<(), Exit> {
    let [path] = &line.args[..] else {
        return Err(Exit::error(format!("accepts 1 arg(s), received {}", line.args.len())));
    };
    let mut out = Output::new(line)?;
    let path = lossless::path(path);
    let identities = read_identities(&line.texts("identity"))?;
    wait_until_stopped(&member_of_checkpoint(&path).unwrap_or_else(|| path.clone()), line);
    let hashed = with_progress(|progress| {
        backup::hash_kv(&path, &identities, line.number("rev"), progress)
    })?;
    print_warnings(&hashed.warnings);
    let hash = hashed.hash.map_err(|error| match error {
        Error::Compacted => Exit::error("mvcc: required revision has been compacted"),
        _ => Exit::error("mvcc: required revision is a future revision"),
    })?;
    show(&hash, &mut out)
}

/// Gives a member that is shutting down `--timeout` to release `dir`. The command itself refuses
/// one that still runs.
fn wait_until_stopped(dir: &Path, line: &CommandLine) {
    let timeout = line.duration("timeout");
    let started = Instant::now();
    if check_stopped(dir).is_err() {
        eprintln_lossy!("Waiting for the member that uses {dir:?} to stop");
    }
    while check_stopped(dir).is_err() && (timeout.is_zero() || started.elapsed() < timeout) {
        thread::sleep(LOCK_POLL_INTERVAL);
    }
}
