//! Many guards in one build, since a build takes far longer than a test: a function begins with a broken copy of its body for each guard in
//! it, and a number in a file says which copy runs, if any. Functions are found by rustfmt's layout.

use std::fmt::Write;
use std::ops::Range;
use std::path::Path;

use super::entry::Guard;

/// What the crate's root gets. It reads a file, since tests give their servers environments of their own.
pub fn reader(number: &Path) -> String {
    let read = format!("std::fs::read_to_string({number:?}).unwrap().parse().ok()");
    format!("static BROKEN: std::sync::LazyLock<Option<usize>> = std::sync::LazyLock::new(|| {read});\n")
}

/// A file's text with a switch for those of its guards that can have one, and their numbers.
pub fn insert(text: &str, guards: &[(usize, &Guard)]) -> (String, Vec<usize>) {
    let mut bodies: Vec<_> =
        guards.iter().filter_map(|(number, guard)| Some((body_around(text, guard.span(text)?)?, *number, guard))).collect();
    bodies.sort_by_key(|(body, ..)| body.start);
    let (mut switched, mut copied) = (String::new(), 0);
    for (body, number, guard) in &bodies {
        let (before, broken) = (&text[copied..body.start], guard.break_in(&text[body.clone()]));
        let _ = write!(switched, "{before} if *crate::BROKEN == Some({number}) {{ return {{ {broken}\n}}; }}");
        copied = body.start;
    }
    (switched + &text[copied..], bodies.iter().map(|(_, number, _)| *number).collect())
}

/// What stands between the braces of the function around `span`. None if there is none, or if it cannot have two bodies.
fn body_around(text: &str, span: Range<usize>) -> Option<Range<usize>> {
    let head = text[..text[..span.start].rfind("fn ")?].rfind('\n')? + 1;
    let indent = &text[head..text.len() - text[head..].trim_start().len()];
    let start = head + text[head..].find("{\n")? + 1;
    let end = start + text[start..].find(&format!("\n{indent}}}"))?;
    let is_plain = !["const fn", "-> impl", "<impl", "//", ";\n"].iter().any(|word| text[head..start].contains(word));
    (is_plain && start <= span.start && span.end <= end).then_some(start..end)
}

#[test]
fn only_what_lies_within_a_plain_function_gets_a_switch() {
    let text = "\nimpl A {\n    fn f(n: u8) {\n        if n {\n            one\n        }\n    }\n}\nconst TWO: u8 = 2;\nconst fn g() {\n    three\n}\n";
    let around = |word: &str| text.find(word).and_then(|at| body_around(text, at..at + word.len())).map(|body| text[body].trim());
    assert_eq!(around("one"), Some("if n {\n            one\n        }"));
    assert_eq!([around("n: u8"), around("TWO"), around("three")], [None; 3]);
}
