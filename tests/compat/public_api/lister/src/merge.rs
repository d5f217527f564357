//! Merges rustdoc's descriptions of several crates into one. rustdoc gives only the name of an item
//! that another crate defines, so without this, a re-export would hide the item's fields, methods
//! and signatures.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

/// The `crate_id` of the described crate itself.
const LOCAL_CRATE: u64 = 0;
/// The ids of each crate get a range of this size.
const IDS_PER_CRATE: u64 = 1 << 24;

#[derive(Default)]
pub struct Merged {
    /// The description of the last crate, without its items.
    last: Value,
    first_free_id: u64,
    index: Map<String, Value>,
    paths: Map<String, Value>,
    /// The merged id of each item that an added crate defines, by [`definition`].
    ids: HashMap<String, u64>,
}

impl Merged {
    /// Adds a crate, and points its references at the items of the crates that were added before
    /// it.
    pub fn add(&mut self, mut description: Value) {
        let offset = self.first_free_id;
        self.first_free_id += IDS_PER_CRATE;
        let paths = take_table(&mut description["paths"]);
        let foreign = paths.iter().filter(|(_, summary)| summary["crate_id"] != LOCAL_CRATE);
        let known: HashMap<u64, u64> = foreign
            .filter_map(|(id, summary)| Some((*id, *self.ids.get(&definition(summary))?)))
            .collect();
        let merged_id = |id| known.get(&id).copied().unwrap_or(id + offset);
        for (id, summary) in paths {
            if summary["crate_id"] == LOCAL_CRATE {
                self.ids.insert(definition(&summary), merged_id(id));
            }
            self.paths.entry(merged_id(id).to_string()).or_insert(summary);
        }
        for (id, mut item) in take_table(&mut description["index"]) {
            for field in ["id", "links", "inner"] {
                renumber(&mut item[field], &merged_id);
            }
            self.index.entry(merged_id(id).to_string()).or_insert(item);
        }
        renumber(&mut description["root"], &merged_id);
        self.last = description;
    }

    /// The description of the last crate, with the items of all.
    pub fn finish(mut self) -> Value {
        let mut internal: HashSet<u64> = self.ids.values().copied().collect();
        self.visit_exported(&self.last["root"].clone(), &mut internal);
        // No program can use an implementation for a type, or of a trait, that it cannot name.
        let is_internal =
            |path: &Value| path["id"].as_u64().is_some_and(|id| internal.contains(&id));
        self.index.retain(|_, item| {
            let implementation = &item["inner"]["impl"];
            !is_internal(&implementation["trait"])
                && !is_internal(&implementation["for"]["resolved_path"])
        });
        self.last["index"] = self.index.into();
        self.last["paths"] = self.paths.into();
        self.last
    }

    /// Removes an item and all that it exports from `internal`, and sorts the items of each module.
    fn visit_exported(&mut self, id: &Value, internal: &mut HashSet<u64>) {
        let Some(number) = id.as_u64() else { return };
        internal.remove(&number);
        let inner = self.item(id)["inner"].clone();
        self.visit_exported(&inner["use"]["id"], internal);
        let Some(mut items) = inner["module"]["items"].as_array().cloned() else { return };
        for item in &items {
            self.visit_exported(item, internal);
        }
        // This order decides which of a type's names the signatures have. An alias should not win.
        items.sort_by_key(|id| {
            let import = &self.item(id)["inner"]["use"];
            import["name"] != self.item(&import["id"])["name"]
        });
        self.index[&id.to_string()]["inner"]["module"]["items"] = items.into();
    }

    /// Null for an item of a crate that was not added.
    fn item(&self, id: &Value) -> &Value {
        self.index.get(&id.to_string()).unwrap_or(&Value::Null)
    }
}

/// Identifies an item in every crate's description, by its kind and the path of its definition.
fn definition(summary: &Value) -> String {
    format!("{} {}", summary["kind"], summary["path"])
}

fn take_table(table: &mut Value) -> Vec<(u64, Value)> {
    let Value::Object(entries) = table.take() else {
        panic!("rustdoc's format has changed: a table is missing")
    };
    entries.into_iter().map(|(id, value)| (id.parse().expect("ids are numbers"), value)).collect()
}

/// Replaces each number in `value`. Within an item's contents, rustdoc uses numbers only for ids.
fn renumber(value: &mut Value, merged_id: &dyn Fn(u64) -> u64) {
    match value {
        Value::Number(id) => *id = merged_id(id.as_u64().expect("ids are unsigned")).into(),
        Value::Array(values) => values.iter_mut().for_each(|value| renumber(value, merged_id)),
        Value::Object(fields) => fields.values_mut().for_each(|value| renumber(value, merged_id)),
        _ => {}
    }
}
