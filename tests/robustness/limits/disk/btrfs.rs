//! btrfs, whose copy-on-write needs a free block for every overwrite unless a file has `NOCOW`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;

use bramble::pb::etcdserverpb::{CompactionRequest, DefragmentRequest};
use rustix::fs::{IFlags, ioctl_getflags};

use super::{
    assert_nothing_lost, assert_other_operations_work, no_space, put_until_refused, value,
};
use crate::support::requests::{Revision, compact, delete, grant, put};
use crate::support::volume::Volume;
use crate::support::{Etcdctl, Server, Version, command, under_test};

const VOLUME_BYTES: u64 = 160 << 20;

/// Asserts that `dir` has files, and that they and `dir` are overwritten in place.
#[track_caller]
fn assert_nocow(dir: &Path) {
    // A running server may rename or remove a file at any time, and `db-lock` links to its own
    // memory.
    let entries = fs::read_dir(dir)
        .unwrap()
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let paths = entries.map(|entry| entry.path()).chain([dir.to_owned()]);
    let opened: Vec<_> = paths.filter_map(|path| Some((File::open(&path).ok()?, path))).collect();
    assert!(opened.len() > 1, "{} has no files", dir.display());
    for (file, path) in opened {
        assert!(
            ioctl_getflags(file).unwrap().contains(IFlags::NOCOW),
            "{} has copy-on-write",
            path.display()
        );
    }
}

/// Copies a tree as an operator would. The copies have copy-on-write.
fn copy_tree(from: &Path, to: &Path) {
    command::run(Path::new("cp"), &["-r", from.to_str().unwrap(), to.to_str().unwrap()]).success();
}

#[test]
fn system_serial_new_files_have_no_copy_on_write() {
    let Some(volume) = Volume::mount_btrfs(VOLUME_BYTES) else { return };
    let data = volume.path().join("data");
    let wal = volume.path().join("wal");
    fs::create_dir(&wal).unwrap();
    let server = Server::builder()
        .data_dir(data.clone())
        .flag(format!("--wal-dir={}", wal.display()))
        .start();
    server.client().call(&put("key", "value"));
    server.client().call(&DefragmentRequest {});
    assert_nocow(&wal);
    assert_nocow(&data.join("member/snap"));
    let log = server.log();
    assert!(
        log.contains(
            r#""wal-file-system":"btrfs","checkpoint-file-system":"btrfs","copy-on-write":false"#
        ),
        "{log}"
    );

    let backup = volume.path().join("backup.db");
    let restored = volume.path().join("restored");
    let backup = backup.to_str().unwrap();
    Etcdctl::new(Version::V37, &server).stdout(&["snapshot", "save", backup]);
    command::run(
        &under_test(),
        &["snapshot", "restore", backup, "--data-dir", restored.to_str().unwrap()],
    )
    .success();
    assert_nocow(&restored.join("member/wal"));
    assert_nocow(&restored.join("member/snap"));
}

#[test]
fn system_serial_existing_store_is_converted_and_survives_a_full_disk() {
    let Some(volume) = Volume::mount_btrfs(VOLUME_BYTES) else { return };
    let mut server = Server::start();
    let client = server.client();
    client.call(&grant(9_000, 5));
    let mut ledger = BTreeMap::new();
    for n in 0..20 {
        client.call(&put(format!("fill/{n:05}"), value(n)));
        ledger.insert(format!("fill/{n:05}"), n);
    }
    server.kill();
    let data = volume.path().join("data");
    copy_tree(server.data_dir(), &data);
    // The remains of an interrupted conversion.
    fs::write(data.join("member/snap/nocow.tmp"), "partial").unwrap();
    let foreign = data.join("member/wal/notes.txt");
    fs::write(&foreign, "another program's file").unwrap();
    server.add_flag(format!("--data-dir={}", data.display()));
    server.restart();
    assert!(
        !ioctl_getflags(File::open(&foreign).unwrap()).unwrap().contains(IFlags::NOCOW),
        "a foreign file was replaced"
    );
    fs::remove_file(foreign).unwrap();
    assert_nocow(&data.join("member/wal"));
    assert_nocow(&data.join("member/snap"));
    assert!(!data.join("member/snap/nocow.tmp").exists());

    let client = server.client();
    volume.fill();
    assert_eq!(put_until_refused(&client, &mut ledger), no_space());
    assert_other_operations_work(&client, &mut ledger, 5);
    while ledger.len() > 5 {
        let revision = client.call(&delete(ledger.pop_last().unwrap().0)).revision();
        // A physical compaction would wait for a checkpoint, which needs space of its own.
        client.call(&CompactionRequest { physical: false, ..compact(revision) });
    }
    server.kill();
    server.restart();
    assert_nothing_lost(&server.client(), &ledger);
    assert_other_operations_work(&server.client(), &mut ledger, 5);
}

#[test]
fn system_serial_server_starts_if_conversion_does_not_fit() {
    let Some(volume) = Volume::mount_btrfs(VOLUME_BYTES) else { return };
    let mut server = Server::start();
    let mut ledger = BTreeMap::new();
    for n in 0..150 {
        server.client().call(&put(format!("fill/{n:05}"), value(n)));
        ledger.insert(format!("fill/{n:05}"), n);
    }
    server.terminate();
    let data = volume.path().join("data");
    copy_tree(server.data_dir(), &data);
    // Leave 8 MiB free, about half the size of the checkpoint.
    let filler = volume.fill();
    let directory = File::open(volume.path()).unwrap();
    let file = File::options().write(true).open(&filler).unwrap();
    file.set_len(file.metadata().unwrap().len() - (8 << 20)).unwrap();
    drop(file);
    rustix::fs::syncfs(&directory).unwrap();
    server.add_flag(format!("--data-dir={}", data.display()));
    server.restart();
    let log = server.log();
    assert!(
        log.contains("cannot turn off copy-on-write") && log.contains(r#""copy-on-write":true"#),
        "{log}"
    );
    assert_nothing_lost(&server.client(), &ledger);

    server.kill();
    File::create(filler).unwrap();
    rustix::fs::syncfs(&directory).unwrap();
    server.restart();
    assert_nocow(&data.join("member/snap"));
    assert_nothing_lost(&server.client(), &ledger);
}
