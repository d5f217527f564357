//! The `snapshot` commands, with the flags and output of etcdctl and etcdutl.

mod save;

use std::io::{self, BufWriter, IsTerminal as _};

use argh::{ArgsInfo, FromArgs, SubCommand as _};
use bramble_core::backup::{At, RestoreOptions, Selection, Source};
use bramble_core::config::server_config::server_config;
use bramble_core::config::{Config, lossless};
use bramble_core::escape;
use bramble_core::go::format_bytes;
use bramble_core::migrate::KineExport;
use bramble_core::plural::counted;

use super::snapshot_list::ListArgs;
use crate::frontend::command::{Run, group};
use crate::frontend::flags::CommandLine;
use crate::frontend::output::{Format, Output};
use crate::frontend::saved_state::{Named, print_warnings, read_identities};
use crate::frontend::session::show;
use crate::terminal::progress::with_progress;
use crate::terminal::{CommandError, failure, misuse};
use save::SaveArgs;

pub use save::encoding_for;

group! {
    /// Back up and restore, in etcd's snapshot format
    #[argh(subcommand, name = "snapshot")]
    struct SnapshotArgs {
        Save(SaveArgs),
        Status(StatusArgs),
        List(ListArgs),
        Restore(RestoreArgs),
        Files(FilesArgs),
        Export(ExportArgs),
    }
}

/// Declares a command that reads a saved state, because argh cannot share fields. The help lists
/// the shared flags between the command's two blocks of fields.
macro_rules! saved_state_command {
    ($(#[$($attribute:tt)*])* struct $name:ident { $($before:tt)* } then { $($after:tt)* }) => {
        #[derive(ArgsInfo, FromArgs)]
        $(#[$($attribute)*])*
        pub struct $name {
            #[argh(positional, arg_name = "FILE|DIR|URL")]
            args: Vec<String>,
            $($before)*
            /// file with the age secret key of an encrypted backup; may be repeated
            #[argh(option, arg_name = "TEXT")]
            identity: Vec<String>,
            /// with scheduled backups: the revision, time (14:30) or age (10m) instead of the
            /// newest
            #[argh(option, arg_name = "TEXT")]
            at: Option<String>,
            /// with scheduled backups of several members: whose to use
            #[argh(option, arg_name = "TEXT")]
            member: Option<String>,
            /// with scheduled backups of several stores: the history, as `snapshot list` numbers it
            #[argh(option, arg_name = "N")]
            history: Option<i64>,
            $($after)*
        }

        impl $name {
            /// The state that the arguments name.
            fn named(&self, line: &CommandLine) -> Result<Named, CommandError> {
                let selection = selection(self.at.as_deref(), self.member.clone(), self.history)?;
                Named::from_arguments(Self::COMMAND.name, &self.args, selection, line)
            }
        }
    };
}

/// Validates `--at`, `--member` and `--history`.
fn selection(
    at: Option<&str>,
    member: Option<String>,
    history: Option<i64>,
) -> Result<Selection, CommandError> {
    let at = at
        .map(str::parse::<At>)
        .transpose()
        .map_err(|why| misuse(format!("invalid --at: {why}")))?;
    Ok(Selection { member, history: history.map(i64::cast_unsigned), at })
}

saved_state_command! {
    /// Check a snapshot and show its hash, revision, key count and size
    #[argh(subcommand, name = "status")]
    struct StatusArgs {} then {}
}

impl Run for StatusArgs {
    /// It fails, after its report, if a restore would lose saved data.
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let named = self.named(line)?;
        let mut out = Output::new(line)?;
        let identities = read_identities(&self.identity)?;
        let (status, is_partial) = named.inspect(&identities, |backup, progress| {
            Ok((backup.status(progress)?, backup.is_partial))
        })?;
        // Programs get etcdutl's columns, which have no heading. etcdutl reads no directory of
        // backups.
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
            return Err(failure(
                "a restore would lack the data that the warnings name: take a new backup with `sudo bramble backup`",
            ));
        }
        Ok(())
    }
}

saved_state_command! {
    /// List or extract the files that a backup carries
    #[argh(subcommand, name = "files")]
    struct FilesArgs {} then {
        /// write the files below this directory; existing files are never replaced
        #[argh(option, arg_name = "TEXT")]
        extract: Option<String>,
    }
}

impl Run for FilesArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let named = self.named(line)?;
        Format::require_simple(line, "snapshot files")?;
        if self.extract.as_deref() == Some("") {
            return Err(misuse("--extract must name a directory"));
        }
        let identities = read_identities(&self.identity)?;
        let backup = named.inspect(&identities, |backup, _| Ok(backup))?;
        if backup.attachments.is_empty() {
            return Err(failure(
                "the backup carries no usable files. --include and --backup-include add them to new backups",
            ));
        }
        if let Some(dir) = &self.extract {
            let paths = backup.attachments.extract(&lossless::path(dir))?;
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
}

saved_state_command! {
    /// Print a snapshot's current state as SQL for k3s's SQLite file
    #[argh(subcommand, name = "export")]
    struct ExportArgs {} then {
        /// kine-sql: input for the sqlite3 program (required)
        #[argh(option, arg_name = "TEXT", default = "String::new()")]
        format: String,
    }
}

impl Run for ExportArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let named = self.named(line)?;
        if self.format != "kine-sql" {
            return Err(misuse("snapshot export requires --format=kine-sql"));
        }
        Format::require_simple(line, "snapshot export")?;
        let identities = read_identities(&self.identity)?;
        let backup = named.inspect(&identities, |backup, _| Ok(backup))?;
        let export = with_progress(|progress| KineExport::new(&backup, progress))?;
        // Progress would garble the output on a terminal.
        export.write_sql(&mut BufWriter::new(io::stdout().lock()), &|_, _, _| {})?;
        print_warnings(&export.warnings());
        eprintln_lossy!(
            "Exported {} at revision {}",
            counted(export.keys(), "key"),
            export.last_id()
        );
        Ok(())
    }
}

saved_state_command! {
    /// Create a member's data directory from a snapshot or backups
    #[argh(subcommand, name = "restore")]
    struct RestoreArgs {
        /// data directory to create, which must be missing or empty (NAME.etcd)
        #[argh(option, arg_name = "TEXT", default = "String::new()")]
        data_dir: String,
        /// the member's WAL directory, if it is outside the data directory
        #[argh(option, arg_name = "TEXT", default = "String::new()")]
        wal_dir: String,
        /// name of this member (default: default)
        #[argh(option, arg_name = "TEXT", default = r#""default".into()"#)]
        name: String,
        /// all members of the new cluster, as NAME=PEER_URL,... (default:
        /// default=http://localhost:2380)
        #[argh(option, arg_name = "TEXT", default = r#""default=http://localhost:2380".into()"#)]
        #[allow(rustdoc::bare_urls, reason = "this is help text")]
        initial_cluster: String,
        /// token from which the new cluster's ids are derived (default: etcd-cluster)
        #[argh(option, arg_name = "TEXT", default = r#""etcd-cluster".into()"#)]
        initial_cluster_token: String,
        /// peer URLs of this member (default: http://localhost:2380)
        #[argh(option, arg_name = "TEXT", default = r#""http://localhost:2380".into()"#)]
        #[allow(rustdoc::bare_urls, reason = "this is help text")]
        initial_advertise_peer_urls: String,
        /// raise the revision by this much; use 50000000 for Kubernetes
        #[argh(option, arg_name = "N", default = "0")]
        bump_revision: i64,
        /// compact all history, so that watchers re-list; required with --bump-revision
        #[argh(switch)]
        mark_compacted: bool,
        /// accept a missing or wrong SHA-256, as in a db file copied from a stopped member
        #[argh(switch)]
        skip_hash_check: bool,
    } then {
        /// ignored; accepted for compatibility with etcdutl
        #[argh(option, arg_name = "N", default = "0")]
        _initial_memory_map_size: i64,
    }
}

impl Run for RestoreArgs {
    /// Like etcdutl, it reports on stderr only.
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let named = self.named(line)?;
        let bump_revision = u64::try_from(self.bump_revision)
            .map_err(|_| failure("--bump-revision cannot be negative"))?;
        if (bump_revision > 0) != self.mark_compacted {
            return Err(misuse("--mark-compacted required if --revision-bump > 0"));
        }
        let options = RestoreOptions { skip_hash_check: self.skip_hash_check, bump_revision };
        let config = member_config(&self)?;
        let identities = read_identities(&self.identity)?;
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
}

fn member_config(args: &RestoreArgs) -> Result<Box<Config>, CommandError> {
    let flags = [
        ("name", &args.name),
        ("data-dir", &args.data_dir),
        ("wal-dir", &args.wal_dir),
        ("initial-cluster", &args.initial_cluster),
        ("initial-cluster-token", &args.initial_cluster_token),
        ("initial-advertise-peer-urls", &args.initial_advertise_peer_urls),
    ];
    server_config(&flags.map(|(name, value)| format!("--{name}={value}")), &[]).map_err(failure)
}
