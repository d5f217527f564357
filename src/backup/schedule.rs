//! Scheduled backups.
//!
//! Only a worker thread touches the backup directory, and it holds no lock and no view of the store while it does. A scheduler
//! thread starts one worker at a time and reports it if it hangs. Neither startup nor shutdown waits for them.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures_lite::future::block_on;

use super::checksum::{self, Checksum};
use super::directory::{BackupDirectory, BackupFile};
use super::export::Export;
use super::output::{PendingFile, parent};
use super::stream::{STALL_TIMEOUT, SnapshotStream};
use crate::config::{Backups, Config};
use crate::error::Fault;
use crate::host::free_bytes;
use crate::metrics::BACKUPS;
use crate::pb::etcdserverpb::AlarmType;
use crate::server::{Handle, StateView};

/// Name of the thread that may block on the backup directory.
pub const WORKER_THREAD: &str = "backup-io";
/// Delay after the first failure. It doubles up to the interval, because each attempt may wear the destination.
const FIRST_RETRY: Duration = Duration::from_secs(60);
/// Shortest time after which a blocked file operation counts as hung.
const MIN_HANG_TIMEOUT: Duration = Duration::from_secs(10);
/// Free space that a backup leaves on a file system it shares with the member's data, well above the point where writes stop.
const RESERVED_BYTES: u64 = 64 << 20;

/// Starts scheduled backups if `config` enables them.
pub fn start_schedule(config: &Config, server: Handle) -> Result<(), Fault> {
    let Some(settings) = config.backups.clone() else { return Ok(()) };
    log::info!(dir:% = settings.dir.display(), interval:? = settings.interval, retention = settings.retention; "backups are scheduled");
    BACKUPS.enable(settings.interval);
    let schedule = Schedule {
        directory: BackupDirectory::new(&settings.dir, &config.name),
        data_devices: config.wal_dir.iter().chain([&config.data_dir]).filter_map(|dir| device(dir)).collect(),
        settings,
        server,
        last_progress: Mutex::default(),
    };
    thread::Builder::new().name("backup".into()).spawn(move || schedule.run()).map(drop).map_err(no_thread)
}

struct Schedule {
    settings: Backups,
    directory: BackupDirectory,
    server: Handle,
    /// The file systems of the data and WAL directories.
    data_devices: Vec<u64>,
    /// When the worker's last file operation returned. `None` while it reads the store instead.
    last_progress: Mutex<Option<Instant>>,
}

impl Schedule {
    fn run(&self) {
        // If the directory is unusable, the first backup is attempted at once and reports that.
        let mut delay = self.supervise(Schedule::resume).unwrap_or_default();
        let mut retry = FIRST_RETRY;
        loop {
            thread::sleep(delay.min(self.settings.interval));
            (delay, retry) = match self.supervise(Schedule::back_up) {
                Ok(delay) => (delay, FIRST_RETRY),
                Err(fault) => {
                    report_failure(&fault);
                    (retry, retry.saturating_mul(2))
                }
            };
        }
    }

    /// Runs `job` on a worker thread. A blocked system call cannot be cancelled, so a hang is reported and waited out.
    fn supervise(&self, job: fn(&Schedule) -> Result<Duration, Fault>) -> Result<Duration, Fault> {
        let timeout = self.settings.interval.clamp(MIN_HANG_TIMEOUT, STALL_TIMEOUT);
        self.note_progress();
        thread::scope(|scope| {
            let (sender, result) = mpsc::sync_channel(1);
            let worker = thread::Builder::new().name(WORKER_THREAD.into());
            worker.spawn_scoped(scope, move || _ = sender.send(job(self))).map_err(no_thread)?;
            let mut reported = None;
            loop {
                match result.recv_timeout(Duration::from_secs(1)) {
                    Err(RecvTimeoutError::Timeout) => {}
                    result => return result.expect("a panic aborts the process"),
                }
                let since = *self.last_progress.lock().expect("a panic aborts the process");
                if since != reported && since.is_some_and(|since| since.elapsed() >= timeout) {
                    reported = since;
                    let dir = self.settings.dir.display();
                    report_failure(&Fault::new(format!("{dir} has not responded for {timeout:?}: check its mount")));
                }
            }
        })
    }

    fn note_progress(&self) {
        *self.last_progress.lock().expect("a panic aborts the process") = Some(Instant::now());
    }

    /// Runs `read` without counting its time against the backup directory, and reports corruption to the server.
    fn reading_store<T>(&self, read: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        *self.last_progress.lock().expect("a panic aborts the process") = None;
        let result = read();
        self.note_progress();
        result.map_err(|fault| self.server.on_read_fault(fault))
    }

    /// Returns the delay until the first backup. It continues the previous run's schedule, so that frequent restarts neither
    /// postpone backups forever nor rotate the old ones out.
    fn resume(&self) -> Result<Duration, Fault> {
        let Some(newest) = self.directory.scan()?.pop() else { return Ok(Duration::ZERO) };
        let modified = crate::host::modified_time(&newest.path);
        // A backup from the future means that the clock is not set yet, and its age is unknown.
        let Some(age) = modified.ok().and_then(|modified| crate::host::system_time().duration_since(modified).ok()) else {
            return Ok(FIRST_RETRY * 10);
        };
        BACKUPS.succeeded(newest.revision, age);
        Ok(self.settings.interval.saturating_sub(age))
    }

    /// Takes one backup if it is needed, and returns the delay until the next.
    fn back_up(&self) -> Result<Duration, Fault> {
        let newest = self.directory.scan()?.pop();
        if self.server.revision() == 1 {
            // A member that lost its data and started empty must not displace the backups that are needed now.
            return Ok(FIRST_RETRY);
        }
        let revision = match &newest {
            Some(newest) if self.is_current(newest)? => {
                log::info!(path:% = newest.path.display(); "no backup is needed: the newest one is intact and up to date");
                newest.revision
            }
            _ => self.write_backup(newest.as_ref())?,
        };
        BACKUPS.succeeded(revision, Duration::ZERO);
        self.directory.prune(self.settings.retention)?;
        Ok(self.settings.interval)
    }

    /// Whether `backup` is intact and equals the current state. Leases and compactions change the state but not the revision.
    fn is_current(&self, backup: &BackupFile) -> Result<bool, Fault> {
        if backup.revision != self.server.revision() {
            return Ok(false);
        }
        let stored = self.verify(&backup.path).inspect_err(|fault| log::warn!(error:% = fault; "the newest backup is unusable"));
        let Ok(stored) = stored else { return Ok(false) };
        self.reading_store(|| Ok(stored == Export::new(self.view()?, &mut || Ok(()))?.write(&mut |_| Ok(()))?))
    }

    fn view(&self) -> Result<StateView, Fault> {
        let view = block_on(self.server.state_view()).map_err(|_| Fault::new("the member is stopping or has no data yet"))?;
        let own = self.server.header(0).member_id;
        if view.tables.alarms.list().iter().any(|alarm| alarm.alarm() == AlarmType::Corrupt && alarm.member_id == own) {
            return Err(Fault::new("this member has a CORRUPT alarm, so its data must not replace the existing backups"));
        }
        Ok(view)
    }

    /// Writes, verifies and commits a backup. Returns its revision.
    fn write_backup(&self, newest: Option<&BackupFile>) -> Result<i64, Fault> {
        let view = self.reading_store(|| self.view())?;
        let revision = view.keyspace.revision();
        let mut stream = SnapshotStream::start(view, ())?;
        let path = self.directory.next_path(newest, crate::host::system_time(), revision);
        let unwritable = |error| Fault::io("write", &path, &error);
        let shares_disk = device(parent(&path)).is_some_and(|device| self.data_devices.contains(&device));
        let mut encoder = GzEncoder::new(PendingFile::create(&path)?, Compression::fast());
        while let Some(chunk) = self.reading_store(|| block_on(stream.next()))? {
            if shares_disk && free_bytes(parent(&path)).is_ok_and(|free| free < RESERVED_BYTES) {
                return Err(unwritable(std::io::Error::other("the last 64 MiB of its disk are reserved for the member's data")));
            }
            encoder.write_all(&chunk.bytes).map_err(unwritable)?;
        }
        let file = encoder.finish().map_err(unwritable)?;
        file.sync()?;
        self.verify(file.path())?;
        file.commit()?;
        log::info!(path:% = path.display(), revision; "saved a backup");
        Ok(revision)
    }

    /// Decompresses a backup and checks its SHA-256.
    fn verify(&self, path: &Path) -> Result<Checksum, Fault> {
        let file = File::open(path).map_err(|error| Fault::io("open", path, &error))?;
        // Read from the medium instead of the page cache, where the file system allows it.
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        let verified = checksum::verify(GzDecoder::new(file), &|_| self.note_progress());
        verified.map_err(|fault| Fault::new(format!("{} failed verification: {fault}", path.display())))
    }
}

fn report_failure(fault: &Fault) {
    let age = BACKUPS.status().map_or(0, |status| status.age.as_secs());
    log::error!(error:% = fault, "seconds-without-backup" = age; "scheduled backup failed");
    BACKUPS.failed(fault.to_string());
}

fn device(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| std::os::unix::fs::MetadataExt::dev(&metadata))
}

fn no_thread(error: std::io::Error) -> Fault {
    Fault::new(format!("cannot start a backup thread: {error}"))
}
