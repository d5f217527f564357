//! Full disks and stalled disks.

mod btrfs;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{
    AlarmRequest, DefragmentRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, StatusRequest,
};

use super::{Latencies, report, report_memory};
use crate::support::requests::{
    Revision, Watch, compact, delete, delete_range, grant, keep_alive, key, prefix, put,
    watch_prefix,
};
use crate::support::volume::Volume;
use crate::support::wait::until;
use crate::support::{Client, Code, Server, Status};

const VALUE_BYTES: usize = 100_000;

fn no_space() -> Status {
    Status::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
}

fn value(n: i64) -> Vec<u8> {
    vec![n as u8; VALUE_BYTES]
}

/// Puts until a put is rejected, and returns its status. Acknowledged puts are added to the ledger.
fn put_until_refused(client: &Client, ledger: &mut BTreeMap<String, i64>) -> Status {
    let next = ledger
        .last_key_value()
        .map_or(0, |(name, _)| name["fill/".len()..].parse::<i64>().unwrap() + 1);
    for n in next..next + 10_000 {
        let name = format!("fill/{n:05}");
        match client.try_call(&put(&name, value(n))) {
            Ok(_) => drop(ledger.insert(name, n)),
            Err(status) => return status,
        }
    }
    panic!("a 96 MB volume accepted 1 GB of puts");
}

/// Puts until more than `more` puts have succeeded. Rejections in between are expected, because
/// space is freed gradually as checkpoints write the deletions.
fn put_with_retries(client: &Client, ledger: &mut BTreeMap<String, i64>, more: usize) {
    let before = ledger.len();
    let started = Instant::now();
    until("the space of deleted values to be reused", || {
        assert_eq!(put_until_refused(client, ledger), no_space());
        (ledger.len() - before > more).then_some(())
    });
    report(
        "puts accepted after that",
        format!("{}, {:.1?}", ledger.len() - before, started.elapsed()),
    );
}

#[track_caller]
fn assert_nothing_lost(client: &Client, ledger: &BTreeMap<String, i64>) {
    let found = client.call(&prefix("fill/"));
    for (name, n) in ledger {
        let kv = found.kvs.iter().find(|kv| kv.key == *name);
        assert!(
            kv.is_some_and(|kv| kv.value == value(*n)),
            "{name} was acknowledged, but is missing or has changed"
        );
    }
}

/// Checks the operations that must keep working on a full disk.
fn assert_other_operations_work(client: &Client, ledger: &mut BTreeMap<String, i64>, lease: i64) {
    assert_nothing_lost(client, ledger);
    let mut stream = keep_alive(client);
    stream.send(&LeaseKeepAliveRequest { id: lease });
    assert_eq!(stream.recv().ttl, 9_000);
    let mut watching = Watch::open(client);
    watching.create(watch_prefix("fill/"));
    let (gone, _) = ledger.pop_first().expect("some puts were acknowledged");
    assert_eq!(client.call(&delete(&gone)).deleted, 1);
    assert_eq!(watching.events().events[0].kv.as_ref().unwrap().key, gone);
    client.call(&StatusRequest {});
    assert_eq!(
        client.call(&AlarmRequest::default()).alarms,
        [],
        "a full disk is local to the member and must not raise an alarm"
    );
}

/// Deletes all but 1/`of` of the keys, and compacts.
fn delete_and_compact(client: &Client, ledger: &mut BTreeMap<String, i64>, of: usize) {
    let gone: Vec<String> = ledger.keys().take(ledger.len() - ledger.len() / of).cloned().collect();
    let deleted =
        client.call(&delete_range(&gone[0], format!("{}\0", gone.last().unwrap()))).deleted;
    assert_eq!(deleted as usize, gone.len());
    ledger.retain(|name, _| !gone.contains(name));
    client.call(&compact(client.call(&key("fill/")).revision()));
}

#[test]
fn system_serial_full_disk_rejects_writes_and_recovers() {
    let Some(volume) = Volume::mount(112 << 20) else { return };
    let other_file = volume.path().join("others");
    std::fs::write(&other_file, vec![1; 16 << 20]).unwrap();
    let mut server = Server::builder().data_dir(volume.path().join("data")).start();
    let client = server.client();
    client.call(&grant(9_000, 5));
    client.call(&grant(9_000, 6));
    let mut ledger = BTreeMap::new();
    let started = Instant::now();
    assert_eq!(put_until_refused(&client, &mut ledger), no_space());
    report(
        "puts of 100 kB on 96 MiB of ext4 until refused",
        format!("{}, {:.1?}", ledger.len(), started.elapsed()),
    );
    report_memory(&server, "on a full disk");
    assert_other_operations_work(&client, &mut ledger, 5);
    // Fill the disk to the last block. Only free pages inside the checkpoint file remain usable.
    let filler = volume.fill();
    assert_eq!(put_until_refused(&client, &mut ledger), no_space());
    assert_other_operations_work(&client, &mut ledger, 5);
    client.call(&LeaseRevokeRequest { id: 6 });
    server.kill();
    let started = Instant::now();
    server.restart();
    report("start on a full disk after kill -9", format!("{:.2?}", started.elapsed()));
    let client = server.client();
    // After a restart, the server detects the full disk when its first checkpoint fails.
    assert_eq!(put_until_refused(&client, &mut ledger), no_space());
    assert_other_operations_work(&client, &mut ledger, 5);
    // Free space outside the data directory ...
    std::fs::remove_file(filler).unwrap();
    // ... and inside it. The deletions and the compaction use the reserve that puts had to leave.
    let started = Instant::now();
    delete_and_compact(&client, &mut ledger, 2);
    until("puts to be accepted again", || client.try_call(&put("again", "")).ok());
    report(
        "half deleted and compacted: first put accepted after",
        format!("{:.1?}", started.elapsed()),
    );
    put_with_retries(&client, &mut ledger, 50);
    // Defragmentation needs space for a second file, so free some first. It then shrinks the file.
    delete_and_compact(&client, &mut ledger, 10);
    std::fs::remove_file(other_file).unwrap();
    client.call(&DefragmentRequest {});
    let status = client.call(&StatusRequest {});
    report("all but a tenth deleted, defragmented: file", super::size(status.db_size as u64));
    assert!(status.db_size < 16 << 20, "{status:?}");
    assert_nothing_lost(&client, &ledger);
    until("puts to be accepted again", || client.try_call(&put("again", "")).ok());
    put_with_retries(&client, &mut ledger, 200);
    server.kill();
    server.restart();
    assert_nothing_lost(&server.client(), &ledger);
    assert_eq!(server.terminate().code(), None, "a full disk must not prevent a clean shutdown");
    server.restart();
    assert_nothing_lost(&server.client(), &ledger);
}

#[test]
fn system_serial_writes_resume_when_other_files_are_removed() {
    let Some(volume) = Volume::mount(96 << 20) else { return };
    let mut server = Server::builder().data_dir(volume.path().join("data")).start();
    let client = server.client();
    client.call(&grant(9_000, 5));
    let mut ledger = BTreeMap::new();
    for n in 0..20 {
        client.call(&put(format!("fill/{n:05}"), value(n)));
        ledger.insert(format!("fill/{n:05}"), n);
    }
    let filler = volume.fill();
    assert_eq!(put_until_refused(&client, &mut ledger), no_space());
    report("puts of 100 kB accepted after another file filled the disk", ledger.len() - 20);
    assert_other_operations_work(&client, &mut ledger, 5);
    server.kill();
    server.restart();
    let client = server.client();
    assert_other_operations_work(&client, &mut ledger, 5);
    std::fs::remove_file(filler).unwrap();
    let started = Instant::now();
    until("puts to be accepted again", || client.try_call(&put("again", "")).ok());
    report("file removed: first put accepted after", format!("{:.1?}", started.elapsed()));
    assert_nothing_lost(&client, &ledger);
}

/// A raw HTTP/2 connection for PING frames.
struct Pinger(TcpStream);

impl Pinger {
    fn connect(server: &Server) -> Pinger {
        let mut socket = TcpStream::connect(server.addr()).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
        Pinger(socket)
    }

    /// Sends a PING and waits for its acknowledgement.
    fn ping(&mut self) {
        self.0.write_all(b"\0\0\x08\x06\0\0\0\0\0bramble?").unwrap();
        loop {
            let mut header = [0; 9];
            self.0.read_exact(&mut header).unwrap();
            let mut body =
                vec![0; u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize];
            self.0.read_exact(&mut body).unwrap();
            if header[3] == 6 && header[4] == 1 && body == b"bramble?" {
                return;
            }
        }
    }
}

const STALL: Duration = Duration::from_secs(5);

/// Stalls the disk once. Reads, PINGs, keepalives and watches must continue, and blocked puts must
/// succeed afterwards.
fn stall(server: &Server, volume: &Volume, round: i64) {
    let client = server.client();
    let mut renewals = keep_alive(&client);
    let mut watching = Watch::open(&client);
    watching.create(watch_prefix("old/"));
    let mut frozen = volume.freeze(STALL);
    std::thread::scope(|scope| {
        let waiting: Vec<_> = (0..4)
            .map(|n| {
                let client = server.client();
                scope.spawn(move || {
                    let mut puts = Latencies::default();
                    let response =
                        puts.time(|| client.call(&put(format!("stalled/{round}/{n}"), "x")));
                    (response.revision(), puts)
                })
            })
            .collect();
        let (mut gets, mut stored, mut pings, mut keepalives, mut creations) = Default::default();
        let mut read = 0;
        while frozen.is_active() {
            Latencies::time(&mut gets, || client.call(&key("recent")));
            Latencies::time(&mut stored, || client.call(&key(format!("old/{:05}", read % 2_000))));
            // Use a new connection each time, because the server disconnects clients that ping too
            // often.
            let mut pinger = Pinger::connect(server);
            Latencies::time(&mut pings, || pinger.ping());
            Latencies::time(&mut keepalives, || {
                renewals.send(&LeaseKeepAliveRequest { id: 5 });
                assert_eq!(renewals.recv().ttl, 9_000);
            });
            Latencies::time(&mut creations, || {
                // Start at a recent revision, or 20 MB of history would delay later responses on
                // this connection.
                let mut another = Watch::open(&client);
                another.create(bramble::pb::etcdserverpb::WatchCreateRequest {
                    start_revision: 1_990 + read % 10,
                    ..watch_prefix("old/")
                });
                another.events();
                another.stream.reset();
            });
            read += 1;
            std::thread::sleep(Duration::from_millis(2));
        }
        gets.report("linearizable gets of recent rows during a stall of 5 s");
        stored.report("linearizable gets of rows in the checkpoint");
        pings.report("PINGs");
        keepalives.report("lease keepalives");
        creations.report("watches created, and their first page of history");
        let mut all = Latencies::default();
        for put in waiting {
            let (revision, mut took) = put.join().unwrap();
            assert!(revision > 0);
            all.0.append(&mut took.0);
        }
        all.report("puts that waited for the disk");
    });
    frozen.wait();
    client.call(&put("old/00000", format!("after {round}")));
    assert_eq!(watching.events().events[0].kv.as_ref().unwrap().value, format!("after {round}"));
    for n in 0..4 {
        assert_eq!(client.call(&key(format!("stalled/{round}/{n}"))).count, 1);
    }
}

#[test]
fn system_serial_stalled_disk_blocks_only_writes() {
    let Some(volume) = Volume::mount(256 << 20) else { return };
    // The election timeout raises the request timeout above the length of the stall.
    let server =
        Server::builder().data_dir(volume.path().join("data")).flag("--election-timeout=10000");
    let mut server = server.start();
    let client = server.client();
    client.call(&grant(9_000, 5));
    // Write enough to trigger a checkpoint, so that most rows are only on disk.
    let puts: Vec<_> = (0..2_000).map(|n| put(format!("old/{n:05}"), vec![b'x'; 10_000])).collect();
    assert!(client.call_all(&puts, 16).iter().all(Result::is_ok));
    client.call(&put("recent", "x"));
    stall(&server, &volume, 1);
    stall(&server, &volume, 2);
    // After SIGTERM during a stall, the server exits as soon as the disk resumes.
    let revision = client.call(&key("recent")).revision();
    let frozen = volume.freeze(Duration::from_secs(2));
    let started = Instant::now();
    assert_eq!(server.terminate().code(), None);
    report(
        "SIGTERM at the start of a 2 s stall: exited after",
        format!("{:.2?}", started.elapsed()),
    );
    frozen.wait();
    server.restart();
    let client = server.client();
    let response = client.call(&key("recent"));
    assert_eq!((response.count, response.revision()), (1, revision));
    assert_eq!(client.call(&prefix("stalled/")).count, 8);
}
