use serde_json::json;

use super::*;

type Render = fn(&Value, &mut dyn FnMut(&str));

fn printed(render: Render, value: &Value) -> String {
    let mut lines = Vec::new();
    render(value, &mut |line| lines.push(line.to_owned()));
    lines.join("\n")
}

/// Returns the YAML of a string that is the value of a top-level key.
fn scalar(text: &str) -> String {
    printed(yaml, &json!({"k": text}))["k: ".len()..].to_owned()
}

#[test]
fn collections_are_indented_as_in_kubectl() {
    let value = json!({"b": [{"x": null, "z": [true]}, [1, 2], []], "a": {"c": {}}});
    assert_eq!(
        printed(yaml, &value),
        "a:\n  c: {}\nb:\n- x: null\n  z:\n  - true\n- - 1\n  - 2\n- []"
    );
    assert_eq!(compact(&value), r#"{"a":{"c":{}},"b":[{"x":null,"z":[true]},[1,2],[]]}"#);
    assert_eq!(
        printed(json, &json!({"a": [1, {}], "b": 2})),
        "{\n    \"a\": [\n        1,\n        {}\n    ],\n    \"b\": 2\n}"
    );
}

#[test]
fn numbers_are_formatted_as_in_go() {
    let numbers = json!([u64::MAX, 1.0, -0.0, 0.00001, -1.5e-7, 1234567.5, 1e20, 1e21]);
    assert_eq!(
        compact(&numbers),
        "[18446744073709551615,1,0,0.00001,-1.5e-7,1234567.5,100000000000000000000,1e+21]"
    );
    let expected =
        "- 18446744073709551615 - 1 - 0 - 1e-05 - -1.5e-07 - 1.2345675e+06 - 1e+20 - 1e+21";
    assert_eq!(printed(yaml, &numbers).replace('\n', " "), expected);
}

#[test]
fn control_characters_are_escaped() {
    let text = "\x1b\t\x08\x7f\u{9b}\u{202e}\\<é🍓";
    assert_eq!(printed(json, &json!(text)), r#""\u001b\t\b\u007f\u009b\u202e\\\u003cé🍓""#);
    assert_eq!(scalar(text), r#""\e\t\b\x7F\x9B\u202E\\<é\U0001F353""#);
}

#[test]
fn yaml_quotes_only_ambiguous_strings() {
    for plain in [
        "web",
        "-a",
        "a:b",
        "a#b",
        "10.0.0.1",
        "250m",
        "12e4567",
        "1:60",
        "2026-02-30",
        "0x",
        ".9_",
        "+inf",
        "it's",
    ] {
        assert_eq!(scalar(plain), plain);
    }
    for typed in [
        "",
        "no",
        "~",
        "80",
        "1_0",
        "-.5",
        "1e3",
        "0x1F",
        "1:30",
        "2026-1-2",
        "2026-01-02T03:04:05.6+01:00",
        "<<",
    ] {
        assert_eq!(scalar(typed), format!("\"{typed}\""));
    }
    for syntax in ["*", "-", "- a", "---", "a: b", "a:", "a #b", " a", "a ", "{}"] {
        assert_eq!(scalar(syntax), format!("'{syntax}'"));
    }
    assert_eq!(scalar("'a'"), "'''a'''");
}

#[test]
fn yaml_keeps_lines_in_literal_blocks() {
    assert_eq!(scalar("a\n\n b\n"), "|\n  a\n\n   b");
    assert_eq!(scalar(" a\nb"), "|2-\n   a\n  b");
    assert_eq!(scalar("a\n\n"), "|+\n  a\n");
    assert_eq!(scalar("a \nb"), r#""a \nb""#);
}

#[test]
fn yaml_folds_long_lines_at_a_space() {
    let long = "x".repeat(78);
    assert_eq!(scalar(&format!("{long} a b")), format!("{long}\n  a b"));
    assert_eq!(scalar(&format!("{long}  a b")), format!("{long}  a\n  b"));
    assert_eq!(scalar(&format!("\t{long}  a")), format!("\"\\t{long}\n  \\ a\""));
}

#[test]
fn yaml_keys_are_in_natural_order() {
    let value = json!({"a10": 0, "a9": 0, "a09": 0, "ab": 0, "a_": 0, "B": 0, "a": 0});
    assert_eq!(printed(yaml, &value).replace(": 0", "").replace('\n', " "), "B a a_ a9 a09 a10 ab");
    let long = "k".repeat(129);
    assert_eq!(printed(yaml, &json!({&long: [1, 2]})), format!("? {long}\n: - 1\n  - 2"));
}
