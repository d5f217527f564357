//! Compiles many mutations into one build, since a build takes far longer than a test.
//!
//! For each guard, a mutated copy of the enclosing function's body is inserted at the start of that
//! function. A number in a file selects which copy runs, if any. Functions are located by relying
//! on rustfmt's layout.

use std::fmt::Write;
use std::ops::Range;
use std::path::Path;

use tidy::guards::Guard;

/// Returns the code for the crate root that reads the active switch from the file `number`. An
/// environment variable would not work, because tests replace their servers' environment.
pub fn reader(number: &Path) -> String {
    let read = format!("std::fs::read_to_string({number:?}).unwrap().parse().ok()");
    format!(
        "static BROKEN: std::sync::LazyLock<Option<usize>> = std::sync::LazyLock::new(|| {read});\n"
    )
}

/// Returns `text` with a switch for each guard that supports one, and the numbers of those guards.
pub fn insert(text: &str, guards: &[(usize, &Guard)]) -> (String, Vec<usize>) {
    let mut bodies: Vec<_> = guards
        .iter()
        .filter_map(|(number, guard)| Some((body_around(text, guard.span(text)?)?, *number, guard)))
        .collect();
    bodies.sort_by_key(|(body, ..)| body.start);
    let mut switched = String::new();
    let mut copied = 0;
    for (body, number, guard) in &bodies {
        let before = &text[copied..body.start];
        let mutated = guard.apply_to(&text[body.clone()]);
        let _ = write!(
            switched,
            "{before} if *crate::BROKEN == Some({number}) {{ return {{ {mutated}\n}}; }}"
        );
        copied = body.start;
    }
    (switched + &text[copied..], bodies.iter().map(|(_, number, _)| *number).collect())
}

/// The byte range of the function body that encloses `span`. Returns `None` if there is no such
/// function or its body cannot be duplicated.
fn body_around(text: &str, span: Range<usize>) -> Option<Range<usize>> {
    let signature = text[..text[..span.start].rfind("fn ")?].rfind('\n')? + 1;
    let indent = &text[signature..text.len() - text[signature..].trim_start().len()];
    let start = signature + text[signature..].find("{\n")? + 1;
    let end = start + text[start..].find(&format!("\n{indent}}}"))?;
    let is_plain = !["const fn", "-> impl", "<impl", "//", ";\n"]
        .iter()
        .any(|word| text[signature..start].contains(word));
    (is_plain && start <= span.start && span.end <= end).then_some(start..end)
}

#[test]
fn only_plain_function_bodies_get_switches() {
    let text = "\nimpl A {\n    fn f(n: u8) {\n        if n {\n            one\n        }\n    }\n}\nconst TWO: u8 = 2;\nconst fn g() {\n    three\n}\n";
    let around = |word: &str| {
        text.find(word)
            .and_then(|at| body_around(text, at..at + word.len()))
            .map(|body| text[body].trim())
    };
    assert_eq!(around("one"), Some("if n {\n            one\n        }"));
    assert_eq!([around("n: u8"), around("TWO"), around("three")], [None; 3]);
}
