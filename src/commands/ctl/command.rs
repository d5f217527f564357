//! An entry of the command table, and its usage text.

use super::Exit;
use crate::frontend::flags::{CommandLine, Flag};
use crate::frontend::help::{Row, flag_row, page, table};
use crate::frontend::native::Native;

/// A command or a group of commands.
pub struct Command {
    /// The word that selects the command. Empty for the root.
    pub name: &'static str,
    /// The positional arguments, as shown in the usage line.
    pub arguments: &'static str,
    /// The one-line help text.
    pub about: &'static str,
    /// The command's flags. A group's flags apply to all of its commands.
    pub flags: &'static [Flag],
    /// The implementation.
    pub action: Action,
}

impl Command {
    /// The commands of a group. Other commands have none.
    pub fn subcommands(&self) -> &'static [Command] {
        if let Action::Group(commands) = self.action { commands } else { &[] }
    }

    /// The command's line in a list of commands.
    pub fn row(&self) -> Row {
        (self.name.to_owned(), self.about.to_owned())
    }
}

/// The implementation of a [`Command`].
pub enum Action {
    /// An etcdctl-compatible command.
    Run(Run),
    /// A group of subcommands.
    Group(&'static [Command]),
    /// One of Bramble's own commands, whose arguments and help are declared with argh.
    Native(Native),
}

type Run = fn(&CommandLine) -> Result<(), Exit>;

/// An etcdctl-compatible command.
pub const fn command(
    name: &'static str,
    arguments: &'static str,
    about: &'static str,
    flags: &'static [Flag],
    run: Run,
) -> Command {
    Command { name, arguments, about, flags, action: Action::Run(run) }
}

/// A group of subcommands.
pub const fn group(
    name: &'static str,
    about: &'static str,
    flags: &'static [Flag],
    commands: &'static [Command],
) -> Command {
    Command { name, arguments: "COMMAND", about, flags, action: Action::Group(commands) }
}

/// One of Bramble's own commands.
pub const fn native(name: &'static str, about: &'static str, native: Native) -> Command {
    Command { name, arguments: "", about, flags: &[], action: Action::Native(native) }
}

/// Formats the usage line, subcommands and flags of the last command in `path`, which starts at
/// the root.
pub fn usage(program: &str, path: &[&Command]) -> String {
    let command = path[path.len() - 1];
    let synopsis: Vec<&str> =
        path.iter().map(|command| command.name).chain([command.arguments]).collect();
    let flags = path[1..].iter().flat_map(|command| command.flags).map(flag_row);
    page(
        program,
        &synopsis,
        &[table("Commands", command.subcommands().iter().map(Command::row)), table("Flags", flags)],
    )
}
