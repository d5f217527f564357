//! The top-level help of `bramble`, which lists the commands in groups.

use argh::CommandInfoWithArgs;

use crate::frontend::help::{command_row, page, table};

/// The groups' headings and commands. The first has the few that the owner of a board needs.
pub const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Everyday commands (on a board, run them with sudo)",
        &["status", "k3s", "backup", "undo", "restore", "registry", "disk", "cluster"],
    ),
    ("Keys", &["get", "put", "del", "txn", "watch", "lease", "lock", "elect", "make-mirror"]),
    ("Members", &["endpoint", "member", "move-leader", "compaction", "defrag", "alarm", "check"]),
    ("Files", &["snapshot", "verify", "migrate"]),
    ("Access", &["close", "auth", "user", "role"]),
    ("Program", &["completion", "version", "options"]),
];

/// `bramble --help`, which fits a terminal of 80 by 24 characters.
pub fn brief(root: &CommandInfoWithArgs) -> String {
    let [everyday, others @ ..] = GROUPS;
    let others = others.iter().map(|(heading, names)| ((*heading).to_owned(), names.join(", ")));
    format!(
        "Usage:\n  bramble COMMAND [flags]  Run a command; --help lists its flags\n  bramble [flags]          Start a server for etcd's v3 API\n{}{}\n\
         Run `bramble help` to describe every command.\nRun `bramble --help | less` or `man bramble` to list the server's flags.",
        describe(root, everyday),
        table("Other commands", others)
    )
}

/// `bramble help`, which describes every command.
pub fn full(root: &CommandInfoWithArgs) -> String {
    page("bramble", "bramble COMMAND", &GROUPS.map(|group| describe(root, group)))
}

fn describe(root: &CommandInfoWithArgs, (heading, names): (&str, &[&str])) -> String {
    let commands =
        names.iter().filter_map(|name| root.commands.iter().find(|command| command.name == *name));
    table(heading, commands.map(|sub| command_row(&sub.command)))
}
