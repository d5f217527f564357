//! `migrate`: creates a data directory from another store's data.

use std::path::Path;

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::lossless;
use bramble_core::config::server_config::server_config;
use bramble_core::go::format_bytes;
use bramble_core::migrate::{History, Options, Outcome, Report, migrate};
use bramble_core::plural::counted;

use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::output::Format;
use crate::frontend::saved_state::read_identities;
use crate::terminal::progress::with_steps;
use crate::terminal::{CommandError, failure, misuse, print_lines};

/// Create a data directory from etcd's, from a snapshot or from k3s's SQLite file, keeping every
/// revision.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "{command_name} --from /var/lib/rancher/k3s/server/db/state.db --data-dir /var/lib/bramble\n\
               {command_name} --from /var/lib/etcd --data-dir /var/lib/bramble --dry-run",
    note = "Stop the old store first. The source is never changed. If the command is interrupted, run it again.\n\
            A data directory of etcd keeps its own members, so --name and the --initial flags do not apply to it."
)]
pub struct Migrate {
    /// etcd's data or member directory, a snapshot, or k3s's state.db or its directory (required)
    #[argh(option, arg_name = "path", default = "String::new()")]
    from: String,
    /// etcd's WAL directory, if it is outside its data directory
    #[argh(option, arg_name = "dir")]
    from_wal_dir: Option<String>,
    /// file with the age secret key of an encrypted source; may be repeated
    #[argh(option, arg_name = "file")]
    identity: Vec<String>,
    /// data directory to create, which must be missing or empty (required)
    #[argh(option, arg_name = "dir", default = "String::new()")]
    data_dir: String,
    /// the new member's WAL directory, if it is outside the data directory
    #[argh(option, arg_name = "dir")]
    wal_dir: Option<String>,
    /// read the source and check the target, but write nothing
    #[argh(switch)]
    dry_run: bool,
    /// import only the current state of k3s's SQLite file; keys keep their revisions
    #[argh(switch)]
    drop_history: bool,
    /// name of this member (default: default)
    #[argh(option, arg_name = "name")]
    name: Option<String>,
    /// peer URLs of this member (default: http://localhost:2380)
    #[argh(option, arg_name = "urls")]
    #[allow(rustdoc::bare_urls, reason = "this is help text")]
    initial_advertise_peer_urls: Option<String>,
    /// all members of the new cluster, as NAME=PEER_URL,... (default: this member alone)
    #[argh(option, arg_name = "members")]
    initial_cluster: Option<String>,
    /// token from which the new cluster's ids are derived (default: etcd-cluster)
    #[argh(option, arg_name = "token")]
    initial_cluster_token: Option<String>,
    /// the server's quota, which the data must fit in (default: 2 GiB; at most 716 MB on a 32-bit
    /// system)
    #[argh(option, arg_name = "bytes")]
    quota_backend_bytes: Option<i64>,
    /// this member's peer certificate, to check that running peers are not etcd
    #[argh(option, arg_name = "file")]
    peer_cert_file: Option<String>,
    /// its private key
    #[argh(option, arg_name = "file")]
    peer_key_file: Option<String>,
    /// the CA of the peers
    #[argh(option, arg_name = "file")]
    peer_trusted_ca_file: Option<String>,
    // Collected so that the error can point to `--from`.
    #[argh(positional, hidden_help)]
    unexpected: Vec<String>,
}

impl Run for Migrate {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        if !self.unexpected.is_empty() || self.from.is_empty() || self.data_dir.is_empty() {
            return Err(misuse(
                "migrate takes no arguments, and requires --from PATH and --data-dir DIR",
            ));
        }
        Format::require_simple(line, "migrate")?;
        let config = server_config(&self.server_flags(), &[]).map_err(failure)?;
        let options = Options {
            from: lossless::path(&self.from),
            from_wal_dir: self.from_wal_dir.as_deref().map(lossless::path),
            dry_run: self.dry_run,
        };
        let identities = read_identities(&self.identity)?;
        let history = if self.drop_history { History::Drop } else { History::Keep };
        let report =
            with_steps(|progress| migrate(&options, &identities, history, &config, progress))?;
        print_source(&report);
        print_outcome(&report.outcome, &config.data_dir);
        Ok(())
    }
}

impl Migrate {
    /// The flags that the command shares with the server.
    fn server_flags(&self) -> Vec<String> {
        let quota = self.quota_backend_bytes.map(|bytes| bytes.to_string());
        let flags = [
            ("data-dir", Some(&self.data_dir)),
            ("wal-dir", self.wal_dir.as_ref()),
            ("name", self.name.as_ref()),
            ("initial-advertise-peer-urls", self.initial_advertise_peer_urls.as_ref()),
            ("initial-cluster", self.initial_cluster.as_ref()),
            ("initial-cluster-token", self.initial_cluster_token.as_ref()),
            ("quota-backend-bytes", quota.as_ref()),
            ("peer-cert-file", self.peer_cert_file.as_ref()),
            ("peer-key-file", self.peer_key_file.as_ref()),
            ("peer-trusted-ca-file", self.peer_trusted_ca_file.as_ref()),
        ];
        flags.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value?))).collect()
    }
}

fn print_source(Report { path, source, .. }: &Report) {
    println_escaped!("Source: {} {path:?}", source.description);
    let history = if source.compacted < 0 {
        "never compacted".to_owned()
    } else {
        format!("compacted at {}", source.compacted)
    };
    println_escaped!(
        "Contents: {} and {} at revision {}, {history}; about {}",
        counted(source.keys, "key"),
        counted(source.leases, "lease"),
        source.revision,
        format_bytes(source.store_bytes)
    );
    print_lines("Note: ", &source.notes);
}

fn print_outcome(outcome: &Outcome, data_dir: &Path) {
    match outcome {
        Outcome::Checked => {
            println_escaped!("Dry run: the data fits into {data_dir:?}. Nothing was written");
            println_escaped!("Next: run the command again without --dry-run");
            return;
        }
        Outcome::AlreadyMigrated => {
            println_escaped!("Already migrated into {data_dir:?}. Nothing was written")
        }
        Outcome::Migrated { identity, revision, keys, leases } => {
            let keys = counted(keys, "key");
            let leases = counted(leases, "lease");
            println_escaped!(
                "Migrated {keys} and {leases} at revision {revision} into {data_dir:?}, as {identity}"
            );
            println_escaped!("Verified against the source, which is unchanged");
        }
    }
    println_escaped!(
        "Next: start Bramble with --data-dir {data_dir:?}, and keep the old store stopped"
    );
}
