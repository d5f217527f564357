//! Reads the values that have stayed on the server.

use std::cell::RefCell;
use std::time::Duration;

use bramble_core::error::Error;
use bramble_core::host::crc32c::crc32c;
use bramble_core::pb::etcdserverpb::RangeRequest;
use bytes::Bytes;

use super::super::names::Name;
use super::super::server::Server;
use super::super::source::{KeySource, Stored, compacted_meanwhile};
use super::needs::{self, Exposure};
use super::{Past, Version};
use crate::client::Client;
use crate::terminal::CommandError;

/// The most values in one request. etcd allows 128 operations in a transaction.
const BATCH: usize = 128;
/// A request is complete once its values have this size.
const BATCH_BYTES: u32 = 256 << 10;

/// Reads single values. It has its own connection, because a plan reads while the command writes.
pub struct Fetcher {
    client: RefCell<Client>,
    timeout: Duration,
    may_be_stale: bool,
    /// The server had compacted the revisions before this one when its history was last read.
    oldest: i64,
}

impl Fetcher {
    /// It connects for its first value.
    pub fn new(server: &Server, oldest: i64) -> Fetcher {
        Fetcher {
            client: RefCell::new(server.session.client.sibling(0)),
            timeout: server.session.timeout,
            may_be_stale: server.may_be_stale,
            oldest,
        }
    }

    /// Returns `None` if the value has been compacted.
    fn fetch(&self, key: String, put: &Version) -> Result<Option<Bytes>, CommandError> {
        if put.until < self.oldest {
            return Ok(None);
        }
        let key = Bytes::from(key);
        // The first may be in a gap, which is refused as compacted. A value that is still the
        // latest survives every compaction.
        for revision in [put.until, put.revision.max(self.oldest), 0] {
            let serializable = self.may_be_stale;
            let request = RangeRequest {
                key: key.clone(),
                revision,
                serializable,
                ..RangeRequest::default()
            };
            match self.client.borrow_mut().call_blocking(&request, Some(self.timeout)) {
                Err(failure) if failure.is(Error::Compacted) => {}
                response => {
                    let kv = response?.kvs.pop().filter(|kv| kv.mod_revision == put.revision);
                    return Ok(kv.map(|kv| kv.value));
                }
            }
        }
        Ok(None)
    }
}

impl Past<'_> {
    /// The value that `put` has written. It is empty if it was replaced and then compacted before
    /// it was needed, or after an error, which `values.check()` reports.
    pub fn value(&self, name: &Name, put: &Version) -> Vec<u8> {
        if !put.value.is_copied()
            && let Err(exit) = self.copy_one(name, put, self.server_revision)
        {
            self.values.fail(format!("cannot read {name}: {}", exit));
        }
        self.values.get(&put.value)
    }

    /// Copies the values of the exposed objects, now and after each later write, so that a
    /// compaction during a question or a long step does not take them.
    pub fn protect(&self, source: &mut KeySource, exposure: Exposure) -> Result<(), CommandError> {
        self.exposure.replace(exposure);
        self.copy_needed(source, 0, self.server_revision)
    }

    /// Copies the needed values of the revisions from `first` on. Fails if one of those from
    /// `required` on has been compacted.
    pub(super) fn copy_needed(
        &self,
        source: &mut KeySource,
        first: i64,
        required: i64,
    ) -> Result<(), CommandError> {
        let Some(fetcher) = &self.fetcher else { return Ok(()) };
        let exposure = self.exposure.borrow();
        let is_needed = needs::from_server(&self.versions, &exposure);
        // Backups that are ahead of the server are about to be refused.
        let is_on_server =
            |put: &Version| (first.max(fetcher.oldest)..=self.server_revision).contains(&put.until);
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (name, writes) in
            self.versions.objects().filter(|(name, writes)| is_needed(name, writes))
        {
            for put in writes.iter().filter(|put| !put.value.is_copied() && is_on_server(put)) {
                batch.push((name, put));
                bytes += put.value.bytes;
                if batch.len() == BATCH || bytes >= BATCH_BYTES {
                    self.copy_batch(source, &batch, required)?;
                    batch.clear();
                    bytes = 0;
                }
            }
        }
        self.copy_batch(source, &batch, required)
    }

    fn copy_batch(
        &self,
        source: &mut KeySource,
        batch: &[(&Name, &Version)],
        required: i64,
    ) -> Result<(), CommandError> {
        let handles = Vec::from_iter(batch.iter().map(|(name, put)| Stored::OnServer {
            key: name.key(&self.view.prefix).into(),
            revision: put.until,
        }));
        // One compacted value fails the whole batch.
        let mut values = source.load(handles.iter()).unwrap_or_default().into_iter();
        for (name, put) in batch {
            match values.next() {
                Some(value) if crc32c(&value) == put.value.checksum => {
                    self.values.copy(&put.value, &value)?
                }
                _ => self.copy_one(name, put, required)?,
            }
        }
        Ok(())
    }

    fn copy_one(&self, name: &Name, put: &Version, required: i64) -> Result<(), CommandError> {
        let Some(fetcher) = &self.fetcher else { return Ok(()) };
        match fetcher.fetch(name.key(&self.view.prefix), put)? {
            Some(value) if crc32c(&value) == put.value.checksum => {
                Ok(self.values.copy(&put.value, &value)?)
            }
            _ if put.until >= required => Err(compacted_meanwhile()),
            _ => Ok(()),
        }
    }
}
