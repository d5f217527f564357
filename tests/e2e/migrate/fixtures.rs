//! Databases that kine 0.17.6 wrote, each with a dump of what kine served from it. To write them
//! again:
//!
//! ```sh
//! tests/oracle/build.sh kine && cargo test --workspace --test tests -- --ignored migrate::fixtures::write_fixtures
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use tempfile::TempDir;

use super::history;
use crate::support::kubernetes::kine::Kine;
use crate::support::random::Random;

/// A copy of a fixture, laid out like k3s's `server` directory.
pub struct Fixture {
    pub dir: TempDir,
    pub database: PathBuf,
    pub wal: PathBuf,
    /// The result of [`history::dump`] on kine.
    pub expected: String,
}

impl Fixture {
    /// After SIGTERM, without a WAL file.
    pub fn clean() -> Fixture {
        Fixture::unpack("clean", &["db"])
    }

    /// After SIGKILL. The writes since the last compaction are only in the WAL file.
    pub fn killed() -> Fixture {
        Fixture::unpack("killed", &["db", "db-wal"])
    }

    fn unpack(name: &str, extensions: &[&str]) -> Fixture {
        let dir = TempDir::new().unwrap();
        let database = dir.path().join("db/state.db");
        fs::create_dir(dir.path().join("db")).unwrap();
        for extension in extensions {
            let mut packed =
                GzDecoder::new(File::open(path(&format!("{name}.{extension}.gz"))).unwrap());
            io::copy(&mut packed, &mut File::create(database.with_extension(extension)).unwrap())
                .unwrap();
        }
        let expected = fs::read_to_string(path(&format!("{name}.txt"))).unwrap();
        Fixture { wal: database.with_extension("db-wal"), dir, database, expected }
    }
}

/// Rewrites a file in place.
pub fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/migrate/kine").join(name)
}

fn pack(file: &Path, name: &str) {
    let mut packed = GzEncoder::new(File::open(file).unwrap(), Compression::best());
    io::copy(&mut packed, &mut File::create(path(&format!("{name}.gz"))).unwrap()).unwrap();
}

#[test]
#[ignore = "overwrites the fixtures, and needs kine"]
fn write_fixtures() {
    fs::create_dir_all(path("")).unwrap();
    for (seed, name) in [(1, "clean"), (2, "killed")] {
        let mut kine = Kine::start();
        history::populate(&kine.client(), &mut Random::from_seed(seed), 60, 12);
        fs::write(path(&format!("{name}.txt")), history::dump(&kine.client())).unwrap();
        let wal = kine.database().with_extension("db-wal");
        if name == "clean" {
            kine.terminate();
            assert!(!wal.exists());
        } else {
            kine.kill();
            pack(&wal, "killed.db-wal");
        }
        pack(&kine.database(), &format!("{name}.db"));
    }
}
