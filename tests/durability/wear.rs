//! Writes that Bramble must avoid, and the status page's report of those that it makes.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::thread::sleep;
use std::time::Duration;

use bramble::pb::etcdserverpb::CompactionRequest;
use serde_json::Value;

use crate::support::requests::{Revision, put};
use crate::support::volume::Volume;
use crate::support::wait::until;
use crate::support::{Server, http, under_test};

fn status(server: &Server) -> Value {
    serde_json::from_str(
        &http::request(server, "GET", "/status", &[("Accept", "application/json")]).body,
    )
    .unwrap()
}

fn value(n: u8) -> Vec<u8> {
    [format!("<value {n}>").into_bytes(), vec![b'x'; 100_000]].concat()
}

/// The values add up to three times the 2 MiB of rows that make a checkpoint due.
#[test]
fn compacted_rows_are_written_only_to_the_wal() {
    const PUTS: u8 = 60;
    for flag in ["--relaxed-prefixes=/registry/leases/", "--relaxed-prefixes=/other/"] {
        let mut server = Server::builder().flag(flag).start();
        let client = server.client();
        for n in 1..=PUTS {
            let revision = client.call(&put("/registry/leases/a", value(n))).revision();
            if n % 10 == 0 {
                client.call(&CompactionRequest { revision, physical: false });
                until("the compacted rows to be freed", || {
                    (status(&server)["dbInUseBytes"].as_u64()? < 300_000).then_some(())
                });
            }
        }
        until("every write to be counted", || {
            (status(&server)["writesByPrefix"][0]["writes"] == PUTS).then_some(())
        });
        server.terminate();
        // LMDB does not erase the pages that it frees.
        let checkpoint = fs::read(server.data_dir().join("member/snap/db")).unwrap();
        let checkpoint = String::from_utf8_lossy(&checkpoint);
        assert!(checkpoint.contains(&format!("<value {PUTS}>")), "{flag}");
        assert_eq!(checkpoint.matches("<value ").count(), 1, "{flag}");
    }
}

/// How many of 20 calls of `write` change the journal. Syncing a directory commits any such change
/// in the file system.
fn journal_commits(volume: &Volume, write: impl Fn()) -> usize {
    let root = File::open(volume.path()).unwrap();
    let round = |_: &u8| {
        // A file's times change only with the kernel's tick, which is at most this long.
        sleep(Duration::from_millis(10));
        write();
        let before = volume.written();
        root.sync_all().unwrap();
        (volume.written() - before).bytes > 0
    };
    // The first round commits earlier changes.
    (0..=20).filter(round).filter(|number| *number > 0).count()
}

/// Some kernels journal a file's times in spite of the option, so a plain file shows what can be
/// expected.
#[test]
fn system_serial_puts_journal_no_more_than_a_plain_write() {
    for (options, is_lazy) in [("noatime", false), ("noatime,lazytime", true)] {
        let Some(volume) = Volume::mount_with(64 << 20, options) else { return };
        let plain = File::create(volume.path().join("plain")).unwrap();
        // Whole blocks, as in the WAL. A shorter write commits the journal with every option.
        let unavoidable = journal_commits(&volume, || {
            plain.write_all_at(&[7; 4096], 0).and_then(|()| plain.sync_data()).unwrap()
        });
        assert!(is_lazy || unavoidable > 10, "{unavoidable} commits with {options}");

        let server = Server::builder().data_dir(volume.path().join("data")).start();
        let client = server.client();
        // The WAL has recorded the first put's sync by the time that it acknowledges the second.
        let commits = journal_commits(&volume, || {
            (0..2).for_each(|_| drop(client.call(&put("key", "value"))))
        });
        assert!(
            commits < unavoidable + 5,
            "{commits} commits with {options}, and {unavoidable} for a plain file"
        );
        assert_eq!(server.data_dir().join("member/wal/synced.note").exists(), is_lazy, "{options}");
    }
}

#[test]
fn system_serial_status_omits_the_writes_of_a_launcher() {
    const LAUNCHER_BYTES: u64 = 16 << 20;
    let Some(volume) = Volume::mount_with(64 << 20, "noatime") else { return };
    let dir = tempfile::tempdir().unwrap();
    let launcher = dir.path().join("launcher");
    let output = volume.path().join("build");
    let script = format!(
        "#!/bin/sh\nPATH=/usr/bin:/bin head -c {LAUNCHER_BYTES} /dev/zero >{output:?}\nexec {:?} \"$@\"\n",
        under_test()
    );
    fs::write(&launcher, script).unwrap();
    fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755)).unwrap();
    let server = Server::builder().binary(launcher).data_dir(volume.path().join("data")).start();
    server.client().call(&put("a", value(1)));
    let written = status(&server)["writtenBytes"].as_u64().unwrap();
    assert!((100_000..LAUNCHER_BYTES).contains(&written), "{written}");
}

#[test]
fn system_serial_status_advises_no_mount_option() {
    let Some(volume) = Volume::mount_with(64 << 20, "noatime") else { return };
    let server = Server::builder().data_dir(volume.path().join("data")).start();
    let page = http::get(&server, "/status").body;
    assert!(page.contains("\ndevice "), "{page}");
    assert!(!page.contains("lazytime") && !page.contains("commit=30"), "{page}");
}

#[test]
fn system_serial_status_counts_the_device() {
    for options in ["noatime", "lazytime", "commit=60"] {
        let Some(volume) = Volume::mount_with(64 << 20, options) else { return };
        let server = Server::builder().data_dir(volume.path().join("data")).start();
        let counted = || status(&server)["device"]["writtenBytes"].as_u64().unwrap();
        let device_before = volume.written();
        let before = counted();
        fs::write(volume.path().join("another program's file"), vec![1; 1 << 20]).unwrap();
        volume.written_and_synced();
        let more = counted() - before;
        assert!(
            (1 << 20..=(volume.written() - device_before).bytes).contains(&more),
            "{more} bytes with {options}"
        );
    }
}
