//! kine's SQLite file and its WAL. A migration either fails cleanly or yields a member that starts.

use std::fs;
use std::io::Read;
use std::sync::LazyLock;

use bramble_core::backup::Identities;
use bramble_core::config::{self, Command, Program};
use bramble_core::host::Host;
use bramble_core::migrate::{History, Options, migrate};
use bramble_core::server::Tuning;
use bramble_core::server::stepped::{Discovery, Stepped};

use super::input::Input;

const PAGE_BYTES: usize = 4096;

/// A database that kine wrote.
static DATABASE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(&include_bytes!("../../../e2e/migrate/kine/clean.db.gz")[..])
        .read_to_end(&mut bytes)
        .unwrap();
    bytes
});

pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let dir = super::memory_dir();
    let mode = input.byte();
    let (database, wal) = match mode % 4 {
        0 => (input.rest().to_vec(), Vec::new()),
        1 => (patched(DATABASE.clone(), input.rest()), Vec::new()),
        2 => (DATABASE.clone(), wal(&mut input)),
        _ => {
            let patches = input.chunk();
            (DATABASE.clone(), patched(wal(&mut input), patches))
        }
    };
    fs::write(
        dir.path().join("state.db"),
        if mode & 4 == 0 { database } else { gzipped(&database) },
    )
    .unwrap();
    fs::write(dir.path().join("state.db-wal"), wal).unwrap();
    let args = [format!("--data-dir={}/data", dir.path().display())];
    let Ok(Command::Serve(config)) = config::read(Program::Bramble, &args, &[]) else {
        panic!("the flags are valid")
    };
    let options = Options { from: dir.path().join("state.db"), ..Options::default() };
    let history = if mode & 8 == 0 { History::Keep } else { History::Drop };
    match migrate(&options, &Identities::default(), history, &config, &|_, _, _| {}) {
        Ok(_) => {
            _ = Stepped::start(&config, &Host::real(), Tuning::default(), Discovery::EMPTY)
                .expect("the member starts")
        }
        // Whatever the reader accepts must convert exactly.
        Err(fault) => assert!(
            !config.data_dir.exists() && !fault.to_string().contains("differs from the source"),
            "{fault}"
        ),
    }
}

fn gzipped(file: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(file, flate2::Compression::none())
        .read_to_end(&mut packed)
        .unwrap();
    packed
}

/// Applies patches of four bytes: a page, an offset in it and the new byte.
fn patched(mut file: Vec<u8>, patches: &[u8]) -> Vec<u8> {
    let mut input = Input::new(patches);
    while !input.is_empty() {
        let offset = (usize::from(input.byte()) * PAGE_BYTES
            + usize::from(input.u16()) % PAGE_BYTES)
            % file.len();
        file[offset] = input.byte();
    }
    file
}

/// A WAL with valid salts and checksums, whose frames hold patched pages of the database.
fn wal(input: &mut Input<'_>) -> Vec<u8> {
    let is_big_endian = input.bool();
    let mut sums = [0_u32; 2];
    let mut checksum = |bytes: &[u8]| {
        for (index, word) in bytes.as_chunks().0.iter().enumerate() {
            let word =
                if is_big_endian { u32::from_be_bytes(*word) } else { u32::from_le_bytes(*word) };
            sums[index % 2] = sums[0].wrapping_add(sums[1]).wrapping_add(word);
        }
        sums.map(u32::to_be_bytes).concat()
    };
    let header = [0x377f_0682 + u32::from(is_big_endian), 3_007_000, PAGE_BYTES as u32, 0, 7, 9]
        .map(u32::to_be_bytes)
        .concat();
    let mut wal = [header.clone(), checksum(&header)].concat();
    while !input.is_empty() && wal.len() < 64 * PAGE_BYTES {
        let number = input.byte();
        let pages_at_commit = input.number() as u32;
        let start = usize::from(number.saturating_sub(1)) * PAGE_BYTES % DATABASE.len();
        let page = patched(DATABASE[start..start + PAGE_BYTES].to_vec(), input.chunk());
        let fields = [number.into(), pages_at_commit].map(u32::to_be_bytes).concat();
        wal.extend(
            [&fields[..], &header[16..], &checksum(&[&fields[..], &page].concat()), &page].concat(),
        );
    }
    wal
}
