//! Prints the public items and signatures of a crate, one per line, including those that it
//! re-exports from other crates. An exhaustive type gets a second line with the number of its
//! fields or variants, because a program may construct or match it.
//!
//! Usage: `list-api MERGED_JSON RUSTDOC_JSON...`. The first file is written. The others describe
//! one crate each, every crate after its dependencies, and the last one is listed.

mod merge;

use std::error::Error;
use std::{env, fs};

use serde_json::Value;

fn main() -> Result<(), Box<dyn Error>> {
    let mut paths = env::args_os().skip(1);
    let output = paths.next().ok_or("usage: list-api MERGED_JSON RUSTDOC_JSON...")?;
    let mut merged = merge::Merged::default();
    for path in paths {
        merged.add(serde_json::from_slice(&fs::read(path)?)?);
    }
    let description = merged.finish();
    fs::write(&output, description.to_string())?;
    let builder = public_api::Builder::from_rustdoc_json(output)
        .omit_blanket_impls(true)
        .omit_auto_trait_impls(true);
    for item in builder.build()?.items() {
        println!("{item}");
        if let Some(count) = exhaustive_count(&description["index"][item.id().0.to_string()]) {
            println!("{item} // exhaustive: {count}");
        }
    }
    Ok(())
}

/// The number of fields or variants of a struct, an enum or a variant with named fields. `None` if
/// it may gain more: it has a private field or is `#[non_exhaustive]`. A tuple's signature already
/// shows all its fields.
fn exhaustive_count(item: &Value) -> Option<usize> {
    if item["attrs"].as_array()?.contains(&"non_exhaustive".into()) {
        return None;
    }
    let inner = &item["inner"];
    if inner["struct"]["kind"] == "unit" || inner["variant"]["kind"] == "plain" {
        return Some(0);
    }
    let mut shapes =
        [&inner["struct"]["kind"]["plain"], &inner["variant"]["kind"]["struct"]].into_iter();
    let members = match shapes.find(|shape| shape["has_stripped_fields"] == false) {
        Some(shape) => &shape["fields"],
        None => &inner["enum"]["variants"],
    };
    Some(members.as_array()?.len())
}
