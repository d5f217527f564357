//! Lists and compares the fields of decoded objects, one field per line:
//! `spec.containers[web].image: "nginx"`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use bramble_core::backup::parse_time;
use serde_json::Value;

use super::render::push_compact;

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
    parse_time(text(value))
}

/// The items of a list; none for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Emits the fields below `path` that differ. With one side missing, these are all fields of the
/// other. The decoder bounds the depth of the recursion.
pub fn compare(path: &str, old: Option<&Value>, new: Option<&Value>, emit: Emit<'_>) {
    if old != new {
        compare_at(&mut path.to_owned(), [old, new], emit);
    }
}

/// The same for two `sides` that differ. It leaves `path` as it was.
fn compare_at(path: &mut String, sides: [Option<&Value>; 2], emit: Emit<'_>) {
    let item_key = item_key(sides);
    let [old_children, new_children] =
        sides.map(|side| side.map_or(Vec::new(), |value| children(path, value, item_key)));
    for (sign, side, children) in [('-', sides[0], &old_children), ('+', sides[1], &new_children)] {
        if let (Some(value), []) = (side, &children[..]) {
            let length = path.len();
            path.push_str(": ");
            push_compact(value, path);
            emit(sign, path);
            path.truncate(length);
        }
    }
    let (old_positions, new_positions) = if old_children.is_empty() || new_children.is_empty() {
        Default::default()
    } else {
        (positions(&old_children), positions(&new_children))
    };
    for (step, value) in &old_children {
        let counterpart = new_positions.get(step).map(|at| new_children[*at].1);
        if counterpart != Some(value) {
            descend(path, step, [Some(value), counterpart], emit);
        }
    }
    let mut last_position = 0;
    let mut is_reordered = false;
    for (step, value) in &new_children {
        match old_positions.get(step) {
            Some(at) => is_reordered |= *at < std::mem::replace(&mut last_position, *at),
            None => descend(path, step, [None, Some(value)], emit),
        }
    }
    // The order of init containers and of environment variables has a meaning.
    if is_reordered {
        for (sign, children) in [('-', &old_children), ('+', &new_children)] {
            let mut line = format!("{path} in order: ");
            for (step, _) in children {
                line.extend(step.parts());
            }
            emit(sign, &line);
        }
    }
}

/// Compares the `sides` one `step` below `path`. The middle of an overlong path becomes `...`.
fn descend(path: &mut String, step: &Step<'_>, sides: [Option<&Value>; 2], emit: Emit<'_>) {
    let length = path.len();
    path.extend(step.parts());
    if path.len() > MAX_PATH_BYTES {
        let kept = MAX_PATH_BYTES / 2;
        let head = &path[..path.floor_char_boundary(kept)];
        let tail = &path[path.ceil_char_boundary(path.len() - kept)..];
        compare_at(&mut format!("{head}...{tail}"), sides, emit);
    } else {
        compare_at(path, sides, emit);
    }
    path.truncate(length);
}

/// The text that extends a path to one part of its value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Step<'v> {
    /// A field at the start of a path.
    First(&'v str),
    Field(&'v str),
    /// A key of a map, or an item of a list.
    Index(Cow<'v, str>),
}

impl Step<'_> {
    fn parts(&self) -> [&str; 3] {
        match self {
            Step::First(name) => ["", name, ""],
            Step::Field(name) => [".", name, ""],
            Step::Index(index) => ["[", index, "]"],
        }
    }
}

/// The parts of `value`, each with the step that extends `path` to it. A list of scalars has none,
/// so that it stays on one line.
fn children<'v>(
    path: &str,
    value: &'v Value,
    item_key: Option<&str>,
) -> Vec<(Step<'v>, &'v Value)> {
    match value {
        Value::Object(members) => {
            let is_map = MAPS.iter().any(|map| path.ends_with(map));
            let step = |key: &'v str| {
                let is_word = !key.is_empty()
                    && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'#');
                match () {
                    () if is_map || !is_word => Step::Index(key.into()),
                    () if path.is_empty() => Step::First(key),
                    () => Step::Field(key),
                }
            };
            members.iter().map(|(key, child)| (step(key), child)).collect()
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            let child = |(at, item): (usize, &'v Value)| {
                let id = item_key.and_then(|key| identifier(&item[key]));
                (Step::Index(id.unwrap_or_else(|| at.to_string().into())), item)
            };
            items.iter().enumerate().map(child).collect()
        }
        _ => Vec::new(),
    }
}

/// Maps each step to its position.
fn positions<'c, 'v>(children: &'c [(Step<'v>, &Value)]) -> BTreeMap<&'c Step<'v>, usize> {
    children.iter().enumerate().map(|(at, (step, _))| (step, at)).collect()
}

/// The first field that every item has and that is unique within each side.
fn item_key(sides: [Option<&Value>; 2]) -> Option<&'static str> {
    let lists = sides.map(|side| side.map_or(&[][..], items));
    ITEM_KEYS.into_iter().find(|key| {
        lists.iter().all(|list| {
            let mut seen = BTreeSet::new();
            list.iter().all(|item| identifier(&item[*key]).is_some_and(|id| seen.insert(id)))
        })
    })
}

fn identifier(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(text.into()),
        Value::Number(number) => Some(number.to_string().into()),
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
