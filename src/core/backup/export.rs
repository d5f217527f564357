//! Writes the replicated state as a snapshot. The output depends only on the state, so equal
//! checksums mean equal states.
//!
//! # Details of a snapshot
//!
//! - **Leases:** after a restore, they restart with their full TTL, or the last recorded remainder.
//!   A key whose lease is missing is kept without one.
//! - **Version:** Bramble's snapshots record none, so that every etcd from 3.4 on starts on them.
//!   `snapshot status` shows an empty version.
//! - **Skipped revisions:** etcd takes a snapshot's revision from its newest row. If no key was
//!   written at the current revision, Bramble adds an empty row for it. That adds one to `status`'s
//!   key count and changes etcd's HashKV.
//! - **Power cuts:** a snapshot of a stopped single member that is saved after a possible loss at a
//!   power cut (`docs/durability.md`) includes the jump in revisions that the member's next start
//!   would make.
//! - **Downloads:** two run at once; others wait up to five minutes. One that reads less than
//!   256 KiB in a minute is dropped. `compaction --physical` waits for them.
//! - **Size:** at most 64 GiB, and 256 MiB per value. A 32-bit board has a lower limit
//!   (`docs/install.md`).

use prost::Message;
use ring::digest::{Context, SHA256};

use super::Progress;
use super::checksum::Checksum;
use super::schema::{self, RevisionKey};
use super::target::SnapshotWriter;
use crate::bbolt::{Builder, Layout};
use crate::error::Fault;
use crate::mvcc::{StoreSnapshot, is_tombstone};
use crate::server::{StateView, Tables};

/// etcd keeps the page size of a restored file, and small pages cost it the fewest writes.
const PAGE_BYTES: usize = 4096;
/// Bytes of rows that are read from the store at a time.
pub const BATCH_BYTES: usize = 128 << 10;

/// A snapshot whose size is known and whose bytes have yet to be produced.
pub struct Export<'a> {
    view: StateView,
    layout: Layout,
    pause: &'a mut dyn FnMut() -> Result<(), Fault>,
}

impl<'a> Export<'a> {
    /// Lays the file out, without reading a row. This and [`Export::write`] call `pause` between
    /// batches, holding no lock; an error cancels them.
    pub fn new(
        mut view: StateView,
        pause: &'a mut dyn FnMut() -> Result<(), Fault>,
    ) -> Result<Export<'a>, Fault> {
        // bbolt compares keys as bytes, so negative ids sort last.
        view.leases.sort_unstable_by_key(|lease| lease.id.0.cast_unsigned());
        let layout =
            Layout::measure(PAGE_BYTES, &mut |builder| write_buckets(&mut view, builder, pause))?;
        Ok(Export { view, layout, pause })
    }

    /// Length of the database, without the checksum.
    pub fn database_bytes(&self) -> u64 {
        self.layout.file_bytes()
    }

    /// Passes the database to `sink` and returns the checksum that must follow it.
    pub fn write(
        mut self,
        sink: &mut dyn FnMut(&[u8]) -> Result<(), Fault>,
    ) -> Result<Checksum, Fault> {
        let mut context = Context::new(&SHA256);
        let mut hashing = |bytes: &[u8]| {
            context.update(bytes);
            sink(bytes)
        };
        self.layout.write(&mut hashing, &mut |builder| {
            write_buckets(&mut self.view, builder, self.pause)
        })?;
        Ok(context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

/// Writes `view` to `writer` and commits it.
pub fn save(
    view: StateView,
    mut writer: SnapshotWriter,
    progress: Progress<'_>,
) -> Result<(), Fault> {
    write_snapshot(view, &mut |bytes| writer.write(bytes), progress)?;
    writer.commit()
}

/// Passes the snapshot of `view`, with its checksum, to `sink`.
pub fn write_snapshot(
    view: StateView,
    sink: &mut dyn FnMut(&[u8]) -> Result<(), Fault>,
    progress: Progress<'_>,
) -> Result<(), Fault> {
    let mut no_pause = || Ok(());
    let export = Export::new(view, &mut no_pause)?;
    let total = export.database_bytes();
    let mut done = 0;
    let checksum = export.write(&mut |bytes| {
        progress("Saving", done, total);
        done += bytes.len() as u64;
        sink(bytes)
    })?;
    sink(&checksum)
}

fn write_buckets(
    view: &mut StateView,
    builder: &mut Builder<'_>,
    pause: &mut dyn FnMut() -> Result<(), Fault>,
) -> Result<(), Fault> {
    // Membership is omitted: a restore bootstraps a new cluster, and etcd 3.4 would keep the old
    // members beside the new ones. The cluster and storage versions are omitted too, because an
    // older etcd refuses to start on a newer one.
    let StateView {
        applied: _,
        skips: _,
        keyspace,
        leases,
        tables: Tables { alarms, auth, membership: _ },
    } = view;

    let mut alarms: Vec<Vec<u8>> = alarms.list().iter().map(Message::encode_to_vec).collect();
    alarms.sort_unstable();
    alarms.iter().try_for_each(|alarm| builder.put(alarm, b""))?;
    builder.end_bucket(schema::ALARM)?;

    super::auth::write(auth, builder)?;

    write_rows(keyspace, builder, pause)?;
    builder.end_bucket(schema::KEY)?;

    for lease in leases {
        let record = schema::Lease::of(lease);
        builder.put(&record.id.to_be_bytes(), &record.encode_to_vec())?;
    }
    builder.end_bucket(schema::LEASE)?;

    if keyspace.compacted() >= 0 {
        for name in schema::COMPACTIONS {
            builder.put(name, RevisionKey::first_of(keyspace.compacted()).encode(&mut [0; 18]))?;
        }
    }
    builder.end_bucket(schema::META)
}

fn write_rows(
    keyspace: &mut StoreSnapshot,
    builder: &mut Builder<'_>,
    pause: &mut dyn FnMut() -> Result<(), Fault>,
) -> Result<(), Fault> {
    let last_main = if builder.is_measuring() {
        count_rows(keyspace, builder, pause)?
    } else {
        copy_rows(keyspace, builder, pause)?
    };
    if last_main < keyspace.revision() {
        // etcd derives its revision from the last row. After skipped revisions, an empty row
        // carries it, like the one that `etcdutl snapshot restore --bump-revision` writes.
        builder.put(RevisionKey::first_of(keyspace.revision()).encode(&mut [0; 18]), b"")?;
    }
    Ok(())
}

/// Lays the rows out by their lengths in the key index. Returns the main revision of the last one.
fn count_rows(
    keyspace: &StoreSnapshot,
    builder: &mut Builder<'_>,
    pause: &mut dyn FnMut() -> Result<(), Fault>,
) -> Result<i64, Fault> {
    let mut last_main = 1;
    keyspace.visit_entries(keyspace.revision(), |entries| {
        for entry in entries {
            let key =
                RevisionKey { revision: entry.revision(), is_tombstone: entry.is_tombstone() };
            builder.count(key.encode(&mut [0; 18]), entry.row_bytes());
            last_main = key.revision.main;
        }
        pause()
    })?;
    Ok(last_main)
}

/// Returns the main revision of the last row.
fn copy_rows(
    keyspace: &mut StoreSnapshot,
    builder: &mut Builder<'_>,
    pause: &mut dyn FnMut() -> Result<(), Fault>,
) -> Result<i64, Fault> {
    keyspace.seek(0);
    let mut last_main = 1;
    let mut has_more = true;
    while has_more {
        let mut written = Ok(());
        has_more = keyspace.page(BATCH_BYTES, |revision, row| {
            if written.is_ok() {
                let key = RevisionKey { revision, is_tombstone: is_tombstone(row) };
                written = builder.put(key.encode(&mut [0; 18]), row);
                last_main = revision.main;
            }
        })?;
        written?;
        pause()?;
    }
    Ok(last_main)
}
