//! The backups of a rotated log file: their names, retention and compression.
//!
//! The names are etcd's. A backup of `etcd.log` is `etcd-2026-01-02T15-04-05.123.log`, followed by
//! `.gz` once it is compressed. Timestamps have a fixed width, so they sort as text.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::format::timestamp;
use crate::config::LogRotation;
use crate::error::{Fault, IoContext as _};

/// The shape of a timestamp in a file name. Each `0` stands for a digit.
const TIMESTAMP: &[u8] = b"0000-00-00T00-00-00.000";
const GZIP: &[u8] = b".gz";
/// The number of bytes compressed between two checks for a full log file.
const CHUNK_BYTES: usize = 32 << 10;
const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// The backups of one log file, which are in its directory.
pub(super) struct Backups {
    dir: PathBuf,
    /// The part of a backup's name before the timestamp.
    prefix: Vec<u8>,
    /// The log file's extension, with its dot.
    extension: Vec<u8>,
    settings: LogRotation,
}

impl Backups {
    pub(super) fn new(log_file: &Path, settings: &LogRotation) -> Backups {
        let name = log_file.file_name().unwrap_or_default().as_bytes();
        let (stem, extension) =
            name.split_at(name.iter().rposition(|byte| *byte == b'.').unwrap_or(name.len()));
        let dir = log_file.parent().filter(|dir| !dir.is_empty()).unwrap_or(Path::new("."));
        Backups {
            dir: dir.to_owned(),
            prefix: [stem, b"-"].concat(),
            extension: extension.to_vec(),
            settings: settings.clone(),
        }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path for a backup made at `now`, or at the next millisecond that no backup has.
    pub(super) fn unused_path(&self, mut now: SystemTime) -> PathBuf {
        loop {
            let time = self.timestamp(now);
            let path = self.path(&time, b"");
            if !path.exists() && !self.path(&time, GZIP).exists() {
                return path;
            }
            now += Duration::from_millis(1);
        }
    }

    /// Deletes the backups beyond `maxbackups` and `maxage`, and compresses the others if
    /// `compress` is set. It calls `between_chunks` regularly during compression.
    ///
    /// # Errors
    /// The first failure. The other backups are still processed.
    pub(super) fn clean_up(
        &self,
        now: SystemTime,
        between_chunks: &mut dyn FnMut(),
    ) -> Result<(), Fault> {
        let LogRotation { max_age_days, max_backups, compress, .. } = self.settings;
        let cutoff =
            now.checked_sub(Duration::from_secs(max_age_days.saturating_mul(SECONDS_PER_DAY)));
        let cutoff = cutoff
            .filter(|_| max_age_days > 0)
            .map(|cutoff| self.timestamp(cutoff))
            .unwrap_or_default();
        let times = self.list().at("list", &self.dir)?;
        let mut outcome = Ok(());
        // Oldest first, so that deletion frees the space that compression needs.
        for (at, time) in times.iter().enumerate() {
            let plain = self.path(time, b"");
            let gzip = self.path(time, GZIP);
            if *time < cutoff || (max_backups > 0 && (times.len() - at) as u64 > max_backups) {
                outcome = outcome.and(remove(&plain)).and(remove(&gzip));
            } else if compress && plain.exists() {
                let compressed = write_gzip(&plain, &gzip, between_chunks)
                    .inspect_err(|_| _ = fs::remove_file(&gzip));
                let compressed = compressed.at("compress", &plain);
                outcome = outcome.and(compressed.and_then(|()| remove(&plain)));
            }
        }
        outcome
    }

    /// The timestamps of all backups, oldest first.
    fn list(&self) -> io::Result<Vec<String>> {
        let mut times = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if let Some(time) = self.parse(entry.file_name().as_bytes())
                && !entry.file_type()?.is_dir()
            {
                times.push(time.to_owned());
            }
        }
        times.sort_unstable();
        times.dedup();
        Ok(times)
    }

    /// The timestamp in `name`, if that is the name of a backup.
    fn parse<'a>(&self, name: &'a [u8]) -> Option<&'a str> {
        let (time, rest) =
            name.strip_prefix(&self.prefix[..])?.split_at_checked(TIMESTAMP.len())?;
        let suffix = rest.strip_prefix(&self.extension[..])?;
        let is_time = time
            .iter()
            .zip(TIMESTAMP)
            .all(|(byte, shape)| byte == shape || (*shape == b'0' && byte.is_ascii_digit()));
        str::from_utf8(time).ok().filter(|_| is_time && (suffix.is_empty() || suffix == GZIP))
    }

    fn path(&self, time: &str, suffix: &[u8]) -> PathBuf {
        self.dir.join(OsStr::from_bytes(
            &[&self.prefix[..], time.as_bytes(), &self.extension, suffix].concat(),
        ))
    }

    fn timestamp(&self, time: SystemTime) -> String {
        let time = if self.settings.local_time { to_local(time).unwrap_or(time) } else { time };
        timestamp(time, 3).trim_end_matches('Z').replace(':', "-")
    }
}

/// Shifts `time` by the offset of the local time zone, which `TZ` or `/etc/localtime` names.
fn to_local(time: SystemTime) -> Option<SystemTime> {
    let offset = TimeZone::system().to_offset(Timestamp::try_from(time).ok()?).seconds();
    let shift = Duration::from_secs(offset.unsigned_abs().into());
    if offset < 0 { time.checked_sub(shift) } else { time.checked_add(shift) }
}

/// Deletes a file if it exists.
fn remove(path: &Path) -> Result<(), Fault> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Fault::io("delete", path, &error))
        }
        _ => Ok(()),
    }
}

/// Compresses `from` into `to`, and syncs `to` so that `from` can be deleted.
fn write_gzip(from: &Path, to: &Path, between_chunks: &mut dyn FnMut()) -> io::Result<()> {
    let mut source = File::open(from)?;
    let target = create_like(to, &source.metadata()?)?;
    // An exit during an earlier attempt leaves a partial file.
    target.set_len(0)?;
    let mut encoder = GzEncoder::new(target, Compression::default());
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match source.read(&mut chunk)? {
            0 => return encoder.finish()?.sync_all(),
            count => encoder.write_all(&chunk[..count])?,
        }
        between_chunks();
    }
}

/// Opens a file for appending. It gets the permissions of `model` and, if the process may set it,
/// the owner.
pub(super) fn create_like(path: &Path, model: &Metadata) -> io::Result<File> {
    let file = OpenOptions::new().create(true).append(true).mode(model.mode()).open(path)?;
    _ = fchown(&file, Some(model.uid()), Some(model.gid()));
    _ = file.set_permissions(model.permissions());
    Ok(file)
}
