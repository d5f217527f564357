//! Lost writes: a page that reverts to its earlier contents is harmless or reported.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::backend::head::Head;
use crate::backend::meta::Meta;
use crate::backend::table::{add_checksum, tree_key};
use crate::backend::{Backend, Options, Table, WriteError};
use crate::error::Fault;

const OPTIONS: Options = Options { map_bytes: 64 << 20, no_fsync: false };

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn key(n: u64) -> Vec<u8> {
    [&n.to_be_bytes()[..], &[0; 4]].concat()
}

/// A checkpoint under a steady load, whose commits reuse the same few pages.
struct Sample {
    backend: Option<Backend>,
    path: PathBuf,
    rows: Rows,
    commits: u64,
    _dir: tempfile::TempDir,
}

impl Sample {
    fn new(commits: u64) -> Sample {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        Sample::new_in(dir, commits)
    }

    fn new_in(dir: tempfile::TempDir, commits: u64) -> Sample {
        let path = dir.path().join("db");
        Sample::of(Backend::open(&path, OPTIONS).unwrap(), dir, commits)
    }

    /// A file that is to be installed as `db`.
    fn staged(commits: u64) -> Sample {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { no_fsync: true, ..OPTIONS };
        Sample::of(Backend::create_staged(&dir.path().join("db"), options).unwrap(), dir, commits)
    }

    fn of(backend: Backend, dir: tempfile::TempDir, commits: u64) -> Sample {
        let mut files = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
        let staged = files.find(|path| path.extension().is_some_and(|suffix| suffix == "new"));
        let path = staged.unwrap_or_else(|| dir.path().join("db"));
        let backend = Some(backend);
        let mut sample = Sample { backend, path, rows: Rows::new(), commits: 0, _dir: dir };
        (0..commits).for_each(|_| sample.commit().unwrap());
        sample
    }

    fn backend(&self) -> &Backend {
        self.backend.as_ref().unwrap()
    }

    /// The first commit adds 40 rows. Each later one adds a row and removes one.
    fn commit(&mut self) -> Result<(), Fault> {
        self.commits += 1;
        let Sample { backend, rows, commits, .. } = self;
        let written = backend.as_ref().unwrap().write(|writer| {
            writer.put(Table::Meta, b"applied_index", &commits.to_be_bytes())?;
            for n in if *commits == 1 { 0..40 } else { *commits + 40..*commits + 41 } {
                let value = vec![n as u8; if n % 9 == 0 { 9000 } else { 400 }];
                writer.append(Table::Row, &key(n), &value)?;
                rows.insert(key(n), value);
            }
            let removed = rows.keys().nth(20).unwrap().clone();
            rows.remove(&removed);
            writer.delete(Table::Row, &removed)
        });
        written.map_err(WriteError::into_fault)
    }

    /// Asserts that every way to read returns the last commit, or a fault.
    fn check(&self) -> Result<(), Fault> {
        let mut reader = self.backend().reader()?;
        assert_eq!(
            reader.get(Table::Meta, b"applied_index")?,
            Some(&self.commits.to_be_bytes()[..])
        );
        let mut scanned = Rows::new();
        reader.scan(Table::Row, b"", |key, value| {
            Ok(scanned.insert(key.to_vec(), value.to_vec()).is_none())
        })?;
        assert!(scanned == self.rows, "a scan returned other rows");
        for (key, value) in &self.rows {
            assert_eq!(reader.get(Table::Row, key)?, Some(&value[..]));
        }
        Ok(())
    }

    fn restart(&mut self) -> Result<(), Fault> {
        self.backend = None;
        self.backend = Some(Backend::open(&self.path, OPTIONS)?);
        self.backend().load(Table::Row, |_, _| Ok(()))
    }

    fn meta(&self) -> Meta {
        Meta::newest(&self.path, &fs::File::open(&self.path).unwrap()).unwrap()
    }

    fn overwrite(&self, at: u64, bytes: &[u8]) {
        fs::OpenOptions::new()
            .write(true)
            .open(&self.path)
            .unwrap()
            .write_all_at(bytes, at)
            .unwrap();
    }

    /// Commits once more, as the disk loses the `nth` changed page. Returns that page's number.
    fn lose_write(&mut self, nth: usize) -> Option<usize> {
        let before = fs::read(&self.path).unwrap();
        self.commit().unwrap();
        let after = fs::read(&self.path).unwrap();
        let size = self.meta().page_bytes as usize;
        let (number, (old, _)) = before
            .chunks(size)
            .zip(after.chunks(size))
            .enumerate()
            .filter(|(_, (a, b))| a != b)
            .nth(nth)?;
        self.overwrite((number * size) as u64, old);
        Some(number)
    }

    /// Commits as release 0.2 does: without updating the seal or the copy of the head.
    fn commit_as_older_release(&mut self, is_applied_moved: bool) {
        self.backend = None;
        self.commits += u64::from(is_applied_moved);
        let mut options = heed::EnvOpenOptions::new();
        // SAFETY: the backend is closed, so nothing else uses the file.
        let env = unsafe {
            options.map_size(64 << 20).flags(heed::EnvFlags::NO_SUB_DIR).open(&self.path)
        }
        .unwrap();
        // This row is stored in one piece.
        let removed = key(2);
        self.rows.remove(&removed);
        let committed = env.create_databases_and_commit(env.write_txn().unwrap(), |opener, txn| {
            let tree: heed::Database<'_, heed::types::Bytes, heed::types::Bytes> =
                opener.create_database(txn, None)?;
            let mut bytes = Vec::new();
            add_checksum(b"mapplied_index", &self.commits.to_be_bytes(), &mut bytes);
            tree.put(txn, b"mapplied_index", &bytes)?;
            tree_key(Table::Row, &removed, &mut bytes);
            assert!(tree.delete(txn, &bytes)?);
            Ok::<_, heed::Error>(heed::CommitOrAbort::<(), ()>::Commit(()))
        });
        committed.unwrap();
        env.prepare_for_closing().wait();
    }
}

/// Calls `check` after the loss of each page of several commits.
fn for_each_lost_write(check: impl Fn(&mut Sample, usize)) {
    for commits in 5..9 {
        for nth in 0.. {
            let mut sample = Sample::new(commits);
            let Some(page) = sample.lose_write(nth) else {
                assert!(
                    nth >= 4,
                    "a commit writes a meta page, the root, leaves and the free list"
                );
                break;
            };
            check(&mut sample, page);
        }
    }
}

#[track_caller]
fn assert_corrupt<T>(result: Result<T, Fault>, page: usize) {
    assert!(
        result.is_err_and(|fault| fault.is_corruption()),
        "the loss of page {page} is not reported"
    );
}

#[test]
fn lost_write_fails_startup() {
    for_each_lost_write(|sample, page| assert_corrupt(sample.restart(), page));
}

#[test]
fn lost_write_keeps_a_staged_file_from_being_installed() {
    for commits in 5..9 {
        for nth in 0.. {
            let mut sample = Sample::staged(commits);
            let Some(page) = sample.lose_write(nth) else {
                assert!(nth >= 4);
                sample.backend().install().unwrap();
                sample.check().unwrap();
                break;
            };
            assert_corrupt(sample.backend().load(Table::Row, |_, _| Ok(())), page);
            assert_corrupt(sample.backend().install(), page);
            assert!(!sample.path.with_file_name("db").exists());
        }
    }
}

#[test]
fn lost_data_page_fails_startup_without_the_head() {
    for_each_lost_write(|sample, page| {
        fs::remove_file(Head::path(&sample.path)).unwrap();
        if page >= 2 {
            assert_corrupt(sample.restart(), page);
        }
    });
}

#[test]
fn lost_write_is_neither_served_nor_built_on() {
    for_each_lost_write(|sample, page| {
        assert!(sample.check().err().is_none_or(|fault| fault.is_corruption()));
        let before = fs::read(&sample.path).unwrap();
        match sample.commit() {
            // The commit did not touch the page.
            Ok(()) => assert_corrupt(sample.backend().scrub(&mut |_| true), page),
            Err(fault) => assert!(
                fault.is_corruption() && fs::read(&sample.path).unwrap() == before,
                "page {page}: {fault}"
            ),
        }
    });
}

#[test]
fn lost_write_fails_the_scrub_and_is_not_rewritten() {
    for_each_lost_write(|sample, page| {
        let before = fs::read(&sample.path).unwrap();
        assert_corrupt(sample.backend().scrub(&mut |_| true), page);
        assert_corrupt(sample.backend().defragment(&|| false, &|| false), page);
        assert!(fs::read(&sample.path).unwrap() == before);
        assert_eq!(
            fs::read_dir(sample.path.parent().unwrap()).unwrap().count(),
            2,
            "a temporary file remains"
        );
    });
}

#[test]
fn scrub_runs_beside_commits_and_defragmentation() {
    // Unlike tmpfs, this directory's file system usually has direct reads.
    let mut sample = Sample::new_in(tempfile::tempdir().unwrap(), 3);
    let backend = sample.backend.take().unwrap();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let scrubs = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                backend.scrub(&mut |bytes| bytes <= 256 << 10).unwrap();
                backend.reader().unwrap().scan(Table::Row, b"", |_, _| Ok(true)).unwrap();
            }
        });
        for n in 0..60 {
            backend
                .write(|writer| writer.put(Table::Row, &key(n % 7), &vec![n as u8; 100_000]))
                .unwrap();
            if n % 20 == 10 {
                backend.defragment(&|| false, &|| false).unwrap().unwrap();
            }
        }
        is_done.store(true, Ordering::Relaxed);
        scrubs.join().unwrap();
    });
    // The scrub holds no lock while it rests, and continues on the new file.
    let mut reads = 0;
    let mut defragment_once = |_| {
        reads += 1;
        reads > 1 || backend.defragment(&|| false, &|| false).unwrap().is_ok()
    };
    backend.scrub(&mut defragment_once).unwrap();
    assert!(reads > 3, "{reads} reads");
}

#[test]
fn scrub_stops_when_told_and_reports_a_deleted_file() {
    let sample = Sample::new(3);
    let meta = sample.meta();
    sample.overwrite(meta.main.root * meta.page_bytes + 100, b"damage");
    sample.backend().scrub(&mut |_| false).unwrap();
    assert_corrupt(sample.backend().scrub(&mut |_| true), meta.main.root as usize);
    fs::remove_file(&sample.path).unwrap();
    assert_corrupt(sample.backend().scrub(&mut |_| true), 0);
}

#[test]
fn commits_of_an_older_release_raise_no_alarm() {
    for (is_applied_moved, has_head) in [(true, true), (true, false), (false, true)] {
        let mut sample = Sample::new(5);
        sample.commit_as_older_release(is_applied_moved);
        if !has_head {
            fs::remove_file(Head::path(&sample.path)).unwrap();
        }
        for _ in 0..2 {
            sample.restart().unwrap();
            sample.check().unwrap();
            sample.backend().defragment(&|| false, &|| false).unwrap().unwrap();
        }
        sample.commit().unwrap();
        sample.restart().unwrap();
    }
}

#[test]
fn outdated_foreign_or_corrupt_head_is_harmless() {
    let mut sample = Sample::new(3);
    let head = Head::path(&sample.path);
    let outdated = fs::read(&head).unwrap();
    sample.commit().unwrap();
    let later_in_another_file = fs::read(Head::path(&Sample::new(9).path)).unwrap();
    let current = fs::read(&head).unwrap();
    for contents in [outdated, later_in_another_file, current[..5000].to_vec(), vec![7; 200_000]] {
        fs::write(&head, contents).unwrap();
        sample.restart().unwrap();
        sample.check().unwrap();
        assert!(fs::read(&head).unwrap() == current, "startup refreshes the copy");
    }
}
