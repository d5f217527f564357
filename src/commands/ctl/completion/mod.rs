//! `completion`: shell completion from the command table.
//!
//! The script of each shell only runs `completion --complete=WORD -- EARLIER_WORDS...` and offers
//! the lines that this prints, so an installed script stays correct after an upgrade. Without
//! candidates the shell completes file names.

use argh::CommandInfoWithArgs;
use bramble_core::config;
use bramble_core::config::value::Form;
use bramble_core::go::quote;

use super::Exit;
use super::command::{Action, Command};
use crate::frontend::flags::{CommandLine, Flag, flag, switch};
use crate::frontend::native::to_flag;
use crate::frontend::native_help::listed_flags;
use crate::frontend::session;

/// Flags of `completion`.
pub const FLAGS: &[Flag] = &[flag(
    "complete",
    Form::Text,
    "",
    "used by the scripts: list the completions of this word after the given arguments",
)];

/// Each shell and its script, in which `PROGRAM` stands for the program's name.
const SCRIPTS: [(&str, &str); 4] = [
    ("bash", include_str!("script.bash")),
    ("zsh", include_str!("script.zsh")),
    ("fish", include_str!("script.fish")),
    ("powershell", include_str!("script.ps1")),
];

/// `completion SHELL`, for the commands below `root`.
pub fn completion(root: &Command, line: &CommandLine) -> Result<(), Exit> {
    if line.is_given("complete") {
        for (candidate, about) in candidates(root, &line.program, &line.args, line.text("complete"))
        {
            println_lossy!("{candidate}\t{about}");
        }
        return Ok(());
    }
    let [shell] = &line.args[..] else {
        return Err(Exit::error(format!("accepts 1 arg(s), received {}", line.args.len())));
    };
    let Some((_, script)) = SCRIPTS.iter().find(|(name, _)| name == shell) else {
        let command = format!("{} completion", line.program);
        return Err(Exit::error(format!(
            "invalid argument {} for {}",
            quote(shell),
            quote(&command)
        )));
    };
    println_lossy!("{}", script.trim_end().replace("PROGRAM", &line.program));
    Ok(())
}

/// A command, whether the command table or argh declares it.
struct Node {
    name: &'static str,
    about: &'static str,
    flags: Vec<Flag>,
    subcommands: Vec<Node>,
}

impl Node {
    fn new(command: &Command) -> Node {
        let Command { name, about, flags, action, .. } = command;
        match action {
            Action::Native(native) => Node { about, ..Node::native(name, &(native.info)()) },
            _ => Node {
                name,
                about,
                flags: flags.to_vec(),
                subcommands: command.subcommands().iter().map(Node::new).collect(),
            },
        }
    }

    fn native(name: &'static str, info: &CommandInfoWithArgs) -> Node {
        let subcommands =
            info.commands.iter().map(|sub| Node::native(sub.name, &sub.command)).collect();
        Node {
            name,
            about: info.description,
            flags: listed_flags(info).map(to_flag).collect(),
            subcommands,
        }
    }
}

/// The position of the cursor in the command tree.
struct Position<'a> {
    command: &'a Node,
    /// The flags that are valid here.
    flags: Vec<Flag>,
    /// The name of the flag whose value comes next.
    value_of: Option<&'static str>,
    /// The number of positional arguments so far.
    arguments: usize,
}

impl<'a> Position<'a> {
    /// The position after `words`.
    fn after(root: &'a Node, words: &[String]) -> Position<'a> {
        let flags = [session::FLAGS, &[switch("help", "show the help")]].concat();
        let mut at = Position { command: root, flags, value_of: None, arguments: 0 };
        for word in words {
            if at.value_of.take().is_some() || (word == "help" && at.command.name.is_empty()) {
                continue;
            }
            if word.starts_with('-') {
                at.value_of =
                    at.flag(word).filter(|flag| flag.form != Form::Bool).map(|flag| flag.name);
            } else if let Some(subcommand) =
                at.command.subcommands.iter().find(|command| command.name == word)
            {
                at.flags.extend(&subcommand.flags);
                at.command = subcommand;
            } else {
                at.arguments += 1;
            }
        }
        at
    }

    /// The flag that `word` names, as `--name` or `-n`.
    fn flag(&self, word: &str) -> Option<&Flag> {
        let is_short = |flag: &Flag| flag.short.is_some_and(|short| word == format!("-{short}"));
        self.flags.iter().find(|flag| word.strip_prefix("--") == Some(flag.name) || is_short(flag))
    }
}

/// The words that can replace `word` after `earlier`, each with a description of one line.
fn candidates(
    root: &Command,
    program: &str,
    earlier: &[String],
    word: &str,
) -> Vec<(String, &'static str)> {
    let root = Node::new(root);
    let at = Position::after(&root, earlier);
    let plain = |prefix: &str, words: &[&str]| {
        words.iter().map(|word| (format!("{prefix}{word}"), "")).collect()
    };
    let mut all: Vec<(String, &str)> = match (at.value_of, word.split_once('=')) {
        _ if earlier.iter().any(|word| word == "--") => Vec::new(),
        (Some(name), _) => plain("", values(name)),
        (None, Some((name, _))) => {
            plain(&format!("{name}="), at.flag(name).map_or(&[], |flag| values(flag.name)))
        }
        _ if word.starts_with('-') => {
            let own = at.flags.iter().map(|flag| (format!("--{}", flag.name), flag.about));
            let is_server = program != "etcdctl" && at.command.name.is_empty();
            own.chain(is_server.then(server_flags).into_iter().flatten()).collect()
        }
        _ => match (at.command.name, at.arguments) {
            ("completion", 0) => plain("", &SCRIPTS.map(|(shell, _)| shell)),
            ("grant-permission", 1) => plain("", &["read", "write", "readwrite"]),
            (_, 0) => at
                .command
                .subcommands
                .iter()
                .map(|command| (command.name.to_owned(), command.about))
                .collect(),
            _ => Vec::new(),
        },
    };
    all.retain(|(candidate, _)| candidate.starts_with(word));
    all.into_iter()
        .map(|(candidate, about)| (candidate, about.lines().next().unwrap_or_default()))
        .collect()
}

/// The values of a flag that accepts only a few.
fn values(flag: &str) -> &'static [&'static str] {
    match flag {
        "write-out" => &["simple", "fields", "json", "table", "protobuf"],
        "load" => &["small", "medium", "large", "xLarge"],
        "consistency" => &["l", "s"],
        "order" => &["ASCEND", "DESCEND"],
        "sort-by" => &["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"],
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
    fn complete(program: &str, line: &str) -> String {
        let mut words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let word = words.pop().unwrap();
        candidates(&ROOT, program, &words, &word)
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
