//! Frees the disk of a member that has left service, at the cost of files that the other members
//! make unnecessary.
//!
//! An earlier repair's files go first. The checkpoint goes only if it is itself what keeps the
//! cluster's present data from fitting.
//!
//! A member that has left service and lacks space deletes `member/damaged`, if the other voters
//! with headroom are a quorum. With `--auto-defrag` and `--on-corruption=repair`, it also exchanges
//! its checkpoint once all of this has held for 20 s:
//!
//! - It applies nothing or cannot write a checkpoint, while every other voter serves and can send
//!   its state.
//! - The peers' store, plus a quarter and 32 MiB, fits only in place of the checkpoint, and is at
//!   least 16 MiB smaller.
//! - It has had at most one repair from its peers in 30 days. An exchange counts as one.
//!
//! It then deletes the checkpoint and exits. The next start fetches a state
//! (`server/startup/fetch.rs`) under the same id, or waits if other files have taken the space.

use std::time::Duration;

use crate::config::OnCorruption;
use crate::raft::Index;
use crate::server::message::Job;
use crate::server::repair_log::is_recent;
use crate::server::run::settings::Settings;
use crate::server::run::unchanged::Unchanged;
use crate::server::shared::Shared;

/// How long the member must have been stuck. Deleting the damaged files, or a Raft snapshot, may
/// help meanwhile.
const PATIENCE: Duration = Duration::from_secs(20);
/// The job may wait behind others, while a peer fails or space is freed.
const DECISION_TTL: Duration = Duration::from_millis(500);
/// The space that a new checkpoint needs beside itself, for its WAL and the reserve.
const MARGIN_BYTES: u64 = 32 << 20;
/// Most recent repairs from the peers after which a member risks another. Startup refuses the
/// fourth.
const MAX_RECENT_REPAIRS: usize = 1;

#[derive(Default)]
pub(in crate::server::run) struct Reclaim {
    has_discarded_damaged: bool,
    stuck: Unchanged<Stall>,
}

/// A state in which only a new checkpoint could help.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stall {
    /// The checkpoint cannot be written, so applying entries is no progress.
    CheckpointFull,
    /// The member lacks entries, and has applied its log up to this index.
    Behind(Index),
}

/// In bytes.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    free: u64,
    /// This member's checkpoint file.
    own: u64,
    /// The largest store among the peers.
    live: u64,
}

impl Sizes {
    fn needed(self) -> u64 {
        self.live + self.live / 4 + MARGIN_BYTES
    }

    fn is_short(self) -> bool {
        self.free < self.needed()
    }

    /// Whether the peers' store fits in place of the checkpoint, and is smaller, so that the
    /// exchange cannot repeat itself.
    fn favour_exchange(self) -> bool {
        self.is_short()
            && self.free + self.own >= self.needed()
            && self.own >= self.live + MARGIN_BYTES / 2
    }
}

impl Reclaim {
    /// The job that is due, if any.
    pub fn poll(&mut self, now: Duration, shared: &Shared, settings: &Settings) -> Option<Job> {
        let Some(absence) =
            shared.availability.absence().filter(|_| shared.availability.peers().have_spare_quorum)
        else {
            *self = Reclaim::default();
            return None;
        };
        let admission = &shared.admission;
        let peers = shared.other_voters();
        let sizes = Sizes {
            free: admission.free_disk_bytes(),
            own: admission.used_bytes().saturating_sub(admission.recent_bytes())
                + admission.free_page_bytes(),
            live: peers.iter().map(|peer| peer.used_bytes).max()?,
        };
        if !self.has_discarded_damaged && (admission.was_disk_full() || sizes.is_short()) {
            self.has_discarded_damaged = true;
            return Some(Job::DiscardDamaged);
        }
        let today = shared.host.clock.unix_time();
        let may_exchange = settings.auto_defrag
            && settings.checks.on_corruption == OnCorruption::Repair
            && peers.iter().all(|peer| peer.is_serving() && peer.can_send_state)
            && shared
                .repairs
                .record()
                .replaced_at
                .iter()
                .filter(|at| is_recent(**at, today))
                .count()
                <= MAX_RECENT_REPAIRS;
        let would_exchange =
            may_exchange && sizes.favour_exchange() && !shared.storage.is_receiving();
        let stall = if !would_exchange {
            None
        } else if admission.is_checkpoint_full() {
            Some(Stall::CheckpointFull)
        } else if absence.lacks_entries() && shared.wal_progress.pending_for().is_zero() {
            Some(Stall::Behind(shared.raft.applied()))
        } else {
            None
        };
        if !self.stuck.observe(stall, now, PATIENCE) {
            return None;
        }
        self.stuck = Unchanged::default();
        Some(Job::DiscardCheckpoint(now + DECISION_TTL))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_is_exchanged_only_if_that_makes_the_data_fit() {
        for (free, own, live, expected) in [
            (0, 70, 7, true),
            (50, 300, 100, true),
            (0, 30, 7, false),
            (0, 70, 60, false),
            (100, 100, 100, false),
            (50, 70, 7, false),
        ] {
            let sizes = Sizes { free: free << 20, own: own << 20, live: live << 20 };
            assert_eq!(sizes.favour_exchange(), expected, "{sizes:?}");
        }
    }
}
