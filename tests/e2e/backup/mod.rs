//! Backup, restore, verification and salvage, through the commands that an operator uses.

mod bucket;
mod commands;
mod encodings;
mod heal;
mod interchange;
mod live_copy;
pub mod log;
mod restore_if_empty;
pub mod scheduled;
mod sources;
mod verify;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::bbolt::{Builder, Database, Layout};
use tempfile::TempDir;

use crate::support::command::{Output, run};
use crate::support::dataset::populate;
use crate::support::wait::until;
use crate::support::{Server, oracle, under_test};

type Buckets = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

pub use crate::support::snapshot::Snapshot;

impl Snapshot {
    fn with_bytes(bytes: &[u8]) -> Snapshot {
        let snapshot = Snapshot::unwritten();
        fs::write(&snapshot.path, bytes).unwrap();
        snapshot
    }

    fn bytes(&self) -> Vec<u8> {
        fs::read(&self.path).unwrap()
    }

    fn database(&self) -> Database {
        Database::open(fs::File::open(&self.path).unwrap()).unwrap()
    }

    /// Restores with `tool` and starts `binary` on the result.
    #[track_caller]
    fn serve_with(&self, tool: &Path, binary: PathBuf, flags: &[&str]) -> Server {
        let mut server = Server::builder().binary(binary).prepare();
        self.restore_with(tool, &server, flags).success();
        server.restart();
        server
    }

    #[track_caller]
    fn on_bramble(&self) -> Server {
        self.serve_with(&under_test(), under_test(), &[])
    }

    #[track_caller]
    fn on_etcd(&self) -> Server {
        self.serve_with(&oracle("etcdutl"), oracle("etcd"), &[])
    }

    /// A well-formed copy with another page size or other contents.
    fn rewritten(&self, page_bytes: usize, change: impl FnOnce(&mut Buckets)) -> Snapshot {
        let database = self.database();
        let mut buckets = Buckets::new();
        let mut file = Vec::new();
        for name in database.buckets() {
            let bucket = buckets.entry(name.to_vec()).or_default();
            let mut insert = |key: &[u8], value: &[u8]| {
                bucket.insert(key.to_vec(), value.to_vec());
                Ok(())
            };
            database.scan(name, &mut insert).unwrap();
        }
        change(&mut buckets);
        let mut contents = |builder: &mut Builder<'_>| {
            buckets.iter().try_for_each(|(name, bucket)| {
                bucket.iter().try_for_each(|(key, value)| builder.put(key, value))?;
                builder.end_bucket(name)
            })
        };
        let mut sink = |bytes: &[u8]| {
            file.extend_from_slice(bytes);
            Ok(())
        };
        Layout::measure(page_bytes, &mut contents)
            .unwrap()
            .write(&mut sink, &mut contents)
            .unwrap();
        Snapshot::with_bytes(
            &[&file, ring::digest::digest(&ring::digest::SHA256, &file).as_ref()].concat(),
        )
    }
}

fn bramble(args: &[&str]) -> Output {
    run(&under_test(), args)
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn populated(binary: PathBuf) -> Server {
    let server = Server::builder().binary(binary).start();
    populate(&server.client());
    server
}

/// Asserts that the server exits at startup and logs `cause`.
#[track_caller]
fn assert_refuses_to_start(server: &mut Server, cause: &str) {
    server.spawn();
    until("the server to exit", || server.has_exited().then_some(()));
    server.kill();
    assert!(server.log().contains(cause), "{cause}");
}

/// The modification time and checksum of everything below `path`.
fn fingerprint(path: &Path) -> BTreeMap<PathBuf, (std::time::SystemTime, u32)> {
    let own = (
        fs::metadata(path).unwrap().modified().unwrap(),
        crc32c::crc32c(&fs::read(path).unwrap_or_default()),
    );
    let children = fs::read_dir(path)
        .into_iter()
        .flatten()
        .flat_map(|entry| fingerprint(&entry.unwrap().path()));
    children.chain([(path.to_owned(), own)]).collect()
}
