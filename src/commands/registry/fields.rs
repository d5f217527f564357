//! Lists and compares the fields of decoded objects, one field per line:
//! `spec.containers[web].image: "nginx"`.

use std::collections::HashMap;

use std::time::SystemTime;

use serde_json::Value;

use super::render::compact;

/// The fields that can identify an item of a list, in order of preference.
const ITEM_KEYS: [&str; 9] =
    ["name", "type", "mountPath", "containerPort", "port", "ip", "uid", "key", "manager"];
/// The objects whose keys are chosen by users, and are therefore written in brackets.
const MAPS: [&str; 4] = [".labels", ".annotations", ".matchLabels", ".nodeSelector"];
/// The length above which a path is abbreviated. Every line repeats its path, so one long key above
/// many fields would otherwise turn a small value into gigabytes of output.
const MAX_PATH_BYTES: usize = 512;

/// Receives a line: `'-'` for the old value or `'+'` for the new one, and the field with that
/// value.
pub type Emit<'a> = &'a mut dyn FnMut(char, &str);

/// The contents of a string; empty for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The time in a string; none for any other value.
pub fn time(value: &Value) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH
        .checked_add(text(value).parse::<jiff::Timestamp>().ok()?.as_duration().try_into().ok()?)
}

/// The items of a list; none for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Emits the fields below `path` that differ. With one side missing, these are all fields of the
/// other. The decoder bounds the depth of the recursion.
pub fn compare(path: &str, old: Option<&Value>, new: Option<&Value>, emit: Emit<'_>) {
    if old == new {
        return;
    }
    let sides = [old, new];
    let item_key = item_key(sides);
    let [old_children, new_children] =
        sides.map(|side| side.map_or(Vec::new(), |value| children(path, value, item_key)));
    let mut leaf = |sign, value: Option<&Value>, children: &[(String, &Value)]| {
        if let (Some(value), []) = (value, children) {
            emit(sign, &format!("{path}: {}", compact(value)));
        }
    };
    leaf('-', old, &old_children);
    leaf('+', new, &new_children);
    let old_positions = positions(&old_children);
    let new_positions = positions(&new_children);
    for (step, value) in &old_children {
        let counterpart = new_positions.get(step.as_str()).map(|at| new_children[*at].1);
        compare(&extend(path, step), Some(value), counterpart, emit);
    }
    let mut last_position = 0;
    let mut is_reordered = false;
    for (step, value) in &new_children {
        match old_positions.get(step.as_str()) {
            Some(at) => is_reordered |= *at < std::mem::replace(&mut last_position, *at),
            None => compare(&extend(path, step), None, Some(value), emit),
        }
    }
    // The order of init containers and of environment variables has a meaning.
    if is_reordered {
        for (sign, children) in [('-', &old_children), ('+', &new_children)] {
            emit(
                sign,
                &children.iter().fold(format!("{path} in order: "), |line, (step, _)| line + step),
            );
        }
    }
}

/// Appends a step to a path, and replaces the middle of an overlong result by `...`.
fn extend(path: &str, step: &str) -> String {
    let mut path = format!("{path}{step}");
    if path.len() > MAX_PATH_BYTES {
        let kept = MAX_PATH_BYTES / 2;
        let middle = path.floor_char_boundary(kept)..path.ceil_char_boundary(path.len() - kept);
        path.replace_range(middle, "...");
    }
    path
}

/// The parts of `value`, each with the step that extends `path` to it. A list of scalars has none,
/// so that it stays on one line.
fn children<'v>(path: &str, value: &'v Value, item_key: Option<&str>) -> Vec<(String, &'v Value)> {
    let mut children = Vec::new();
    for (key, child) in value.as_object().into_iter().flatten() {
        let is_word =
            !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'#');
        let step = if !is_word || MAPS.iter().any(|map| path.ends_with(map)) {
            format!("[{key}]")
        } else {
            format!("{}{key}", if path.is_empty() { "" } else { "." })
        };
        children.push((step, child));
    }
    if items(value).iter().any(Value::is_object) {
        for (at, item) in items(value).iter().enumerate() {
            let id =
                item_key.and_then(|key| identifier(&item[key])).unwrap_or_else(|| at.to_string());
            children.push((format!("[{id}]"), item));
        }
    }
    children
}

/// Maps each step to its position.
fn positions<'c>(children: &'c [(String, &Value)]) -> HashMap<&'c str, usize> {
    children.iter().enumerate().map(|(at, (step, _))| (step.as_str(), at)).collect()
}

/// The first field that every item has and that is unique within each side.
fn item_key(sides: [Option<&Value>; 2]) -> Option<&'static str> {
    ITEM_KEYS.into_iter().find(|key| {
        sides.iter().flatten().all(|side| {
            let named: Vec<_> = items(side)
                .iter()
                .map_while(|item| Some((identifier(&item[*key])?, item)))
                .collect();
            positions(&named).len() == items(side).len()
        })
    })
}

fn identifier(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(old: &Value, new: &Value) -> Vec<String> {
        let mut lines = Vec::new();
        compare("", Some(old), Some(new), &mut |sign, line| lines.push(format!("{sign} {line}")));
        lines
    }

    #[test]
    fn diff_detects_swapped_values() {
        let object = |backup: bool| json!({ "backup": { "enabled": backup }, "monitoring": { "enabled": !backup } });
        assert_eq!(
            lines(&object(true), &object(false)),
            [
                "- backup.enabled: true",
                "+ backup.enabled: false",
                "- monitoring.enabled: false",
                "+ monitoring.enabled: true"
            ]
        );
        assert_eq!(lines(&object(true), &object(true)), [""; 0]);
    }

    #[test]
    fn list_items_are_matched_by_name() {
        let a = json!({ "name": "a", "value": 1 });
        let b = json!({ "name": "b" });
        assert_eq!(
            lines(&json!({ "env": [a] }), &json!({ "env": [b, a] })),
            [r#"+ env[b].name: "b""#]
        );
        assert_eq!(
            lines(&json!({ "env": [a, b] }), &json!({ "env": [b, a] })),
            ["- env in order: [a][b]", "+ env in order: [b][a]"]
        );
        assert_eq!(
            lines(&json!({ "env": [b] }), &json!({ "env": [b, b] })),
            [r#"+ env[1].name: "b""#]
        );
    }

    #[test]
    fn long_paths_are_abbreviated() {
        let object = |value: u32| json!({ "€".repeat(10_000): { "a": value } });
        let [old, new] = <[String; 2]>::try_from(lines(&object(1), &object(2))).unwrap();
        assert!(
            old.starts_with("- [€") && old.contains("...") && old.ends_with("€].a: 1"),
            "{old}"
        );
        assert!(new.len() < 2 * MAX_PATH_BYTES, "{new}");
    }

    #[test]
    fn changes_of_type_and_of_scalar_lists_are_shown() {
        assert_eq!(
            lines(&json!({ "a": [1, 2] }), &json!({ "a": [2, 1] })),
            ["- a: [1,2]", "+ a: [2,1]"]
        );
        assert_eq!(
            lines(&json!({ "a": null }), &json!({ "a": { "b.c": {} } })),
            ["- a: null", "+ a[b.c]: {}"]
        );
    }
}
