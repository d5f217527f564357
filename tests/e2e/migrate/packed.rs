//! kine's SQLite file in the compressed and encrypted forms of a snapshot.

use std::fs;
use std::io::{Cursor, Read, Write};
use std::path::{Path, PathBuf};

use super::fixtures::{Fixture, edit};
use super::history::{assert_same, dump};
use super::{assert_refused, migrate, migrated};
use crate::support::Server;

const IDENTITY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compat/fixtures/age-identity.txt");
/// The public key of [`IDENTITY`].
const RECIPIENT: &str = "age1gdh8dv0mu63gpkrck69y7hsaljanqnaptrf53a33eupydtyhlyaq9xlg98";

#[allow(deprecated, reason = "most users have classic keys")]
fn add_layer(contents: &[u8], extension: &str) -> Vec<u8> {
    match extension {
        "gz" => {
            let mut packed = Vec::new();
            flate2::read::GzEncoder::new(contents, flate2::Compression::fast())
                .read_to_end(&mut packed)
                .unwrap();
            packed
        }
        "zip" => {
            let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
            archive.start_file("file", zip::write::SimpleFileOptions::default()).unwrap();
            archive.write_all(contents).unwrap();
            archive.finish().unwrap().into_inner()
        }
        _ => age::encrypt(&RECIPIENT.parse::<age::x25519::Recipient>().unwrap(), contents).unwrap(),
    }
}

/// Replaces `file` with one that has the layers of `extensions`, such as `gz.age`.
fn pack(file: &Path, extensions: &str) -> PathBuf {
    let packed = PathBuf::from(format!("{}.{extensions}", file.display()));
    let contents = extensions
        .split('.')
        .fold(fs::read(file).unwrap(), |contents, extension| add_layer(&contents, extension));
    fs::write(&packed, contents).unwrap();
    fs::remove_file(file).unwrap();
    packed
}

#[test]
fn database_and_wal_are_unpacked() {
    for (of_database, of_wal) in [("gz", Some("gz")), ("zip", None), ("gz.age", Some("gz.age"))] {
        let fixture = Fixture::killed();
        let mut server = Server::builder().prepare();
        if let Some(extensions) = of_wal {
            pack(&fixture.wal, extensions);
        }
        migrate(&pack(&fixture.database, of_database), &server, &["--identity", IDENTITY])
            .success();
        server.restart();
        assert_same(&dump(&server.client()), &fixture.expected);
    }
}

#[test]
fn wal_of_the_live_database_is_not_applied_to_a_backup() {
    let live = Fixture::killed();
    let older = Fixture::clean();
    let backup = live.database.with_extension("db.gz");
    fs::copy(pack(&older.database, "gz"), &backup).unwrap();
    assert_same(&dump(&migrated(&backup).client()), &older.expected);
}

#[test]
fn unusable_files_are_refused() {
    let fixture = Fixture::killed();
    let database = pack(&fixture.database, "gz");
    edit(&pack(&fixture.wal, "gz"), |file| file.truncate(file.len() - 1));
    assert_refused(&database, &[], "state.db-wal.gz\": the compressed file is truncated");
    fs::write(fixture.database.with_extension("db-journal"), b"\xd9\xd5\x05\xf9").unwrap();
    assert_refused(&database, &[], "hot rollback journal");
    assert_refused(&pack(&database, "age"), &[], "Add --identity");
}
