//! Corruption tests. Whatever part of the file is corrupt, reads return the right data or a fault
//! with a message. They never return wrong data or raise a signal.
//!
//! LMDB may crash the process, so the cases run in a child process that records its progress in a
//! file. `DAMAGE_SEED` selects the cases, and `DAMAGE_CASES` sets the number of bit flips per page.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};

use super::meta::Meta;
use super::{Backend, Options, Table, WriteError};
use crate::error::Fault;
use crate::host::sim::SimRandom;

const OPTIONS: Options = Options { map_bytes: 64 << 20, no_fsync: true };
const CHILD: &str = "backend::tests::corruption_child";

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// A file with three tree levels, overflow pages and free pages. `states` holds its rows after each
/// of the last two commits.
struct Sample {
    file: Vec<u8>,
    /// The file four commits earlier.
    older: Vec<u8>,
    /// The file before the last commit.
    before: Vec<u8>,
    states: [Rows; 2],
    page: usize,
}

fn value(rng: &SimRandom) -> Vec<u8> {
    let len = match rng.index(12) {
        0 => 3000 + rng.index(10_000),
        1..5 => rng.index(200),
        _ => 1400 + rng.index(500),
    };
    let first = rng.index(256);
    (0..len).map(|at| (first + at * 7) as u8).collect()
}

/// A revision's key. Only rows with such keys are split into parts.
fn key(n: u64) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&n.to_be_bytes());
    key
}

fn sample() -> Sample {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let backend = Backend::open(&path, OPTIONS).unwrap();
    let rng = SimRandom::new(0x5eed);
    let mut rows = Rows::new();
    let mut states = [Rows::new(), Rows::new()];
    let mut older = Vec::new();
    let mut before = Vec::new();
    for batch in 0..24_u64 {
        before = fs::read(&path).unwrap();
        states[0] = rows.clone();
        backend
            .write(|writer| {
                writer.put(Table::Meta, b"batch", &batch.to_be_bytes())?;
                for n in 0..30 {
                    let key = key(batch * 100 + n);
                    let value = value(&rng);
                    writer.append(Table::Row, &key, &value)?;
                    rows.insert(key.to_vec(), value);
                }
                for _ in 0..9 {
                    let key = rows.keys().nth(rng.index(rows.len())).unwrap().clone();
                    rows.remove(&key);
                    writer.delete(Table::Row, &key)?;
                }
                Ok(())
            })
            .unwrap();
        if batch == 19 {
            older = fs::read(&path).unwrap();
        }
    }
    states[1] = rows;
    let page =
        usize::from(u16::from_ne_bytes(fs::read(&path).unwrap()[40..42].try_into().unwrap()));
    drop(backend);
    Sample { file: fs::read(&path).unwrap(), older, before, states, page }
}

/// Number of corruption types other than bit flips.
const KINDS: usize = 7;

impl Sample {
    fn pages(&self) -> usize {
        self.file.len() / self.page
    }

    /// Returns the file with page `at` corrupted, and a description. Cases from `KINDS` on flip one
    /// bit, preferably in the header or the node offsets.
    fn corrupted(&self, at: usize, case: usize, rng: &SimRandom) -> (Vec<u8>, String) {
        let mut file = self.file.clone();
        let range = at * self.page..(at + 1) * self.page;
        let other = rng.index(self.pages());
        let what = match case {
            0 => {
                file[range].fill(0);
                "zeros".to_owned()
            }
            1 => {
                file[range].fill(0xff);
                "ones".to_owned()
            }
            2 => {
                file.copy_within(other * self.page..(other + 1) * self.page, range.start);
                format!("replaced by page {other}")
            }
            3 => {
                file.truncate(range.start);
                "truncated before the page".to_owned()
            }
            4 => {
                file.truncate(range.start + rng.index(self.page));
                "truncated within the page".to_owned()
            }
            5 => {
                let Some(stale) = self.older.get(range.clone()) else {
                    return (file, "unchanged".to_owned());
                };
                file[range].copy_from_slice(stale);
                "stale contents".to_owned()
            }
            6 => {
                let from = range.start + rng.index(self.page);
                file[from..range.end].iter_mut().for_each(|byte| *byte = rng.index(256) as u8);
                format!("random from byte {from} on")
            }
            _ => {
                let byte = match rng.index(4) {
                    0 => rng.index(16),
                    1 => 16 + rng.index(2 * 20),
                    _ => rng.index(self.page),
                };
                let bit = rng.index(8);
                file[range.start + byte] ^= 1 << bit;
                format!("bit {bit} of its byte {byte}")
            }
        };
        (file, what)
    }
}

/// Reads the file in every possible way, writes some batches, defragments it, and reads it again.
fn use_file(path: &Path, states: &[Rows]) -> Result<(), Fault> {
    let backend = Backend::open(path, OPTIONS)?;
    let mut loaded = Rows::new();
    backend.load(Table::Row, |key, value| {
        loaded.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    assert!(
        states.contains(&loaded),
        "{} rows were loaded, and they are not those written",
        loaded.len()
    );
    let mut reader = backend.reader()?;
    for (key, value) in &loaded {
        assert_eq!(reader.get(Table::Row, key)?, Some(&value[..]));
    }
    let mut scanned = Rows::new();
    reader.scan(Table::Row, b"", |key, value| {
        scanned.insert(key.to_vec(), value.to_vec());
        Ok(true)
    })?;
    assert_eq!(scanned, loaded);
    drop(reader);
    for n in 0..3_u64 {
        let deleted = loaded.keys().nth(loaded.len() / 3).unwrap().clone();
        let key = key(1_000_000 + n);
        let written = backend.write(|writer| {
            writer.delete(Table::Row, &deleted)?;
            writer.append(Table::Row, &key, &[7; 9000])
        });
        if let Err(WriteError::Fault(fault)) = written {
            return Err(fault);
        }
        loaded.remove(&deleted);
        loaded.insert(key.to_vec(), vec![7; 9000]);
    }
    backend.defragment(&|| false, &|| false)?.expect("defragmentation succeeds");
    drop(backend);
    let mut again = Rows::new();
    Backend::open(path, OPTIONS)?.load(Table::Row, |key, value| {
        again.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    assert_eq!(again, loaded, "after more batches");
    Ok(())
}

fn number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

/// Runs the corruption cases in a child process.
#[test]
#[ignore = "a child process of the corruption tests"]
fn corruption_child() {
    let Ok(note) = std::env::var("DAMAGE_NOTE") else { return };
    let seed = number("DAMAGE_SEED", 1);
    let cases = number("DAMAGE_CASES", 0);
    let sample = sample();
    // The test syncs thousands of files, so prefer a tmpfs.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let path = dir.path().join("db");
    let mut rejected = 0;
    let mut right = 0;
    for page in 0..sample.pages() {
        // The quick test gives each page two of the cases.
        let shared = if cases == 0 {
            (0..2).map(|n| (page * 2 + n) % (KINDS + 2)).collect()
        } else {
            Vec::from_iter(0..KINDS + cases)
        };
        for case in shared {
            let rng = SimRandom::new(((seed * 1_000_003 + page) * 1009 + case + 1) as u64);
            let (file, what) = sample.corrupted(page, case, &rng);
            fs::write(&note, format!("page {page}: {what}")).unwrap();
            if file.is_empty() {
                // An empty file is recreated. WAL recovery decides whether that loses data.
                continue;
            }
            fs::write(&path, file).unwrap();
            match use_file(&path, &sample.states) {
                Ok(()) => right += 1,
                Err(fault) => {
                    let fault = fault.to_string();
                    assert!(
                        fault.contains(path.to_str().unwrap())
                            && fault.contains("Restore a backup"),
                        "{fault}"
                    );
                    assert!(
                        fault.contains(" at byte ") || fault.contains("the row "),
                        "the fault names no location: {fault}"
                    );
                    rejected += 1;
                }
            }
        }
    }
    fs::write(&note, format!("{rejected} rejected, {right} read correctly")).unwrap();
}

/// Simulates a power cut before a commit's meta page is written. Each page of the commit is written
/// fully, partly or not at all.
#[test]
fn torn_commit_leaves_previous_commit() {
    let sample = sample();
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let path = dir.path().join("db");
    for seed in 1..=40 {
        let rng = SimRandom::new(seed);
        let mut file = sample.before.clone();
        if rng.index(2) == 0 {
            file.resize(sample.file.len(), 0);
        }
        for at in 2..file.len() / sample.page {
            let begin = at * sample.page;
            let end = (at + 1) * sample.page;
            let (from, to) = match rng.index(5) {
                0 => (begin, begin),
                1 => (begin, begin + rng.index(sample.page / 512) * 512),
                2 => (begin + rng.index(sample.page / 512) * 512, end),
                _ => (begin, end),
            };
            file[from..to].copy_from_slice(&sample.file[from..to]);
        }
        fs::write(&path, file).unwrap();
        use_file(&path, &sample.states[..1]).unwrap_or_else(|fault| panic!("seed {seed}: {fault}"));
    }
}

/// Raises SIGBUS, SIGSEGV or SIGABRT in a child process.
#[test]
#[ignore = "a child process of the signal handler tests"]
fn faulting_child() {
    let Ok(fault) = std::env::var("GUARD_FAULT") else { return };
    let path = Path::new(&std::env::var("GUARD_DIR").unwrap()).join("db");
    let backend = Backend::open(&path, OPTIONS).unwrap();
    backend.write(|writer| writer.put(Table::Row, b"key", b"value")).unwrap();
    backend.defragment(&|| false, &|| false).unwrap().unwrap();
    if let Ok(seed) = fault.parse() {
        use_with_corrupt_branch(&backend, &path, SimRandom::new(seed));
    } else if fault == "abort" {
        super::sigbus::in_lmdb(|| std::process::abort())
    } else if fault == "map" {
        fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(2 * 4096).unwrap();
        println!("{:?}", backend.reader().unwrap().get(Table::Row, b"key"));
    } else {
        // SAFETY: deliberately invalid. Nothing is mapped at this address, so the process ends
        // here.
        println!("{}", unsafe { std::ptr::read_volatile(std::ptr::without_provenance::<u8>(16)) });
    }
}

/// Corrupts the root of an open file. Every use must then return the right data or a fault.
fn use_with_corrupt_branch(backend: &Backend, path: &Path, rng: SimRandom) {
    backend
        .write(|writer| (0..300).try_for_each(|n| writer.put(Table::Row, &key(n), &[n as u8; 500])))
        .unwrap();
    let file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let meta = Meta::newest(path, &file).unwrap();
    // The header and the node offsets are at the start of the page, and the nodes at its end.
    for n in 0..8 {
        let at = if n % 2 == 0 {
            10 + rng.index(100) as u64
        } else {
            meta.page_bytes - 1 - rng.index(900) as u64
        };
        file.write_all_at(&[rng.index(256) as u8], meta.main.root * meta.page_bytes + at).unwrap();
    }
    assert_matches!(backend.write(|writer| writer.delete(Table::Row, &key(7))), Err(WriteError::Fault(fault)) if fault.is_corruption());
    assert!(backend.defragment(&|| false, &|| false).is_err_and(|fault| fault.is_corruption()));
    for n in 0..300 {
        match backend.reader().unwrap().get(Table::Row, &key(n)) {
            Ok(value) => assert_eq!(value, Some(&[n as u8; 500][..])),
            Err(fault) => assert!(fault.is_corruption()),
        }
    }
}

#[test]
fn branch_page_corrupted_in_use_raises_no_signal() {
    for kind in (1..=30).map(|seed| (seed * 7919).to_string()).chain(["abort".to_owned()]) {
        let output = fault(&kind);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_reported =
            output.status.code() == Some(1) && stderr.contains("was corrupted while in use");
        assert!(
            is_reported || output.status.success() && kind != "abort",
            "{kind}: {}: {stderr}",
            output.status
        );
    }
}

fn fault(kind: &str) -> std::process::Output {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child
        .args(["backend::tests::faulting_child", "--exact", "--ignored", "--nocapture"])
        .env("GUARD_FAULT", kind);
    // The child may end without cleaning up.
    let dir = tempfile::tempdir().unwrap();
    child.env("GUARD_DIR", dir.path()).stdin(Stdio::null()).output().unwrap()
}

#[test]
fn unreadable_mapped_page_exits_with_message() {
    let output = fault("map");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{}: {stderr}", output.status);
    assert!(
        stderr.contains("/db is no longer readable") && stderr.contains("Restore a backup"),
        "{stderr}"
    );
}

#[test]
fn unrelated_segfault_is_not_handled() {
    let output = fault("other");
    assert_eq!(
        std::os::unix::process::ExitStatusExt::signal(&output.status),
        Some(libc::SIGSEGV),
        "{}",
        output.status
    );
}

fn run_corruption_child(cases: usize) {
    let dir = tempfile::tempdir().unwrap();
    let note = dir.path().join("note");
    let child = Command::new(std::env::current_exe().unwrap())
        .args([CHILD, "--exact", "--ignored", "--nocapture"])
        .env("DAMAGE_NOTE", &note)
        .env("DAMAGE_CASES", number("DAMAGE_CASES", cases).to_string())
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let output = child.wait_with_output().unwrap();
    let note = fs::read_to_string(&note).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "DAMAGE_SEED={}: {note}: {}\n{stderr}",
        number("DAMAGE_SEED", 1),
        output.status
    );
    println!("{note}");
}

#[test]
fn corrupt_page_is_rejected_or_harmless() {
    run_corruption_child(0);
}

#[test]
#[ignore = "takes minutes: make soak SUITE=crash-disk"]
fn soak_bit_flips_are_rejected_or_harmless() {
    run_corruption_child(60);
}
