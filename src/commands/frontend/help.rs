//! Formats argh's description of a command as its help.

use argh::{CommandInfoWithArgs, Optionality, PositionalInfo};
use bramble_core::config::wrap;

use super::syntax::{Flag, listed_flags, value_name};

/// Formats the help of the last command in `path` below its description. `path` starts at the
/// program, and a group's flags apply to all of its commands.
pub fn usage(path: &[CommandInfoWithArgs]) -> String {
    let program = path[0].name;
    let command = &path[path.len() - 1];
    let name = full_name(path);
    let positionals = || command.positionals.iter().filter(|positional| !positional.hidden);
    let mut synopsis = vec![name.clone()];
    synopsis.extend(positionals().map(positional_syntax));
    if !command.commands.is_empty() {
        synopsis.push("COMMAND".to_owned());
    }
    let described = positionals().filter(|positional| !positional.description.is_empty());
    let examples = command.examples.join("\n").replace("{command_name}", &name);
    let notes = command.notes.iter().flat_map(|note| note.lines()).flat_map(|line| wrap(line, 2));
    let exit_codes =
        command.error_codes.iter().map(|exit| (exit.code.to_string(), exit.description.to_owned()));
    let sections = [
        table("Commands", command.commands.iter().map(|sub| command_row(&sub.command))),
        table("Arguments", described.map(positional_row)),
        table("Flags", path.iter().flat_map(listed_flags).map(flag_row)),
        section("Examples", &examples.lines().map(str::to_owned).collect::<Vec<_>>()),
        section("Notes", &notes.collect::<Vec<_>>()),
        table("Exit codes", exit_codes),
    ];
    page(program, &synopsis.join(" "), &sections)
}

/// The words that run the last command in `path`, such as `bramble k3s switch`.
pub fn full_name(path: &[CommandInfoWithArgs]) -> String {
    Vec::from_iter(path.iter().map(|command| command.name)).join(" ")
}

/// The paragraph with which a command's help begins.
pub fn description(command: &CommandInfoWithArgs) -> String {
    wrap(command.description.trim_end_matches('.'), 0).join("\n")
}

/// Formats a usage line and `sections`, which come from [`table`].
pub fn page(program: &str, synopsis: &str, sections: &[String]) -> String {
    format!("Usage:\n  {synopsis} [flags]\n{}\n{}", sections.concat(), footer(program))
}

/// The last line of each command's help.
pub fn footer(program: &str) -> String {
    format!("Run `{program} options` to list the global flags, such as --endpoints.")
}

/// Formats indented lines under a heading. Without lines, the result is empty.
fn section(heading: &str, lines: &[String]) -> String {
    let body: String = lines.iter().map(|line| format!("  {line}\n")).collect();
    if lines.is_empty() { body } else { format!("\n{heading}:\n{body}") }
}

/// A term and its description.
pub type Row = (String, String);

/// Formats a section of two columns, and wraps the second.
pub fn table(heading: &str, rows: impl Iterator<Item = Row>) -> String {
    section(heading, &align(&rows.collect::<Vec<_>>()))
}

fn align(rows: &[Row]) -> Vec<String> {
    let width = rows.iter().map(|(term, _)| term.len()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for (term, about) in rows {
        for (at, line) in wrap(about, width + 4).iter().enumerate() {
            lines.push(format!("{:width$}  {line}", if at == 0 { term } else { "" }));
        }
    }
    lines
}

/// A command's name, and its first sentence without the full stop.
pub fn command_row(command: &CommandInfoWithArgs) -> Row {
    let description = command.description.trim_end_matches('.');
    let summary = description.split_once(". ").map_or(description, |(first, _)| first);
    (command.name.to_owned(), summary.to_owned())
}

/// A flag and its description. The long names of all flags align.
pub fn flag_row(flag: Flag) -> Row {
    let short = flag.short.map_or("    ".to_owned(), |short| format!("-{short}, "));
    let value = value_name(flag).unwrap_or_default().to_uppercase();
    (format!("{short}{} {value}", flag.long).trim_end().to_owned(), flag.description.to_owned())
}

fn positional_row(positional: &PositionalInfo) -> Row {
    (
        positional.name.trim_matches(['[', ']', '.']).to_uppercase(),
        positional.description.to_owned(),
    )
}

/// Commands check a list's length themselves, so its `arg_name` has the brackets and dots.
fn positional_syntax(positional: &PositionalInfo) -> String {
    // The synopsis of one of etcdctl's commands may have literal words.
    if positional.description.is_empty() {
        return positional.name.to_owned();
    }
    let name = positional.name.to_uppercase();
    if positional.optionality == Optionality::Optional { format!("[{name}]") } else { name }
}
