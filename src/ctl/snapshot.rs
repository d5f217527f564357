//! `snapshot save`, `snapshot status` and `snapshot restore`, with the flags and output of etcdctl and etcdutl.

use std::io::{self, Write};
use std::path::Path;
use std::time::Instant;

use super::Exit;
use super::flags::{CommandLine, Flag, flag, switch};
use super::output::{Format, Output};
use super::progress::with_progress;
use super::session::{Session, show};
use super::verify::open_member;
use crate::backup::{self, PendingFile, Progress, RestoreOptions, SnapshotStatus, Verifier};
use crate::client::{Failure, Method, block_on, timeout_after};
use crate::config::lossless;
use crate::config::value::Form;
use crate::config::{self, Command, Config, ConfigErrorKind, Program};
use crate::error::Fault;
use crate::escape;
use crate::pb::etcdserverpb::{SnapshotRequest, SnapshotResponse};

const WAL_DIR: Flag = flag("wal-dir", Form::Text, "", "the member's WAL directory, if it is outside the data directory");

/// Flags of `snapshot save`.
pub const SAVE: &[Flag] =
    &[flag("data-dir", Form::Text, "", "read this data directory of a stopped member instead of an endpoint"), WAL_DIR];

/// Flags of `snapshot restore`.
pub const RESTORE: &[Flag] = &[
    flag("data-dir", Form::Text, "", "data directory to create, which must be missing or empty (NAME.etcd)"),
    WAL_DIR,
    flag("name", Form::Text, "default", "name of this member"),
    flag("initial-cluster", Form::Text, "default=http://localhost:2380", "all members of the new cluster, as NAME=PEER_URL,..."),
    flag("initial-cluster-token", Form::Text, "etcd-cluster", "token from which the new cluster's ids are derived"),
    flag("initial-advertise-peer-urls", Form::Text, "http://localhost:2380", "peer URLs of this member"),
    flag("bump-revision", Form::Number, "0", "raise the revision by this much; use 1000000000 for Kubernetes"),
    switch("mark-compacted", "compact all history, so that watchers re-list; required with --bump-revision"),
    switch("skip-hash-check", "accept a missing or wrong SHA-256, as in a db file copied from etcd's data directory"),
    flag("initial-memory-map-size", Form::Number, "0", "ignored; accepted for compatibility with etcdutl"),
];

/// `snapshot save FILE`
pub fn save(line: &CommandLine) -> Result<(), Exit> {
    let [path] = &line.args[..] else { return Err(Exit::bad_args("snapshot save expects one argument <filename>")) };
    let version = if line.is_given("data-dir") || line.is_given("wal-dir") {
        save_stopped(line, &lossless::path(path))?;
        String::new()
    } else {
        let mut session = Session::open(line)?;
        // etcdctl has one exit code for every failure of the transfer.
        save_running(line, &mut session, &lossless::path(path)).map_err(|exit| Exit::interrupted(exit.text))?
    };
    _ = io::stdout().write_all(&lossless::bytes(&format!("Snapshot saved at {path}\n")));
    if !version.is_empty() {
        println_lossy!("Server version {}", escape::text(&version));
    }
    Ok(())
}

fn save_stopped(line: &CommandLine, path: &Path) -> Result<(), Exit> {
    let mut member = open_member(line.text("data-dir"), line.text("wal-dir"), backup::parent(path))?;
    let file = PendingFile::create(path)?;
    let verified = member.verify().map_err(super::verify::suggest_salvage)?;
    if verified.last_index.0 == 0 {
        return Err(Exit::error("the member has not received any data from its cluster yet"));
    }
    verified.notes.iter().for_each(|note| eprintln_lossy!("Note: {}", escape::text(note)));
    Ok(with_progress(|progress| backup::save(verified.view, file, progress))?)
}

/// Returns the server's storage version.
fn save_running(line: &CommandLine, session: &mut Session, path: &Path) -> Result<String, Exit> {
    let endpoints = line.list("endpoints");
    if endpoints.len() != 1 {
        return Err(Exit::error(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            endpoints.join(" ")
        )));
    }
    let mut file = PendingFile::create(path)?;
    // As in etcdctl, the transfer has no time limit by default.
    let limit = line.is_given("command-timeout").then_some(session.timeout);
    let downloaded = with_progress(|progress| block_on(timeout_after(limit, download(session, &mut file, progress))));
    let version = downloaded.ok_or(Failure::TimedOut { because: None })??;
    file.commit()?;
    Ok(version)
}

async fn download(session: &mut Session, file: &mut PendingFile, progress: Progress<'_>) -> Result<String, Exit> {
    // The transfer may have no time limit, but connecting has one.
    session.client.connection(Some(Instant::now() + session.timeout)).await?;
    let (connection, call) = session.client.start_stream(SnapshotRequest::PATH, &SnapshotRequest {}, None).await?;
    let (mut verifier, mut version, mut done) = (Verifier::new(), String::new(), 0);
    while let Some(response) = connection.next::<SnapshotResponse>(call).await? {
        verifier.update(&response.blob);
        file.write_all(&response.blob).map_err(|error| Fault::io("write", file.path(), &error))?;
        done += response.blob.len() as u64;
        progress("Saving", done, done.saturating_add(response.remaining_bytes));
        version = response.version;
    }
    verifier.finish()?;
    Ok(version)
}

/// `snapshot status FILE`
pub fn status(line: &CommandLine) -> Result<(), Exit> {
    let [path] = &line.args[..] else { return Err(Exit::bad_args("snapshot status requires exactly one argument")) };
    let format = Format::requested(line)?;
    let status = with_progress(|progress| SnapshotStatus::read(&lossless::path(path), progress))?;
    show(&status, format, &mut Output::new(false))
}

/// `snapshot restore FILE`. Like etcdutl, it reports on stderr only.
pub fn restore(line: &CommandLine) -> Result<(), Exit> {
    let [path] = &line.args[..] else { return Err(Exit::bad_args("snapshot restore requires exactly one argument")) };
    let bump_revision =
        u64::try_from(line.number("bump-revision")).map_err(|_| Exit::error("--bump-revision cannot be negative"))?;
    if (bump_revision > 0) != line.is_on("mark-compacted") {
        return Err(Exit::bad_args("--mark-compacted required if --revision-bump > 0"));
    }
    let options = RestoreOptions { skip_hash_check: line.is_on("skip-hash-check"), bump_revision };
    let config = member_config(line)?;
    let restored = with_progress(|progress| backup::restore(&lossless::path(path), &config, options, progress))?;
    restored.warnings.iter().for_each(|warning| eprintln_lossy!("Warning: {}", escape::text(warning)));
    eprintln_lossy!(
        "Restored {} keys at revision {} into {:?}, as {}",
        restored.keys,
        restored.revision,
        config.data_dir,
        escape::text(&restored.identity.to_string())
    );
    Ok(())
}

fn member_config(line: &CommandLine) -> Result<Box<Config>, Exit> {
    let names = ["name", "data-dir", "wal-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];
    server_config(&names.map(|name| format!("--{name}={}", line.text(name))))
}

/// Validates the flags that a command shares with the server by the server's own rules.
pub fn server_config(flags: &[String]) -> Result<Box<Config>, Exit> {
    match config::read(Program::Bramble, flags, &[]) {
        Ok(Command::Serve(config)) => Ok(config),
        Ok(Command::Help | Command::Version) => unreachable!("neither flag was passed"),
        Err(refusal) => {
            let (ConfigErrorKind::Usage(text) | ConfigErrorKind::Flags(text) | ConfigErrorKind::Conflict(text)) = refusal.cause;
            Err(Exit::error(text))
        }
    }
}
