//! Prints the public items and signatures of a crate, one per line, including those that it re-exports from other crates.
//!
//! Usage: `list-api MERGED_JSON RUSTDOC_JSON...`. The first file is written. The others describe one crate each, every crate after
//! its dependencies, and the last one is listed.

mod merge;

use std::error::Error;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    let mut paths = env::args_os().skip(1);
    let output = paths.next().ok_or("usage: list-api MERGED_JSON RUSTDOC_JSON...")?;
    let mut merged = merge::Merged::default();
    for path in paths {
        merged.add(serde_json::from_slice(&fs::read(path)?)?);
    }
    fs::write(&output, merged.finish().to_string())?;
    let builder = public_api::Builder::from_rustdoc_json(output).omit_blanket_impls(true).omit_auto_trait_impls(true);
    print!("{}", builder.build()?);
    Ok(())
}
