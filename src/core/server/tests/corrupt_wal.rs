//! Starts a server on a corrupt WAL, or on one whose files are missing, renamed, duplicated, empty,
//! foreign or of a newer format. Either every acknowledged write is recovered, or the start fails
//! without changing anything and names the file, the offset and the remedy.
//!
//! `DAMAGED_STEP=n` corrupts every nth byte.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use smol::block_on;

use super::rig::{Rig, put, rows};
use super::stop;
use crate::config::OnCorruption;
use crate::error::Fault;
use crate::host::Disk;
use crate::pb::etcdserverpb::RangeRequest;

/// The WAL's files and their contents.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// The files of a killed server, with a checkpoint in the middle of its WAL.
struct Sample {
    rig: Rig,
    db: Vec<u8>,
    wal: Files,
    /// The newest revision, and all keys and values.
    revision: i64,
    rows: Vec<(String, String)>,
}

fn everything(revision: i64) -> RangeRequest {
    RangeRequest { key: "a".into(), range_end: "z".into(), revision, ..RangeRequest::default() }
}

fn files(rig: &Rig) -> Files {
    rig.disk.files(&rig.wal_dir())
}

fn sample(seed: u64, flags: &[&str]) -> Sample {
    let mut rig = Rig::new(seed, flags);
    rig.tuning.wal_segment_bytes = 8 << 10;
    let server = rig.start().unwrap();
    let handle = server.handle();
    for n in 0..40 {
        put(&handle, &format!("key{n}"), &"v".repeat(900)).unwrap();
        if n == 12 {
            block_on(handle.defragment()).unwrap();
        }
    }
    let revision = handle.revision();
    let rows = rows(&handle, &everything(0)).unwrap();
    // Capture the files before the shutdown, which writes a checkpoint.
    let db = fs::read(rig.db()).unwrap();
    let wal = files(&rig);
    drop(handle);
    stop(server);
    Sample { rig, db, wal, revision, rows }
}

impl Sample {
    fn segments(&self) -> Vec<PathBuf> {
        self.wal
            .keys()
            .filter(|path| path.extension().is_some_and(|kind| kind == "wal"))
            .cloned()
            .collect()
    }

    /// Starts on these files. Returns the recovered revision, after checking that all writes up to
    /// it are present.
    fn start(&self, wal: &Files) -> Result<i64, Fault> {
        let Rig { disk, .. } = &self.rig;
        fs::write(self.rig.db(), &self.db).unwrap();
        files(&self.rig).keys().for_each(|path| disk.remove(path).unwrap());
        wal.iter().for_each(|(path, bytes)| disk.set_bytes(path, bytes.clone()));
        let server = self.rig.start().inspect_err(|_| {
            let left: BTreeMap<_, _> = wal
                .iter()
                .filter(|(path, _)| path.extension().is_some_and(|kind| kind == "wal"))
                .collect();
            let now = files(&self.rig);
            assert!(
                left.iter().all(|(path, bytes)| now.get(*path) == Some(*bytes)),
                "a failed start changed the WAL"
            );
        })?;
        let revision = server.handle().revision();
        let expected: Vec<_> = self
            .rows
            .iter()
            .filter(|(key, _)| key[3..].parse::<i64>().unwrap() + 2 <= revision)
            .cloned()
            .collect();
        assert_eq!(rows(&server.handle(), &everything(0)), Ok(expected));
        stop(server);
        Ok(revision)
    }

    #[track_caller]
    fn refused(&self, wal: &Files, what: &str) -> String {
        let fault = self
            .start(wal)
            .err()
            .unwrap_or_else(|| panic!("{what}: the start succeeded"))
            .to_string();
        assert!(
            fault.contains("/member/wal/") && fault.to_lowercase().contains("restore a backup"),
            "{what}: {fault}"
        );
        assert!(
            fault.contains(" is corrupt at byte ") || fault.contains(".wal is missing"),
            "{what}: {fault}"
        );
        fault
    }
}

fn corrupt_every(step: usize) {
    let step = std::env::var("DAMAGED_STEP").map_or(step, |text| text.parse().unwrap());
    let sample = sample(1, &[]);
    let segments = sample.segments();
    assert!(segments.len() >= 4, "{segments:?}");
    let mut whole = 0;
    let mut torn = 0;
    let mut refused = 0;
    for (n, path) in segments.iter().enumerate() {
        let newest = n + 1 == segments.len();
        for at in (n..sample.wal[path].len()).step_by(step) {
            let mut wal = sample.wal.clone();
            wal.get_mut(path).unwrap()[at] ^= 1 << (at % 8);
            match sample.start(&wal) {
                Ok(revision) if revision == sample.revision => whole += 1,
                Ok(revision) => {
                    assert!(
                        newest && revision == sample.revision - 1,
                        "byte {at} of {}: {revision}",
                        path.display()
                    );
                    torn += 1;
                }
                Err(fault) => {
                    let fault = fault.to_string();
                    assert!(
                        fault.contains(" is corrupt at byte ")
                            && fault.contains("Restore a backup"),
                        "{fault}"
                    );
                    assert!(fault.contains(".wal"), "{fault}");
                    refused += 1;
                }
            }
        }
    }
    println!("{whole} without effect, {torn} torn tails, {refused} refused");
    assert!(refused > 0 && torn > 0);
}

#[test]
fn sampled_bit_flips_are_detected() {
    corrupt_every(149);
}

#[test]
#[ignore = "minutes; make soak SUITE=crash-disk"]
fn all_bit_flips_are_detected() {
    corrupt_every(1);
}

/// A file system leaves zeros in place of a tail that it had not written yet.
#[test]
fn zeroed_last_frame_is_accepted_and_truncation_is_not() {
    let sample = sample(2, &[]);
    let newest = sample.segments().pop().unwrap();
    let bytes = &sample.wal[&newest];
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let last =
        (0..end).rev().find(|at| at % 512 == 0 && bytes[*at..].starts_with(b"FRAM")).unwrap();
    for from in (last..end).step_by(37) {
        let mut wal = sample.wal.clone();
        wal.get_mut(&newest).unwrap()[from..].fill(0);
        assert_eq!(sample.start(&wal).unwrap(), sample.revision - 1, "zeros from byte {from} on");
    }
    for cut in [0, 100, 512, last, end, bytes.len() - 1] {
        let mut wal = sample.wal.clone();
        wal.get_mut(&newest).unwrap().truncate(cut);
        sample.refused(&wal, &format!("cut at {cut}"));
    }
}

#[test]
fn missing_or_misplaced_segments_are_rejected() {
    let sample = sample(3, &[]);
    let segments = sample.segments();
    let needed = segments.len() - 3..segments.len();
    let changed = |change: &dyn Fn(&mut Files)| {
        let mut wal = sample.wal.clone();
        change(&mut wal);
        wal
    };
    for n in needed {
        let path = &segments[n];
        let bytes = &sample.wal[&segments[n]];
        let name = path.display();
        sample.refused(&changed(&|wal| drop(wal.remove(path))), &format!("{name} is missing"));
        sample.refused(
            &changed(&|wal| drop(wal.insert(path.clone(), Vec::new()))),
            &format!("{name} is empty"),
        );
        sample.refused(
            &changed(&|wal| drop(wal.insert(path.clone(), vec![0; bytes.len()]))),
            &format!("{name} is zeros"),
        );
        let other = &segments[n - 1];
        let doubled = changed(&|wal| drop(wal.insert(path.clone(), sample.wal[other].clone())));
        assert!(
            sample
                .refused(&doubled, &format!("{name} is {}", other.display()))
                .contains("under another name")
        );
        let mut newer = bytes.clone();
        newer[8] = 2;
        let crc = crc32c::crc32c(&newer[..508]);
        newer[508..512].copy_from_slice(&crc.to_le_bytes());
        let newer = changed(&|wal| drop(wal.insert(path.clone(), newer.clone())));
        let fault = sample.start(&newer).unwrap_err();
        assert!(
            !fault.is_corruption() && fault.cause().contains("format version 2"),
            "{name}: {fault}"
        );
    }
    let newest = segments.last().unwrap();
    let beyond = newest.with_file_name(format!("{:016x}.wal", segments.len() + 5));
    let renamed = changed(&|wal| {
        let bytes = wal.remove(newest).unwrap();
        wal.insert(beyond.clone(), bytes);
    });
    sample.refused(&renamed, "the newest under a higher number");
    let copied = changed(&|wal| drop(wal.insert(beyond.clone(), sample.wal[newest].clone())));
    sample.refused(&copied, "the newest under a higher number too");
    let missing = sample.start(&BTreeMap::new()).err().unwrap().to_string();
    assert!(missing.contains("holds no WAL") && missing.contains("Put the WAL back"), "{missing}");
}

#[test]
fn files_of_another_cluster_are_rejected() {
    let ours = sample(4, &[]);
    let theirs = sample(5, &["--initial-cluster-token=another"]);
    let moved = |wal: &Files| -> Files {
        wal.iter()
            .map(|(path, bytes)| {
                (ours.rig.wal_dir().join(path.file_name().unwrap()), bytes.clone())
            })
            .collect()
    };
    let all = moved(&theirs.wal);
    assert!(ours.refused(&all, "their WAL").contains("it comes from another data directory"));
    for path in ours.segments().iter().rev().take(3) {
        let mut wal = ours.wal.clone();
        wal.insert(path.clone(), all[path].clone());
        ours.refused(&wal, "one segment of theirs");
    }
    let their_checkpoint = Sample { db: theirs.db.clone(), ..ours };
    // Beside our copy of the meta pages it looks corrupt, and our WAL goes back to the first entry.
    assert!(their_checkpoint.start(&their_checkpoint.wal).is_err());
    assert!(
        fs::read(their_checkpoint.rig.db()).unwrap() == theirs.db,
        "a repair replaced their checkpoint"
    );
    fs::remove_file(their_checkpoint.rig.db().with_extension("head")).unwrap();
    assert!(
        their_checkpoint
            .refused(&their_checkpoint.wal, "their checkpoint")
            .contains("it comes from another data directory")
    );
}

#[test]
fn corruption_that_the_checkpoint_covers_is_skipped() {
    let position = |bytes: &[u8], key: &[u8]| bytes.windows(5).position(|bytes| bytes == key);
    // A start reads only the segments with entries after the checkpoint, which ends with `key12`.
    // Where a segment ends depends on the threads' timing.
    let has_both =
        |bytes: &[u8]| position(bytes, b"key12").and(position(bytes, b"key13")).is_some();
    let mut samples = (8..28).map(|seed| sample(seed, &[]));
    let mut sample =
        samples.find(|sample| sample.wal.values().any(|bytes| has_both(bytes))).unwrap();
    let mut wal = sample.wal.clone();
    for bytes in wal.values_mut() {
        if let Some(at) = position(bytes, b"key12") {
            bytes[at] ^= 1;
        }
    }
    assert_eq!(sample.start(&wal).unwrap(), sample.revision);
    sample.rig.on_corruption = OnCorruption::Stop;
    sample.refused(&wal, "--on-corruption=stop");
}

#[test]
fn checkpoint_newer_than_the_wal_is_rejected() {
    let sample = sample(6, &[]);
    let server = sample.rig.start().unwrap();
    put(&server.handle(), "key40", "new").unwrap();
    stop(server);
    let newer = Sample { db: fs::read(sample.rig.db()).unwrap(), ..sample };
    let fault = newer.start(&newer.wal).err().unwrap().to_string();
    assert!(fault.contains("the WAL is older than the checkpoint"), "{fault}");
}

#[test]
fn checkpoint_older_than_the_wal_is_rejected() {
    let sample = sample(7, &[]);
    let server = sample.rig.start().unwrap();
    // The WAL retains eight released segments, so write many more than that.
    for n in 40..240 {
        put(&server.handle(), &format!("key{n}"), &"v".repeat(900)).unwrap();
        if n % 10 == 0 {
            sample.rig.wait_for(server.handle().defragment()).unwrap();
        }
    }
    stop(server);
    sample.refused(&files(&sample.rig), "a WAL that has released the entries after the checkpoint");
}
