//! Segment creation, rotation and sealing. A spare receives its header and first frame, and a
//! rename then makes it a segment.

use std::path::Path;
use std::time::Duration;

use crate::error::{Fault, IoContext as _};
use crate::host::Host;
use crate::raft::{HardState, LogId};

use super::fold;
use super::frame::{self, Kind};
use super::record::Payload;
use super::segment::{self, Header, Name, SECTOR, Segment};
use super::spare::{self, Closed, Form, Spare};
use super::{AppendError, Options, Wal, failed, write_frame};

/// The state of the log that a new segment's header records.
#[derive(Clone, Copy)]
pub(super) struct Start {
    pub previous: u32,
    pub base: LogId,
    pub hard_state: HardState,
}

impl Wal {
    /// Continues in a new segment, unless the disk is full.
    pub(super) fn leave_segment(&mut self) -> Result<(), Fault> {
        match self.rotate(Payload::default()) {
            Ok(_) => self.seal(),
            Err(AppendError::Full) => Ok(()),
            Err(AppendError::Fault(fault)) => {
                self.failed = true;
                Err(fault)
            }
        }
    }

    /// Starts a new segment with `payload` as its first frame. The rename commits both; if a step
    /// before it fails, the file stays a spare.
    pub(super) fn rotate(&mut self, payload: Payload<'_>) -> Result<Duration, AppendError> {
        self.rotate_from(
            Start { previous: self.current.chain, base: self.last, hard_state: self.hard_state },
            payload,
        )
    }

    /// Like [`Wal::rotate`], for a segment that need not continue the current one.
    pub(super) fn rotate_from(
        &mut self,
        start: Start,
        payload: Payload<'_>,
    ) -> Result<Duration, AppendError> {
        // Only the newest segment may hold unsynced frames.
        self.sync()?;
        self.seal()?;
        let payload = Payload { in_run: None, ..payload };
        let spare = self
            .pool
            .take(segment::len_for(frame::total(payload.size(), SECTOR), self.page_bytes))?;
        let header = Header {
            sequence: self.current.header.sequence + 1,
            len: spare.len,
            nonce: self.host.random.next_u64(),
            previous: start.previous,
            base: start.base,
            hard_state: start.hard_state,
            max_unsynced: self.options.max_unsynced,
            page_bytes: self.page_bytes,
            ..self.current.header
        };
        let path = spare.path.clone();
        let (segment, sync) = match self.init_segment(spare, header, &payload) {
            Ok(initialized) => initialized,
            Err((spare, error)) => {
                self.pool.put_back(spare);
                return Err(error);
            }
        };
        let named = Name::Segment(header.sequence).path(&self.dir);
        if let Err(error) = self.host.disk.rename(&path, &named) {
            self.pool.put_back(Spare { path, file: segment.file, len: header.len });
            return Err(failed("rename", &named, &error));
        }
        self.sync_dir()?;
        let end = segment.end + frame::total(payload.size(), SECTOR);
        let old = std::mem::replace(&mut self.current, Segment { path: named, end, ..segment });
        self.end_run();
        let closed = Closed::of(&old.header, header.base.index);
        let used = std::mem::replace(&mut self.used_bytes, frame::total(payload.size(), SECTOR));
        self.closed.push_back(if fold::is_sparse(used, closed.len) {
            closed
        } else {
            Closed { form: Form::Plain, ..closed }
        });
        self.unsealed = Some(old);
        self.needs_new_format = false;
        self.clean = false;
        Ok(sync)
    }

    /// Writes and syncs a segment's header and first frame into a spare. Returns the spare on
    /// failure.
    fn init_segment(
        &mut self,
        spare: Spare,
        header: Header,
        payload: &Payload<'_>,
    ) -> Result<(Segment, Duration), (Spare, AppendError)> {
        let Spare { path, file, .. } = spare;
        let mut segment = Segment::empty(header, path, file);
        let written =
            segment.write_header().map_err(|error| failed("write", &segment.path, &error));
        let written =
            written.and_then(|()| write_frame(&mut self.buffer, &segment, false, payload));
        match written.and_then(|written| Ok((written, self.sync_file(&segment)?))) {
            Ok((written, sync)) => {
                segment.chain = written.crc;
                Ok((segment, sync))
            }
            Err(error) => {
                Err((Spare { path: segment.path, file: segment.file, len: header.len }, error))
            }
        }
    }

    /// Seals the previous segment if it is not sealed yet. The seal lets recovery detect the loss
    /// of the newest segment.
    ///
    /// Call this after each rotation. It can wait until the append has been acknowledged.
    pub fn seal(&mut self) -> Result<(), Fault> {
        let Some(segment) = self.unsealed.take() else { return Ok(()) };
        match self.write_seal(&segment) {
            // A copy-on-write file system may have no space for the seal. The WAL is valid without
            // it.
            Ok(()) | Err(AppendError::Full) => Ok(()),
            Err(AppendError::Fault(fault)) => {
                self.failed = true;
                Err(fault)
            }
        }
    }

    fn write_seal(&mut self, segment: &Segment) -> Result<(), AppendError> {
        let header = frame::Header {
            kind: Kind::Seal,
            payload: 0,
            nonce: segment.header.nonce,
            previous: segment.chain,
        };
        let (at, through) = match (segment.header.has_trailer(), segment.may_write_trailer()) {
            (true, true) => (segment.header.trailer_at(), !self.options.no_fsync),
            (true, false) => return Ok(()),
            // The seal gets its own sector, because a synced sector is never rewritten.
            (false, _) => (segment.next_run(), false),
        };
        let written = self.buffer.write(
            &*segment.file,
            at,
            through,
            header,
            segment.header.unit(),
            &Payload::default(),
        );
        if !written.map_err(|error| failed("write", &segment.path, &error))?.durable {
            self.sync_file(segment)?;
        }
        Ok(())
    }
}

/// Creates the first segment: writes and syncs it, renames it, and syncs the directory and its
/// parent.
pub(super) fn first_segment(
    host: &Host,
    dir: &Path,
    header: Header,
    options: Options,
) -> Result<Segment, Fault> {
    let disk = &*host.disk;
    let unfinished = Name::Unfinished(0).path(dir);
    let path = Name::Segment(header.sequence).path(dir);
    let file =
        spare::write_zeros(disk, &unfinished, header.len, true, &mut || ()).map_err(|error| {
            // Best effort: the next attempt also removes the file.
            let _ = disk.remove(&unfinished);
            error.into_fault(dir)
        })?;
    let segment = Segment::empty(header, path.clone(), file);
    segment.write_header().at("write", &unfinished)?;
    if !options.no_fsync {
        segment.file.sync_data().at("sync", &unfinished)?;
    }
    disk.rename(&unfinished, &path).at("rename", &unfinished)?;
    if !options.no_fsync {
        let parent = dir.parent().filter(|parent| !parent.is_empty()).unwrap_or(Path::new("."));
        for dir in [dir, parent] {
            disk.sync_dir(dir).at("sync", dir)?;
        }
    }
    Ok(segment)
}
