//! The usage text, and `--help` generated from the flag table.

use std::fmt::Write as _;

use super::table::FLAGS;

/// Column at which flag descriptions are wrapped.
const WIDTH: usize = 100;
const INDENT: &str = "    ";

/// The usage summary, printed with `--help` and after a command line that cannot be parsed.
pub fn usage(program: &str) -> String {
    format!(
        "\
Usage:

  {program} [flags]
    Start a server for etcd's v3 API. Without flags it is a one-member cluster that listens on
    http://localhost:2379 and stores its data in ./default.etcd.

  {program} --config-file=FILE
    Start a server from a YAML file, ignoring all other flags and environment variables.

  {program} help
    List the client and maintenance commands, such as put, get, member and snapshot.

  {program} -h | --help
    List the server's flags with their defaults.

  {program} --version
    Print the version.

Each flag can be set by an environment variable instead, such as ETCD_DATA_DIR for --data-dir.
Setting both is an error.
"
    )
}

/// Lists all flags by group, with their defaults and descriptions.
pub fn help() -> String {
    let mut text = String::new();
    let mut group = "";
    for flag in FLAGS {
        if flag.group != group {
            group = flag.group;
            _ = write!(text, "\n{group}:\n");
        }
        _ = writeln!(text, "  --{} '{}'", flag.name, flag.default);
        push_wrapped(&mut text, &capitalize(flag.help));
        if let Some(reason) = flag.no_effect {
            push_wrapped(&mut text, &format!("Accepted without effect: {reason}."));
        }
    }
    text
}

/// Descriptions in the table start in lower case, because argh's derive macro requires it.
fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

/// Appends `paragraph` as indented lines of at most [`WIDTH`] columns.
fn push_wrapped(text: &mut String, paragraph: &str) {
    let mut line = String::new();
    for word in paragraph.split(' ') {
        if INDENT.len() + line.len() + word.len() > WIDTH {
            _ = writeln!(text, "{INDENT}{}", std::mem::take(&mut line).trim_end());
        }
        _ = write!(line, "{word} ");
    }
    _ = writeln!(text, "{INDENT}{}", line.trim_end());
}
