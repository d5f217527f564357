//! Tracks the compactions of a case, to know when etcd's `HashKV` does not depend on timing.
//!
//! At the revision of a recent compaction, both servers return the hash from before that
//! compaction. etcd caches it when the compaction finishes, and only if the previous one had
//! finished before it began. Only a physical compaction is known to have finished.

use std::collections::BTreeMap;

use bramble::pb::etcdserverpb::CompactionRequest;

/// How many hashes etcd caches.
const CACHED_HASHES: usize = 10;

/// The successful compactions on one server.
#[derive(Default)]
pub struct Compactions {
    latest: Option<CompactionRequest>,
    /// For each compaction since the server started, whether etcd has certainly cached its hash.
    is_cached: BTreeMap<i64, bool>,
}

impl Compactions {
    /// Records a successful compaction.
    pub fn record(&mut self, request: CompactionRequest) {
        // After a compaction at 0, etcd takes a request for the latest revision as one for the
        // cached hash.
        let is_cached = request.physical
            && request.revision > 0
            && self.latest.is_none_or(|previous| previous.physical);
        self.is_cached.insert(request.revision, is_cached);
        self.latest = Some(request);
    }

    /// Records a restart, which empties the cache.
    pub fn restart(&mut self) {
        self.is_cached.clear();
    }

    /// The latest compaction revision, or -1.
    pub fn latest(&self) -> i64 {
        self.latest.map_or(-1, |request| request.revision)
    }

    /// Whether etcd may or may not have cached the hash at `revision`.
    pub fn has_uncertain_hash(&self, revision: i64) -> bool {
        self.is_cached
            .get(&revision)
            .is_some_and(|is_cached| !is_cached || self.is_cached.len() > CACHED_HASHES)
    }
}
