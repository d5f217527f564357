//! The usage text, and `--help` generated from the flag table.

use std::fmt::Write as _;

use super::Program;
use super::table::{FLAGS, Flag};

/// Column at which flag descriptions are wrapped.
const WIDTH: usize = 100;
const INDENT: &str = "    ";
/// The heading of the flags that are accepted only for compatibility with etcd.
pub(super) const WITHOUT_EFFECT: &str = "Flags without effect";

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

  {program} --help | less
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
    help_for(Program::Bramble)
}

/// Like [`help`], with the defaults that apply under the name `program`.
pub fn help_for(program: Program) -> String {
    let mut text = String::new();
    for (heading, flags) in sections() {
        let note = if heading == WITHOUT_EFFECT { " (with etcd's defaults)" } else { "" };
        _ = write!(text, "\n{heading}{note}:\n");
        for flag in flags {
            _ = writeln!(text, "  --{} '{}'", flag.name, flag.default_for(program));
            push_wrapped(&mut text, &capitalize(flag.help));
            if let Some(reason) = flag.no_effect {
                push_wrapped(&mut text, &format!("Accepted without effect: {reason}."));
            }
        }
    }
    text
}

/// The flags under their headings: the table's groups, and then [`WITHOUT_EFFECT`].
pub(super) fn sections() -> Vec<(&'static str, Vec<&'static Flag>)> {
    let (working, without_effect): (Vec<&Flag>, Vec<&Flag>) =
        FLAGS.iter().partition(|flag| flag.no_effect.is_none());
    let groups =
        working.chunk_by(|a, b| a.group == b.group).map(|flags| (flags[0].group, flags.to_vec()));
    groups.chain([(WITHOUT_EFFECT, without_effect)]).collect()
}

/// Descriptions in the table start in lower case, because argh's derive macro requires it.
pub(super) fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

/// Appends `paragraph` as indented lines of at most [`WIDTH`] columns.
fn push_wrapped(text: &mut String, paragraph: &str) {
    for line in wrap(paragraph, INDENT.len()) {
        _ = writeln!(text, "{INDENT}{line}");
    }
}

/// Splits `paragraph` into lines that fit in [`WIDTH`] columns after `indent` others.
pub fn wrap(paragraph: &str, indent: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in paragraph.split(' ') {
        match lines.last_mut() {
            Some(line) if indent + line.len() + word.len() < WIDTH => _ = write!(line, " {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}
