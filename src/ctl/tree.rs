//! The commands, how one is found, and their help.

use std::fmt::Write as _;

use super::Exit;
use super::flags::{Flag, Line, flag};
use super::{endpoint, kv, lease, lock, maintenance, member, mirror, registry, session, snapshot, status, txn, verify, watch};
use crate::config::ETCD_VERSION;
use crate::config::value::{Form, quote};

/// A command, or a group of them.
pub struct Command {
    /// Its name.
    name: &'static str,
    /// What follows it.
    takes: &'static str,
    /// What it does.
    about: &'static str,
    /// Its own flags; a group's are those of its commands too.
    flags: &'static [Flag],
    /// What is done.
    action: Action,
}

enum Action {
    Run(fn(&Line) -> Result<(), Exit>),
    Group(&'static [Command]),
}

type Run = fn(&Line) -> Result<(), Exit>;

const fn command(name: &'static str, takes: &'static str, about: &'static str, flags: &'static [Flag], run: Run) -> Command {
    Command { name, takes, about, flags, action: Action::Run(run) }
}

const fn group(name: &'static str, about: &'static str, flags: &'static [Flag], commands: &'static [Command]) -> Command {
    Command { name, takes: "COMMAND", about, flags, action: Action::Group(commands) }
}

const SNAPSHOT: Command = group(
    "snapshot",
    "Back up and restore, in etcd's snapshot format",
    &[],
    &[
        command("save", "FILE", "Save a snapshot of a running or stopped member", snapshot::SAVE, snapshot::save),
        command("status", "FILE", "Check a snapshot and show its hash, revision, key count and size", &[], snapshot::status),
        command("restore", "FILE", "Create a member's data directory from a snapshot", snapshot::RESTORE, snapshot::restore),
    ],
);
const VERIFY: Command =
    command("verify", "", "Check a stopped member's data directory, or salvage a corrupt one", verify::FLAGS, verify::verify);
const OPTIONS: Command = command("options", "", "Show the flags of all commands", &[], options);

/// These commands yield to others when an abbreviation is ambiguous, so that `s` means `status` and `ver` means `version`.
const LOW_PRIORITY: [&str; 2] = [SNAPSHOT.name, VERIFY.name];

/// The commands when the binary is named `etcdutl`.
static ETCDUTL: Command = group(
    "",
    "Commands that work on snapshot files and data directories.",
    &[flag("timeout", Form::Duration, "10s", "ignored; accepted for compatibility with etcdutl")],
    &[SNAPSHOT, VERIFY, command("version", "", "Show the version", &[], |_| version("etcdutl")), OPTIONS],
);

static ROOT: Command = group(
    "",
    "Commands for etcd's API, as etcdctl has them.",
    &[],
    &[
        command("get", "KEY [END]", "Show a key, or a range of keys", kv::GET, kv::get),
        command("put", "KEY [VALUE]", "Write a key; without a value it comes from stdin", kv::PUT, kv::put),
        command("del", "KEY [END]", "Delete a key, or a range of keys", kv::DEL, kv::del),
        command("txn", "", "Compare and write in one transaction, read from stdin", txn::FLAGS, txn::txn),
        command(
            "watch",
            "[KEY [END]] [-- COMMAND...]",
            "Show changes as they come, or run a command for each",
            watch::FLAGS,
            watch::watch,
        ),
        group(
            "lease",
            "Leases, which end with their keys unless they are renewed",
            &[],
            &[
                command("grant", "SECONDS", "Make a lease", &[], lease::grant),
                command("revoke", "ID", "End a lease and its keys", &[], lease::revoke),
                command("timetolive", "ID", "Show what is left of a lease", lease::TIME_TO_LIVE, lease::time_to_live),
                command("list", "", "Show all leases", &[], lease::list),
                command("keep-alive", "ID", "Renew a lease until it is gone", lease::KEEP_ALIVE, lease::keep_alive),
            ],
        ),
        command("lock", "NAME [COMMAND...]", "Hold a lock, also just while a command runs", lock::LOCK, lock::lock),
        command("elect", "NAME [VALUE]", "Stand for election, or show who is elected", lock::ELECT, lock::elect),
        command("compaction", "REVISION", "Forget what was before a revision", maintenance::COMPACTION, maintenance::compaction),
        group(
            "endpoint",
            "How members are",
            endpoint::FLAGS,
            &[
                command("health", "", "Check whether members answer", &[], endpoint::health),
                command("status", "", "Show version, sizes, leader and log of members", &[], endpoint::status),
                command("hashkv", "", "Hash the history of members, to compare them", endpoint::HASH, endpoint::hashkv),
            ],
        ),
        group(
            "member",
            "The members of the cluster",
            &[],
            &[
                command("add", "NAME", "Add a member", member::ADD, member::add),
                command("remove", "ID", "Remove a member", &[], member::remove),
                command("update", "ID", "Change where a member is reached", member::UPDATE, member::update),
                command("list", "", "Show all members", member::LIST, member::list),
                command("promote", "ID", "Let a learner vote", &[], member::promote),
            ],
        ),
        command("move-leader", "ID", "Hand the lead to another member", &[], member::move_leader),
        command("defrag", "", "Give unused space back to the disk", endpoint::FLAGS, maintenance::defrag),
        group(
            "alarm",
            "What stops writes",
            &[],
            &[
                command("list", "", "Show all alarms", &[], maintenance::alarm_list),
                command("disarm", "", "End all alarms", &[], maintenance::alarm_disarm),
            ],
        ),
        group(
            "registry",
            "What Kubernetes keeps in the store, and what it writes",
            registry::FLAGS,
            &[
                command("ls", "[RESOURCE]", "Count all resources, or list the objects of one", &[], registry::ls),
                command("get", "RESOURCE [NAMESPACE/]NAME", "Show an object, decoded", registry::GET, registry::get),
                command("diff", "FROM [TO]", "Show what was written between two revisions", registry::VALUES, registry::diff),
                command("watch", "[RESOURCE]", "Show writes as they come", registry::VALUES, registry::watch),
                command("top", "[RESOURCE]", "Show the keys that are written most", registry::TOP, registry::top),
            ],
        ),
        command("status", "", "Show how the cluster is, at a glance", &[], status::status),
        command(
            "make-mirror",
            "DESTINATION",
            "Copy keys to another cluster, and what is written to them",
            mirror::FLAGS,
            mirror::make_mirror,
        ),
        SNAPSHOT,
        VERIFY,
        command("version", "", "Show the version", &[], |_| version("etcdctl")),
        OPTIONS,
    ],
);

/// Whether a command line is one of these commands and not the server's.
pub fn is_command(args: &[String]) -> bool {
    let mut line = initial_line(&ROOT, args);
    let found = line.read_to_word(&mut args.iter().map(String::as_str));
    found.is_ok_and(|word| word.is_some_and(|word| word == "help" || ROOT.find(word).is_some()))
}

/// Runs a command: `name` is the program's, for its help. The exit code.
pub fn run(name: &str, args: &[String], env: &[(String, String)]) -> u8 {
    // etcdutl reads no environment variables.
    let (root, env) = if name == "etcdutl" { (&ETCDUTL, &[][..]) } else { (&ROOT, env) };
    let mut line = initial_line(root, args);
    let mut words = args.iter().map(String::as_str);
    let mut path = vec![root];
    loop {
        let current = path[path.len() - 1];
        let word = match line.read_to_word(&mut words) {
            Ok(word) => word,
            Err(why) => {
                complain!("Error: {why}\n{}", usage(name, &path));
                return 1;
            }
        };
        match (word, &current.action) {
            (Some("help"), Action::Group(_)) if path.len() == 1 => line.asks_for_help = true,
            (Some(word), Action::Group(_)) => match current.find(word) {
                Some(found) => {
                    line.allow(found.flags);
                    path.push(found);
                }
                None if path.len() == 1 => {
                    complain!("Error: unknown command {} for {}\nRun '{name} --help' for usage.", quote(word), quote(name));
                    return 1;
                }
                None => line.asks_for_help = true,
            },
            (Some(word), Action::Run(_)) => line.args.push(word.to_owned()),
            (None, _) => break,
        }
    }
    line.args.extend(words.map(str::to_owned));
    match path[path.len() - 1].action {
        Action::Run(run) if !line.asks_for_help => end(carry_out(run, line, env)),
        _ => {
            say!("{}\n\n{}", path[path.len() - 1].about, usage(name, &path));
            0
        }
    }
}

/// The flags that may precede the command. Runbooks also put a restore's flags there: `etcdutl --data-dir DIR snapshot restore`.
fn initial_line(root: &Command, args: &[String]) -> Line {
    let mut line = Line::new(session::FLAGS);
    line.allow(root.flags);
    let mut restore = line.clone();
    restore.allow(snapshot::RESTORE);
    let (mut trial, mut words) = (restore.clone(), args.iter().map(String::as_str));
    let is_restore = ["snapshot", "restore"].into_iter().all(|name| trial.read_to_word(&mut words) == Ok(Some(name)));
    if is_restore { restore } else { line }
}

fn carry_out(run: Run, mut line: Line, env: &[(String, String)]) -> Result<(), Exit> {
    line.allow(watch::VARIABLES);
    for flags in [session::FLAGS, watch::VARIABLES] {
        line.read_env("ETCDCTL", flags, env).map_err(Exit::error)?;
    }
    run(&line)
}

fn end(outcome: Result<(), Exit>) -> u8 {
    let Err(exit) = outcome else { return 0 };
    if !exit.text.is_empty() {
        complain!("Error: {}", exit.text);
    }
    exit.code
}

impl Command {
    /// One of a group: by its name, or by a beginning that no other has.
    fn find(&self, word: &str) -> Option<&'static Command> {
        let Action::Group(commands) = self.action else { return None };
        let exact = commands.iter().find(|command| command.name == word);
        let mut similar: Vec<&Command> = commands.iter().filter(|command| command.name.starts_with(word)).collect();
        if similar.len() > 1 {
            similar.retain(|command| !LOW_PRIORITY.contains(&command.name));
        }
        exact.or_else(|| similar.pop().filter(|_| similar.is_empty()))
    }
}

/// How a command is called.
fn usage(name: &str, path: &[&Command]) -> String {
    let command = path[path.len() - 1];
    let names: Vec<&str> =
        path[1..].iter().map(|command| command.name).chain([command.takes]).filter(|word| !word.is_empty()).collect();
    let mut text = format!("Usage:\n  {name} {} [flags]\n", names.join(" "));
    if let Action::Group(commands) = command.action {
        text.push_str("\nCommands:\n");
        let width = commands.iter().map(|command| command.name.len()).max().unwrap_or(0);
        for Command { name, about, .. } in commands {
            _ = writeln!(text, "  {name:width$}  {about}");
        }
    }
    let own: Vec<&Flag> = path[1..].iter().flat_map(|command| command.flags).collect();
    if !own.is_empty() {
        _ = write!(text, "\nFlags:\n{}", listed(&own));
    }
    _ = write!(text, "\n`{name} options` lists the flags of all commands.");
    text
}

fn listed(flags: &[&Flag]) -> String {
    let spelled = |flag: &&Flag| {
        let short = flag.short.map_or("    ".to_owned(), |short| format!("-{short}, "));
        let value = match flag.form {
            Form::Bool => "",
            Form::Number => " N",
            Form::Duration => " TIME",
            Form::Text => " TEXT",
            Form::List => " LIST",
        };
        format!("{short}--{}{value}", flag.name)
    };
    let width = flags.iter().map(|flag| spelled(flag).len()).max().unwrap_or(0);
    flags.iter().fold(String::new(), |mut text, flag| {
        let default = if matches!(flag.default, "" | "0" | "false") { String::new() } else { format!(" ({})", flag.default) };
        _ = writeln!(text, "  {:width$}  {}{default}", spelled(flag), flag.about);
        text
    })
}

/// `version`: etcdctl's lines, and ours.
fn version(program: &str) -> Result<(), Exit> {
    let minor = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(minor, _)| minor);
    say!("{program} version: {ETCD_VERSION}\nAPI version: {minor}\nbramble version: {}", env!("CARGO_PKG_VERSION"));
    Ok(())
}

fn options(_: &Line) -> Result<(), Exit> {
    say!("These flags go with every command. Each has a variable: ETCDCTL_WRITE_OUT for --write-out.\n");
    say!("{}", listed(&session::FLAGS.iter().collect::<Vec<_>>()).trim_end());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_ours(line: &str) -> bool {
        is_command(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn commands_are_told_from_the_servers_flags() {
        for line in ["get a", "compact 5", "--endpoints=x get a", "-w json --hex member list", "help", "endpoint"] {
            assert!(is_ours(line), "{line}");
        }
        for line in ["", "--name=x", "--data-dir get", "--name get", "nonsense", "--help", "m", "gateway start"] {
            assert!(!is_ours(line), "{line}");
        }
    }
}
