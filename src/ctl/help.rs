//! Help for the etcdctl-compatible commands.

use std::fmt::Write as _;

use super::commands::{Action, Command};
use super::flags::{CommandLine, Flag};
use super::{Exit, session};
use crate::config::value::Form;

/// Formats the usage line, subcommands and flags of the last command in `path`, which starts at
/// the root.
pub fn usage(program: &str, path: &[&Command]) -> String {
    let command = path[path.len() - 1];
    let names: Vec<&str> =
        path[1..].iter().map(|command| command.name).chain([command.arguments]).filter(|word| !word.is_empty()).collect();
    let mut text = format!("Usage:\n  {program} {} [flags]\n", names.join(" "));
    if let Action::Group(commands) = command.action {
        text.push_str("\nCommands:\n");
        let width = commands.iter().map(|command| command.name.len()).max().unwrap_or(0);
        for Command { name, about, .. } in commands {
            _ = writeln!(text, "  {name:width$}  {about}");
        }
    }
    let own: Vec<&Flag> = path[1..].iter().flat_map(|command| command.flags).collect();
    if !own.is_empty() {
        _ = write!(text, "\nFlags:\n{}", flag_list(&own));
    }
    _ = write!(text, "\n{}", global_flags_hint(program));
    text
}

/// The last line of every command's help.
pub fn global_flags_hint(program: &str) -> String {
    format!("Run `{program} options` to list the global flags, such as --endpoints.")
}

/// `options`
pub fn global_flags(_: &CommandLine) -> Result<(), Exit> {
    println_lossy!("Every command accepts these flags, before or after its name.");
    println_lossy!("Each can be set in the environment instead: ETCDCTL_WRITE_OUT for --write-out.\n");
    println_lossy!("{}", flag_list(&session::FLAGS.iter().collect::<Vec<_>>()).trim_end());
    Ok(())
}

fn flag_list(flags: &[&Flag]) -> String {
    let syntax = |flag: &&Flag| {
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
    let width = flags.iter().map(|flag| syntax(flag).len()).max().unwrap_or(0);
    flags.iter().fold(String::new(), |mut text, flag| {
        let default =
            if matches!(flag.default, "" | "0" | "false") { String::new() } else { format!(" (default: {})", flag.default) };
        _ = writeln!(text, "  {:width$}  {}{default}", syntax(flag), flag.about);
        text
    })
}
