//! Renders the flag table as `docs/flags.md` and as the man page's options. `make bless` rewrites
//! both.

use std::fmt::Write as _;
use std::path::Path;

use crate::config::help::{WITHOUT_EFFECT, capitalize, sections};
use crate::config::table::Flag;
use crate::config::value::Form;

/// The manual's pages about each group of flags.
const GUIDES: [(&str, &str); 11] = [
    ("Member", "[Installation](install.md) and [Limits](space.md#limits)"),
    ("Clustering", "[Clustering](clustering.md) and [Discovery](without-the-package.md#discovery)"),
    ("Security", "[TLS](tls.md) and [Web pages](compatibility.md#web-pages)"),
    ("Auth", "[Authentication](tls.md#authentication)"),
    ("Logging", "[Logging](install.md#logging)"),
    ("Scheduled backups (not in etcd)", "[Backups](backups.md)"),
    ("Quota (not in etcd)", "[Limits](space.md#limits)"),
    ("Memory (not in etcd)", "[Limits](space.md#limits)"),
    (
        "Flash storage (not in etcd)",
        "[Power cuts and flash pages](durability.md#power-cuts-and-flash-pages)",
    ),
    ("Corruption (not in etcd)", "[Recovery](recovery.md#corruption)"),
    ("Relaxed durability (not in etcd)", "[Relaxed durability](durability.md#relaxed-durability)"),
];

/// Checks that the text between the lines `start` and `end` of `file` is `expected`. With `BLESS`
/// set, writes it there.
fn assert_block(file: &str, start: &str, end: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file);
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(start).unwrap_or_else(|| panic!("{file} lacks {start}"));
    let (block, after) = rest.split_once(end).unwrap_or_else(|| panic!("{file} lacks {end}"));
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, [before, start, expected, end, after].concat()).unwrap();
    } else {
        assert!(
            block == expected,
            "{file} differs from the flag table in src/core/config/table.rs: run `make bless`"
        );
    }
}

/// Formats the flags, URLs and other literals of a description as code.
fn markdown_text(text: &str) -> String {
    let format_word = |word: &str| {
        let literal = word
            .strip_suffix([',', '.', ':', ';'])
            .filter(|rest| !rest.ends_with('.'))
            .unwrap_or(word);
        let is_literal = literal.starts_with("--") || literal.contains(['=', '/', '*', '_']);
        if is_literal { format!("`{literal}`{}", &word[literal.len()..]) } else { word.to_owned() }
    };
    capitalize(text).split(' ').map(format_word).collect::<Vec<_>>().join(" ")
}

fn markdown_row(flag: &Flag) -> String {
    let default =
        if flag.default.is_empty() { String::new() } else { format!("`{}`", flag.default) };
    match flag.no_effect {
        Some(reason) => format!("| `--{}` | {} |\n", flag.name, markdown_text(reason)),
        None => format!("| `--{}` | {default} | {} |\n", flag.name, markdown_text(flag.help)),
    }
}

fn markdown() -> String {
    let mut text = String::new();
    for (heading, flags) in sections() {
        write!(text, "\n## {heading}\n\n").unwrap();
        if let Some((_, guide)) = GUIDES.iter().find(|(group, _)| *group == heading) {
            write!(text, "See {guide}.\n\n").unwrap();
        }
        text += match heading {
            WITHOUT_EFFECT => "| Flag | Reason |\n|---|---|\n",
            _ => "| Flag | Default | Meaning |\n|---|---|---|\n",
        };
        text.extend(flags.into_iter().map(markdown_row));
    }
    text + "\n"
}

/// The name of a flag's value in the man page, or `None` for a boolean.
fn placeholder(flag: &Flag) -> Option<&'static str> {
    Some(match flag.form {
        Form::Bool => return None,
        _ if flag.name.ends_with("-file") => "file",
        _ if flag.name.ends_with("-dir") => "directory",
        _ if flag.name.ends_with("-urls") => "urls",
        Form::Number if flag.is_size() => "size",
        Form::Number => "number",
        Form::Duration => "duration",
        Form::List => "list",
        Form::Text => "value",
    })
}

/// One sentence per line, as mdoc expects. `\-` keeps flags searchable, and `\&` keeps a line from
/// being read as a macro.
fn roff_text(text: &str) -> String {
    let escaped = text.replace('\\', "\\e").replace('-', "\\-").replace(". ", ".\n");
    let guard = |line: &str| if line.starts_with(['.', '\'']) { "\\&" } else { "" };
    escaped.lines().flat_map(|line| [guard(line), line, "\n"]).collect()
}

fn roff_item(flag: &Flag) -> String {
    let value = placeholder(flag).map(|name| format!(" Ns = Ns Ar {name}")).unwrap_or_default();
    let description = match flag.no_effect {
        Some(reason) => format!("{reason}."),
        None if flag.default.is_empty() => flag.help.to_owned(),
        None => format!("{} Default: {}.", flag.help, flag.default),
    };
    format!(
        ".It Fl \\-{}{value}\n{}",
        flag.name.replace('-', "\\-"),
        roff_text(&capitalize(&description))
    )
}

fn roff() -> String {
    let mut text = String::new();
    for (heading, flags) in sections() {
        write!(text, ".Ss {heading}\n.Bl -tag -width Ds\n").unwrap();
        text.extend(flags.into_iter().map(roff_item));
        text += ".El\n";
    }
    text
}

#[test]
fn flag_reference_is_current() {
    let sections = sections();
    for (group, _) in GUIDES {
        assert!(
            sections.iter().any(|(heading, _)| *heading == group),
            "the flag table has no group {group}"
        );
    }
    assert_block(
        "docs/flags.md",
        "<!-- generated by `make bless` -->\n",
        "<!-- end -->\n",
        &markdown(),
    );
}

#[test]
fn man_page_is_current() {
    assert_block("package/bramble.1", ".\\\" generated by make bless\n", ".\\\" end\n", &roff());
}
