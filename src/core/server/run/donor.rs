//! Responds to members that wait at startup: describes this member's log, and sends them its
//! applied state.
//!
//! The applied state holds only committed entries, so any member may send it, with or without a
//! leader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::error::Error;
use crate::pb::peerpb::{Chunk, ChunkRequest, EntryDigest, LogQuery, LogReport};
use crate::raft::{Core, Index, MemberId};
use crate::server::io::Io;
use crate::server::message::{Job, Responder, respond};
use crate::server::shared::Shared;
use crate::server::storage::snapshot::ChunkedSnapshot;

/// Most concurrent transfers. Each holds one chunk in memory.
const MAX_TRANSFERS: usize = 4;
/// A transfer is dropped after this long without a request, because it suspends the pruning of the
/// index.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The state transfers that other members have requested, at most one each.
#[derive(Default)]
pub(super) struct Donor {
    transfers: BTreeMap<MemberId, Transfer>,
}

struct Transfer {
    id: u64,
    /// Only the checkpoint thread locks it.
    snapshot: Arc<Mutex<ChunkedSnapshot>>,
    requested_at: Duration,
}

impl Donor {
    /// Has the checkpoint thread read a chunk, of a new snapshot if the request starts a transfer.
    pub fn send_chunk(
        &mut self,
        to: MemberId,
        request: ChunkRequest,
        responder: Responder<Chunk>,
        core: &Core,
        shared: &Arc<Shared>,
        io: &Io,
    ) {
        let snapshot = match self
            .transfers
            .remove(&to)
            .filter(|transfer| transfer.id == request.transfer)
        {
            Some(transfer) => transfer.snapshot,
            None if request.offset > 0 => return respond(responder, Err(Error::Compacted)),
            None if self.transfers.len() >= MAX_TRANSFERS => {
                return respond(responder, Err(Error::TooManyRequests));
            }
            None => {
                let applied = digest_at(core, core.applied())
                    .expect("the log reaches back to the applied entry");
                log::info!(to:% = to, applied:% = applied.id(); "sending the state to a member that repairs itself");
                Arc::new(Mutex::new(ChunkedSnapshot::new(
                    shared.snapshot_reader(applied.id()),
                    applied,
                )))
            }
        };
        io.checkpointer.submit(Job::ReadChunk(snapshot.clone(), request.offset, responder));
        self.transfers.insert(
            to,
            Transfer { id: request.transfer, snapshot, requested_at: shared.host.clock.now() },
        );
    }

    /// Drops any transfer to `member`, which has abandoned it and is choosing a donor again.
    pub fn on_log_query(&mut self, member: MemberId) {
        self.transfers.remove(&member);
    }

    /// Drops the transfers that are idle.
    pub fn expire(&mut self, now: Duration) {
        self.transfers.retain(|_, transfer| now < transfer.requested_at + IDLE_TIMEOUT);
    }
}

/// Describes the log for the sender of `query`.
pub(super) fn report_log(core: &Core, query: &LogQuery) -> LogReport {
    let held =
        |index| digest_at(core, index).expect("the log reaches from the applied entry to the last");
    LogReport {
        term: core.term().0,
        last: Some(held(core.last().index)),
        applied: Some(held(core.applied())),
        at_last: digest_at(core, Index(query.last_index)),
        at_commit: digest_at(core, Index(query.commit_index)),
    }
}

fn digest_at(core: &Core, index: Index) -> Option<EntryDigest> {
    if index == core.base().index {
        Some(EntryDigest::compacted(core.base()))
    } else {
        core.entry(index).map(EntryDigest::of)
    }
}
