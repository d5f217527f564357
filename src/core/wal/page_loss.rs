//! Limits the damage of a power cut that destroys the flash pages being written, and with them the
//! synced frames that those pages hold.
//!
//! Such a loss cannot be seen: a destroyed page may look like one that was never written. Unless
//! each run has its own pages (format 3) and the disk is trusted to honour syncs, recovery
//! therefore *suspects* the tail after every power cut. The caller must then skip
//! [`MAX_LOST_ENTRIES`] revisions and [`MAX_LOST_TERMS`] terms.
//!
//! The loss stays within those bounds, however often the power fails:
//!
//! - Recovery continues a suspect WAL in a new segment, so it puts no further page at risk.
//! - A frame that raises the term by much, as the caller's skip does, is followed by a page of
//!   padding before anybody learns of it. No later write shares a page with it. So is a frame
//!   with a configuration change.
//! - A seal shares no page with a frame, and a header has a copy that shares none (`segment.rs`).

use crate::error::{Fault, IoContext as _};
use crate::raft::{Entry, EntryKind, HardState, Term};

use super::record::Payload;
use super::segment::{FLASH_PAGE, Segment};
use super::{AppendError, Appended, SyncMode, Wal};

/// More entries than a suspect tail can have lost.
///
/// The loss is one page of frames, the frame that ends in that page, and at most two more runs: the
/// unsynced one, and one that recovery was rewriting. A frame or run holds 1 MiB plus one entry,
/// and an entry takes at least 5 bytes, which gives under 640,000 entries.
pub(crate) const MAX_LOST_ENTRIES: u32 = 1_000_000;

/// More terms than a suspect tail can have lost: every change of term starts a new sector, so fewer
/// than 40 are lost, and each is a step of at most [`MAX_UNPADDED_TERM_STEP`].
pub(crate) const MAX_LOST_TERMS: u64 = 1000;

/// The largest rise of the term that is not followed by padding.
const MAX_UNPADDED_TERM_STEP: u64 = 16;

/// With the default layout, this fraction of a segment is reserved for recovery: four runs in 4
/// MiB.
const PAGED_RESERVE_DIVISOR: u64 = 64;

/// Whether a frame that changes the term like this must be followed by padding.
pub(super) fn is_term_jump(from: Term, to: Term) -> bool {
    to.0.saturating_sub(from.0) > MAX_UNPADDED_TERM_STEP
}

/// Whether the frame that holds `entry` must be followed by padding. A member that lost a
/// configuration change could take itself for the sole voter, and commit without the others.
pub(super) fn is_conf_change(entry: &Entry) -> bool {
    entry.kind == EntryKind::ConfChange
}

impl Wal {
    /// Bytes of the current segment that the next frame may take.
    pub(super) fn usable_bytes(&self) -> u64 {
        let Segment { header, end, .. } = &self.current;
        let remaining = self.current.remaining_bytes();
        match (header.page_bytes, self.may_use_reserve) {
            (0, true) => header.trailer_at().saturating_sub(*end),
            (1.., false) if self.folds => {
                remaining.saturating_sub(header.len / PAGED_RESERVE_DIVISOR)
            }
            _ => remaining,
        }
    }

    /// Like [`Wal::append`], but on a full disk it may use a reserve at the segment's end. In
    /// formats 1 and 2, that is the page before the trailer, and the segment then stays unsealed. A
    /// member must start, because only then can it free space.
    pub(crate) fn append_in_recovery(
        &mut self,
        hard_state: HardState,
        entries: &[Entry],
    ) -> Result<Appended, Fault> {
        let mut appended = self.append(Some(hard_state), entries);
        if matches!(appended, Err(AppendError::Full)) {
            self.may_use_reserve = true;
            appended = self.append(Some(hard_state), entries);
            self.may_use_reserve = false;
        }
        appended.map_err(|error| error.into_fault(&self.dir))
    }

    /// Appends a page of padding, so that a power cut cannot destroy the frames before it. Does
    /// nothing if the format needs no padding, or the disk has no space for it. Returns the bytes
    /// added.
    pub(super) fn pad(&mut self) -> Result<u64, Fault> {
        let header = &self.current.header;
        if header.page_bytes > 0 || !header.has_trailer() {
            return Ok(0);
        }
        let mut total = 0;
        // Recovery rewrites the last run, so a short frame follows the page.
        for bytes in [FLASH_PAGE, 0] {
            match self.append_frame(SyncMode::Immediate, Payload::padding(self.hard_state, bytes)) {
                Ok(appended) => (total, self.clean) = (total + appended.bytes, false),
                Err(AppendError::Full) => break,
                Err(AppendError::Fault(fault)) => {
                    self.failed = true;
                    return Err(fault);
                }
            }
        }
        Ok(total)
    }

    /// Continues in a new segment, without writing near the current one's frames. Returns false if
    /// the disk has no space for one, or if the current segment holds nothing to lose.
    ///
    /// With `restart`, the new segment does not continue the current one, but starts a new chain at
    /// the WAL's last entry.
    pub(super) fn leave_suspect_segment(&mut self, restart: bool) -> Result<bool, Fault> {
        // Otherwise a start that keeps failing would add a segment at every attempt.
        let header = &self.current.header;
        if !restart && (header.base, header.hard_state) == (self.last, self.hard_state) {
            return Ok(false);
        }
        self.sync_file(&self.current)?;
        self.sync_dir()?;
        if restart {
            self.current.chain = 0;
        }
        match self.rotate(Payload::default()) {
            Ok(_) => Ok(true),
            Err(AppendError::Full) if !restart => Ok(false),
            Err(error) => Err(error.into_fault(&self.dir)),
        }
    }

    /// Rewrites the current segment's header or its copy, if a power cut destroyed the one or an
    /// older release did not write the other.
    pub(super) fn restore_header(&self, at: u64) -> Result<(), Fault> {
        let segment = &self.current;
        segment.file.write_at(&segment.header.encode(), at).at("write", &segment.path)?;
        self.sync_file(segment).map(drop)
    }
}
