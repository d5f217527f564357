//! A small private file system on a loop device. A test can fill or freeze it without affecting
//! other tests, and can read its device's write counters.

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::Write;
use std::ops::Sub;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::wait::until;

/// The write counters of a block device. They include the file system's journal and metadata, and
/// count a sector each time it is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// Bytes written.
    pub bytes: u64,
    /// Write requests, including those that only flush.
    pub requests: u64,
    /// Flushes of the device's cache.
    pub flushes: u64,
}

impl Sub for Written {
    type Output = Written;

    fn sub(self, before: Written) -> Written {
        Written {
            bytes: self.bytes.saturating_sub(before.bytes),
            requests: self.requests.saturating_sub(before.requests),
            flushes: self.flushes.saturating_sub(before.flushes),
        }
    }
}

/// A file system on a loop device. Declare it before the server that uses it, so that it is
/// dropped after the server.
pub struct Volume {
    mount: PathBuf,
    /// The writes that [`Volume::settle`] itself causes.
    settling: Written,
    dir: TempDir,
}

impl Volume {
    /// Mounts an ext4 volume of `bytes` bytes. Reports a skipped test and returns `None` if
    /// mounting is not permitted.
    pub fn mount(bytes: u64) -> Option<Volume> {
        Volume::mount_with(bytes, "noatime")
    }

    /// Like [`Volume::mount`], with the given mount options.
    pub fn mount_with(bytes: u64, options: &str) -> Option<Volume> {
        let (image, dir) = create_image(bytes);
        Volume::mount_image(&image, options, dir)
    }

    /// Like [`Volume::mount`], with btrfs. It has no write counters.
    pub fn mount_btrfs(bytes: u64) -> Option<Volume> {
        let (image, dir) = create_image(bytes);
        Volume::format_and_mount(Command::new("mkfs.btrfs").arg("-q"), &image, "noatime", dir)
    }

    /// Formats and mounts an existing image file. `dir` holds the mount point and scratch files.
    pub fn mount_image(image: &Path, options: &str, dir: TempDir) -> Option<Volume> {
        // Disable lazy initialisation, whose background writes would be counted.
        let mut mkfs = Command::new("mkfs.ext4");
        mkfs.args(["-q", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0"]);
        let mut volume = Volume::format_and_mount(&mut mkfs, image, options, dir)?;
        let before = volume.settle();
        volume.settling = volume.settle() - before;
        Some(volume)
    }

    fn format_and_mount(
        mkfs: &mut Command,
        image: &Path,
        options: &str,
        dir: TempDir,
    ) -> Option<Volume> {
        let mount = dir.path().join("mount");
        std::fs::create_dir(&mount).unwrap();
        let made = run(mkfs.arg(image)).and_then(|()| {
            run(Command::new("mount")
                .args(["-o", &format!("loop,{options}")])
                .arg(image)
                .arg(&mount))
        });
        match made {
            Ok(()) => Some(Volume { mount, settling: Written::default(), dir }),
            Err(why) => {
                super::skipped(&format!("cannot mount a loop device: {why}"));
                None
            }
        }
    }

    /// The file behind the device of [`Volume::mount`]. A change to it bypasses the volume's page
    /// cache.
    pub fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    /// Remounts the volume. No file may be open for writing.
    pub fn set_read_only(&self, is_read_only: bool) {
        run(Command::new("mount")
            .args(["-o", if is_read_only { "remount,ro" } else { "remount,rw" }])
            .arg(&self.mount))
        .unwrap();
    }

    /// The device's number, as `MAJOR:MINOR`.
    pub fn device(&self) -> String {
        let device = std::fs::metadata(&self.mount).unwrap().dev();
        format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device))
    }

    /// The device's current counters.
    pub fn written(&self) -> Written {
        let stat = self.stat();
        Written {
            bytes: stat[6] * 512,
            requests: stat[4],
            flushes: *stat.get(15).expect("a kernel of 5.5 or later"),
        }
    }

    /// The number of bytes that have been read from the device.
    #[allow(dead_code, reason = "used only by the benchmarks")]
    pub fn read_bytes(&self) -> u64 {
        self.stat()[2] * 512
    }

    /// Whether a read is waiting for the device.
    pub fn has_pending_read(&self) -> bool {
        let counts =
            std::fs::read_to_string(format!("/sys/dev/block/{}/inflight", self.device())).unwrap();
        counts.split_whitespace().next() != Some("0")
    }

    /// See the kernel's Documentation/block/stat.rst. The unit of size is always a 512-byte sector.
    fn stat(&self) -> Vec<u64> {
        let stat =
            std::fs::read_to_string(format!("/sys/dev/block/{}/stat", self.device())).unwrap();
        stat.split_whitespace().map(|field| field.parse().unwrap()).collect()
    }

    /// Writes out all dirty data, checkpoints the file system's journal, and returns the counters.
    /// [`Volume::wear`] subtracts the writes that this causes by itself.
    pub fn settle(&self) -> Written {
        for how in ["-f", "-u"] {
            run(Command::new("fsfreeze").arg(how).arg(&self.mount))
                .unwrap_or_else(|why| panic!("{why}"));
        }
        self.written()
    }

    /// Writes out all dirty data and returns the counters. Unlike [`Volume::settle`], this writes
    /// nothing if nothing is dirty.
    pub fn written_and_synced(&self) -> Written {
        let directory = File::open(&self.mount).unwrap();
        rustix::fs::syncfs(&directory).unwrap();
        self.written()
    }

    /// The writes since the [`Volume::settle`] that returned `before`, excluding those of settling
    /// again.
    pub fn wear(&self, before: Written) -> Written {
        self.settle() - before - self.settling
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Uses up all free space, to the last block. Returns a file whose removal frees the space
    /// again.
    pub fn fill(&self) -> PathBuf {
        let path = self.mount.join("filler");
        let mut file = File::create(&path).unwrap();
        for block in [1 << 20, 4096] {
            // Sync each write, so that delayed allocation holds no reserved blocks afterwards.
            while file.write_all(&vec![1; block]).and_then(|()| file.sync_data()).is_ok() {}
        }
        path
    }

    /// Blocks all writes for `time`, in whole seconds. A child process thaws the file system, so it
    /// thaws even if the test is killed.
    pub fn freeze(&self, time: Duration) -> Frozen {
        let script = "fsfreeze -f \"$1\" && echo frozen > \"$3\"; sleep \"$2\"; fsfreeze -u \"$1\"";
        let marker = self.dir.path().join("frozen");
        let child = Command::new("sh")
            .args(["-c", script, "freeze"])
            .arg(&self.mount)
            .arg(time.as_secs().to_string())
            .arg(&marker)
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        until("the file system to freeze", || {
            std::fs::read(&marker).ok().filter(|text| !text.is_empty())
        });
        std::fs::remove_file(&marker).unwrap();
        Frozen(child)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Fall back to a lazy unmount if a process still uses the file system.
        if let Err(why) = run(Command::new("umount").arg(&self.mount))
            .or_else(|_| run(Command::new("umount").arg("-l").arg(&self.mount)))
        {
            eprintln!("{} is still mounted: {why}", self.mount.display());
        }
    }
}

/// A freeze in progress. Dropping it waits for the thaw.
pub struct Frozen(Child);

impl Frozen {
    /// Whether the file system is still frozen.
    pub fn is_active(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    /// Waits for the thaw.
    pub fn wait(mut self) {
        assert!(self.0.wait().unwrap().success(), "the file system was not thawed");
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

/// The disk usage of a directory in bytes, as `du` counts it.
#[allow(dead_code, reason = "used only by the benchmarks")]
pub fn on_disk(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let bytes = |path: &Path| path.metadata().unwrap().blocks() * 512;
    bytes(dir)
        + entries.map(|path| if path.is_dir() { on_disk(&path) } else { bytes(&path) }).sum::<u64>()
}

/// Creates a sparse image file in a new directory.
fn create_image(bytes: u64) -> (PathBuf, TempDir) {
    let dir = tempfile::Builder::new().prefix("bramble-volume-").tempdir().unwrap();
    let image = dir.path().join("image");
    File::create(&image).and_then(|file| file.set_len(bytes)).unwrap();
    (image, dir)
}

fn run(command: &mut Command) -> Result<(), String> {
    let output =
        command.stdin(Stdio::null()).output().map_err(|error| format!("{command:?}: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() { Ok(()) } else { Err(format!("{command:?}: {stderr}")) }
}
