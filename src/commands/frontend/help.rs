//! The parts of help that all commands share.

use bramble_core::config::value::Form;
use bramble_core::config::wrap;
use bramble_core::go::quote;

use super::flags::{CommandLine, Flag};
use super::session;
use crate::terminal::Exit;

/// Formats a command's help below its description. `sections` come from [`section`] and [`table`].
pub fn page(program: &str, synopsis: &[&str], sections: &[String]) -> String {
    let words: String =
        synopsis.iter().filter(|word| !word.is_empty()).map(|word| format!(" {word}")).collect();
    format!(
        "Usage:\n  {program}{words} [flags]\n{}\nRun `{program} options` to list the global flags, such as --endpoints.",
        sections.concat()
    )
}

/// Formats indented lines under a heading. Without lines, the result is empty.
pub fn section(heading: &str, lines: &[String]) -> String {
    let body: String = lines.iter().map(|line| format!("  {line}\n")).collect();
    if lines.is_empty() { body } else { format!("\n{heading}:\n{body}") }
}

/// A term and its description.
pub type Row = (String, String);

/// Formats a [`section`] of two columns, and wraps the second.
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

/// `options`
pub fn global_flags(_: &CommandLine) -> Result<(), Exit> {
    println_lossy!("Every command accepts these flags, before or after its name.");
    println_lossy!(
        "Each can be set in the environment instead: ETCDCTL_WRITE_OUT for --write-out."
    );
    println_lossy!("{}", table("Flags", session::FLAGS.iter().map(flag_row)).trim_end());
    Ok(())
}

/// Describes a flag of an etcdctl-compatible command.
pub fn flag_row(flag: &Flag) -> Row {
    let value = match flag.form {
        Form::Bool => "",
        Form::Number => "N",
        Form::Duration => "TIME",
        Form::Text => "TEXT",
        Form::List => "LIST",
    };
    let default = if matches!(flag.default, "" | "0" | "false") {
        String::new()
    } else {
        format!(" (default: {})", flag.default)
    };
    (flag_syntax(flag.short, flag.name, value), format!("{}{default}", flag.about))
}

/// Formats a flag so that the long names align. `value` is empty for a switch.
pub fn flag_syntax(short: Option<char>, name: &str, value: &str) -> String {
    let short = short.map_or("    ".to_owned(), |short| format!("-{short}, "));
    format!("{short}--{name} {value}").trim_end().to_owned()
}

/// Finds a command by its name or by an unambiguous prefix. Those in `yielding` give way to any
/// other with that prefix.
pub fn find_command<'c, T>(
    commands: &'c [T],
    name: fn(&T) -> &str,
    word: &str,
    yielding: &[&str],
) -> Option<&'c T> {
    let mut similar =
        Vec::from_iter(commands.iter().filter(|command| name(command).starts_with(word)));
    if similar.len() > 1 {
        similar.retain(|command| !yielding.contains(&name(command)));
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
