//! The `snapshot` commands, with the flags and output of etcdctl and etcdutl.

mod save;

use std::io::{self, BufWriter, IsTerminal as _};

use bramble_core::backup::{RestoreOptions, Source};
use bramble_core::config::server_config::server_config;
use bramble_core::config::value::Form;
use bramble_core::config::{Config, lossless};
use bramble_core::escape;
use bramble_core::go::format_bytes;
use bramble_core::migrate::KineExport;
use bramble_core::plural::counted;

use super::Exit;
use crate::frontend::flags::{CommandLine, Flag, flag, switch};
use crate::frontend::output::{Format, Output};
use crate::frontend::saved_state::{AT, HISTORY, MEMBER, Named, print_warnings, read_identities};
use crate::frontend::session::show;
use crate::terminal::progress::with_progress;

pub use save::{SAVE, encoding_for, save};

const WAL_DIR: Flag = flag(
    "wal-dir",
    Form::Text,
    "",
    "the member's WAL directory, if it is outside the data directory",
);
pub(super) const IDENTITY: Flag = flag(
    "identity",
    Form::Text,
    "",
    "file with the age secret key of an encrypted backup; may be repeated",
);

/// Flags of `snapshot status`.
pub const STATUS: &[Flag] = &[IDENTITY, AT, MEMBER, HISTORY];

/// Flags of `snapshot files`.
pub const FILES: &[Flag] = &[
    IDENTITY,
    AT,
    MEMBER,
    HISTORY,
    flag(
        "extract",
        Form::Text,
        "",
        "write the files below this directory; existing files are never replaced",
    ),
];

/// Flags of `snapshot export`.
pub const EXPORT: &[Flag] = &[
    IDENTITY,
    AT,
    MEMBER,
    HISTORY,
    flag("format", Form::Text, "", "kine-sql: input for the sqlite3 program (required)"),
];

/// Flags of `snapshot restore`.
pub const RESTORE: &[Flag] = &[
    flag(
        "data-dir",
        Form::Text,
        "",
        "data directory to create, which must be missing or empty (NAME.etcd)",
    ),
    WAL_DIR,
    flag("name", Form::Text, "default", "name of this member"),
    flag(
        "initial-cluster",
        Form::Text,
        "default=http://localhost:2380",
        "all members of the new cluster, as NAME=PEER_URL,...",
    ),
    flag(
        "initial-cluster-token",
        Form::Text,
        "etcd-cluster",
        "token from which the new cluster's ids are derived",
    ),
    flag(
        "initial-advertise-peer-urls",
        Form::Text,
        "http://localhost:2380",
        "peer URLs of this member",
    ),
    flag(
        "bump-revision",
        Form::Number,
        "0",
        "raise the revision by this much; use 50000000 for Kubernetes",
    ),
    switch(
        "mark-compacted",
        "compact all history, so that watchers re-list; required with --bump-revision",
    ),
    switch(
        "skip-hash-check",
        "accept a missing or wrong SHA-256, as in a db file copied from a stopped member",
    ),
    IDENTITY,
    AT,
    MEMBER,
    HISTORY,
    flag(
        "initial-memory-map-size",
        Form::Number,
        "0",
        "ignored; accepted for compatibility with etcdutl",
    ),
];

/// `snapshot status FILE|DIR|URL`. It fails, after its report, if a restore would lose saved data.
pub fn status(line: &CommandLine) -> Result<(), Exit> {
    let named = Named::from_line("status", line)?;
    let mut out = Output::new(line)?;
    let identities = read_identities(&line.texts(IDENTITY.name))?;
    let (status, is_partial) = named.inspect(&identities, |backup, progress| {
        Ok((backup.status(progress)?, backup.is_partial))
    })?;
    // Programs get etcdutl's columns, which have no heading. etcdutl reads no directory of backups.
    if matches!(named.source, Source::Scheduled(_))
        && out.format == Format::Simple
        && io::stdout().is_terminal()
    {
        println_lossy!(
            "That state has {}, and takes {}.",
            counted(status.keys, "key"),
            format_bytes(status.size)
        );
    } else {
        show(&status, &mut out)?;
    }
    if is_partial {
        return Err(Exit::error(
            "a restore would lack the data that the warnings name: take a new backup with `sudo bramble backup`",
        ));
    }
    Ok(())
}

/// `snapshot files FILE|DIR|URL`
pub fn files(line: &CommandLine) -> Result<(), Exit> {
    let named = Named::from_line("files", line)?;
    Format::require_simple(line, "snapshot files")?;
    if line.is_given("extract") && line.text("extract").is_empty() {
        return Err(Exit::bad_args("--extract must name a directory"));
    }
    let identities = read_identities(&line.texts(IDENTITY.name))?;
    let backup = named.inspect(&identities, |backup, _| Ok(backup))?;
    if backup.attachments.is_empty() {
        return Err(Exit::error(
            "the backup carries no usable files. --include and --backup-include add them to new backups",
        ));
    }
    if line.is_given("extract") {
        let paths = backup.attachments.extract(&lossless::path(line.text("extract")))?;
        for path in &paths {
            println_escaped!("{}", path.display());
        }
        return Ok(());
    }
    for file in backup.attachments.iter() {
        println_escaped!(
            "{:04o} {:>7} {}",
            file.mode(),
            file.contents().len(),
            file.path().display()
        );
    }
    Ok(())
}

/// `snapshot export --format=kine-sql FILE|DIR|URL`
pub fn export(line: &CommandLine) -> Result<(), Exit> {
    let named = Named::from_line("export", line)?;
    if line.text("format") != "kine-sql" {
        return Err(Exit::bad_args("snapshot export requires --format=kine-sql"));
    }
    Format::require_simple(line, "snapshot export")?;
    let identities = read_identities(&line.texts(IDENTITY.name))?;
    let backup = named.inspect(&identities, |backup, _| Ok(backup))?;
    let export = with_progress(|progress| KineExport::new(&backup, progress))?;
    // Progress would garble the output on a terminal.
    export.write_sql(&mut BufWriter::new(io::stdout().lock()), &|_, _, _| {})?;
    print_warnings(&export.warnings());
    eprintln_lossy!("Exported {} at revision {}", counted(export.keys(), "key"), export.last_id());
    Ok(())
}

/// `snapshot restore FILE|DIR|URL`. Like etcdutl, it reports on stderr only.
pub fn restore(line: &CommandLine) -> Result<(), Exit> {
    let named = Named::from_line("restore", line)?;
    let bump_revision = u64::try_from(line.number("bump-revision"))
        .map_err(|_| Exit::error("--bump-revision cannot be negative"))?;
    if (bump_revision > 0) != line.is_on("mark-compacted") {
        return Err(Exit::bad_args("--mark-compacted required if --revision-bump > 0"));
    }
    let options = RestoreOptions { skip_hash_check: line.is_on("skip-hash-check"), bump_revision };
    let config = member_config(line)?;
    let identities = read_identities(&line.texts(IDENTITY.name))?;
    let restored = named.restore(&identities, &config, options)?;
    print_warnings(&restored.warnings);
    eprintln_lossy!(
        "Restored {} at revision {} into {:?}, as {}",
        counted(restored.keys, "key"),
        restored.revision,
        config.data_dir,
        escape::text(&restored.identity.to_string())
    );
    Ok(())
}

fn member_config(line: &CommandLine) -> Result<Box<Config>, Exit> {
    let names = [
        "name",
        "data-dir",
        "wal-dir",
        "initial-cluster",
        "initial-cluster-token",
        "initial-advertise-peer-urls",
    ];
    server_config(&names.map(|name| format!("--{name}={}", line.text(name))), &[])
        .map_err(Exit::error)
}
