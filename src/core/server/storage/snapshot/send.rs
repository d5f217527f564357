//! Encodes a snapshot.
//!
//! The sender reads the store page by page at one revision, and sends the rows that the index
//! names. Index pruning is suspended meanwhile. The sender writes nothing and holds no LMDB
//! transaction between pages.

use std::io::{self, Read};

use prost::Message as _;

use super::{MAGIC, MAGIC_WITH_AUTH};
use crate::auth::SnapshotTokens;
use crate::backend::Table;
use crate::error::Fault;
use crate::host::crc32c::crc32c_append;
use crate::mvcc::StoreSnapshot;
use crate::server::state::StateView;
use crate::server::state::tables::{META_AUTH, write_lease};

/// Bytes of rows read from the store at a time.
const PAGE_BYTES: usize = 128 << 10;

/// Reads a point-in-time view of the state as a snapshot stream. Reading blocks on the disk.
pub struct SnapshotReader {
    store: StoreSnapshot,
    page: Vec<u8>,
    read: usize,
    crc: u32,
    stage: Stage,
    on_fault: OnFault,
}

/// Receives a fault of the store before [`Read`] wraps it in an [`io::Error`], and returns it.
type OnFault = Box<dyn Fn(Fault) -> Fault + Send + Sync>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Rows,
    Metadata,
    Done,
}

impl SnapshotReader {
    pub(crate) fn new(
        view: StateView,
        tokens: &SnapshotTokens,
        on_fault: OnFault,
    ) -> SnapshotReader {
        let StateView { applied: _, skips: _, keyspace, leases, tables } = view;
        let mut page = if tables.auth.is_used() { MAGIC_WITH_AUTH } else { MAGIC }.to_vec();
        let mut put = |table: Table, key: &[u8], value: &[u8]| {
            match (table, key) {
                (Table::Meta, META_AUTH) => {
                    add_row(&mut page, table, key, &[value, &tokens.encode_to_vec()].concat())
                }
                _ => add_row(&mut page, table, key, value),
            }
            Ok(())
        };
        let written = leases.iter().try_for_each(|lease| write_lease(lease, &mut put));
        written.and_then(|()| tables.write(&mut put)).expect("writing to memory cannot fail");
        SnapshotReader { store: keyspace, page, read: 0, crc: 0, stage: Stage::Rows, on_fault }
    }

    /// Encodes the next page. An empty page marks the end of the stream.
    fn next_page(&mut self) -> Result<(), Fault> {
        self.crc = crc32c_append(self.crc, &self.page);
        self.page.clear();
        self.read = 0;
        match self.stage {
            Stage::Rows => {
                let page = &mut self.page;
                let more = self.store.page(PAGE_BYTES, |revision, row| {
                    add_row(page, Table::Row, &revision.to_key(), row)
                })?;
                if !more {
                    self.stage = Stage::Metadata;
                }
                // A store without rows yields an empty page, which must not end the stream.
                if self.page.is_empty() { self.next_page() } else { Ok(()) }
            }
            Stage::Metadata => {
                for (name, number) in self.store.meta_entries() {
                    add_row(&mut self.page, Table::Meta, name, &number.to_be_bytes());
                }
                self.page.push(0);
                let crc = crc32c_append(self.crc, &self.page);
                self.page.extend_from_slice(&crc.to_le_bytes());
                self.stage = Stage::Done;
                Ok(())
            }
            Stage::Done => Ok(()),
        }
    }
}

fn add_row(page: &mut Vec<u8>, table: Table, key: &[u8], value: &[u8]) {
    page.push(table as u8);
    page.extend_from_slice(
        &u16::try_from(key.len()).expect("checkpoint keys are short").to_le_bytes(),
    );
    page.extend_from_slice(
        &u32::try_from(value.len()).expect("a row is no larger than a request").to_le_bytes(),
    );
    page.extend_from_slice(key);
    page.extend_from_slice(value);
}

impl Read for SnapshotReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.read == self.page.len() {
            self.next_page().map_err(|fault| io::Error::other((self.on_fault)(fault)))?;
        }
        let now = into.len().min(self.page.len() - self.read);
        into[..now].copy_from_slice(&self.page[self.read..self.read + now]);
        self.read += now;
        Ok(now)
    }
}
