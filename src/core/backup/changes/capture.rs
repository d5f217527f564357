//! Turns the difference between the end of a log and a view of the store into a piece.

use std::io;

use bytes::Bytes;
use prost::Message;
use ring::digest::{Context, Digest, SHA256, digest};
use ring::hmac;

use super::format::{END, Header, Record};
use crate::backup::export::BATCH_BYTES;
use crate::backup::ledger::Mark;
use crate::backup::schema::Lease;
use crate::backup::stream::{Chunk, Producer};
use crate::backup::throttle::Pace;
use crate::error::Fault;
use crate::mvcc::StoreSnapshot;
use crate::server::{StateView, Tables};

/// A state without its rows. Unlike a view, it can be kept for any time.
pub struct Summary {
    /// With all leases, sorted by id, and without a position.
    tables: Header,
    /// The digest of a revision's first row, if the store has one.
    row: Option<Digest>,
}

impl Summary {
    /// Summarises `view`, with the first row of `revision`.
    pub fn of(view: &mut StateView, revision: i64) -> Result<Summary, Fault> {
        let StateView {
            applied: _,
            skips: _,
            keyspace,
            leases,
            tables: Tables { alarms, auth, membership },
        } = view;
        leases.sort_unstable_by_key(|lease| lease.id.0);
        let tables = Header {
            compacted: keyspace.compacted(),
            has_all_leases: true,
            leases: leases.iter().map(Lease::of).collect(),
            auth: Some(auth.to_stored()),
            alarms: alarms.list(),
            members: membership.list().len() as u32,
            membership: membership.digest(),
            ..Header::default()
        };
        let mut row = None;
        keyspace.seek(revision);
        keyspace.page(1, |at, bytes| {
            row = row.or_else(|| (at.main == revision).then(|| digest(&SHA256, bytes)))
        })?;
        Ok(Summary { tables, row })
    }

    pub fn has_row(&self) -> bool {
        self.row.is_some()
    }

    /// The digests are keyed with that of the full backup, so that the names in an encrypted log
    /// confirm no guess at a value.
    pub fn mark(&self, base: &str) -> Mark {
        let key = hmac::Key::new(hmac::HMAC_SHA256, base.as_bytes());
        let short = |bytes: &[u8]| {
            u32::from_be_bytes(
                *hmac::sign(&key, bytes).as_ref().first_chunk().expect("it has 32 bytes"),
            )
        };
        Mark {
            row: short(self.row.as_ref().map_or(&[], Digest::as_ref)),
            tables: short(&self.tables.encode_to_vec()),
        }
    }

    /// A header, without a position, that leads from `earlier` to this state. Without `earlier`, it
    /// leads there from any state.
    pub(super) fn changes_since(&self, earlier: Option<&Summary>) -> Header {
        let mut header = self.tables.clone();
        if let Some(earlier) = earlier {
            header.has_all_leases = false;
            header.leases.retain(|lease| earlier.lease(lease.id) != Some(lease));
            header.revoked = earlier
                .tables
                .leases
                .iter()
                .map(|lease| lease.id)
                .filter(|id| self.lease(*id).is_none())
                .collect();
            header.auth.take_if(|_| self.tables.auth == earlier.tables.auth);
        }
        header
    }

    /// Whether only leases and compactions lie between `earlier` and this state, apart from the
    /// rows.
    pub(super) fn differs_only_in_leases(&self, earlier: &Summary) -> bool {
        let Header { auth, alarms, membership, .. } = &self.tables;
        *auth == earlier.tables.auth
            && *alarms == earlier.tables.alarms
            && *membership == earlier.tables.membership
    }

    fn lease(&self, id: i64) -> Option<&Lease> {
        self.tables.leases.get(self.tables.leases.binary_search_by_key(&id, |lease| lease.id).ok()?)
    }
}

/// Sends the piece that `header` describes, with the rows of `keyspace`. The last chunk is its
/// checksum.
pub fn write_piece(
    header: &Header,
    mut keyspace: StoreSnapshot,
    producer: &Producer,
) -> Result<(), Fault> {
    let mut pause = producer.throttle(&keyspace, Pace::Background);
    let mut context = Context::new(&SHA256);
    let mut send = |chunk: &mut Vec<u8>| {
        context.update(chunk);
        producer.send(Chunk { bytes: std::mem::take(chunk).into(), remaining: 0 })
    };
    let failed = |error: io::Error| {
        Fault::new(format!("cannot encode the changes after revision {}: {error}", header.from))
    };
    let mut chunk = Vec::new();
    header.write(&mut chunk).map_err(failed)?;
    if header.is_overtaken() {
        keyspace.visit_entries(header.from, |entries| {
            for entry in entries {
                Record { revision: entry.revision(), row: None }
                    .write(&mut chunk)
                    .map_err(failed)?;
            }
            if chunk.len() >= BATCH_BYTES {
                send(&mut chunk)?;
            }
            pause()
        })?;
    }
    keyspace.seek(header.from + 1);
    loop {
        let mut written = Ok(());
        let has_more = keyspace.page(BATCH_BYTES, |revision, row| {
            if written.is_ok() {
                written = Record { revision, row: Some(row) }.write(&mut chunk);
            }
        })?;
        written.map_err(failed)?;
        if !has_more {
            break;
        }
        send(&mut chunk)?;
        pause()?;
    }
    chunk.push(END);
    send(&mut chunk)?;
    drop(keyspace);
    producer.send(Chunk { bytes: Bytes::copy_from_slice(context.finish().as_ref()), remaining: 0 })
}
