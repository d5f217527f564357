//! Snapshot files, and the WAL of a directory restored by etcdutl. A restore either fails cleanly or yields a member that starts.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::sync::LazyLock;

use bramble::backup::{RestoreOptions, SnapshotStatus, prepare_data_dir, restore};
use bramble::config::{self, Command, Config, Program};
use bramble::host::Host;
use bramble::server::Tuning;
use bramble::server::stepped::{Discovery, Stepped};

use super::input::Input;

/// A snapshot of etcd without its checksum.
static DATABASE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(&include_bytes!("../../../compat/fixtures/etcd-3.6.db.gz")[..]).read_to_end(&mut bytes).unwrap();
    bytes.truncate(bytes.len() - 32);
    bytes
});

pub fn run(bytes: &[u8]) {
    let (mut input, dir) = (Input::new(bytes), super::memory_dir());
    let args = [format!("--data-dir={}/data", dir.path().display())];
    let Ok(Command::Serve(config)) = config::read(Program::Bramble, &args, &[]) else { panic!("the flags are valid") };
    let is_restored = match input.byte() % 4 {
        0 => restore_file(input.rest(), dir.path(), &config),
        1 => restore_file(&patched(&mut input), dir.path(), &config),
        2 => convert(input.rest(), &config),
        _ => convert(&framed(&mut input), &config),
    };
    if is_restored {
        Stepped::start(&config, &Host::real(), Tuning::default(), Discovery::EMPTY).expect("a restored member starts");
    }
}

/// Overwrites bytes near the starts of pages, where headers, element tables and the first entries are.
fn patched(input: &mut Input<'_>) -> Vec<u8> {
    let mut file = DATABASE.clone();
    while !input.is_empty() {
        let offset = (usize::from(input.byte()) * 4096 + usize::from(input.u16() % 2048)) % file.len();
        file[offset] = input.byte();
    }
    file
}

/// WAL records with valid frames and checksums.
fn framed(input: &mut Input<'_>) -> Vec<u8> {
    let (mut wal, mut crc) = (Vec::new(), 0);
    while !input.is_empty() {
        let (mut record, length) = (vec![0x08, input.byte() % 8], input.byte());
        let data = input.bytes(length.into()).to_vec();
        crc = crc32c::crc32c_append(crc, &data);
        prost::encoding::uint32::encode(2, &crc, &mut record);
        prost::encoding::bytes::encode(3, &data, &mut record);
        wal.extend((record.len() as u64).to_le_bytes().into_iter().chain(record));
    }
    wal
}

fn restore_file(bytes: &[u8], dir: &Path, config: &Config) -> bool {
    let path = dir.join("snapshot");
    fs::write(&path, bytes).unwrap();
    let mut options = RestoreOptions::default();
    options.skip_hash_check = true;
    let restored = restore(&path, config, options, &|_, _, _| {});
    assert_eq!(config.data_dir.exists(), restored.is_ok());
    if let (Ok(status), Ok(restored)) = (SnapshotStatus::read(&path, &|_, _, _| {}), &restored) {
        assert!(restored.revision >= status.revision && status.keys - restored.keys as u64 <= 1, "{status:?} {restored:?}");
    }
    restored.is_ok()
}

fn convert(wal: &[u8], config: &Config) -> bool {
    let member = config.data_dir.join("member");
    ["snap", "wal"].iter().for_each(|dir| fs::create_dir_all(member.join(dir)).unwrap());
    fs::write(member.join("snap/db"), &*DATABASE).unwrap();
    fs::write(member.join("wal/0000000000000000-0000000000000000.wal"), wal).unwrap();
    let is_converted = prepare_data_dir(config).is_ok();
    assert_eq!(fs::read(member.join("snap/db")).unwrap() != *DATABASE, is_converted);
    is_converted
}
