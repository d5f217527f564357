//! Writes a database that continues a single member of etcd with a newer state.
//!
//! The database has the keys and leases of the newer state, and the member's other buckets. Its
//! consistent index is the last entry of the member's WAL. etcd skips every entry up to that index,
//! so it starts on its old WAL and applies none of them again.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

use super::EtcdMember;
use super::database::{CONSISTENT_INDEX, CONSISTENT_TERM};
use crate::backup::{Backup, schema};
use crate::bbolt::{Builder, Database, Layout};
use crate::error::{Fault, IoContext as _};
use crate::pending_file::PendingFile;

impl EtcdMember {
    /// Replaces the file `db` with this member's database, updated to `newer`. That state must
    /// include the member's whole log.
    pub fn write_updated(&self, newer: &Backup, db: &Path) -> Result<(), Fault> {
        let meta = self.updated_meta(&newer.database)?;
        let mut contents = |builder: &mut Builder<'_>| {
            self.database.buckets().try_for_each(|bucket| {
                match bucket {
                    schema::META => {
                        meta.iter().try_for_each(|(key, value)| builder.put(key, value))?
                    }
                    schema::KEY | schema::LEASE => {
                        newer.database.scan(bucket, &mut |key, value| builder.put(key, value))?
                    }
                    _ => self.database.scan(bucket, &mut |key, value| builder.put(key, value))?,
                }
                builder.end_bucket(bucket)
            })
        };
        let layout = Layout::measure(self.database.page_bytes(), &mut contents)?;
        let mut file = PendingFile::create(db)?;
        layout.write(&mut |bytes| file.write_all(bytes).at("write", db), &mut contents)?;
        file.commit()
    }

    fn updated_meta(&self, newer: &Database) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Fault> {
        let mut meta = BTreeMap::new();
        // A snapshot's only entries are its compaction revisions.
        for database in [&self.database, newer] {
            database.scan(schema::META, &mut |key, value| {
                meta.insert(key.to_vec(), value.to_vec());
                Ok(())
            })?;
        }
        let last = self.last_entry();
        meta.insert(CONSISTENT_INDEX.to_vec(), last.index.0.to_be_bytes().to_vec());
        // etcd 3.4 has no term here, and the key would make its database look like that of 3.5.
        meta.entry(CONSISTENT_TERM.to_vec())
            .and_modify(|term| *term = last.term.0.to_be_bytes().to_vec());
        Ok(meta)
    }
}
