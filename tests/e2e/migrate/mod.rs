//! The `migrate` command. The default tests read [`fixtures`] that kine wrote; those in [`soak`]
//! run kine itself.

mod bloated;
mod etcd;
mod export;
mod fixtures;
mod history;
mod interrupted;
mod moving;
mod packed;
mod refusals;
mod soak;
mod sqlite;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::support::command::{Output, run};
use crate::support::{Server, under_test};

/// The arguments that migrate `from` into the directories of `server`.
fn arguments<'a>(from: &'a Path, server: &'a Server, flags: &[&'a str]) -> Vec<&'a str> {
    [&["migrate", "--from", from.to_str().unwrap()], &server.restore_flags()[..], flags].concat()
}

/// Runs `bramble migrate` for `server`.
fn migrate(from: &Path, server: &Server, flags: &[&str]) -> Output {
    run(&under_test(), &arguments(from, server, flags))
}

/// Migrates `from` and starts a server on the result. Asserts that no file beside or below `from`
/// changes.
#[track_caller]
fn migrated(from: &Path) -> Server {
    let dir = if from.is_dir() { from } else { from.parent().unwrap() };
    let mut server = Server::builder().prepare();
    let before = fingerprint(dir);
    migrate(from, &server, &[]).success();
    assert_eq!(fingerprint(dir), before);
    server.restart();
    server
}

/// Asserts that both a dry run and a real one fail with `cause`, and leave no data directory.
#[track_caller]
fn assert_refused(from: &Path, flags: &[&str], cause: &str) {
    let server = Server::builder().prepare();
    for dry_run in ["--dry-run=true", "--dry-run=false"] {
        migrate(from, &server, &[flags, &[dry_run]].concat()).failure(1, cause);
        assert!(!server.data_dir().exists());
    }
}

/// The modification time and checksum of everything below `path`.
fn fingerprint(path: &Path) -> BTreeMap<PathBuf, (SystemTime, u32)> {
    let own = (
        fs::metadata(path).unwrap().modified().unwrap(),
        crc32c::crc32c(&fs::read(path).unwrap_or_default()),
    );
    let children = fs::read_dir(path)
        .into_iter()
        .flatten()
        .flat_map(|entry| fingerprint(&entry.unwrap().path()));
    children.chain([(path.to_owned(), own)]).collect()
}
