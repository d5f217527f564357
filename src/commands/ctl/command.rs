//! A program's table of top-level commands, and how a word selects a command.

use argh::{CommandInfoWithArgs, SubCommand, SubCommandInfo};
use bramble_core::go::quote;

use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::syntax::from_words;
use crate::terminal::CommandError;

/// These commands yield to others when an abbreviation is ambiguous, so that `s` means `status` and
/// `ver` means `version`.
const LOW_PRIORITY: [&str; 10] = [
    "undo",
    "cluster",
    "disk",
    "restore",
    "snapshot",
    "verify",
    "auth",
    "role",
    "check",
    "completion",
];

/// Returns argh's description of a command.
pub type Describe = fn() -> CommandInfoWithArgs;

/// A command that has its arguments, and is ready to run.
pub type Parsed = Box<dyn FnOnce(&CommandLine) -> Result<(), CommandError>>;

/// The commands that the binary has under one name.
pub struct Program {
    /// The first line of the help.
    pub about: &'static str,
    pub commands: &'static [Command],
    /// The commands whose flags may precede their names, because runbooks write
    /// `etcdutl --data-dir DIR snapshot restore`.
    pub offline: &'static [(&'static [&'static str], Describe)],
}

impl Program {
    /// The tree of all commands. At its top level, each is described in one line.
    pub fn describe(&self, name: &'static str) -> CommandInfoWithArgs {
        let summarise = |command: &Command| SubCommandInfo {
            name: command.name,
            command: CommandInfoWithArgs { description: command.about, ..command.describe() },
        };
        let commands = self.commands.iter().map(summarise).collect();
        CommandInfoWithArgs { name, commands, ..CommandInfoWithArgs::default() }
    }

    /// Finds a command by its name or by an unambiguous prefix.
    pub fn find(&self, word: &str) -> Option<&'static Command> {
        find_command(self.commands, |command| command.name, word)
    }
}

/// A top-level command.
pub struct Command {
    /// The word that selects the command.
    pub name: &'static str,
    /// The line in a list of commands.
    about: &'static str,
    /// Whether etcdctl lacks the command, so that its errors need not be etcdctl's.
    pub is_own: bool,
    describe: Describe,
    /// Parses the normalised words after the name. The error is argh's.
    pub parse: fn(&[String]) -> Result<Parsed, String>,
}

impl Command {
    /// The command of etcdctl or etcdutl whose arguments are `T`.
    pub const fn etcdctl<T: Run + SubCommand + 'static>() -> Command {
        Command { is_own: false, ..Command::own::<T>(T::COMMAND.name, T::COMMAND.description) }
    }

    /// Bramble's own command whose arguments are `T`.
    pub const fn own<T: Run + 'static>(name: &'static str, about: &'static str) -> Command {
        Command { name, about, is_own: true, describe: T::get_args_info, parse: parse::<T> }
    }

    /// The command's flags, subcommands and help.
    pub fn describe(&self) -> CommandInfoWithArgs {
        CommandInfoWithArgs { name: self.name, ..(self.describe)() }
    }
}

fn parse<T: Run + 'static>(words: &[String]) -> Result<Parsed, String> {
    let args: T = from_words(words)?;
    Ok(Box::new(move |line: &CommandLine| args.run(line)))
}

/// Finds a command by its name or by an unambiguous prefix.
pub fn find_command<'c, T>(commands: &'c [T], name: fn(&T) -> &str, word: &str) -> Option<&'c T> {
    let mut similar =
        Vec::from_iter(commands.iter().filter(|command| name(command).starts_with(word)));
    if similar.len() > 1 {
        similar.retain(|command| !LOW_PRIORITY.contains(&name(command)));
    }
    let abbreviated = if similar.len() == 1 { similar.pop() } else { None };
    commands.iter().find(|command| name(command) == word).or(abbreviated)
}

/// The error for a `word` that names none of the commands of `group`. It suggests the nearest ones,
/// or those that it abbreviates.
pub fn unknown_command<'a>(
    word: &str,
    group: &str,
    commands: impl Iterator<Item = &'a str>,
) -> String {
    // Cobra's limit is two edits, which would make any short word resemble `get`, `put` and `del`.
    let max_edits = if word.len() > 4 { 2 } else { 1 };
    let is_near = |name: &str| {
        word.len() <= name.len() + max_edits && strsim::osa_distance(word, name) <= max_edits
    };
    let similar: Vec<&str> = commands
        .filter(|name| is_near(name) || !word.is_empty() && name.starts_with(word))
        .collect();
    let error = format!("unknown command {} for {}", quote(word), quote(group));
    if similar.is_empty() {
        error
    } else {
        format!("{error}. Did you mean `{}`?", similar.join("` or `"))
    }
}
