//! Removes settings from the text of one of k3s's configuration files.

use crate::board::model::k3s::config::entries;

/// Tells by a setting's name and one of its values whether that value is meant.
pub type Selector<'a> = &'a dyn Fn(&str, &str) -> bool;

/// Returns `text` without the selected values. The other lines stay as they are, unless they depend
/// on removed ones.
pub fn without(text: &str, is_removed: Selector<'_>) -> String {
    let edited: String = blocks(text).iter().map(|block| regenerate(block, is_removed)).collect();
    let regenerated = regenerate(text, is_removed);
    if entries(&edited) == entries(&regenerated) { edited } else { regenerated }
}

/// The line that makes one setting.
pub fn line(name: &str, values: &[impl AsRef<str>]) -> String {
    let quoted =
        Vec::from_iter(values.iter().map(|value| bramble_core::json::to_string(&value.as_ref())));
    if let [only] = &quoted[..] {
        format!("{name}: {only}\n")
    } else {
        format!("{name}: [{}]\n", quoted.join(", "))
    }
}

/// Splits `text` before each line that can start a top-level key.
fn blocks(text: &str) -> Vec<String> {
    let mut blocks: Vec<String> = Vec::new();
    for line in text.split_inclusive('\n') {
        match blocks.last_mut() {
            Some(block) if line.starts_with(|c: char| c.is_whitespace() || "#-]}".contains(c)) => {
                *block += line
            }
            _ => blocks.push(line.to_owned()),
        }
    }
    blocks
}

/// Writes the remaining settings anew, if `text` has a selected value.
fn regenerate(text: &str, is_removed: Selector<'_>) -> String {
    let mut remaining = String::new();
    let mut has_changed = false;
    for (name, values) in entries(text).unwrap_or_default() {
        let kept = Vec::from_iter(
            values.iter().filter(|value| !is_removed(name.trim_end_matches('+'), value)),
        );
        has_changed |= kept.len() < values.len();
        if !kept.is_empty() || values.is_empty() {
            remaining += &line(&name, &kept);
        }
    }
    if has_changed { remaining } else { text.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_selected_values_go() {
        for (text, expected) in [
            ("# mine\na: 1 # one\nnode-ip: x\nb:\n- 2\n", "# mine\na: 1 # one\nb:\n- 2\n"),
            ("---\r\n'node-ip':\r\n  - x\r\n\r\n  - y\r\nb: 2", "---\r\nb: 2"),
            ("a+: [one, gone]\ni: x", "a+: \"one\"\n"),
            ("{\n\"a\": 1,\n\"node-ip\": \"x\"\n}", "a: \"1\"\n"),
            ("node-ip: &own x\ntls-san: *own\n", "tls-san: \"x\"\n"),
        ] {
            assert_eq!(
                without(text, &|name, value| name == "node-ip" || value == "gone"),
                expected,
                "{text}"
            );
        }
    }
}
