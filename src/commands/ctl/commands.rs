//! The tables of top-level commands, and the commands about the program itself.

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::ETCD_VERSION;

use super::close::Close;
use super::cluster::Cluster;
use super::command::{Command, Program};
use super::completion::{CompletionArgs, completion};
use super::k3s::K3s;
use super::migrate::Migrate;
use super::status::Status;
use super::verify::Verify;
use super::{
    auth, check, endpoint, kv, lease, lock, maintenance, member, mirror, offline, role, snapshot,
    txn, user, watch,
};
use crate::board::backup::BackupArgs;
use crate::board::disk::DiskArgs;
use crate::board::restore::RestoreArgs;
use crate::frontend::command::Run;
use crate::frontend::flags::{CommandLine, GlobalFlags};
use crate::frontend::help::{flag_row, table};
use crate::frontend::syntax::listed_flags;
use crate::registry::{Registry, Undo};
use crate::terminal::CommandError;

const VERIFY: Command = Command::own::<Verify>(
    "verify",
    "Check a stopped member's data directory, or salvage a corrupt one",
);

/// The commands when the binary is named `etcdutl`.
pub static ETCDUTL: Program = Program {
    about: "Commands that work on snapshot files and data directories.",
    commands: &[
        Command::etcdctl::<offline::DefragArgs>(),
        Command::etcdctl::<offline::HashKvArgs>(),
        Command::etcdctl::<snapshot::SnapshotArgs>(),
        VERIFY,
        Command::etcdctl::<VersionArgs>(),
        Command::etcdctl::<OptionsArgs>(),
    ],
    offline: &[
        (&["snapshot", "restore"], snapshot::RestoreArgs::get_args_info),
        (&["defrag"], offline::DefragArgs::get_args_info),
        (&["hashkv"], offline::HashKvArgs::get_args_info),
    ],
};

/// The commands of `bramble` and `etcdctl`.
pub static ROOT: Program = Program {
    about: "Read and write keys, and operate a Bramble or etcd cluster. Accepts etcdctl's syntax.",
    commands: &[
        Command::etcdctl::<kv::GetArgs>(),
        Command::etcdctl::<kv::PutArgs>(),
        Command::etcdctl::<kv::DelArgs>(),
        Command::etcdctl::<txn::TxnArgs>(),
        Command::etcdctl::<watch::WatchArgs>(),
        Command::etcdctl::<lease::LeaseArgs>(),
        Command::etcdctl::<lock::LockArgs>(),
        Command::etcdctl::<lock::ElectArgs>(),
        Command::etcdctl::<maintenance::CompactionArgs>(),
        Command::etcdctl::<endpoint::EndpointArgs>(),
        Command::etcdctl::<member::MemberArgs>(),
        Command::etcdctl::<member::MoveLeaderArgs>(),
        Command::etcdctl::<maintenance::DefragArgs>(),
        Command::etcdctl::<maintenance::AlarmArgs>(),
        Command::own::<Cluster>(
            "cluster",
            "Set up a cluster, change its boards and certificates, or recover it",
        ),
        Command::etcdctl::<auth::AuthArgs>(),
        Command::etcdctl::<user::UserArgs>(),
        Command::etcdctl::<role::RoleArgs>(),
        Command::own::<Registry>("registry", "Inspect Kubernetes's objects and writes"),
        Command::own::<Undo>("undo", "Bring deleted Kubernetes objects back"),
        Command::own::<Status>(
            "status",
            "Show a summary of a Bramble member's health, cluster and storage",
        ),
        Command::etcdctl::<mirror::MakeMirrorArgs>(),
        Command::own::<BackupArgs>(
            "backup",
            "Take a backup now, or send the backups to a disk or a bucket",
        ),
        Command::own::<RestoreArgs>(
            "restore",
            "Restore this board's service from the newest good backup or salvage",
        ),
        Command::own::<DiskArgs>(
            "disk",
            "Move this board's store to another disk, or adopt the store there",
        ),
        Command::own::<Close>(
            "close",
            "Make this board's stopped service require a client certificate",
        ),
        Command::own::<K3s>("k3s", "Move k3s servers to Bramble or back, or check this board's"),
        Command::etcdctl::<snapshot::SnapshotArgs>(),
        VERIFY,
        Command::own::<Migrate>(
            "migrate",
            "Create a data directory from etcd's, a snapshot or k3s's SQLite file",
        ),
        Command::etcdctl::<check::CheckArgs>(),
        Command::etcdctl::<CompletionArgs>(),
        Command::etcdctl::<VersionArgs>(),
        Command::etcdctl::<OptionsArgs>(),
    ],
    offline: &[(&["snapshot", "restore"], snapshot::RestoreArgs::get_args_info)],
};

impl Run for CompletionArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        completion(&self, &ROOT.describe(line.program))
    }
}

/// Print the version
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "version")]
struct VersionArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
}

impl Run for VersionArgs {
    /// Prints etcdctl's two lines, then Bramble's own version.
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let tool = if line.program == "etcdutl" { "etcdutl" } else { "etcdctl" };
        let minor = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(minor, _)| minor);
        println_lossy!(
            "{tool} version: {ETCD_VERSION}\nAPI version: {minor}\nbramble version: {}",
            env!("CARGO_PKG_VERSION")
        );
        Ok(())
    }
}

/// List the global flags, such as --endpoints and --cacert
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "options")]
struct OptionsArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
}

impl Run for OptionsArgs {
    fn run(self, _: &CommandLine) -> Result<(), CommandError> {
        println_lossy!("Every command accepts these flags, before or after its name.");
        println_lossy!(
            "Each can be set in the environment instead: ETCDCTL_WRITE_OUT for --write-out."
        );
        let rows = listed_flags(&GlobalFlags::get_args_info()).map(flag_row);
        println_lossy!("{}", table("Flags", rows).trim_end());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::{is_command, overview};

    fn names_command(line: &str) -> bool {
        is_command(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn abbreviations_prefer_common_commands() {
        for (word, name) in [
            ("a", "alarm"),
            ("au", "auth"),
            ("comp", "compaction"),
            ("ch", "check"),
            ("r", "registry"),
            ("re", "registry"),
            ("u", "user"),
        ] {
            assert_eq!(ROOT.find(word).map(|command| command.name), Some(name));
        }
    }

    #[test]
    fn every_command_is_in_one_group() {
        let mut grouped = overview::GROUPS.map(|(_, names)| names).concat();
        let mut all = Vec::from_iter(ROOT.commands.iter().map(|command| command.name));
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn commands_are_distinct_from_server_flags() {
        for line in [
            "get a",
            "compact 5",
            "--endpoints=x get a",
            "-w json --hex member list",
            "help",
            "endpoint",
        ] {
            assert!(names_command(line), "{line}");
        }
        for line in [
            "",
            "--name=x",
            "--data-dir get",
            "--name get",
            "nonsense",
            "--help",
            "m",
            "gateway start",
        ] {
            assert!(!names_command(line), "{line}");
        }
    }
}
