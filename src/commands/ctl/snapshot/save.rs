//! `snapshot save`: from a running or a stopped member, to a file or a stream.
//!
//! The file gets mode 0600, and appears only when it is complete. A name without `.gz`, `.zip` or
//! `.age` gets the plain snapshot. A stream is gzipped if `--recipient` or `--include` is given.
//! `save` and `status` both check the SHA-256.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use argh::{ArgsInfo, FromArgs};
use bramble_core::backup::{
    self, Attachments, Compression, Encoding, Progress, Recipient, SnapshotWriter, Target, Verifier,
};
use bramble_core::config::lossless;
use bramble_core::escape;
use bramble_core::pb::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use bramble_core::pending_file::parent;
use bramble_core::plural::counted;

use crate::client::{Failure, Method, block_on, timeout_after};
use crate::ctl::stopped::{open_member, suggest_salvage};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::saved_state::print_warnings;
use crate::frontend::session::Session;
use crate::frontend::values::split_lists;
use crate::terminal::progress::{with_elapsed, with_progress};
use crate::terminal::{CommandError, failure, misuse};

struct Saved {
    /// Whether standard output carries the snapshot, and so must carry nothing else.
    is_on_stdout: bool,
    /// The server's storage version, or empty.
    version: String,
}

/// Save a snapshot of a running or stopped member
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "save")]
pub struct SaveArgs {
    #[argh(positional, arg_name = "FILE")]
    args: Vec<String>,
    /// read this data directory or member directory of a stopped member instead of an endpoint
    #[argh(option, arg_name = "TEXT")]
    data_dir: Option<String>,
    /// the member's WAL directory, if it is outside the data directory
    #[argh(option, arg_name = "TEXT")]
    wal_dir: Option<String>,
    /// encrypt to these age public keys (age1...); name the file *.db.gz.age
    #[argh(option, arg_name = "LIST")]
    recipient: Vec<String>,
    /// carry this small file or directory in a gzipped backup; may be repeated
    #[argh(option, arg_name = "TEXT")]
    include: Vec<String>,
}

impl Run for SaveArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [name] = &self.args[..] else {
            return Err(misuse("snapshot save expects one argument <filename>"));
        };
        let path = lossless::path(name);
        let recipients = split_lists(&self.recipient);
        // An unset shell variable must not turn encryption off.
        if !self.recipient.is_empty() && recipients.is_empty() {
            return Err(misuse("--recipient is empty: give it a public key of age (age1...)"));
        }
        let encoding = encoding_for(&path, &recipients, &self.include)?;
        let Saved { is_on_stdout, version } = if self.data_dir.is_some() || self.wal_dir.is_some() {
            save_stopped(&self, &path, &encoding)?
        } else {
            let mut session = Session::open(line)?;
            // etcdctl has one exit code for every failure of the transfer.
            save_running(line, &mut session, &path, &encoding)
                .map_err(|exit| CommandError::interrupted(exit.to_string()))?
        };
        if is_on_stdout {
            return Ok(());
        }
        _ = io::stdout().write_all(&lossless::bytes(&format!("Snapshot saved at {name}\n")));
        if !version.is_empty() {
            println_lossy!("Server version {}", escape::text(&version));
        }
        Ok(())
    }
}

/// The encoding that the name `path` and the values of `--recipient` and `--include` ask for.
pub fn encoding_for(
    path: &Path,
    recipients: &[String],
    includes: &[String],
) -> Result<Encoding, CommandError> {
    let invalid = |why| misuse(format!("invalid --recipient: {why}"));
    let recipients: Vec<Recipient> =
        recipients.iter().map(|text| text.parse()).collect::<Result<_, _>>().map_err(invalid)?;
    backup::check_recipients(&recipients).map_err(invalid)?;
    let is_named_age = path.extension().is_some_and(|extension| extension == "age");
    if is_named_age && recipients.is_empty() {
        return Err(misuse(format!(
            "{path:?} is named like an encrypted file: add --recipient age1..."
        )));
    }
    // The name of a stream says nothing, and encrypted data cannot be compressed further down a
    // pipe.
    let is_stream = Target::is_stream(path);
    let compression = match Compression::of_name(path) {
        Compression::None if is_stream && !(recipients.is_empty() && includes.is_empty()) => {
            Compression::Gzip
        }
        named => named,
    };
    if !recipients.is_empty() && !is_named_age && !is_stream {
        return Err(misuse(
            "with --recipient, the file's name must end with .age, as in backup.db.gz.age",
        ));
    }
    if !includes.is_empty() && compression != Compression::Gzip {
        return Err(misuse("with --include, the file's name must end with .gz or .gz.age"));
    }
    let includes: Vec<PathBuf> = includes.iter().map(|text| lossless::path(text)).collect();
    Ok(Encoding {
        compression,
        recipients,
        attachments: Attachments::collect(&includes)?,
        ..Encoding::default()
    })
}

fn save_stopped(args: &SaveArgs, path: &Path, encoding: &Encoding) -> Result<Saved, CommandError> {
    let is_stream = Target::is_stream(path);
    let scratch = if is_stream { std::env::temp_dir() } else { parent(path).to_owned() };
    let data_dir = args.data_dir.as_deref().unwrap_or_default();
    let mut member = open_member(data_dir, args.wal_dir.as_deref().unwrap_or_default(), &scratch)?;
    let target = Target::open(path)?;
    let is_on_stdout = matches!(target, Target::Stdout(_));
    let verified = with_elapsed("Verifying", || member.verify()).map_err(suggest_salvage)?;
    verified.check_has_data()?;
    for note in &verified.notes {
        eprintln_lossy!("Note: {}", escape::text(note));
    }
    let file = SnapshotWriter::new(target, path, encoding)?;
    with_progress(|progress| backup::save(verified.view, file, progress))?;
    eprintln_lossy!(
        "Saved {} at revision {}",
        counted(verified.stats.keys, "key"),
        verified.stats.current
    );
    // A power cut can raise the revision of a store that was never written to, so the revision
    // alone does not tell.
    if verified.stats.keys == 0 {
        let finding =
            if verified.stats.current <= 1 { "has never had a key" } else { "has no keys" };
        print_warnings(&[format!(
            "this store {finding}. Check that --data-dir names the store that you meant to save"
        )]);
    }
    Ok(Saved { is_on_stdout, version: String::new() })
}

fn save_running(
    line: &CommandLine,
    session: &mut Session,
    path: &Path,
    encoding: &Encoding,
) -> Result<Saved, CommandError> {
    let endpoints = session.endpoints();
    if endpoints.len() != 1 {
        return Err(failure(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            endpoints.join(" ")
        )));
    }
    let target = Target::open(path)?;
    let is_on_stdout = matches!(target, Target::Stdout(_));
    let mut file = SnapshotWriter::new(target, path, encoding)?;
    // As in etcdctl, the transfer has no time limit by default.
    let limit = line.flags.command_timeout;
    let downloaded = with_progress(|progress| {
        block_on(timeout_after(limit, download(session, &mut file, progress)))
    });
    let version = downloaded.ok_or(Failure::TimedOut { because: None })??;
    with_elapsed("Syncing", || file.commit())?;
    Ok(Saved { is_on_stdout, version })
}

/// Returns the server's storage version.
async fn download(
    session: &mut Session,
    file: &mut SnapshotWriter,
    progress: Progress<'_>,
) -> Result<String, CommandError> {
    // The transfer may have no time limit, but connecting has one.
    session.client.connection(Some(Instant::now() + session.timeout)).await?;
    let (connection, call) =
        session.client.start_stream(SnapshotRequest::PATH, &SnapshotRequest {}, None).await?;
    let mut verifier = Verifier::default();
    let mut version = String::new();
    let mut done = 0;
    while let Some(response) = connection.next::<SnapshotResponse>(call).await? {
        verifier.update(&response.blob);
        file.write(&response.blob)?;
        done += response.blob.len() as u64;
        progress("Saving", done, done.saturating_add(response.remaining_bytes));
        version = response.version;
    }
    verifier.finish()?;
    Ok(version)
}
