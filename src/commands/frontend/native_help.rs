//! Formats argh's description of a command in the layout of the etcdctl-compatible commands.

use argh::{CommandInfoWithArgs, FlagInfo, FlagInfoKind, Optionality, PositionalInfo};
use bramble_core::config::wrap;

use super::help::{Row, flag_syntax, page, section, table};

/// The help of the command `name`, such as `k3s switch`.
pub fn help(program: &str, name: &str, info: &CommandInfoWithArgs) -> String {
    let positionals = || info.positionals.iter().filter(|positional| !positional.hidden);
    let arguments = if info.commands.is_empty() {
        positionals().map(syntax).collect()
    } else {
        vec!["COMMAND".to_owned()]
    };
    let commands = info
        .commands
        .iter()
        .map(|sub| (sub.name.to_owned(), summary(sub.command.description).to_owned()));
    let examples = info.examples.join("\n").replace("{command_name}", &format!("{program} {name}"));
    let notes = info.notes.iter().flat_map(|note| note.lines()).flat_map(|line| wrap(line, 2));
    let sections = [
        table("Commands", commands),
        table(
            "Arguments",
            positionals().map(|positional| {
                (
                    positional.name.trim_matches(['[', ']', '.']).to_uppercase(),
                    positional.description.to_owned(),
                )
            }),
        ),
        table("Flags", listed_flags(info).map(flag_row)),
        section("Examples", &examples.lines().map(str::to_owned).collect::<Vec<_>>()),
        section("Notes", &notes.collect::<Vec<_>>()),
        table(
            "Exit codes",
            info.error_codes
                .iter()
                .map(|exit| (exit.code.to_string(), exit.description.to_owned())),
        ),
    ];
    let about = wrap(info.description.trim_end_matches('.'), 0).join("\n");
    format!("{about}\n\n{}", page(program, &[name, &arguments.join(" ")], &sections))
}

/// The flags that help and completion show.
pub fn listed_flags(
    info: &CommandInfoWithArgs,
) -> impl Iterator<Item = &'static FlagInfo<'static>> {
    info.flags.iter().filter(|flag| !flag.hidden && flag.long != "--help")
}

/// The first sentence, without its full stop.
fn summary(description: &str) -> &str {
    description.split_once(". ").map_or(description.trim_end_matches('.'), |(first, _)| first)
}

/// Commands check a list's length themselves, so its `arg_name` has the brackets and dots.
fn syntax(positional: &PositionalInfo) -> String {
    let name = positional.name.to_uppercase();
    if positional.optionality == Optionality::Optional { format!("[{name}]") } else { name }
}

fn flag_row(flag: &FlagInfo) -> Row {
    let value = match flag.kind {
        FlagInfoKind::Switch => String::new(),
        FlagInfoKind::Option { arg_name } => arg_name.to_uppercase(),
    };
    (
        flag_syntax(flag.short, flag.long.trim_start_matches('-'), &value),
        flag.description.to_owned(),
    )
}
