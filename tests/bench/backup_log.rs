//! Measures the cost of the backup log to the server, to a stick and to a bucket.
//!
//! The bucket is a mock on loopback that delays each response by 40 ms, and each connection by
//! 80 ms. The stick is an ext4 loop device under ten minutes of the idle load, without full
//! backups. Only the rate and the heap are repeated in each round.

#[allow(dead_code, reason = "the benchmark injects no failures")]
#[path = "../e2e/backup/bucket/mock.rs"]
mod mock;
#[path = "../robustness/fuzz/targets/backup_pieces.rs"]
mod pieces;

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use bramble::pb::mvccpb::KeyValue;
use tempfile::{NamedTempFile, TempDir};

use self::mock::{Mock, Operation};
use super::Missed;
use super::backup::with_peak_memory;
use super::card;
use super::flash::warm_up;
use super::kube_client::Load;
use super::report::Report;
use super::sd_card::Card;
use super::store::Store;
use super::wear::{NOATIME, idle};
use crate::support::measure::median;
use crate::support::requests::*;
use crate::support::snapshot::Snapshot;
use crate::support::volume::Volume;
use crate::support::wait::until;
use crate::support::{Server, under_test};

const INTERVAL_SECS: i64 = 10;
const ROUNDS: usize = 3;
/// The updates last about two intervals.
const BUSY: Load = Load { updates: 30_000, ..card::BUSY };
/// Long enough for several folds of the WAL, five of the log's longest pauses, and two of
/// Kubernetes's compactions.
const IDLE: Duration = Duration::from_secs(600);
const BUCKET_INTERVAL_SECS: i64 = 60;
const ROUND_TRIP: Duration = Duration::from_millis(40);
const NODES: usize = 3;
const COMPACTION_SECS: i64 = 300;

/// Runs the `backup-log` benchmark.
pub fn run() -> Missed {
    let mut report =
        Report::new("backup-log", "a loop device for the store, and tmpfs for the backups");
    report.note(&format!("Log: every {INTERVAL_SECS} s to tmpfs. Medians of {ROUNDS} rounds of `card`'s load on one member; {IDLE:?} of `wear`'s load with {NODES} nodes."));
    let rounds = Vec::from_iter((0..ROUNDS).map(|_| [false, true].map(busy)));
    let [rate, heap] = [0, 1].map(|figure| {
        [0, 1].map(|log| median(rounds.iter().map(|round| round[log][figure]).collect()))
    });
    report.note(&format!(
        "Updates per second and peak heap in MB, without and with the log: {rounds:.1?}"
    ));
    report.own_row("Update rate with only full backups, /s", rate[0], None);
    report.own_row("Update rate with the log, /s", rate[1], None);
    report.own_row(
        "Backup log: fewer updates on the card, %",
        100.0 * (1.0 - rate[1] / rate[0]),
        Some(5.0),
    );
    report.own_row("  more heap at the peak, MB", heap[1] - heap[0], Some(8.0));
    let ([off, on], megabytes, reads) = thread::scope(|scope| {
        let cards = [false, true].map(|has_log| scope.spawn(move || idle(has_log)));
        let stick = scope.spawn(stick_megabytes_per_day);
        let reads = bucket_reads_per_day();
        (cards.map(|run| run.join().unwrap()), stick.join().unwrap(), reads)
    });
    report.note(&format!(
        "Idle bytes to the card, without and with the log: {}, {}",
        off.bytes, on.bytes
    ));
    report.own_row(
        "  more idle writes to the card, %",
        100.0 * (on.bytes as f64 / off.bytes as f64 - 1.0),
        Some(5.0),
    );
    report.note(&format!(
        "The replayed log is generated: that load's objects, {} writes per piece.",
        off.writes_per_piece
    ));
    report.own_row("  restore of twelve idle hours, s", replay(&off, None), Some(10.0));
    report.note(&format!(
        "The bucket is a mock on loopback that delays each response by {ROUND_TRIP:?}, and each connection by twice that."
    ));
    report.own_row(
        "  the same from a bucket, with a piece a minute, s",
        replay(&off, Some(bucket())),
        Some(15.0),
    );
    report.note(&format!("The stick is an ext4 loop device, under {IDLE:?} of the idle load. Full backups are not included."));
    report.own_row("  idle writes to a stick, MB a day", megabytes, Some(150.0));
    report.note("Reads are the GETs and listings of one member's 120 pieces and one full backup, scaled to 1,440 pieces and three members.");
    report.own_row("  bucket reads by three members, per day", reads, Some(2500.0));
    report.finish()
}

fn start(data_dir: &Path, has_log: bool) -> (TempDir, Server) {
    let backups = tempfile::tempdir_in("/dev/shm").unwrap();
    let builder = Store::Bramble.for_kubernetes().data_dir(data_dir.to_owned());
    let builder = builder.flag(format!("--backup-dir={}", backups.path().display()));
    (
        backups,
        builder
            .flag(format!("--backup-log-interval={}s", if has_log { INTERVAL_SECS } else { 0 }))
            .start(),
    )
}

/// Requests a full backup, and waits for its end.
pub fn back_up(server: &Server) {
    let request = server.data_dir().join("member/backup-request");
    fs::write(&request, "").unwrap();
    until("the start of the backup", || (!request.exists()).then_some(()));
    // The result exists from the start of the backup, and is empty until its end.
    until("the backup", || {
        fs::metadata(server.data_dir().join("member/backup-result"))
            .ok()
            .filter(|result| result.len() > 0)
    });
}

fn assert_log(backups: &TempDir, has_log: bool) {
    assert_eq!(fs::read_dir(backups).unwrap().any(|entry| entry.unwrap().path().is_dir()), has_log);
}

/// Returns the updates per second, and the peak of anonymous memory in MB.
fn busy(has_log: bool) -> [f64; 2] {
    let cards = [Card::mount(NOATIME)];
    let (backups, server) = start(&cards[0].data_dir(), has_log);
    server.client().call(&put("first", ""));
    back_up(&server);
    let (figures, peak) = with_peak_memory(&server, || card::drive(&server, BUSY, &cards, 0));
    assert_log(&backups, has_log);
    [figures["update_rate"], peak as f64 / 1e6]
}

/// The result of an idle Kubernetes.
struct Idle {
    /// Written to the card.
    bytes: u64,
    writes_per_piece: i64,
    changed: Vec<KeyValue>,
    backups: TempDir,
}

fn idle(has_log: bool) -> Idle {
    let volume =
        Volume::mount_with(1 << 30, NOATIME).expect("this benchmark needs root and loop devices");
    let (backups, server) = start(&volume.path().join("data"), has_log);
    warm_up(&server);
    idle::fill(&server, NODES);
    back_up(&server);
    let first = server.client().call(&key("a")).revision();
    let before = volume.settle();
    idle::play(&server, NODES, IDLE, idle::DEFAULT_RENEWAL);
    let bytes = volume.wear(before).bytes;
    assert_log(&backups, has_log);
    let all = server.client().call(&everything());
    let writes_per_piece = (all.revision() - first) * INTERVAL_SECS / IDLE.as_secs() as i64 + 1;
    Idle {
        bytes,
        writes_per_piece,
        changed: all.kvs.into_iter().filter(|kv| kv.mod_revision > first).collect(),
        backups,
    }
}

fn stick_megabytes_per_day() -> f64 {
    let stick =
        Volume::mount_with(1 << 30, NOATIME).expect("this benchmark needs root and loop devices");
    let builder =
        Store::Bramble.for_kubernetes().flag(format!("--backup-dir={}", stick.path().display()));
    let server = builder.flag(format!("--backup-log-interval={INTERVAL_SECS}s")).start();
    idle::fill(&server, NODES);
    back_up(&server);
    let before = stick.settle();
    idle::play(&server, NODES, IDLE, idle::DEFAULT_RENEWAL);
    stick.wear(before).bytes as f64 / 1e6 * Duration::from_hours(24).div_duration_f64(IDLE)
}

/// A mock bucket, and its URL, which names the file with the keys.
fn bucket() -> (Mock, String, NamedTempFile) {
    let mock = Mock::start();
    mock.state().page_keys = Some(1000);
    mock.state().round_trip = ROUND_TRIP;
    let keys = NamedTempFile::new().unwrap();
    fs::write(&keys, "[default]\naws_access_key_id = id\naws_secret_access_key = secret\n")
        .unwrap();
    let url = format!("{}&credentials-file={}", mock.url(), keys.path().display());
    (mock, url, keys)
}

fn bucket_reads_per_day() -> f64 {
    const PIECES: usize = 120;
    let (mock, url, _keys) = bucket();
    let server = Server::builder()
        .flag(format!("--backup-url={url}"))
        .flag("--backup-log-interval=1s")
        .start();
    while mock.keys().len() <= PIECES + 1 {
        server.client().call(&put("key", ""));
        thread::sleep(Duration::from_millis(500));
    }
    let reads = mock
        .state()
        .requests
        .iter()
        .filter(|(operation, _)| matches!(operation, Operation::Get | Operation::List))
        .count();
    (3 * reads * 1440 / PIECES) as f64
}

/// Writes a log of `seconds` for the `full` backup, with a piece every `interval` seconds. Its writes
/// repeat the `changed` objects. Returns the backup's files, and the log's last revision.
pub fn extend_by_log(
    full: &Path,
    seconds: i64,
    interval: i64,
    writes_per_piece: i64,
    changed: &[KeyValue],
) -> (Vec<PathBuf>, i64) {
    let pieces_per_compaction = COMPACTION_SECS / interval;
    let mut files = vec![full.to_owned()];
    let mut log = pieces::LogWriter::new(full);
    let mut compacted = -1;
    for number in 1..=seconds / interval {
        let end = log.revision + writes_per_piece;
        if number % pieces_per_compaction == 0 {
            compacted = end - pieces_per_compaction * writes_per_piece;
        }
        let object = |main: i64| changed[main as usize % changed.len()].clone();
        let row = |main| {
            pieces::row(
                main,
                &KeyValue { create_revision: 2, mod_revision: main, version: 2, ..object(main) },
            )
        };
        files.push(log.append(
            end,
            compacted,
            &[],
            &Vec::from_iter((log.revision + 1..=end).flat_map(row)),
        ));
    }
    (files, log.revision)
}

/// Extends the last full backup by twelve hours of log, on a disk or in a bucket, and returns the
/// seconds that its restore takes.
fn replay(
    Idle { writes_per_piece, changed, backups, .. }: &Idle,
    bucket: Option<(Mock, String, NamedTempFile)>,
) -> f64 {
    let interval = if bucket.is_some() { BUCKET_INTERVAL_SECS } else { INTERVAL_SECS };
    let writes_per_piece = writes_per_piece * interval / INTERVAL_SECS;
    let name =
        fs::read_dir(backups).unwrap().map(|entry| entry.unwrap().file_name()).max().unwrap();
    let dir = TempDir::new().unwrap();
    fs::copy(backups.path().join(&name), dir.path().join(&name)).unwrap();
    let (files, revision) =
        extend_by_log(&dir.path().join(name), 12 * 3600, interval, writes_per_piece, changed);
    // Otherwise the restore's syncs would wait for these files. They stay in the page cache.
    rustix::fs::syncfs(fs::File::open(&dir).unwrap()).unwrap();
    let mut path = dir.path().display().to_string();
    if let Some((mock, url, _)) = &bucket {
        let objects = files.iter().map(|file| {
            (file.display().to_string().replace(&path, "pre/fix"), fs::read(file).unwrap())
        });
        mock.state().objects.extend(objects);
        path.clone_from(url);
    }
    let source = Snapshot { path, dir };
    let target = Server::builder().prepare();
    let started = Instant::now();
    let output = source.restore_with(&under_test(), &target, &[]);
    assert!(output.stderr.contains(&format!("keys at revision {revision} ")), "{}", output.stderr);
    started.elapsed().as_secs_f64()
}
