//! Generates Rust from `src/core/pb/*.proto`, and compares it with the committed code. With
//! `BLESS=1`, it replaces that code.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{env, fs};

const FILES: [&str; 7] = [
    "kv.proto",
    "rpc.proto",
    "auth.proto",
    "auth_rpc.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
];

/// Compiles the `.proto` files in `source` with `protox`, so that `protoc` is not required.
fn generate(source: &Path, output: &Path) {
    // The JSON gateway loads these descriptors at run time. It has no use for their comments.
    let mut compiler = protox::Compiler::new([source]).unwrap();
    compiler.include_source_info(false).include_imports(true).open_files(FILES).unwrap();
    fs::write(output.join("descriptors.bin"), compiler.encode_file_descriptor_set()).unwrap();

    // The gateway serves none of the peers' messages.
    let descriptors = protox::compile(FILES.iter().chain(&["peer.proto"]), [source]).unwrap();
    // With `Bytes`, decoded keys and values borrow the receive buffer instead of copying.
    prost_build::Config::new().bytes(["."]).out_dir(output).compile_fds(descriptors).unwrap();
}

fn contents(directory: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap())).collect()
}

#[test]
fn generated_code_is_current() {
    let source = tidy::root().join("src/core/pb");
    let committed = source.join("generated");
    let scratch = tempfile::tempdir().unwrap();
    generate(&source, scratch.path());
    let expected = contents(scratch.path());

    if env::var_os("BLESS").is_some_and(|value| value == "1") && contents(&committed) != expected {
        fs::remove_dir_all(&committed).unwrap();
        fs::create_dir(&committed).unwrap();
        for (name, content) in &expected {
            fs::write(committed.join(name), content).unwrap();
        }
    }
    assert!(
        contents(&committed) == expected,
        "{} is out of date: run `make bless`",
        committed.display()
    );
}
