//! Generates Rust from `pb/*.proto`. `protox` compiles the files, so `protoc` is not required.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

const FILES: [&str; 7] = [
    "pb/kv.proto",
    "pb/rpc.proto",
    "pb/auth.proto",
    "pb/auth_rpc.proto",
    "pb/lock.proto",
    "pb/election.proto",
    "pb/health.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    for file in FILES {
        println!("cargo:rerun-if-changed={file}");
    }
    // The JSON gateway loads these descriptors at run time. It has no use for their comments.
    let mut compiler = protox::Compiler::new(["pb"])?;
    compiler.include_source_info(false).include_imports(true).open_files(FILES)?;
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    let descriptors = protox::compile(FILES, ["pb"])?;
    prost_build::Config::new()
        // Use `Bytes`, so that decoded keys and values borrow the receive buffer instead of
        // copying.
        .bytes(["."])
        .compile_fds(descriptors)?;
    Ok(())
}
