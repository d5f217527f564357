//! Reads the string literals of the product's source, without those of comments and tests.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use walkdir::WalkDir;

use super::tokens::Token::{self, Group, Symbol, Text, Word};
use super::tokens::tokenize;

/// The functions that complete their argument to a command line: a part of the path of their
/// callers, their name, and the words that they put before the argument.
const BUILDERS: [(&str, &str, &str); 3] = [
    ("http/findings/", "client_command", "bramble "),
    ("http/findings/", "backup_command", "bramble backup"),
    ("registry/undo/", "command", "bramble "),
];

/// The literals in the statement that binds each local variable.
type Bindings = BTreeMap<String, Vec<String>>;

/// The path of each product file below `src`, with its [`literals`].
pub fn of_product() -> Vec<(String, Vec<String>)> {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let is_product = |entry: &walkdir::DirEntry| {
        let name = entry.path().file_stem().unwrap().to_string_lossy();
        !name.ends_with("tests") && name != "testing" && name != "generated"
    };
    let mut files = Vec::new();
    for entry in WalkDir::new(src).sort_by_file_name().into_iter().filter_entry(is_product) {
        let file = entry.unwrap().into_path();
        if file.extension().is_some_and(|extension| extension == "rs") {
            let path = file.strip_prefix(src).unwrap().display().to_string();
            let found = literals(&path, &fs::read_to_string(&file).unwrap());
            files.push((path, found));
        }
    }
    files
}

/// The literals of the file `path`, and the command line of each call of one of the [`BUILDERS`].
pub fn literals(path: &str, mut source: &str) -> Vec<String> {
    let tokens = tokenize(&mut source);
    assert!(source.is_empty(), "{path} was not read to its end");
    collect(path, &tokens, Bindings::new())
}

fn collect(path: &str, mut tokens: &[Token], mut bindings: Bindings) -> Vec<String> {
    let mut found = Vec::new();
    while let [token, rest @ ..] = tokens {
        tokens = rest;
        match (token, rest) {
            (Text(text), _) => found.push(text.clone()),
            (Group('[', inner), _) if is_cfg_test(inner) => tokens = &rest[item_length(rest)..],
            (Group(_, inner), _) => found.extend(collect(path, inner, bindings.clone())),
            // A definition is not a call.
            (Word(keyword), [Word(_), after @ ..]) if keyword == "fn" => tokens = after,
            (Word(keyword), [Word(name), value @ ..])
                if keyword == "let" && calls_builders(path) =>
            {
                let end = value.iter().position(|token| *token == Symbol(';')).unwrap_or(0);
                bindings.insert(name.clone(), collect(path, &value[..end], bindings.clone()));
            }
            (Word(name), [Group('(', arguments), ..])
                if let Some(prefix) = builder_prefix(path, name) =>
            {
                let texts = argument_texts(path, arguments, &bindings);
                found.extend(texts.iter().map(|text| format!("{prefix}{text}")));
            }
            _ => {}
        }
    }
    found
}

fn calls_builders(path: &str) -> bool {
    BUILDERS.iter().any(|(callers, ..)| path.contains(callers))
}

fn builder_prefix(path: &str, function: &str) -> Option<&'static str> {
    let builder =
        BUILDERS.iter().find(|(callers, name, _)| path.contains(callers) && *name == function);
    builder.map(|(.., prefix)| *prefix)
}

/// The literals in the arguments of a call, or else in a variable that is passed. If there are
/// none, the result is a placeholder, which names no command.
fn argument_texts(path: &str, arguments: &[Token], bindings: &Bindings) -> Vec<String> {
    let direct = collect(path, arguments, Bindings::new());
    let bound = arguments.iter().filter_map(|token| match token {
        Word(name) => bindings.get(name).cloned(),
        _ => None,
    });
    let texts = [direct].into_iter().chain(bound).find(|texts| !texts.is_empty());
    texts.unwrap_or_else(|| vec!["{}".to_owned()])
}

fn is_cfg_test(attribute: &[Token]) -> bool {
    attribute == tokenize(&mut "cfg(test)")
}

/// The number of tokens up to the end of the item or statement with which `tokens` begin.
fn item_length(tokens: &[Token]) -> usize {
    let last = tokens.iter().position(|token| matches!(token, Group('{', _) | Symbol(';')));
    last.map_or(tokens.len(), |last| last + 1)
}

#[test]
fn comments_and_tests_are_skipped() {
    let source = r##"
        // A "comment".
        fn first<'a>(x: &'a str) { f('"', '\'', '{', 'é', "a \"b\" \
            c\n", r#"d "e" \n"#) }
        #[cfg(test)]
        mod tests { const HIDDEN: &str = "f"; }
        const LAST: &str = "http://g";
    "##;
    assert_eq!(literals("sample.rs", source), ["a \"b\" c\n", r#"d "e" \n"#, "http://g"]);
}
