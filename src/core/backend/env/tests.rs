//! Tests of transactions, defragmentation and file handling.

use std::assert_matches;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};

use super::error::fault;
use super::files::{initial_temp_path, unique_sibling};
use super::open::{LOCK_FILE_BYTES, allocate_lock_file};
use super::{Backend, Options, WriteError};
use crate::backend::{Table, sigbus};

const OPTIONS: Options = Options { map_bytes: 16 << 20, no_fsync: true };

fn open() -> (tempfile::TempDir, Backend) {
    let dir = tempfile::tempdir().unwrap();
    let backend = Backend::open(&dir.path().join("db"), OPTIONS).unwrap();
    (dir, backend)
}

fn value(backend: &Backend, table: Table, key: &[u8]) -> Option<Vec<u8>> {
    backend.reader().unwrap().get(table, key).unwrap().map(<[u8]>::to_vec)
}

#[test]
fn batch_is_atomic() {
    let (dir, backend) = open();
    backend.write(|w| w.put(Table::Meta, b"a", b"1")).unwrap();
    let failed = backend.write(|w| {
        w.put(Table::Meta, b"a", b"2")?;
        Err(WriteError::Full("on purpose".into()))
    });
    assert_matches!(failed, Err(WriteError::Full(_)));
    drop(backend);
    let backend = Backend::open(&dir.path().join("db"), OPTIONS).unwrap();
    assert_eq!(value(&backend, Table::Meta, b"a").as_deref(), Some(&b"1"[..]));
}

#[test]
fn reader_is_isolated_from_later_batches() {
    let (_dir, backend) = open();
    backend.write(|w| w.put(Table::Row, b"k", b"old")).unwrap();
    let mut reader = backend.reader().unwrap();
    backend.write(|w| w.put(Table::Row, b"k", b"new")).unwrap();
    assert_eq!(reader.get(Table::Row, b"k").unwrap(), Some(&b"old"[..]));
}

#[test]
fn scan_stays_in_its_table() {
    let (_dir, backend) = open();
    backend
        .write(|w| {
            w.put(Table::Lease, b"x", b"lease")?;
            w.put(Table::Meta, b"x", b"meta")?;
            w.append(Table::Row, b"x", b"row")
        })
        .unwrap();
    let mut seen = Vec::new();
    let reader = backend.reader().unwrap();
    reader
        .scan(Table::Meta, b"", |key, value| {
            seen.push((key.to_vec(), value.to_vec()));
            Ok(true)
        })
        .unwrap();
    assert_eq!(seen, [(b"x".to_vec(), b"meta".to_vec())]);
}

#[test]
fn full_map_is_reported_and_recoverable() {
    let (_dir, backend) = open();
    let filled = (0..100u32)
        .find_map(|n| backend.write(|w| w.put(Table::Row, &n.to_be_bytes(), &[0; 1 << 20])).err());
    assert_matches!(filled, Some(WriteError::Full(_)));
    backend.write(|w| w.delete(Table::Row, &0u32.to_be_bytes())).unwrap();
    assert_eq!(value(&backend, Table::Row, &0u32.to_be_bytes()), None);
}

/// After the quota is lowered, the requested map may be smaller than the file, and LMDB copies
/// pages before it frees any.
#[test]
fn deletions_succeed_with_a_small_map() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let large = Backend::open(&path, OPTIONS).unwrap();
    large
        .write(|w| (0..5000u32).try_for_each(|n| w.put(Table::Row, &n.to_be_bytes(), &[7; 1000])))
        .unwrap();
    large.defragment(&|| false, &|| false).unwrap().unwrap();
    drop(large);
    let small = Backend::open(&path, Options { map_bytes: 1 << 20, ..OPTIONS }).unwrap();
    for _ in 0..2 {
        small
            .write(|w| {
                (0..5000u32).step_by(50).try_for_each(|n| w.delete(Table::Row, &n.to_be_bytes()))
            })
            .unwrap();
        small.defragment(&|| false, &|| false).unwrap().unwrap();
    }
}

#[test]
fn defragmentation_shrinks_file_and_keeps_rows() {
    let (_dir, backend) = open();
    for n in 0..8u32 {
        backend.write(|w| w.put(Table::Row, &n.to_be_bytes(), &[n as u8; 1 << 20])).unwrap();
    }
    backend.write(|w| (0..7u32).try_for_each(|n| w.delete(Table::Row, &n.to_be_bytes()))).unwrap();
    let before = backend.size().unwrap();
    backend.defragment(&|| true, &|| false).unwrap().unwrap();
    let after = backend.size().unwrap();
    assert!(after.file < before.file / 2, "{before:?} {after:?}");
    assert_eq!(value(&backend, Table::Row, &7u32.to_be_bytes()), Some(vec![7; 1 << 20]));
    backend.write(|w| w.put(Table::Meta, b"after", b"wards")).unwrap();
    assert_eq!(value(&backend, Table::Meta, b"after").as_deref(), Some(&b"wards"[..]));
}

#[test]
fn defragmentation_keeps_mode_and_cleans_up() {
    let (dir, backend) = open();
    backend.write(|w| w.put(Table::Row, b"k", b"v")).unwrap();
    backend.defragment(&|| true, &|| false).unwrap().unwrap();
    let mode = fs::metadata(dir.path().join("db")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let mut names: Vec<_> =
        fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["db"]);
}

#[test]
fn defragmentation_preserves_hard_linked_file() {
    let (dir, backend) = open();
    backend.write(|w| w.put(Table::Row, b"k", b"v")).unwrap();
    let kept = dir.path().join("kept");
    fs::hard_link(dir.path().join("db"), &kept).unwrap();
    backend.defragment(&|| false, &|| false).unwrap().unwrap();
    assert_eq!(
        value(&Backend::open(&kept, OPTIONS).unwrap(), Table::Row, b"k").as_deref(),
        Some(&b"v"[..])
    );
}

#[test]
fn resource_limit_is_not_corruption() {
    let message = |errno| {
        fault(Path::new("db"), "open", &io::Error::from_raw_os_error(errno).into()).to_string()
    };
    assert!(!message(libc::EMFILE).contains("Restore a backup"));
    assert!(message(libc::EIO).contains("Restore a backup"));
}

#[test]
fn failed_swap_keeps_rows() {
    let (dir, backend) = open();
    backend.write(|w| w.put(Table::Row, b"k", b"v")).unwrap();
    assert!(backend.swap_in(&dir.path().join("not there"), backend.ledger().unwrap()).is_err());
    assert!(backend.reader().is_err());
    assert_matches!(backend.write(|_| Ok(())), Err(WriteError::Fault(_)));
    assert!(backend.defragment(&|| false, &|| false).is_err());
    assert!(backend.size().is_err());
    drop(backend);
    let backend = Backend::open(&dir.path().join("db"), OPTIONS).unwrap();
    assert_eq!(value(&backend, Table::Row, b"k").as_deref(), Some(&b"v"[..]));
}

/// A response to a slow client keeps the old file open indefinitely.
#[test]
fn installed_file_reopens_while_old_one_is_read() {
    let (dir, old) = open();
    let path = dir.path().join("db");
    old.write(|w| w.put(Table::Row, b"k", b"old")).unwrap();
    let mut new = Backend::create_staged(&path, OPTIONS).unwrap();
    new.write(|w| w.put(Table::Row, b"k", b"new")).unwrap();
    new.sync().unwrap();
    new.install().unwrap();
    // Simulates a map that was too small while both files were mapped.
    new.options.map_bytes *= 2;
    let full = new.write(|_| Err(WriteError::Full("on purpose".into())));
    assert_matches!(full, Err(WriteError::Full(_)));
    assert_eq!(new.map_bytes().unwrap(), 2 * OPTIONS.map_bytes, "the file was reopened");
    assert_eq!(value(&new, Table::Row, b"k").as_deref(), Some(&b"new"[..]));
    assert_eq!(value(&old, Table::Row, b"k").as_deref(), Some(&b"old"[..]));
    assert!(sigbus::map_of(&path).is_some(), "the signal handler can find the map");
    let names: Vec<_> =
        fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["db"]);
}

#[test]
fn blank_file_and_temporary_files_are_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    for left in [vec![], vec![0; 100], vec![0; 8192]] {
        fs::write(&path, left).unwrap();
        let copy = unique_sibling(&path, "compact");
        fs::write(&copy, b"half a copy").unwrap();
        fs::write(initial_temp_path(&path), b"half a file").unwrap();
        let backend = Backend::open(&path, OPTIONS).unwrap();
        backend.write(|w| w.put(Table::Row, b"k", b"v")).unwrap();
        assert!(!copy.exists() && !initial_temp_path(&path).exists());
    }
}

#[test]
fn zeroed_meta_pages_are_rejected() {
    let (dir, backend) = open();
    backend.write(|w| w.put(Table::Row, b"k", b"v")).unwrap();
    drop(backend);
    let path = dir.path().join("db");
    let mut bytes = fs::read(&path).unwrap();
    bytes[..8192].fill(0);
    fs::write(&path, &bytes).unwrap();
    assert!(Backend::open(&path, OPTIONS).err().unwrap().to_string().contains("not the meta page"));
    assert_eq!(fs::read(&path).unwrap(), bytes);
}

/// Each thread of the blocking pool may hold a reader.
#[test]
fn reader_table_covers_all_threads() {
    let (_dir, backend) = open();
    let readers: Vec<_> = (0..600).map(|_| backend.reader().unwrap()).collect();
    assert_eq!(readers.len(), 600);
}

#[test]
fn lock_file_is_preallocated() {
    use std::os::unix::fs::MetadataExt;
    let dir = tempfile::tempdir().unwrap();
    allocate_lock_file(&dir.path().join("db")).unwrap();
    let lock = fs::metadata(dir.path().join("db-lock")).unwrap();
    assert!(
        lock.blocks() * 512 >= lock.len() && lock.len() >= LOCK_FILE_BYTES,
        "{} blocks",
        lock.blocks()
    );
}

#[test]
fn corrupt_row_is_reported() {
    let (dir, backend) = open();
    backend.write(|w| w.put(Table::Row, b"k", b"a value to be found in the file")).unwrap();
    drop(backend);
    let path = dir.path().join("db");
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(7).rposition(|w| w == b"a value").unwrap();
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    let backend = Backend::open(&path, OPTIONS).unwrap();
    let fault = backend.reader().unwrap().get(Table::Row, b"k").unwrap_err().to_string();
    assert!(fault.contains("7e6b") && fault.contains("checksum"), "{fault}");
}

#[test]
fn truncated_file_is_rejected() {
    let (dir, backend) = open();
    for n in 0..64u32 {
        backend.write(|w| w.put(Table::Row, &n.to_be_bytes(), &[7; 3000])).unwrap();
    }
    drop(backend);
    let path = dir.path().join("db");
    let whole = fs::read(&path).unwrap();
    for pages in 0..whole.len() / 4096 {
        fs::write(&path, &whole[..pages * 4096]).unwrap();
        let read = Backend::open(&path, OPTIONS).and_then(|b| {
            let mut rows = 0;
            b.reader()?.scan(Table::Row, b"", |_, _| {
                rows += 1;
                Ok(true)
            })?;
            Ok(rows)
        });
        if let Ok(rows) = read {
            assert!(rows == 0 && pages == 0 || rows == 64, "{rows} rows of {pages} pages");
        }
    }
}

#[test]
fn lock_file_is_in_memory() {
    let (dir, backend) = open();
    std::os::unix::fs::symlink("/proc/self/fd/none", dir.path().join("other-lock")).unwrap();
    let other = Backend::open(&dir.path().join("other"), OPTIONS).unwrap();
    for backend in [&backend, &other] {
        backend.write(|w| w.put(Table::Meta, b"a", b"1")).unwrap();
        let reader = backend.reader().unwrap();
        assert_eq!(value(backend, Table::Meta, b"a").as_deref(), Some(&b"1"[..]));
        drop(reader);
        backend.defragment(&|| true, &|| false).unwrap().unwrap();
        assert_eq!(value(backend, Table::Meta, b"a").as_deref(), Some(&b"1"[..]));
    }
    let mut names: Vec<_> =
        fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["db", "other"]);
}

#[test]
fn interrupted_defragmentation_is_cleaned_up() {
    let (dir, backend) = open();
    drop(backend);
    fs::write(dir.path().join("db.compact"), "half").unwrap();
    Backend::open(&dir.path().join("db"), OPTIONS).unwrap();
    assert!(!dir.path().join("db.compact").exists());
}

#[test]
fn foreign_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    fs::write(&path, vec![0x55; 9000]).unwrap();
    let fault = Backend::open(&path, OPTIONS).err().unwrap().to_string();
    assert!(fault.contains("not the meta page"), "{fault}");
    let mut bbolt = vec![0; 32 * 1024];
    bbolt[16..20].copy_from_slice(&[0xED, 0xDA, 0x0C, 0xED]);
    fs::write(&path, &bbolt).unwrap();
    let fault = Backend::open(&path, OPTIONS).err().unwrap().to_string();
    assert!(fault.contains("a database of etcd") && !fault.contains("corrupt"), "{fault}");
    assert_eq!(fs::read(&path).unwrap(), bbolt);
    let mut other = vec![0; 32 * 1024];
    let magic_at = if size_of::<usize>() == 8 { 12 } else { 16 };
    other[magic_at..][..4].copy_from_slice(&0xBEEF_C0DE_u32.to_ne_bytes());
    fs::write(&path, &other).unwrap();
    let fault = Backend::open(&path, OPTIONS).err().unwrap().to_string();
    assert!(fault.contains("-bit bramble") && !fault.contains("corrupt"), "{fault}");
}
