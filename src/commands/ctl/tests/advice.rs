//! Every command that a finding, an error, a plan or the help recommends must be accepted by the
//! real parser. Nothing is run.
//!
//! The test finds three forms in the product's string literals:
//!
//! | Form | Example | Check |
//! |---|---|---|
//! | A command | `sudo bramble disk {dir}` | It parses |
//! | One without the program, in backticks | `` `registry ls {}` `` | It parses |
//! | Flags to append | `" --remove {name}"`, `` `{command} --keep disk` `` | A command that the file names accepts them |
//!
//! It cannot read a flag whose name is a placeholder, so such a builder needs a test of its own.
//! Nor does it make the checks that a command makes when it runs, such as of the number of
//! arguments.

use std::assert_matches;

use argh::CommandInfoWithArgs;

use super::literals;
use crate::ctl::commands::ROOT;
use crate::ctl::dispatch::{Call, Rejection};
use crate::frontend::help::full_name;

/// After these words, `bramble` is the unit, the user or the product.
const NOT_THE_PROGRAM_AFTER: [&str; 7] = ["-u", "show", "stop", "unmask", "chown", "this", "of"];

/// The beginnings of the texts that are not parsed.
const SKIPPED: [&str; 9] = [
    // The output of `--version` and `version`, and the usage lines.
    "{own}",
    "version: ",
    "COMMAND",
    "[flags]",
    // The server's flag, and the command of k3s itself.
    "--version",
    "k3s server",
    // The builders, whose calls are checked instead.
    "{arguments}",
    "{words}",
    // The parser of this example looks for its files.
    "registry diff monday.db",
];

/// The files that append flags to a line from elsewhere, each with the command of that line.
const APPEND_TO: [(&str, &str); 7] = [
    ("journal/earlier.rs", "restore"),
    ("backup/timeline/read.rs", "restore"),
    ("cluster/agent/mod.rs", "cluster install"),
    ("steps/volumes/fill.rs", "restore"),
    ("new_card/volumes/mod.rs", "restore"),
    ("restore/journal.rs", "restore"),
    ("undo/report.rs", "restore"),
];

/// The files that join a list of flags. Elsewhere, a flag without a space before it is another
/// program's.
const JOIN_FLAGS: [&str; 3] =
    ["board/backup/mod.rs", "board/backup/remaining.rs", "restore/arguments.rs"];

/// The delimiters that end a command within a message.
const COMMAND_ENDS: [&str; 8] = ["`", "\n", "  ", ";", " |", " &&", " 2>", ")"];

/// The value of each placeholder. It is valid as a name, a path, a number and a revision.
const VALUE: &str = "1";

/// The words of a command after `bramble`.
struct Advice {
    words: String,
    /// Whether a sentence may only be naming the command or its last flag, and so omit their
    /// values.
    may_be_mention: bool,
}

impl Advice {
    /// Parses the command. Returns the names of the command and its subcommand.
    fn parse(&self) -> Result<String, String> {
        let mut args = shlex::split(&fill(&self.words)).ok_or("a quote is not closed")?;
        let mut outcome = read(&args);
        if self.may_be_mention && outcome.as_ref().is_err_and(|why| why.starts_with("flag needs")) {
            args.push(VALUE.to_owned());
            outcome = read(&args);
        }
        let call = outcome?;
        let name = full_name(&call.path[1..]);
        if let Some(surplus) = call.surplus.first() {
            return Err(format!("the argument {surplus} would be ignored"));
        }
        let is_mention = self.may_be_mention && name == self.words;
        match call.selected() {
            _ if is_mention => {}
            Some(command) => drop(call.parse(command).map_err(|exit| exit.to_string())?),
            None if args.iter().any(|arg| arg == "help" || arg == "--help") => {}
            None => return Err("it lacks a subcommand".to_owned()),
        }
        Ok(name)
    }
}

fn read(args: &[String]) -> Result<Call, String> {
    Call::read("bramble", args).map_err(|rejection| match rejection {
        Rejection::Own(error) => error.to_string(),
        Rejection::Etcdctl(text) => text,
    })
}

/// Replaces the placeholders of a format string, and the words in capitals, with [`VALUE`]. A
/// placeholder at the end of a word stands for further flags, and is dropped.
fn fill(words: &str) -> String {
    let mut filled = String::new();
    let mut rest = words;
    while let Some((before, after)) = rest.split_once('{') {
        filled += before;
        if !filled.ends_with(char::is_alphanumeric) {
            filled += VALUE;
        }
        rest = after.split_once('}').map_or("", |(_, after)| after);
    }
    filled += rest;
    let is_capitals = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_uppercase());
    Vec::from_iter(filled.split(' ').map(|word| if is_capitals(word) { VALUE } else { word }))
        .join(" ")
}

/// The parts of `text` that are in backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The commands in `text`.
fn commands(text: &str) -> Vec<Advice> {
    let mut found = Vec::new();
    for (at, program) in text.match_indices("bramble ") {
        let before = &text[..at];
        let is_in_word = before.ends_with(|c: char| c.is_alphanumeric() || "/.=-".contains(c));
        let previous = before.split_whitespace().next_back().unwrap_or_default();
        if is_in_word || NOT_THE_PROGRAM_AFTER.contains(&previous) {
            continue;
        }
        let rest = &text[at + program.len()..];
        let end = COMMAND_ENDS.iter().filter_map(|end| rest.find(end)).min().unwrap_or(rest.len());
        let may_be_mention = rest[end..].starts_with('`');
        found.push(Advice { words: rest[..end].to_owned(), may_be_mention });
    }
    for words in quoted(text) {
        let first = words.split(' ').next();
        if ROOT.commands.iter().any(|command| Some(command.name) == first) {
            found.push(Advice { words: words.to_owned(), may_be_mention: true });
        }
    }
    found.retain(|advice| {
        !advice.words.is_empty() && !SKIPPED.iter().any(|start| advice.words.starts_with(start))
    });
    found
}

/// The words in `text` that the file `path` appends to a command.
fn appended<'t>(path: &str, text: &'t str) -> Vec<&'t str> {
    let is_flag =
        |word: &str| word.starts_with('-') && word.ends_with(|c: char| c.is_ascii_lowercase());
    let has_only_flags = text.split_whitespace().next().is_some_and(is_flag)
        && text.split_whitespace().all(|word| is_flag(word) || word.starts_with('{'));
    let is_appended = text.starts_with(' ') || JOIN_FLAGS.iter().any(|file| path.ends_with(file));
    if has_only_flags && is_appended {
        return vec![text];
    }
    let after_placeholder =
        quoted(text).filter_map(|part| part.strip_prefix('{')?.split_once("} "));
    after_placeholder
        .map(|(_, words)| words)
        .filter(|words| words.split(' ').any(is_flag))
        .collect()
}

/// The outcome of checking some files.
#[derive(Default)]
struct Review {
    /// The number of commands and appended flags that were parsed.
    checked: usize,
    mistakes: Vec<String>,
}

impl Review {
    /// Checks the `literals` of the file `path`.
    fn add(&mut self, path: &str, literals: &[String]) {
        // The empty name stands for the global flags.
        let mut names = vec![String::new()];
        let appended_to = APPEND_TO.iter().filter(|(file, _)| path.ends_with(file));
        names.extend(appended_to.map(|(_, command)| (*command).to_owned()));
        for advice in literals.iter().flat_map(|text| commands(text)) {
            self.checked += 1;
            match advice.parse() {
                Ok(name) => names.push(name),
                Err(why) => {
                    let cause = why.lines().next().unwrap_or_default();
                    self.mistakes.push(format!("{path}: `{}`: {cause}", advice.words));
                }
            }
        }
        for flags in literals.iter().flat_map(|text| appended(path, text)) {
            self.checked += 1;
            let accepts = |name: &String| {
                // The command may require an argument.
                [format!("{name} {flags}"), format!("{name} {VALUE} {flags}")]
                    .into_iter()
                    .any(|words| Advice { words, may_be_mention: true }.parse().is_ok())
            };
            if !names.iter().any(accepts) {
                self.mistakes
                    .push(format!("{path}: no command of this file accepts `{}`", flags.trim()));
            }
        }
    }

    /// Checks the examples in the help of `command`, which `name` runs, and of its subcommands.
    fn add_examples(&mut self, name: &str, command: &CommandInfoWithArgs) {
        self.add(
            &format!("{name} --help"),
            &[command.examples.join("\n").replace("{command_name}", name)],
        );
        for sub in &command.commands {
            self.add_examples(&format!("{name} {}", sub.name), &sub.command);
        }
    }
}

#[test]
fn every_recommended_command_parses() {
    let mut review = Review::default();
    for (path, literals) in literals::of_product() {
        review.add(&path, &literals);
    }
    assert!(review.mistakes.is_empty(), "{}", review.mistakes.join("\n"));
    assert!(review.checked > 300, "only {} commands were found", review.checked);
    println!("{} commands and appended flags parse", review.checked);
}

#[test]
fn every_example_in_the_help_parses() {
    let mut review = Review::default();
    review.add_examples("bramble", &ROOT.describe("bramble"));
    assert!(review.mistakes.is_empty(), "{}", review.mistakes.join("\n"));
    assert!(review.checked > 40, "only {} examples were found", review.checked);
}

#[test]
fn wrong_advice_is_reported() {
    for (source, mistake) in [
        (r#"run("sudo bramble restore --dry-rn")"#, "unknown flag: --dry-rn"),
        (
            "hint(\"run `bramble cluster \\\n   replac3 {name}` now\")",
            "unknown command \"replac3\"",
        ),
        (r#"run("Next: bramble stauts")"#, "unknown command \"stauts\""),
        (r#"run("sudo bramble cluster")"#, "it lacks a subcommand"),
        (r#"run("bramble cluster replace --ssh")"#, "Required positional arguments"),
        (r#"run("sudo bramble disk {dir} --keep both")"#, "cannot parse option '--keep'"),
        (r#"run("sudo bramble restore --at")"#, "flag needs an argument"),
        (r#"run("bramble status pi1")"#, "the argument pi1 would be ignored"),
        (r#"hint("see `snapshot lsit`")"#, "unknown command \"lsit\""),
        (r#"client_command(health, "alarm disable")"#, "unknown command \"disable\""),
        (r#"let words = format!("defrag --al"); client_command(health, &words)"#, "flag: --al"),
        (r#"client_command(health, parameter)"#, "unknown command"),
        (r#"line("sudo bramble disk {}"); add(" --kep {store}")"#, "accepts `--kep {store}`"),
        (r#"line("sudo bramble disk {}"); hint("`{line} --off`")"#, "accepts `--off`"),
    ] {
        let path = "core/api/http/findings/sample.rs";
        let mut review = Review::default();
        review.add(path, &literals::literals(path, source));
        assert_matches!(&review.mistakes[..], [only] if only.contains(mistake), "{source}");
    }
}
