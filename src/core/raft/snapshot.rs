//! Snapshots for followers that need compacted entries (paper §7). The core decides when to send
//! and when to install one; the caller transfers the bytes.
//!
//! `Body::Snapshot` is an ordinary message. A follower installs it if its log cannot reach that
//! index, adopts its configuration, and acknowledges it once it is on disk. Until then, nothing in
//! the new log counts as durable. The leader probes the follower with each heartbeat, because the
//! acknowledgement may be lost. Scripts: `snapshot`, `compaction`.

use crate::error::Fault;

use super::core::{Core, Snapshot};
use super::message::Body;
use super::types::{ConfState, Index, LogId, MemberId};

impl Core {
    /// Records that a snapshot transfer finished or failed. Only the follower's response shows
    /// whether it installed the snapshot.
    pub(super) fn snapshot_done(&mut self, member: MemberId) {
        if let Some(progress) = self.progress_of(member) {
            progress.snapshot_done();
        }
    }

    /// Handles InstallSnapshot (paper §7, figure 13).
    ///
    /// If the log already holds the snapshot's last entry, Log Matching makes the whole prefix
    /// equal, and advancing the commit index is enough. Otherwise a snapshot beyond the commit
    /// index replaces the log. It brings its own configuration, because the entries that built it
    /// are compacted. The acknowledgement waits until the installation is durable.
    pub(super) fn handle_snapshot(
        &mut self,
        from: MemberId,
        last: LogId,
        conf: ConfState,
    ) -> Result<(), Fault> {
        let valid = conf.check().is_ok()
            && !conf.voters.is_empty()
            && last.index > Index(0)
            && last.term <= self.term;
        if !valid || !self.accept_leader(from) {
            return Ok(());
        }
        self.log.check_history(last, &[])?;
        if self.log.term_at(last.index) == Some(last.term) {
            self.commit_to(last.index);
        } else if last.index > self.log.committed() {
            self.log.restore(last);
            self.conf = conf.clone();
            self.out.install = Some(Snapshot { last, conf });
        }
        let matched = self.log.committed();
        self.send_then(from, Body::Appended { matched });
        Ok(())
    }
}
