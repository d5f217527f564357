//! Fuzzes the checkpoint in three modes:
//!
//! - File corruption. A corrupt file is either rejected, or reads as one of the two checkpoints
//!   that LMDB retains and stays consistent under further writes.
//! - Repair. The file and the copy of its head are corrupt. The server either reports a fault, or
//!   starts with all its data.
//! - Arbitrary rows. The server either starts or reports a fault.
//!
//! Input: the mode, then the modifications.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use bramble_core::backend::{Backend, Options, Table, WriteError};
use bramble_core::error::Fault;
use bramble_core::mvcc::Store;
use bramble_core::pb::etcdserverpb::RangeRequest;

use super::data_dir::{self, DataDir, FIXTURE};
use super::input::Input;

const OPTIONS: Options = Options { map_bytes: 8 << 20, no_fsync: true };
const TABLES: [Table; 5] = [Table::Alarm, Table::Member, Table::Lease, Table::Meta, Table::Row];
const PAGE: usize = 4096;

type Rows = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

/// The contents of the newest checkpoint in the fixture and of its predecessor.
static CHECKPOINTS: LazyLock<[Rows; 2]> = LazyLock::new(|| {
    let dir = DataDir::new();
    let mut image = FIXTURE.db.clone();
    let newest = rows_of(&dir, &image);
    // Zeroing the newer meta page's transaction id makes LMDB use the older one.
    let newer = usize::from(
        image[PAGE + TXN_ID_OFFSET..PAGE + TXN_ID_OFFSET + 8]
            > image[TXN_ID_OFFSET..TXN_ID_OFFSET + 8],
    );
    image[newer * PAGE + TXN_ID_OFFSET..][..8].fill(0);
    [newest, rows_of(&dir, &image)]
});

/// Offset of the transaction id in a meta page on 64-bit machines. In the fixture, the two ids
/// differ only in their first byte.
const TXN_ID_OFFSET: usize = 144;

thread_local! {
    static DIR: RefCell<DataDir> = RefCell::new(DataDir::new());
}

pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    DIR.with_borrow(|dir| match input.byte() % 8 {
        0 | 4 => rows(dir, &mut input),
        2 | 7 => repair(dir, &mut input),
        _ => image(dir, &mut input),
    });
}

fn rows_of(dir: &DataDir, image: &[u8]) -> Rows {
    dir.install_checkpoint(image);
    let backend = Backend::open(&dir.db(), OPTIONS).expect("the fixture is valid");
    read(&backend).expect("the fixture is valid")
}

fn read(backend: &Backend) -> Result<Rows, Fault> {
    let mut rows = Rows::new();
    let reader = backend.reader()?;
    for table in TABLES {
        reader.scan(table, b"", |key, value| {
            rows.insert((table as u8, key.to_vec()), value.to_vec());
            Ok(true)
        })?;
    }
    Ok(rows)
}

fn image(dir: &DataDir, input: &mut Input<'_>) {
    let mut image = FIXTURE.db.clone();
    for _ in 0..=input.byte() % 4 {
        corrupt(&mut image, input);
    }
    dir.install_checkpoint(&image);
    let assert_names_file = |fault: &Fault| {
        let text = fault.to_string();
        assert!(
            text.contains("checkpoint") || text.contains(&*dir.db().to_string_lossy()),
            "{text}"
        );
    };
    let rows = match open(&dir.db()) {
        Ok(rows) => rows,
        Err(fault) => return assert_names_file(&fault),
    };
    // A power loss during the first start can leave an all-zero file, which counts as no
    // checkpoint.
    let is_none = rows.is_empty() && image.iter().all(|byte| *byte == 0);
    assert!(
        is_none || CHECKPOINTS.contains(&rows),
        "an accepted checkpoint is one that was written"
    );
    if let Err(fault) = write_more(&dir.db(), rows) {
        assert_names_file(&fault);
    }
}

/// Starts a server on a corrupt file, which makes it scan the leaves and read the copy of the head.
fn repair(dir: &DataDir, input: &mut Input<'_>) {
    let mut image = FIXTURE.db.clone();
    for _ in 0..=input.byte() % 4 {
        corrupt(&mut image, input);
    }
    dir.install_checkpoint(&image);
    if input.bool() {
        let mut head = FIXTURE.head[..FIXTURE.head.len() - 4].to_vec();
        for _ in 0..input.byte() % 3 {
            corrupt(&mut head, input);
        }
        head.extend(crc32c::crc32c(&head).to_le_bytes());
        std::fs::write(dir.head(), head).expect("write the copy of the head");
    }
    let Ok(server) = dir.start(&dir.disk()) else { return };
    assert_eq!(
        data_dir::contents(&server.handle()),
        FIXTURE.contents,
        "a member that starts has all its data"
    );
    server.stop();
    server.wait().expect("a member that starts has an intact checkpoint");
}

/// Reads the checkpoint as a starting server does, and returns its rows.
fn open(path: &Path) -> Result<Rows, Fault> {
    let backend = Arc::new(Backend::open(path, OPTIONS)?);
    let store = Store::open(backend.clone(), &mut |_, _| {}, |_, _| {})?;
    let rows = read(&backend)?;
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    store.range(&all)?.expect("the current revision is readable").rows.take_while(|_| true)?;
    store.hash_kv(0)?.expect("the current revision can be hashed");
    Ok(rows)
}

/// Writes more rows, reusing the pages that the file lists as free, and checks that existing rows
/// survive.
fn write_more(path: &Path, mut rows: Rows) -> Result<(), Fault> {
    let backend = Backend::open(path, OPTIONS)?;
    backend.load(Table::Row, |_, _| Ok(()))?;
    for round in 0..4u8 {
        let written = backend.write(|writer| {
            for n in 0..8u8 {
                writer.put(Table::Meta, &[b'z', round, n], &[n; 1500])?;
            }
            writer.put(Table::Meta, &[b'z', round], &[round; 9000])?;
            writer.delete(Table::Meta, &[b'z', round.wrapping_sub(1)])
        });
        match written {
            Ok(()) => {}
            Err(WriteError::Full(why)) => return Err(Fault::new(why)),
            Err(WriteError::Fault(fault)) => return Err(fault),
        }
        for n in 0..8u8 {
            rows.insert((Table::Meta as u8, vec![b'z', round, n]), vec![n; 1500]);
        }
        rows.insert((Table::Meta as u8, vec![b'z', round]), vec![round; 9000]);
        rows.remove(&(Table::Meta as u8, vec![b'z', round.wrapping_sub(1)]));
        assert!(read(&backend)? == rows, "the checkpoint holds the old rows and the new ones");
    }
    Ok(())
}

/// Corrupts `image`, with a bias towards page headers.
fn corrupt(image: &mut Vec<u8>, input: &mut Input<'_>) {
    let page = usize::from(input.byte()) % (image.len() / PAGE).max(1) * PAGE;
    let within = match input.byte() {
        small @ 0..100 => usize::from(small) * 2,
        _ => usize::from(input.u16()) % PAGE,
    };
    let at = (page + within).min(image.len().saturating_sub(1));
    match input.byte() % 8 {
        0 => image[at] ^= 1 << (input.byte() % 8),
        1 => overwrite(image, at, &input.u16().to_le_bytes()),
        2 => overwrite(image, at, &input.number().to_le_bytes()),
        3 => overwrite(image, at, input.chunk()),
        4 => image.truncate(at),
        5 => overwrite(image, page, &[0; PAGE]),
        _ => {
            let from = usize::from(input.byte()) % (image.len() / PAGE).max(1) * PAGE;
            let copied = image[from..(from + PAGE).min(image.len())].to_vec();
            overwrite(image, page, &copied);
        }
    }
    if image.is_empty() {
        image.push(0);
    }
}

fn overwrite(bytes: &mut [u8], at: usize, with: &[u8]) {
    let count = with.len().min(bytes.len() - at);
    bytes[at..at + count].copy_from_slice(&with[..count]);
}

/// Starts a server on arbitrary rows that have valid checksums.
fn rows(dir: &DataDir, input: &mut Input<'_>) {
    dir.install_checkpoint(&FIXTURE.db);
    change_rows(&dir.db(), input);
    let server = match dir.start(&dir.disk()) {
        Ok(server) => server,
        Err(fault) => return assert!(!fault.to_string().is_empty()),
    };
    data_dir::serve(&server.handle());
    server.stop();
    // An invalid row may be detected only after startup, so a fault is acceptable here.
    let _ = server.wait();
}

fn change_rows(path: &Path, input: &mut Input<'_>) {
    let backend = Backend::open(path, OPTIONS).expect("the fixture is valid");
    let present = read(&backend).expect("the fixture is valid");
    let written = backend.write(|writer| {
        for _ in 0..=input.byte() % 8 {
            let table = input.pick(&TABLES);
            let keys: Vec<&Vec<u8>> =
                present.keys().filter(|(of, _)| *of == table as u8).map(|(_, key)| key).collect();
            let key = match keys.get(usize::from(input.byte())) {
                Some(key) => (*key).clone(),
                None => input.chunk().to_vec(),
            };
            match input.byte() % 4 {
                0 => writer.delete(table, &key)?,
                1 => writer.put(table, &key, &input.u64().to_be_bytes())?,
                2 => writer.put(table, &key, input.chunk())?,
                // Modify a valid value slightly, since few random byte strings get past the
                // decoders.
                _ => {
                    let mut value = present
                        .values()
                        .nth(usize::from(input.byte()))
                        .cloned()
                        .unwrap_or_default();
                    let from = usize::from(input.byte()).min(value.len());
                    let to = (from + usize::from(input.byte() % 4)).min(value.len());
                    value.splice(from..to, input.chunk().iter().copied());
                    writer.put(table, &key, &value)?;
                }
            }
        }
        Ok(())
    });
    // The write may fail, because a key can exceed LMDB's size limit.
    drop(written);
}
