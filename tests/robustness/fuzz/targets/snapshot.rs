//! Snapshot files. A restore either fails cleanly or yields a member that starts.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::LazyLock;

use bramble_core::backup::{Backup, Identities, OpenError, ReadOptions, RestoreOptions, restore};
use bramble_core::config::{self, Command, Config, Program};
use bramble_core::host::Host;
use bramble_core::server::Tuning;
use bramble_core::server::stepped::{Discovery, Stepped};

use super::input::Input;

/// A snapshot of etcd without its checksum.
static DATABASE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(&include_bytes!("../../../compat/fixtures/etcd-3.6.db.gz")[..])
        .read_to_end(&mut bytes)
        .unwrap();
    bytes.truncate(bytes.len() - 32);
    bytes
});

/// An input with this prefix holds encoded attachments, without their checksum.
const ATTACHMENTS: &[u8] = b"files";

pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let dir = super::memory_dir();
    let args = [format!("--data-dir={}/data", dir.path().display())];
    let Ok(Command::Serve(config)) = config::read(Program::Bramble, &args, &[]) else {
        panic!("the flags are valid")
    };
    if let Some(encoded) = bytes.strip_prefix(ATTACHMENTS) {
        assert!(
            restore_file(&with_attachments(encoded), dir.path(), &config),
            "attachments never block a restore"
        );
        return;
    }
    let file = if input.bool() { patched(&mut input) } else { input.rest().to_vec() };
    if restore_file(&file, dir.path(), &config) {
        Stepped::start(&config, &Host::real(), Tuning::default(), Discovery::EMPTY)
            .expect("a restored member starts");
    }
}

/// Spreads `encoded` and its checksum over gzip headers. Its first bytes also appear as an extra
/// field of another program.
fn with_attachments(encoded: &[u8]) -> Vec<u8> {
    let member = |extra: &[u8], body: &[u8]| {
        let mut encoder =
            flate2::GzBuilder::new().extra(extra).write(Vec::new(), flate2::Compression::none());
        encoder.write_all(body).unwrap();
        encoder.finish().unwrap()
    };
    let checked = [encoded, &crc32c::crc32c(encoded).to_le_bytes()].concat();
    let parts = checked
        .chunks(1000)
        .map(|part| member(&[b"Br", &(part.len() as u16).to_le_bytes(), part].concat(), b""));
    parts.chain([member(&encoded[..encoded.len().min(16)], &DATABASE)]).collect::<Vec<_>>().concat()
}

/// Overwrites bytes near the starts of pages, where headers, element tables and the first entries
/// are.
fn patched(input: &mut Input<'_>) -> Vec<u8> {
    let mut file = DATABASE.clone();
    while !input.is_empty() {
        let offset =
            (usize::from(input.byte()) * 4096 + usize::from(input.u16() % 2048)) % file.len();
        file[offset] = input.byte();
    }
    file
}

fn restore_file(bytes: &[u8], dir: &Path, config: &Config) -> bool {
    let path = dir.join("snapshot");
    fs::write(&path, bytes).unwrap();
    let options = RestoreOptions { skip_hash_check: true, ..RestoreOptions::default() };
    let open = |options: ReadOptions<'_>| {
        Backup::open(&path, options, &|_, _, _| {}).map_err(OpenError::into_fault)
    };
    let restored =
        restore("snapshot", &open, &Identities::default(), config, options, &|_, _, _| {});
    assert_eq!(config.data_dir.exists(), restored.is_ok());
    let status = Backup::inspect(&path, &Identities::default(), &|_, _, _| {}, |backup| {
        backup.status(&|_, _, _| {})
    });
    if let (Ok(status), Ok(restored)) = (status, &restored) {
        assert!(
            restored.revision >= status.revision && status.keys - restored.keys as u64 <= 1,
            "{status:?} {restored:?}"
        );
    }
    restored.is_ok()
}
