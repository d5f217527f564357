//! A destroyed flash page at the end of a real member's WAL.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bramble::pb::etcdserverpb::{
    DefragmentRequest, HashKvRequest, RangeRequest, WatchCreateRequest,
};

use crate::support::cluster::members::{Address, Cluster};
use crate::support::corruption::change_boot_id;
use crate::support::random::Random;
use crate::support::requests::{IntoOp, Revision, Watch, everything, put, then, watch_prefix};
use crate::support::volume::Volume;
use crate::support::{Client, Server, http, skipped, under_test};

const PAGE: usize = 16 << 10;
const SKIPPED: i64 = 1_000_000;
const WARNING: &str = "may have destroyed the last acknowledged writes";

fn segment(data_dir: &Path) -> PathBuf {
    data_dir.join("member/wal/0000000000000001.wal")
}

/// Overwrites the page in which the last frame starts.
fn destroy_last_page(data_dir: &Path, mut byte: impl FnMut() -> u8) {
    let mut bytes = fs::read(segment(data_dir)).unwrap();
    let last_frame =
        bytes.chunks(512).rposition(|sector| sector.starts_with(b"FRAM")).unwrap() * 512;
    bytes[last_frame / PAGE * PAGE..][..PAGE].fill_with(&mut byte);
    fs::write(segment(data_dir), bytes).unwrap();
}

/// Makes 90 puts, which end at revision 91, and kills the server.
fn killed_after_puts(flag: &str) -> Server {
    kill_after_puts(Server::builder().flag(flag).start())
}

fn kill_after_puts(mut server: Server) -> Server {
    let client = server.client();
    (0..90).for_each(|n| drop(client.call(&put(format!("key{n:02}"), "value"))));
    server.kill();
    server
}

#[track_caller]
fn assert_reports_loss(server: &mut Server) {
    server.restart();
    let found = server.client().call(&everything());
    assert!(found.count < 90, "nothing was destroyed");
    assert_eq!(found.revision(), found.count + 1 + SKIPPED);
    assert!(server.log_once_ready().contains(WARNING));
    assert!(http::get(server, "/metrics").body.contains("\nbramble_wal_tail_suspect 1\n"));
    assert_refuses_only_lost_revisions(&server.client(), found.count + 1);
    server.kill();
    server.restart();
    assert_eq!(
        server.client().call(&put("new", "")).revision(),
        found.revision() + 1,
        "a kill skips nothing more"
    );
    assert_refuses_only_lost_revisions(&server.client(), found.count + 1);
}

/// `last` is the last put that has survived, of those that a client has seen up to revision 91.
#[track_caller]
fn assert_refuses_only_lost_revisions(client: &Client, last: i64) {
    let open = |start_revision| {
        let mut watch = Watch::open(client);
        watch.create(WatchCreateRequest { start_revision, ..watch_prefix("key") });
        watch
    };
    assert_eq!(client.call(&RangeRequest { revision: last, ..everything() }).count, last - 1);
    assert_eq!(open(last).events().events.len(), 1);
    for lost in [last + 1, 91] {
        assert_eq!(open(lost + 1).recv().compact_revision, last + SKIPPED);
        let read = RangeRequest { revision: lost, ..everything() };
        let write = then(vec![put("key", "").op(), read.clone().op()]);
        let hash = HashKvRequest { revision: lost };
        for refusal in [client.fail(&read), client.fail(&write), client.fail(&hash)] {
            assert_eq!(refusal.message, "etcdserver: mvcc: required revision has been compacted");
        }
    }
}

#[test]
fn gap_outlasts_defragmentation_and_reaches_a_new_member() {
    let mut cluster = Cluster::of(under_test(), 1, &["--snapshot-catchup-entries=1"]);
    for n in 0..80 {
        cluster.call_with_retry(0, &put(format!("key{n:02}"), "value"));
    }
    cluster.kill(0);
    change_boot_id(cluster.server(0).data_dir());
    cluster.spawn(0);
    cluster.wait_ready();
    cluster.call_with_retry(0, &put("new", ""));
    cluster.server(0).client().call(&DefragmentRequest {});
    assert_refuses_only_lost_revisions(&cluster.server(0).client(), 81);
    let joined = cluster.prepare(Address::direct());
    cluster.join(joined, false);
    cluster.wait_ready();
    cluster.wait_converged();
    assert_refuses_only_lost_revisions(&cluster.server(joined).client(), 81);
}

#[test]
fn page_destroyed_after_a_kill_is_reported() {
    let mut random = Random::from_seed(1);
    for is_noise in [true, false] {
        let mut server = killed_after_puts("--wal-page-size=0");
        if rustix::fs::getxattr(segment(server.data_dir()), "user.bramble", &mut [0; 16][..])
            .is_err()
        {
            return skipped("this file system does not record how far the WAL is synced");
        }
        destroy_last_page(server.data_dir(), || {
            if is_noise { random.next().to_le_bytes()[0] } else { 0 }
        });
        assert_reports_loss(&mut server);
    }
}

/// The mount option selects where the synced offset is recorded, and may change between starts.
#[test]
fn system_serial_page_destroyed_after_a_kill_is_reported_with_any_lazytime_setting() {
    for (first, second) in
        [("lazytime", "lazytime"), ("nolazytime", "lazytime"), ("lazytime", "nolazytime")]
    {
        let Some(volume) = Volume::mount_with(64 << 20, first) else { return };
        let mut server = Server::builder()
            .flag("--wal-page-size=0")
            .data_dir(volume.path().join("data"))
            .start();
        server.kill();
        remount(&volume, second);
        server.restart();
        let mut server = kill_after_puts(server);
        // Recovery must find the record under the other setting too.
        remount(&volume, first);
        destroy_last_page(server.data_dir(), || 0);
        assert_reports_loss(&mut server);
    }
}

#[test]
fn default_survives_a_destroyed_page_and_notices_dropped_writes() {
    for dropped in [0, 5] {
        let mut server = kill_after_puts(Server::builder().start());
        let mut bytes = fs::read(segment(server.data_dir())).unwrap();
        let last_frame =
            bytes.chunks(512).rposition(|sector| sector.starts_with(b"FRAM")).unwrap() * 512;
        // The next sync was being written to the page after the last frame.
        bytes[last_frame + PAGE - dropped * PAGE..][..(dropped + 1) * PAGE].fill(0xff);
        fs::write(segment(server.data_dir()), bytes).unwrap();
        let _ = rustix::fs::removexattr(segment(server.data_dir()), "user.bramble");
        change_boot_id(server.data_dir());
        server.restart();
        let found = server.client().call(&everything());
        assert_eq!(
            (found.count, found.revision()),
            (90 - dropped as i64, found.count + 1 + SKIPPED)
        );
        assert!(server.log_once_ready().contains(WARNING));
    }
}

fn remount(volume: &Volume, option: &str) {
    let mut mount = Command::new("mount");
    assert!(
        mount.arg(format!("-oremount,{option}")).arg(volume.path()).status().unwrap().success()
    );
}

#[test]
fn page_destroyed_by_a_power_cut_is_reported() {
    let mut server = killed_after_puts("--wal-page-size=0");
    destroy_last_page(server.data_dir(), || 0);
    // The attribute is never synced, and may not exist.
    let _ = rustix::fs::removexattr(segment(server.data_dir()), "user.bramble");
    change_boot_id(server.data_dir());
    assert_reports_loss(&mut server);
}

#[test]
fn kill_skips_nothing_and_neither_does_a_power_cut_with_a_page_size() {
    for (flag, is_power_cut) in [("--wal-page-size=0", false), ("--wal-page-size=16384", true)] {
        let mut server = killed_after_puts(flag);
        if is_power_cut {
            change_boot_id(server.data_dir());
        }
        server.restart();
        let found = server.client().call(&everything());
        assert_eq!((found.count, found.revision()), (90, 91), "{flag}");
        assert!(!server.log_once_ready().contains(WARNING), "{flag}");
    }
}

#[test]
fn cluster_member_catches_up_after_losing_acknowledged_entries() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let follower = cluster.follower();
    (0..60).for_each(|n| drop(cluster.call_with_retry(leader, &put(format!("key{n}"), "value"))));
    let revision = cluster.wait_converged();
    cluster.kill(follower);
    destroy_last_page(cluster.server(follower).data_dir(), || 0xff);
    // Without the attribute, the loss is only suspected.
    let _ = rustix::fs::removexattr(segment(cluster.server(follower).data_dir()), "user.bramble");
    change_boot_id(cluster.server(follower).data_dir());
    cluster.spawn(follower);
    cluster.wait_ready();
    assert_eq!(cluster.wait_converged(), revision);
    assert!(cluster.server(follower).log().contains("term raised"));
}
