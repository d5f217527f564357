//! The output of `snapshot status` and `hashkv` in each of etcdutl's formats.

use bramble_core::backup::SnapshotStatus;
use bramble_core::go::format_bytes;
use bramble_core::mvcc::HashKv;

use super::{Printable, json};
use crate::frontend::output::{Output, Table};

impl Printable for SnapshotStatus {
    fn fields(&self, out: &mut Output) -> bool {
        out.field("Hash", self.hash);
        out.field("Revision", self.revision);
        out.field("Keys", self.keys);
        out.field("Size", self.size);
        out.field("Version", &self.version);
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::snapshot_status(self));
    }

    fn table(&self) -> Option<Table> {
        let SnapshotStatus { hash, revision, keys, size, version, .. } = self;
        let row = vec![
            format!("{hash:x}"),
            revision.to_string(),
            keys.to_string(),
            format_bytes(*size),
            version.clone(),
        ];
        Some(Table {
            columns: vec!["hash", "revision", "total keys", "total size", "version"],
            rows: vec![row],
        })
    }
}

impl Printable for HashKv {
    fn fields(&self, out: &mut Output) -> bool {
        out.field("Hash", self.hash);
        out.field("Hash revision", self.revision);
        out.field("Compact revision", self.compact_revision);
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::stored_hash(self.hash, self.revision, self.compact_revision));
    }

    fn table(&self) -> Option<Table> {
        let row = vec![
            self.hash.to_string(),
            self.revision.to_string(),
            self.compact_revision.to_string(),
        ];
        Some(Table { columns: vec!["hash", "hash revision", "compact revision"], rows: vec![row] })
    }
}
