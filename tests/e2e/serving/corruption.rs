//! Startup on a corrupt data directory with `--on-corruption=stop`: the server names the file, the
//! problem and the remedy, and exits with 1 rather than crashing. Once the file is repaired, it
//! starts with all its data.

use std::fs;
use std::path::{Path, PathBuf};

use bramble::pb::etcdserverpb::DefragmentRequest;

use super::failed_startup;
use crate::support::Server;
use crate::support::requests::{key, put};
use crate::support::server::free_port;

/// The remedy for a corrupt checkpoint or WAL segment.
const REMEDY: &str = "Restore a backup";

/// The data directory of a killed server, with a checkpoint and later entries in the WAL.
struct Sample(tempfile::TempDir);

impl Sample {
    fn new() -> Sample {
        let dir = tempfile::tempdir().unwrap();
        let mut server =
            Server::builder().data_dir(dir.path().join("data")).flag("--wal-page-size=0").start();
        let client = server.client();
        for n in 0..200 {
            client.call(&put(format!("key{n}"), "v".repeat(700)));
            if n == 150 {
                client.call(&DefragmentRequest {});
            }
        }
        drop(client);
        server.kill();
        Sample(dir)
    }

    fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    fn db(&self) -> PathBuf {
        self.data().join("member/snap/db")
    }

    fn segment(&self) -> PathBuf {
        self.data().join("member/wal/0000000000000001.wal")
    }

    /// Asserts that startup fails with exit code 1, and returns the final error line.
    #[track_caller]
    fn startup_error(&self) -> String {
        let url = format!("http://127.0.0.1:{}", free_port());
        let args = [
            format!("--data-dir={}", self.data().display()),
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            "--on-corruption=stop".to_owned(),
            "--listen-peer-urls=http://127.0.0.1:0".to_owned(),
        ];
        let (code, log) = failed_startup(self.0.path(), &args);
        assert_eq!(code, Some(1), "{log:#?}");
        let last = log.last().expect("the server logs an error").clone();
        assert!(last.contains(" ERROR "), "{log:#?}");
        last
    }

    /// Asserts that startup fails after `change` corrupts `file`, with an error that names the file
    /// and contains all of `expected`. Restores the file.
    #[track_caller]
    fn assert_fails_after(
        &self,
        file: &Path,
        change: impl FnOnce(&mut Vec<u8>),
        expected: &[&str],
    ) {
        let before = fs::read(file).unwrap();
        let mut bytes = before.clone();
        change(&mut bytes);
        fs::write(file, &bytes).unwrap();
        let message = self.startup_error();
        assert!(message.contains(&file.display().to_string()), "{message}");
        assert!(message.contains(REMEDY), "{message}");
        assert!(message.contains("run `bramble verify --data-dir /"), "{message}");
        expected.iter().for_each(|part| assert!(message.contains(part), "no {part:?}: {message}"));
        assert!(fs::read(file).unwrap() == bytes, "the failed startup changed {}", file.display());
        fs::write(file, before).unwrap();
    }

    /// Asserts that startup fails while `put` has replaced `path` with another kind of file.
    #[track_caller]
    fn assert_fails_with_replacement(
        &self,
        path: &Path,
        put: impl FnOnce(&Path),
        take: impl FnOnce(&Path),
    ) {
        let aside = self.0.path().join("aside");
        fs::rename(path, &aside).unwrap();
        put(path);
        let message = self.startup_error();
        assert!(message.contains(&path.display().to_string()), "{message}");
        take(path);
        fs::rename(&aside, path).unwrap();
    }

    #[track_caller]
    fn assert_starts_with_all_data(&self) {
        let server = Server::builder().data_dir(self.data()).start();
        for n in 0..200 {
            assert_eq!(server.client().call(&key(format!("key{n}"))).kvs.len(), 1, "key{n}");
        }
    }
}

#[test]
fn corrupt_checkpoint_is_reported() {
    let sample = Sample::new();
    let db = sample.db();
    let page = |bytes: &[u8]| {
        u16::from_ne_bytes(bytes[2 * size_of::<usize>() + 24..][..2].try_into().unwrap()) as usize
    };
    // The latest root is recorded in one of the two meta pages.
    let root = |bytes: &[u8], meta: usize| {
        let at = meta * page(bytes) + 13 * size_of::<usize>() + 24;
        usize::from_ne_bytes(bytes[at..][..size_of::<usize>()].try_into().unwrap()) * page(bytes)
    };
    let corrupt = ["is corrupt at byte"];
    sample.assert_fails_after(
        &db,
        |bytes| {
            let at = root(bytes, 1);
            bytes[at..at + 64].fill(0)
        },
        &corrupt,
    );
    sample.assert_fails_after(
        &db,
        |bytes| {
            let at = root(bytes, 1);
            bytes[at + 17] ^= 0x10
        },
        &corrupt,
    );
    sample.assert_fails_after(&db, |bytes| bytes[..4096].fill(0), &corrupt);
    sample.assert_fails_after(&db, |bytes| bytes.truncate(bytes.len() / 2 + 100), &corrupt);
    sample.assert_fails_after(
        &db,
        |bytes| *bytes = b"some text where a database should be".to_vec(),
        &corrupt,
    );
    sample.assert_starts_with_all_data();
}

#[test]
fn corrupt_wal_is_reported_but_torn_tail_is_not() {
    let sample = Sample::new();
    let segment = sample.segment();
    let corrupt = ["is corrupt at byte"];
    sample.assert_fails_after(&segment, |bytes| bytes[100] ^= 1, &corrupt);
    sample.assert_fails_after(
        &segment,
        |bytes| bytes[2 * 512 + 30] ^= 1,
        &["is corrupt at byte", "one follows at byte"],
    );
    sample.assert_fails_after(&segment, |bytes| bytes.truncate(5000), &corrupt);
    sample.assert_fails_after(&segment, Vec::clear, &corrupt);
    let aside = sample.0.path().join("aside");
    fs::rename(&segment, &aside).unwrap();
    assert!(sample.startup_error().contains("holds no WAL"));
    fs::rename(&aside, &segment).unwrap();
    // Append a torn frame after the last one.
    let mut bytes = fs::read(&segment).unwrap();
    let before_trailer = &bytes[..bytes.len() - 512];
    let end = before_trailer.iter().rposition(|byte| *byte != 0).unwrap().next_multiple_of(512);
    let frame = bytes[512..600].to_vec();
    bytes[end..end + 88].copy_from_slice(&frame);
    fs::write(&segment, bytes).unwrap();
    sample.assert_starts_with_all_data();
}

#[test]
fn wrong_file_type_is_reported() {
    let sample = Sample::new();
    let directory = |path: &Path| fs::create_dir(path).unwrap();
    let no_directory = |path: &Path| fs::remove_dir_all(path).unwrap();
    let file = |path: &Path| fs::write(path, "x").unwrap();
    let no_file = |path: &Path| fs::remove_file(path).unwrap();
    sample.assert_fails_with_replacement(&sample.db(), directory, no_directory);
    sample.assert_fails_with_replacement(&sample.segment(), directory, no_directory);
    sample.assert_fails_with_replacement(&sample.data().join("member/wal"), file, no_file);
    sample.assert_fails_with_replacement(&sample.data().join("member/snap"), file, no_file);
    sample.assert_fails_with_replacement(
        &sample.data().join("member/lock"),
        directory,
        no_directory,
    );
    sample.assert_starts_with_all_data();
}
