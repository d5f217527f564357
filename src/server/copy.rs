//! Copies of the state, for members that lack what the log no longer holds.
//!
//! The leader hands out the state of one moment as a stream, page by page from the store, while it goes on ([`Outgoing`]). The receiver writes
//! a checkpoint file beside its own, builds the index from it, and makes an empty log that begins behind it ([`Incoming`], [`Arrived`]). Then
//! the loop takes all of it into use at once; on the disk the rename of the file decides ([`Placing`]), because each checkpoint names its
//! log. A crash before finds the old state with the old log, and one after it the copy with the new one.
//!
//! The stream is `BRMBLCPY`, the version (4 bytes), and rows as the checkpoint has them: table 1 byte, lengths of key 2 and value 4 bytes,
//! key, value. Behind the last stand a zero byte and the CRC-32C of all before it. Numbers are little-endian.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crc32c::crc32c_append;

use super::checkpoint::{Position, Stored};
use super::shared::Shared;
use super::state::{LoadedState, StateView};
use super::tables::write_lease;
use crate::backend::{self, Backend, Table, WriteError};
use crate::error::Fault;
use crate::mvcc::StoreCopy;
use crate::raft::{ConfState, LogId};
use crate::wal::{self, Wal};

const MAGIC: &[u8; 12] = b"BRMBLCPY\x01\0\0\0";
/// Bytes of rows read from the store at a time.
const PAGE_BYTES: usize = 128 << 10;
/// Bytes of rows written to the new file in one transaction.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes of the disk that a copy leaves to its log, to the state in use, and to everybody else.
const LEFT_BY_COPY: u64 = 8 << 20;
/// A copy that found no room would wear out the disk if it came again and again. But the state may have become smaller.
const NEEDS_NO_LESS: Duration = Duration::from_secs(600);
/// A row is a request at the most, and users can allow large ones.
const MAX_VALUE_BYTES: u32 = 1 << 30;
const ROW_HEAD_BYTES: usize = 7;

/// Where a member has its state, and how it is opened.
pub(super) struct Files {
    pub db: PathBuf,
    pub db_options: backend::Options,
    /// The first log's directory. Those that begin behind a copy have one in it.
    pub wal: PathBuf,
    pub wal_options: wal::Options,
    /// The number of the log in use.
    pub log: AtomicU64,
    /// A copy is being received, or waits to be taken into use: one at a time.
    pub receiving: AtomicBool,
    /// What the last copy had taken when it found no room for more, and when.
    pub copy_needs: Mutex<Option<(u64, Duration)>>,
}

impl Files {
    pub fn log_dir(&self, number: u64) -> PathBuf {
        log_dir(&self.wal, number)
    }
}

/// The directory of a log by the number that its checkpoint names.
pub(super) fn log_dir(wal: &Path, number: u64) -> PathBuf {
    if number == 0 { wal.to_owned() } else { wal.join(number.to_string()) }
}

/// Two directories take turns, so that none is left over.
pub(super) const LOG_NUMBERS: [u64; 3] = [0, 1, 2];

fn next_log(number: u64) -> u64 {
    if number == 1 { 2 } else { 1 }
}

/// The state of one moment on its way to another member. Reading it may wait for the disk.
pub struct Outgoing {
    store: StoreCopy,
    page: Vec<u8>,
    read: usize,
    crc: u32,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Rows,
    Numbers,
    Done,
}

impl Outgoing {
    pub(super) fn new(view: StateView) -> Outgoing {
        let StateView { keyspace, leases, tables } = view;
        let mut page = MAGIC.to_vec();
        let mut put = |table: Table, key: &[u8], value: &[u8]| {
            add_row(&mut page, table, key, value);
            Ok(())
        };
        let written = leases.iter().try_for_each(|lease| write_lease(lease, &mut put));
        written.and_then(|()| tables.write(&mut put)).expect("writing to memory cannot fail");
        Outgoing { store: keyspace, page, read: 0, crc: 0, stage: Stage::Rows }
    }

    /// Makes the next bytes. None are left if the page is empty afterwards.
    fn turn_page(&mut self) -> Result<(), Fault> {
        self.crc = crc32c_append(self.crc, &self.page);
        self.page.clear();
        self.read = 0;
        match self.stage {
            Stage::Rows => {
                let page = &mut self.page;
                let more = self.store.page(PAGE_BYTES, |revision, row| add_row(page, Table::Row, &revision.to_key(), row))?;
                if !more {
                    self.stage = Stage::Numbers;
                }
                // A store without rows has an empty page.
                if self.page.is_empty() { self.turn_page() } else { Ok(()) }
            }
            Stage::Numbers => {
                for (name, number) in self.store.numbers() {
                    add_row(&mut self.page, Table::Meta, name, &number.to_be_bytes());
                }
                self.page.push(0);
                let crc = crc32c_append(self.crc, &self.page);
                self.page.extend_from_slice(&crc.to_le_bytes());
                self.stage = Stage::Done;
                Ok(())
            }
            Stage::Done => Ok(()),
        }
    }
}

fn add_row(page: &mut Vec<u8>, table: Table, key: &[u8], value: &[u8]) {
    page.push(table as u8);
    page.extend_from_slice(&u16::try_from(key.len()).expect("keys of the checkpoint are short").to_le_bytes());
    page.extend_from_slice(&u32::try_from(value.len()).expect("a row is a request at the most").to_le_bytes());
    page.extend_from_slice(key);
    page.extend_from_slice(value);
}

impl Read for Outgoing {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.read == self.page.len() {
            self.turn_page().map_err(|fault| io::Error::other(fault.to_string()))?;
        }
        let now = into.len().min(self.page.len() - self.read);
        into[..now].copy_from_slice(&self.page[self.read..self.read + now]);
        self.read += now;
        Ok(now)
    }
}

/// A copy that is being received. Dropping it removes what has come.
pub struct Incoming {
    shared: Arc<Shared>,
    announced: LogId,
    conf: ConfState,
    backend: Backend,
    /// What has come and is not yet looked at.
    bytes: Vec<u8>,
    batch: Vec<(Table, Vec<u8>, Vec<u8>)>,
    batch_bytes: usize,
    crc: u32,
    begun: bool,
    ended: bool,
    turn: Turn,
}

/// Held by the one copy that is received.
struct Turn(Arc<Shared>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.files.receiving.store(false, Ordering::Release);
    }
}

impl Incoming {
    /// Begins to receive the copy that covers everything up to `announced`.
    ///
    /// # Errors
    /// Another is being received, or there is no room.
    pub(super) fn new(shared: &Arc<Shared>, announced: LogId, conf: ConfState) -> Result<Incoming, Fault> {
        let files = &shared.files;
        if files.receiving.swap(true, Ordering::Acquire) {
            return Err(Fault::new("another copy of the state is being received"));
        }
        let turn = Turn(shared.clone());
        let needs = *files.copy_needs.lock().expect("nothing in here panics");
        if needs.is_some_and(|(needs, at)| room_for_copy(shared) < needs && shared.host.clock.now() < at + NEEDS_NO_LESS) {
            return Err(Fault::new("there is still no room on the disk for a second state"));
        }
        // Learnt at the end, it would have cost the other disk all of the copy.
        if shared.host.disk.free_bytes(&files.wal).is_ok_and(|free| free < files.wal_options.segment_bytes) {
            return Err(Fault::new(format!("there is no room in {} for the log behind a second state", files.wal.display())));
        }
        let backend = Backend::beside(&files.db, files.db_options).map_err(WriteError::into_fault)?;
        log::info!("receiving a copy of the state up to {announced}");
        Ok(Incoming {
            shared: shared.clone(),
            announced,
            conf,
            backend,
            bytes: Vec::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            crc: 0,
            begun: false,
            ended: false,
            turn,
        })
    }

    /// Takes the next bytes in. Waits for the disk.
    ///
    /// # Errors
    /// They make no sense, or there is no room for them: the copy is of no use any more.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.bytes.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(taken) = self.take(at)? {
            at += taken;
        }
        self.bytes.drain(..at);
        Ok(())
    }

    /// Looks at what stands at `at`. Returns its length, if it has come whole.
    fn take(&mut self, at: usize) -> Result<Option<usize>, Fault> {
        let rest = &self.bytes[at..];
        if rest.is_empty() {
            return Ok(None);
        }
        if self.ended {
            return Err(nonsense("goes on behind its end"));
        }
        let len = if !self.begun {
            MAGIC.len()
        } else if rest[0] == 0 {
            1 + size_of::<u32>()
        } else if let Some(head) = rest.first_chunk::<ROW_HEAD_BYTES>() {
            let [_, k0, k1, v0, v1, v2, v3] = *head;
            let value = u32::from_le_bytes([v0, v1, v2, v3]);
            if value > MAX_VALUE_BYTES {
                return Err(nonsense("has a row that is longer than any"));
            }
            ROW_HEAD_BYTES + usize::from(u16::from_le_bytes([k0, k1])) + value as usize
        } else {
            return Ok(None);
        };
        let Some(piece) = rest.get(..len) else { return Ok(None) };
        if !self.begun {
            if piece != MAGIC {
                return Err(nonsense("is of another version of bramble: use the same on all members"));
            }
            self.begun = true;
            self.crc = crc32c_append(0, piece);
            return Ok(Some(len));
        }
        if piece[0] == 0 {
            self.ended = true;
            let sound = piece[1..] == crc32c_append(self.crc, &piece[..1]).to_le_bytes();
            return if sound { Ok(Some(len)) } else { Err(nonsense("was damaged on its way")) };
        }
        self.crc = crc32c_append(self.crc, piece);
        let table = Table::from_prefix(piece[0]).ok_or_else(|| nonsense("has a row of no known kind"))?;
        let (key, value) = piece[ROW_HEAD_BYTES..].split_at(usize::from(u16::from_le_bytes([piece[1], piece[2]])));
        self.batch.push((table, key.to_vec(), value.to_vec()));
        self.batch_bytes += len;
        if self.batch_bytes >= BATCH_BYTES {
            self.write_batch()?;
        }
        Ok(Some(len))
    }

    fn write_batch(&mut self) -> Result<(), Fault> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let fill = |writer: &mut backend::Writer<'_>| {
            batch.iter().try_for_each(|(table, key, value)| match table {
                Table::Row => writer.append(*table, key, value),
                _ => writer.put(*table, key, value),
            })
        };
        let room = room_for_copy(&self.shared);
        if room < BATCH_BYTES as u64 {
            let written = self.backend.size().map_or(0, |size| size.file);
            // It takes that and more.
            let needs = (room + written + BATCH_BYTES as u64, self.shared.host.clock.now());
            *self.shared.files.copy_needs.lock().expect("nothing in here panics") = Some(needs);
            return Err(Fault::new("there is no room on the disk for a second state"));
        }
        self.backend.write(fill).map_err(WriteError::into_fault)
    }

    /// Makes the copy ready to be taken into use. Waits for the disk, and reads all of it.
    ///
    /// # Errors
    /// It has not come whole, or does not hold what was announced.
    pub(super) fn finish(mut self) -> Result<Box<Arrived>, Fault> {
        if !self.ended {
            return Err(nonsense("has ended too early"));
        }
        self.write_batch()?;
        let (shared, applied) = (self.shared, self.announced);
        let old_log = shared.files.log.load(Ordering::Acquire);
        let log = next_log(old_log);
        let position = Position { identity: shared.identity, applied, log, kept: applied };
        self.backend
            .write(|writer| position.write(&mut |table, key, value| writer.put(table, key, value)))
            .map_err(WriteError::into_fault)?;
        self.backend.sync()?;
        let backend = Arc::new(self.backend);
        let stored = Stored::read(&backend)?;
        if stored.tables.membership.conf_state() != self.conf {
            return Err(nonsense("has other members than was announced"));
        }
        let lease_config = shared.lessor().config().clone();
        let state = LoadedState::load(backend.clone(), stored.leases, stored.tables, lease_config)?;
        if !state.missing_leases.is_empty() {
            return Err(nonsense("has keys on leases that it lacks"));
        }
        let dir = shared.files.log_dir(log);
        // A copy before this one may have got so far.
        Wal::remove(&shared.host, &dir)?;
        let mut wal = Wal::create(&shared.host, &dir, shared.identity, applied, shared.files.wal_options)?;
        wal.retain_released();
        *shared.files.copy_needs.lock().expect("nothing in here panics") = None;
        let placing = Placing { backend, applied, log, old_log, _turn: self.turn };
        Ok(Box::new(Arrived { state, wal, placing }))
    }
}

/// A copy that is on the disk, and not yet in use.
pub(super) struct Arrived {
    pub state: LoadedState,
    /// Empty, and begins behind the copy.
    pub wal: Wal,
    pub placing: Placing,
}

/// What is left to do on the disk once a copy is in use and its log holds the vote.
pub(super) struct Placing {
    backend: Arc<Backend>,
    pub applied: LogId,
    log: u64,
    old_log: u64,
    _turn: Turn,
}

impl Placing {
    /// The copy takes the checkpoint's place, and the old log goes.
    pub fn take_place(self, shared: &Shared) -> Result<LogId, Fault> {
        self.backend.take_place()?;
        shared.files.log.store(self.log, Ordering::Release);
        if let Err(fault) = Wal::remove(&shared.host, &shared.files.log_dir(self.old_log)) {
            log::warn!("the old log stays until the next start: {fault}");
        }
        Ok(self.applied)
    }
}

/// Bytes that a copy may take.
fn room_for_copy(shared: &Shared) -> u64 {
    shared.host.disk.free_bytes(&shared.data_dir).map_or(u64::MAX, |free| free.saturating_sub(LEFT_BY_COPY))
}

fn nonsense(what: &str) -> Fault {
    Fault::new(format!("the copy of the state {what}"))
}
