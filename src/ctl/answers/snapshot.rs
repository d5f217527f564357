//! The output of `snapshot status` in each of etcdutl's formats.

use super::Answer;
use crate::backup::SnapshotStatus;
use crate::config::value::show_bytes;
use crate::ctl::page::{Page, Table};
use crate::json::Json;

impl Answer for SnapshotStatus {
    fn simple(&self, page: &mut Page) {
        self.table().iter().for_each(|table| table.simple(page));
    }

    fn fields(&self, page: &mut Page) -> bool {
        page.field("Hash", self.hash);
        page.field("Revision", self.revision);
        page.field("Keys", self.keys);
        page.field("Size", self.size);
        page.field("Version", &self.version);
        true
    }

    fn json(&self, _: bool) -> Json {
        Json::Map(vec![
            ("hash", self.hash.into()),
            ("revision", self.revision.into()),
            ("totalKey", self.keys.into()),
            ("totalSize", self.size.into()),
            ("version", Json::Text(self.version.clone())),
        ])
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<Table> {
        let SnapshotStatus { hash, revision, keys, size, version } = self;
        let row = vec![format!("{hash:x}"), revision.to_string(), keys.to_string(), show_bytes(*size), version.clone()];
        Some(Table { head: vec!["hash", "revision", "total keys", "total size", "version"], rows: vec![row] })
    }
}
