//! The command table, and dispatch from a command line to a command.

use std::io::{self, Write as _};
use std::time::Duration;

use bramble_core::backup::DIRECTORY_TIMEOUT;
use bramble_core::config::value::Form;
use bramble_core::config::{ETCD_VERSION, lossless};

use super::close::Close;
use super::cluster::{Cluster, use_installed_certificates};
use super::command::{Action, Command, command, group, native, usage};
use super::k3s::K3s;
use super::migrate::Migrate;
use super::status::Status;
use super::verify::Verify;
use super::{
    Exit, auth, check, completion, endpoint, kv, lease, lock, maintenance, member, mirror, offline,
    overview, role, snapshot, txn, user, watch,
};
use crate::board::backup::BackupArgs;
use crate::board::disk::DiskArgs;
use crate::board::restore::RestoreArgs;
use crate::frontend::flags::{CommandLine, Flag, flag};
use crate::frontend::help::{find_command, global_flags, unknown_command};
use crate::frontend::native::Native;
use crate::frontend::session;
use crate::registry::{Registry, Undo};
use crate::terminal::wrap_for;

const SNAPSHOT: Command = group(
    "snapshot",
    "Back up and restore, in etcd's snapshot format",
    &[],
    &[
        command(
            "save",
            "FILE",
            "Save a snapshot of a running or stopped member",
            snapshot::SAVE,
            snapshot::save,
        ),
        command(
            "status",
            "FILE|DIR|URL",
            "Check a snapshot and show its hash, revision, key count and size",
            snapshot::STATUS,
            snapshot::status,
        ),
        command(
            "list",
            "[DIR|URL]",
            "List the scheduled backups in a directory or S3 bucket",
            &[],
            super::snapshot_list::list,
        ),
        command(
            "restore",
            "FILE|DIR|URL",
            "Create a member's data directory from a snapshot or backups",
            snapshot::RESTORE,
            snapshot::restore,
        ),
        command(
            "files",
            "FILE|DIR|URL",
            "List or extract the files that a backup carries",
            snapshot::FILES,
            snapshot::files,
        ),
        command(
            "export",
            "FILE|DIR|URL",
            "Print a snapshot's current state as SQL for k3s's SQLite file",
            snapshot::EXPORT,
            snapshot::export,
        ),
    ],
);
const VERIFY: Command = native(
    "verify",
    "Check a stopped member's data directory, or salvage a corrupt one",
    Native::of::<Verify>(),
);
const CLOSE: Command = native(
    "close",
    "Make this board's stopped service require a client certificate",
    Native::of::<Close>(),
);
const DISK: Command = native(
    "disk",
    "Move this board's store to another disk, or adopt the store there",
    Native::of::<DiskArgs>(),
);
const UNDO: Command = native("undo", "Bring deleted Kubernetes objects back", Native::of::<Undo>());
const RESTORE: Command = native(
    "restore",
    "Restore this board's service from the newest good backup or salvage",
    Native::of::<RestoreArgs>(),
);
const CLUSTER: Command = native(
    "cluster",
    "Set up a cluster, change its boards and certificates, or recover it",
    Native::of::<Cluster>(),
);
const AUTH: Command = group(
    "auth",
    "Turn authentication on or off",
    &[],
    &[
        command(
            "enable",
            "",
            "Require clients to log in; the user root must exist",
            &[],
            auth::enable,
        ),
        command(
            "disable",
            "",
            "Let every client do everything; users and roles are kept",
            &[],
            auth::disable,
        ),
        command("status", "", "Show whether authentication is enabled", &[], auth::status),
    ],
);
const USER: Command = group(
    "user",
    "Manage users, their passwords and their roles",
    &[],
    &[
        command(
            "add",
            "NAME[:PASSWORD]",
            "Create a user; asks for the password if none is given",
            user::ADD,
            user::add,
        ),
        command("delete", "NAME", "Delete a user", &[], user::delete),
        command("get", "NAME", "Show a user's roles", user::GET, user::get),
        command("list", "", "List the names of all users", &[], user::list),
        command("passwd", "NAME", "Change a user's password", user::PASSWD, user::passwd),
        command("grant-role", "NAME ROLE", "Give a role to a user", &[], user::grant_role),
        command("revoke-role", "NAME ROLE", "Take a role from a user", &[], user::revoke_role),
    ],
);
const ROLE: Command = group(
    "role",
    "Manage roles, which permit reading and writing ranges of keys",
    &[],
    &[
        command("add", "ROLE", "Create a role without permissions", &[], role::add),
        command("delete", "ROLE", "Delete a role and take it from all users", &[], role::delete),
        command("get", "ROLE", "Show a role's permissions", &[], role::get),
        command("list", "", "List the names of all roles", &[], role::list),
        command(
            "grant-permission",
            "ROLE read|write|readwrite KEY [END]",
            "Permit access to a key, or to the keys from KEY up to but excluding END",
            role::RANGE,
            role::grant_permission,
        ),
        command(
            "revoke-permission",
            "ROLE KEY [END]",
            "Remove the permission that was granted for exactly this key or range",
            role::RANGE,
            role::revoke_permission,
        ),
    ],
);
const CHECK: Command = group(
    "check",
    "Test a cluster under load",
    &[],
    &[command(
        "perf",
        "",
        "Write keys at a fixed rate, and check the throughput and latency",
        check::PERF,
        check::perf,
    )],
);
const COMPLETION: Command = command(
    "completion",
    "bash|zsh|fish|powershell",
    "Print a script that makes the shell complete commands and flags",
    completion::FLAGS,
    |line| completion::completion(&ROOT, line),
);
const OPTIONS: Command = command(
    "options",
    "",
    "List the global flags, such as --endpoints and --cacert",
    &[],
    global_flags,
);

/// These commands yield to others when an abbreviation is ambiguous, so that `s` means `status` and
/// `ver` means `version`.
const LOW_PRIORITY: [&str; 10] = [
    UNDO.name,
    CLUSTER.name,
    DISK.name,
    RESTORE.name,
    SNAPSHOT.name,
    VERIFY.name,
    AUTH.name,
    ROLE.name,
    CHECK.name,
    COMPLETION.name,
];

/// The commands when the binary is named `etcdutl`.
static ETCDUTL: Command = group(
    "",
    "Commands that work on snapshot files and data directories.",
    &[flag(
        "timeout",
        Form::Duration,
        "10s",
        "how long defrag and hashkv wait for a running member to stop; 0 means forever",
    )],
    &[
        command(
            "defrag",
            "",
            "Return a stopped member's unused database space to the file system",
            offline::DEFRAG,
            offline::defrag,
        ),
        command(
            "hashkv",
            "FILE",
            "Hash the key history of a snapshot, or of a stopped member's member/snap/db",
            offline::HASH,
            offline::hashkv,
        ),
        SNAPSHOT,
        VERIFY,
        command("version", "", "Print the version", &[], |_| version("etcdutl")),
        OPTIONS,
    ],
);

/// The commands of `bramble` and `etcdctl`.
pub static ROOT: Command = group(
    "",
    "Read and write keys, and operate a Bramble or etcd cluster. Accepts etcdctl's syntax.",
    &[],
    &[
        command(
            "get",
            "KEY [END]",
            "Read a key, or the keys from KEY up to but excluding END",
            kv::GET,
            kv::get,
        ),
        command(
            "put",
            "KEY [VALUE]",
            "Write a key; reads the value from stdin if VALUE is omitted",
            kv::PUT,
            kv::put,
        ),
        command(
            "del",
            "KEY [END]",
            "Delete a key, or the keys from KEY up to but excluding END",
            kv::DEL,
            kv::del,
        ),
        command(
            "txn",
            "",
            "Run a transaction read from stdin; use -i to be prompted for its parts",
            txn::FLAGS,
            txn::txn,
        ),
        command(
            "watch",
            "[KEY [END]] [-- COMMAND...]",
            "Print changes to keys as they happen, optionally running COMMAND for each",
            watch::FLAGS,
            watch::watch,
        ),
        group(
            "lease",
            "Manage leases, which delete their keys unless they are renewed in time",
            &[],
            &[
                command(
                    "grant",
                    "SECONDS",
                    "Create a lease with a TTL of SECONDS and print its id",
                    &[],
                    lease::grant,
                ),
                command("revoke", "ID", "Revoke a lease and delete its keys", &[], lease::revoke),
                command(
                    "timetolive",
                    "ID",
                    "Show the time until a lease expires",
                    lease::TIME_TO_LIVE,
                    lease::time_to_live,
                ),
                command("list", "", "List the ids of all leases", &[], lease::list),
                command(
                    "keep-alive",
                    "ID",
                    "Keep renewing a lease until interrupted",
                    lease::KEEP_ALIVE,
                    lease::keep_alive,
                ),
            ],
        ),
        command(
            "lock",
            "NAME [COMMAND...]",
            "Acquire a lock and hold it while COMMAND runs, or until interrupted",
            lock::LOCK,
            lock::lock,
        ),
        command(
            "elect",
            "NAME [VALUE]",
            "Campaign in a leader election with VALUE, or observe it with --listen",
            lock::ELECT,
            lock::elect,
        ),
        command(
            "compaction",
            "REVISION",
            "Discard the key history before REVISION",
            maintenance::COMPACTION,
            maintenance::compaction,
        ),
        group(
            "endpoint",
            "Check the health and status of endpoints",
            endpoint::FLAGS,
            &[
                command(
                    "health",
                    "",
                    "Check that each endpoint serves reads and has no alarms",
                    &[],
                    endpoint::health,
                ),
                command(
                    "status",
                    "",
                    "Show each endpoint's version, database size and Raft state",
                    &[],
                    endpoint::status,
                ),
                command(
                    "hashkv",
                    "",
                    "Hash each endpoint's key history, to detect diverged members",
                    endpoint::HASH,
                    endpoint::hashkv,
                ),
            ],
        ),
        group(
            "member",
            "List, add, update and remove cluster members",
            &[],
            &[
                command(
                    "add",
                    "NAME",
                    "Add a member and print the settings to start it with",
                    member::ADD,
                    member::add,
                ),
                command(
                    "remove",
                    "ID",
                    "Remove a member from the cluster permanently",
                    &[],
                    member::remove,
                ),
                command(
                    "update",
                    "ID",
                    "Change a member's peer URLs",
                    member::UPDATE,
                    member::update,
                ),
                command(
                    "list",
                    "",
                    "List the members with their ids and URLs",
                    member::LIST,
                    member::list,
                ),
                command(
                    "promote",
                    "ID",
                    "Promote a learner to a voting member",
                    &[],
                    member::promote,
                ),
            ],
        ),
        command(
            "move-leader",
            "ID",
            "Transfer leadership to member ID; --endpoints must include the leader",
            &[],
            member::move_leader,
        ),
        command(
            "defrag",
            "",
            "Return unused database space to the file system",
            maintenance::DEFRAG,
            maintenance::defrag,
        ),
        group(
            "alarm",
            "List and clear the alarms that block writes (NOSPACE, CORRUPT)",
            &[],
            &[
                command("list", "", "List the active alarms", &[], maintenance::alarm_list),
                command(
                    "disarm",
                    "",
                    "Clear all alarms; fix their cause first",
                    &[],
                    maintenance::alarm_disarm,
                ),
            ],
        ),
        CLUSTER,
        AUTH,
        USER,
        ROLE,
        native("registry", "Inspect Kubernetes's objects and writes", Native::of::<Registry>()),
        UNDO,
        native(
            "status",
            "Show a summary of a Bramble member's health, cluster and storage",
            Native::of::<Status>(),
        ),
        command(
            "make-mirror",
            "DESTINATION",
            "Copy keys to the cluster at DESTINATION and keep them up to date",
            mirror::FLAGS,
            mirror::make_mirror,
        ),
        native(
            "backup",
            "Take a backup now, or send the backups to a disk or a bucket",
            Native::of::<BackupArgs>(),
        ),
        RESTORE,
        DISK,
        CLOSE,
        native(
            "k3s",
            "Move k3s servers to Bramble or back, or check this board's",
            Native::of::<K3s>(),
        ),
        SNAPSHOT,
        VERIFY,
        native(
            "migrate",
            "Create a data directory from etcd's, a snapshot or k3s's SQLite file",
            Native::of::<Migrate>(),
        ),
        CHECK,
        COMPLETION,
        command("version", "", "Print the version", &[], |_| version("etcdctl")),
        OPTIONS,
    ],
);

/// The list of commands with which `bramble --help` begins.
pub fn brief_help() -> String {
    overview::brief(&ROOT)
}

/// Whether `args` name one of these commands, as opposed to being flags for the server.
pub fn is_command(args: &[String]) -> bool {
    first_word(args).is_some_and(|word| word == "help" || ROOT.find(word).is_some())
}

/// The word in the place of a command's name, unless a flag of the server precedes it.
pub fn first_word(args: &[String]) -> Option<&str> {
    initial_line(&ROOT, args).read_to_word(&mut args.iter().map(String::as_str)).ok().flatten()
}

/// Runs the command in `args` and returns its exit code. `name` is the program name: it appears in
/// help, and `etcdutl` selects that tool's commands.
pub fn run(name: &str, args: &[String], env: &[(String, String)]) -> u8 {
    // A NAS may first have to spin its disks up.
    _ = DIRECTORY_TIMEOUT.set(Duration::from_secs(30));
    // etcdutl reads no environment variables.
    let (root, env) = if name == "etcdutl" { (&ETCDUTL, &[][..]) } else { (&ROOT, env) };
    let mut line = initial_line(root, args);
    name.clone_into(&mut line.program);
    let mut words = args.iter().map(String::as_str);
    let mut path = vec![root];
    loop {
        let current = path[path.len() - 1];
        if let Action::Native(native) = &current.action {
            return exit_code(
                native.run(name, current.name, line, &mut words, |line| apply_env(line, env)),
            );
        }
        let word = match line.read_to_word(&mut words) {
            Ok(word) => word,
            Err(why) => {
                eprintln_lossy!("Error: {why}\n{}", usage(name, &path));
                return 1;
            }
        };
        match (word, &current.action) {
            (Some("help"), Action::Group(_)) if path.len() == 1 => line.wants_help = true,
            (Some(word), Action::Group(commands)) => match current.find(word) {
                Some(found) => {
                    line.allow(found.flags);
                    path.push(found);
                }
                // etcd's tools answer an unknown subcommand with help and exit code 0.
                None if path.len() > 1
                    && (word == "help" || matches!(name, "etcdctl" | "etcdutl")) =>
                {
                    line.wants_help = true
                }
                None => {
                    let group = path[1..].iter().fold(name.to_owned(), |group, command| {
                        format!("{group} {}", command.name)
                    });
                    let error =
                        unknown_command(word, &group, commands.iter().map(|command| command.name));
                    eprintln_lossy!("Error: {error}\nRun '{group} --help' for usage.");
                    return 1;
                }
            },
            (Some(word), _) => line.args.push(word.to_owned()),
            (None, _) => break,
        }
    }
    line.args.extend(words.map(str::to_owned));
    match path[path.len() - 1].action {
        Action::Run(run) if !line.wants_help => exit_code(
            apply_env(&mut line, env)
                .and_then(|()| check_strings(&path, &line))
                .and_then(|()| run(&line)),
        ),
        _ => {
            let page = if path.len() == 1 && name == "bramble" {
                overview::full(root)
            } else {
                usage(name, &path)
            };
            println_lossy!("{}\n\n{page}", path[path.len() - 1].about);
            0
        }
    }
}

/// Declares the flags that may precede the command. They include the flags of the offline commands,
/// because runbooks write `etcdutl --data-dir DIR snapshot restore`.
fn initial_line(root: &Command, args: &[String]) -> CommandLine {
    let mut line = CommandLine::new(session::FLAGS);
    line.allow(root.flags);
    let mut commands: Vec<(&[&str], &[Flag])> = vec![(&["snapshot", "restore"], snapshot::RESTORE)];
    if std::ptr::eq(root, &ETCDUTL) {
        commands.push((&["defrag"], offline::DEFRAG));
        commands.push((&["hashkv"], offline::HASH));
    }
    for (path, flags) in commands {
        let mut trial = line.clone();
        trial.allow(flags);
        let mut words = args.iter().map(String::as_str);
        if path.iter().all(|name| trial.read_to_word(&mut words) == Ok(Some(name))) {
            line.allow(flags);
        }
    }
    line
}

/// Checks the arguments that the protocol sends as strings. Keys, values and paths may hold any
/// bytes.
fn check_strings(path: &[&Command], line: &CommandLine) -> Result<(), Exit> {
    let [_, group, command] = path else { return Ok(()) };
    match group.name {
        "user" | "member" => line.require_utf8(command.flags, usize::MAX),
        "role" => line.require_utf8(&[], 1),
        _ => Ok(()),
    }
}

/// Applies the `ETCDCTL_*` environment variables, and then the defaults of an installed board.
fn apply_env(line: &mut CommandLine, env: &[(String, String)]) -> Result<(), Exit> {
    line.allow(watch::VARIABLES);
    for flags in [session::FLAGS, watch::VARIABLES] {
        line.read_env("ETCDCTL", flags, env).map_err(Exit::error)?;
    }
    use_installed_certificates(line);
    Ok(())
}

/// Prints the error message, if there is one, and returns the exit code.
fn exit_code(outcome: Result<(), Exit>) -> u8 {
    let Err(exit) = outcome else { return 0 };
    if !exit.text.is_empty() {
        _ = io::stderr().write_all(&lossless::bytes(&wrap_for(
            io::stderr(),
            &format!("Error: {}\n", exit.text),
            2,
        )));
    }
    exit.code
}

impl Command {
    /// Finds a subcommand by its name or by an unambiguous prefix.
    fn find(&self, word: &str) -> Option<&'static Command> {
        find_command(self.subcommands(), |command| command.name, word, &LOW_PRIORITY)
    }
}

/// `version`: prints etcdctl's two lines, then Bramble's own version.
fn version(program: &str) -> Result<(), Exit> {
    let minor = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(minor, _)| minor);
    println_lossy!(
        "{program} version: {ETCD_VERSION}\nAPI version: {minor}\nbramble version: {}",
        env!("CARGO_PKG_VERSION")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let mut all = Vec::from_iter(ROOT.subcommands().iter().map(|command| command.name));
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
