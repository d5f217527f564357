//! `completion`: shell completion from the command table.
//!
//! The script of each shell only runs `completion --complete=WORD -- EARLIER_WORDS...` and offers
//! the lines that this prints, so an installed script stays correct after an upgrade. Without
//! candidates the shell completes file names.

use argh::{ArgsInfo, CommandInfoWithArgs, FlagInfo, FlagInfoKind, FromArgs, Optionality};
use bramble_core::config;
use bramble_core::go::quote;

use crate::frontend::flags::GlobalFlags;
use crate::frontend::syntax::{Flag, listed_flags, value_name};
use crate::terminal::{CommandError, failure};

/// Print a script that makes the shell complete commands and flags
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "completion")]
pub struct CompletionArgs {
    #[argh(positional, arg_name = "bash|zsh|fish|powershell")]
    args: Vec<String>,
    /// used by the scripts: list the completions of this word after the given arguments
    #[argh(option, arg_name = "TEXT")]
    complete: Option<String>,
}

/// Each shell and its script, in which `PROGRAM` stands for the program's name.
const SCRIPTS: [(&str, &str); 4] = [
    ("bash", include_str!("script.bash")),
    ("zsh", include_str!("script.zsh")),
    ("fish", include_str!("script.fish")),
    ("powershell", include_str!("script.ps1")),
];

static HELP: FlagInfo = FlagInfo {
    kind: FlagInfoKind::Switch,
    optionality: Optionality::Optional,
    long: "--help",
    short: None,
    description: "show the help",
    hidden: false,
};

/// `completion SHELL`, for the program `root`.
pub fn completion(args: &CompletionArgs, root: &CommandInfoWithArgs) -> Result<(), CommandError> {
    if let Some(word) = &args.complete {
        for (candidate, about) in candidates(root, &args.args, word) {
            println_lossy!("{candidate}\t{about}");
        }
        return Ok(());
    }
    let [shell] = &args.args[..] else {
        return Err(failure(format!("accepts 1 arg(s), received {}", args.args.len())));
    };
    let Some((_, script)) = SCRIPTS.iter().find(|(name, _)| name == shell) else {
        let command = format!("{} completion", root.name);
        return Err(failure(format!("invalid argument {} for {}", quote(shell), quote(&command))));
    };
    println_lossy!("{}", script.trim_end().replace("PROGRAM", root.name));
    Ok(())
}

/// The position of the cursor in the command tree.
struct Position<'a> {
    command: &'a CommandInfoWithArgs,
    /// The flags that are valid here.
    flags: Vec<Flag>,
    /// The long name of the flag whose value comes next.
    value_of: Option<&'static str>,
    /// The number of positional arguments so far.
    arguments: usize,
}

impl<'a> Position<'a> {
    /// The position after `words`.
    fn after(root: &'a CommandInfoWithArgs, words: &[String]) -> Position<'a> {
        let flags = listed_flags(&GlobalFlags::get_args_info()).chain([&HELP]).collect();
        let mut at = Position { command: root, flags, value_of: None, arguments: 0 };
        for word in words {
            if at.value_of.take().is_some() || (word == "help" && at.command.name == root.name) {
                continue;
            }
            if word.starts_with('-') {
                at.value_of =
                    at.flag(word).filter(|flag| value_name(flag).is_some()).map(|flag| flag.long);
            } else if let Some(subcommand) = at.command.commands.iter().find(|sub| sub.name == word)
            {
                at.flags.extend(listed_flags(&subcommand.command));
                at.command = &subcommand.command;
            } else {
                at.arguments += 1;
            }
        }
        at
    }

    /// The flag that `word` names, as `--name` or `-n`.
    fn flag(&self, word: &str) -> Option<Flag> {
        let is_short = |flag: Flag| flag.short.is_some_and(|short| word == format!("-{short}"));
        self.flags.iter().copied().find(|flag| word == flag.long || is_short(flag))
    }
}

/// The words that can replace `word` after `earlier`, each with a description of one line.
fn candidates(
    root: &CommandInfoWithArgs,
    earlier: &[String],
    word: &str,
) -> Vec<(String, &'static str)> {
    let at = Position::after(root, earlier);
    let plain = |prefix: &str, words: &[&str]| {
        words.iter().map(|word| (format!("{prefix}{word}"), "")).collect()
    };
    let mut all: Vec<(String, &str)> = match (at.value_of, word.split_once('=')) {
        _ if earlier.iter().any(|word| word == "--") => Vec::new(),
        (Some(name), _) => plain("", values(name)),
        (None, Some((name, _))) => {
            plain(&format!("{name}="), at.flag(name).map_or(&[], |flag| values(flag.long)))
        }
        _ if word.starts_with('-') => {
            let own = at.flags.iter().map(|flag| (flag.long.to_owned(), describe(flag)));
            let is_server = root.name != "etcdctl" && at.command.name == root.name;
            own.chain(is_server.then(server_flags).into_iter().flatten()).collect()
        }
        _ => match (at.command.name, at.arguments) {
            ("completion", 0) => plain("", &SCRIPTS.map(|(shell, _)| shell)),
            ("grant-permission", 1) => plain("", &["read", "write", "readwrite"]),
            (_, 0) => at
                .command
                .commands
                .iter()
                .map(|sub| (sub.name.to_owned(), sub.command.description))
                .collect(),
            _ => Vec::new(),
        },
    };
    all.retain(|(candidate, _)| candidate.starts_with(word));
    all.into_iter()
        .map(|(candidate, about)| (candidate, about.lines().next().unwrap_or_default()))
        .collect()
}

/// The description of a flag. For one of etcdctl's, whose type is in capitals, it omits the
/// default.
fn describe(flag: Flag) -> &'static str {
    match flag.kind {
        FlagInfoKind::Option { arg_name } if arg_name.starts_with(char::is_uppercase) => {
            flag.description.split_once(" (default: ").map_or(flag.description, |(about, _)| about)
        }
        _ => flag.description,
    }
}

/// The values of a flag that accepts only a few.
fn values(flag: &str) -> &'static [&'static str] {
    match flag {
        "--write-out" => &["simple", "fields", "json", "table", "protobuf"],
        "--load" => &["small", "medium", "large", "xLarge"],
        "--consistency" => &["l", "s"],
        "--order" => &["ASCEND", "DESCEND"],
        "--sort-by" => &["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"],
        _ => &[],
    }
}

/// The flags of the server, which the program runs when it gets no command.
fn server_flags() -> Vec<(String, &'static str)> {
    let help = config::help();
    let names = help
        .lines()
        .filter(|line| line.starts_with("  --"))
        .filter_map(|line| line.split_whitespace().next());
    names.map(|name| (name.to_owned(), "server flag")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::commands::ROOT;

    /// The candidates for the last word of `line`.
    fn complete(program: &'static str, line: &str) -> String {
        let mut words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let word = words.pop().unwrap();
        candidates(&ROOT.describe(program), &words, &word)
            .into_iter()
            .map(|(candidate, _)| candidate)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn completes_commands_flags_and_values() {
        for (line, expected) in [
            ("us", "user"),
            ("auth ", "enable disable status"),
            ("help role g", "get grant-permission"),
            ("--user role --hex user gr", "grant-role"),
            ("user add --n", "--new-user-password --no-password"),
            ("endpoint status --cl", "--cluster"),
            ("get a -w j", "json"),
            ("get a --write-out=t", "--write-out=table"),
            ("role grant-permission app r", "read readwrite"),
            ("completion z", "zsh"),
            ("registry t", "top"),
            ("registry top --li", "--limit"),
            ("--data-d", "--data-dir"),
            ("get --data-d", ""),
            ("--cacert ", ""),
            ("snapshot save ", ""),
            ("nonsense us", ""),
            ("watch a -- ls --he", ""),
        ] {
            assert_eq!(complete("bramble", line), expected, "{line}");
        }
        assert_eq!(complete("etcdctl", "--data-d"), "");
    }
}
