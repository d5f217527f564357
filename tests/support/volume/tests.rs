//! Checks the device counters against known writes, and the device cost of a small put.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{AtFlags, StatxFlags, statx};

use crate::support::Server;
use crate::support::requests::put;
use crate::support::volume::Volume;

const PAGE: usize = 4096;
/// Upper bound in bytes on the writes for file timestamps and one journal commit.
const METADATA: u64 = 64 << 10;

#[test]
fn system_serial_device_counts_each_synced_page() {
    let Some(volume) = Volume::mount(64 << 20) else { return };
    let file = File::create(volume.path().join("file")).unwrap();
    file.write_all_at(&[1; 200 * PAGE], 0).unwrap();
    let before = volume.settle();
    for n in 0..200 {
        file.write_all_at(&[2; PAGE], n * PAGE as u64).unwrap();
        file.sync_data().unwrap();
    }
    let serving = volume.written() - before;
    assert!(serving.flushes >= 200, "{serving:?}");
    assert!(serving.requests >= 200, "{serving:?}");
    let wear = volume.wear(before);
    let page_bytes = 200 * PAGE as u64;
    assert!((page_bytes..page_bytes + METADATA).contains(&wear.bytes), "{wear:?}");
}

#[test]
fn system_serial_wear_includes_dirty_pages() {
    let Some(volume) = Volume::mount(64 << 20) else { return };
    let before = volume.settle();
    File::create(volume.path().join("file")).unwrap().write_all_at(&[1; 256 * PAGE], 0).unwrap();
    let wear = volume.wear(before);
    let page_bytes = 256 * PAGE as u64;
    // A new file has metadata of its own.
    assert!((page_bytes + 1..page_bytes + 2 * METADATA).contains(&wear.bytes), "{wear:?}");
}

#[test]
fn system_serial_idle_file_system_has_no_wear() {
    let Some(volume) = Volume::mount(64 << 20) else { return };
    File::create(volume.path().join("file")).unwrap().write_all_at(b"x", 0).unwrap();
    let before = volume.settle();
    assert_eq!(volume.wear(before).bytes, 0);
    let before = volume.written();
    assert_eq!(std::fs::read(volume.path().join("file")).unwrap(), b"x");
    assert_eq!((volume.written_and_synced() - before).bytes, 0);
}

fn has_direct_writes(dir: &Path) -> bool {
    let file = File::create(dir.join("probe")).unwrap();
    let stat = statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).unwrap();
    stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0
        && (1..=512).contains(&stat.stx_dio_offset_align)
}

/// A WAL written through the page cache would cost 4 KiB per put, and 12 KiB if each write also
/// journaled the file's timestamps.
#[test]
fn system_serial_small_put_writes_one_sector() {
    // Each put takes a flash page of the segment, and these are too few to need a second one.
    const PUTS: u64 = 100;
    let Some(volume) = Volume::mount(64 << 20) else { return };
    if !has_direct_writes(volume.path()) {
        return crate::support::skipped(
            "statx does not report sector-aligned direct I/O for ext4 (needs Linux 6.1)",
        );
    }
    let server = Server::builder().data_dir(volume.path().join("data")).start();
    assert!(
        server.log().contains(r#""wal-io":"direct","wal-file-system":"ext4""#),
        "{}",
        server.log()
    );
    let client = server.client();
    client.call(&put("first", ""));
    let before = volume.settle();
    for n in 0..PUTS {
        client.call(&put("key", format!("{n}")));
    }
    let wear = volume.wear(before);
    assert!(wear.flushes >= PUTS, "{wear:?}");
    assert!((PUTS * 512..PUTS * 512 + 4 * METADATA).contains(&wear.bytes), "{wear:?}");
}
