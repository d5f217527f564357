//! Counts the exact writes, bytes and syncs that a load causes, by kind of file.

use std::collections::BTreeMap;
use std::fmt;

use bramble::pb::etcdserverpb::DefragmentRequest;

use super::disk::Kind;
use super::mounted;
use crate::support::Server;
use crate::support::requests::put;

/// Counts by kind of file.
#[derive(Clone, Debug, Default)]
pub struct Wear(BTreeMap<Kind, Counts>);

/// The counts for one kind of file.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct Counts {
    pub writes: u64,
    pub bytes: u64,
    pub syncs: u64,
}

impl Wear {
    /// Counts one write.
    pub fn write(&mut self, kind: Kind, bytes: usize) {
        let counts = self.0.entry(kind).or_default();
        counts.writes += 1;
        counts.bytes += bytes as u64;
    }

    /// Counts one sync.
    pub fn sync(&mut self, kind: Kind) {
        self.0.entry(kind).or_default().syncs += 1;
    }

    /// The counts for `kind`.
    pub fn of(&self, kind: Kind) -> Counts {
        self.0.get(&kind).copied().unwrap_or_default()
    }
}

impl fmt::Display for Wear {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut all = Counts::default();
        for (kind, counts) in &self.0 {
            let Counts { writes, bytes, syncs } = counts;
            writeln!(
                f,
                "| {:<16} | {writes:>7} writes | {bytes:>11} bytes | {syncs:>6} syncs |",
                format!("{kind:?}")
            )?;
            all = Counts {
                writes: all.writes + writes,
                bytes: all.bytes + bytes,
                syncs: all.syncs + syncs,
            };
        }
        let Counts { writes, bytes, syncs } = all;
        write!(f, "| {:<16} | {writes:>7} writes | {bytes:>11} bytes | {syncs:>6} syncs |", "all")
    }
}

/// Measures 1000 puts of 1000 bytes, with `concurrency` of them in flight.
fn wear_of_puts(concurrency: usize) -> Option<Wear> {
    let (disk, mounted) = mounted(1)?;
    let server = Server::builder().data_dir(mounted.path()).start();
    disk.state().wear = Wear::default();
    let puts: Vec<_> = (0..1000).map(|n| put(format!("key/{n:04}"), vec![b'x'; 1000])).collect();
    assert!(server.client().call_all(&puts, concurrency).iter().all(Result::is_ok));
    let puts = disk.state().wear.clone();
    println!("1000 puts of 1000 bytes, {concurrency} at a time:\n{puts}");
    disk.state().wear = Wear::default();
    server.client().call(&DefragmentRequest {});
    println!("and their checkpoint, with a defragmentation:\n{}", disk.state().wear);
    Some(puts)
}

#[test]
fn system_serial_put_costs_one_sync_and_one_frame() {
    let Some(wear) = wear_of_puts(1) else { return };
    let log = wear.of(Kind::Segment);
    // Each frame has a 24-byte header, a 21-byte record, about 30 bytes of request, the key and the
    // value, padded to three sectors.
    assert_eq!(log.syncs, 1000, "{wear}");
    // A rotation writes its frame to a spare, and adds three sectors: a header, its copy and a
    // seal.
    let spares = wear.of(Kind::Spare);
    assert_eq!(log.bytes + spares.bytes, (1000 + spares.syncs) * 3 * 512, "{wear}");
    assert_eq!(wear.of(Kind::Checkpoint).bytes, 0, "{wear}");
}

#[test]
fn system_serial_concurrent_puts_share_syncs() {
    let Some(wear) = wear_of_puts(64) else { return };
    let log = wear.of(Kind::Segment);
    assert!(log.syncs < 700, "{wear}");
    assert!(log.bytes < 1000 * 3 * 512, "{wear}");
}
