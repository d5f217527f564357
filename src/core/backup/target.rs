//! The target of `snapshot save`: a file that is replaced atomically, or a stream.
//!
//! etcdctl renames its file over whatever has the name. So does this module for files and links to
//! files, which keeps the older backup behind a link such as `latest.db`. Pipes, character devices
//! and open descriptors are written to instead.
//!
//! - **A file:** written as `FILE.part` with mode 0600, and renamed when it is complete.
//! - **`-`, `/dev/stdout`:** standard output carries the snapshot and nothing else.
//! - **A FIFO, a character device, `/dev/fd/N`:** written to. etcdctl would replace it with a file.
//! - **A directory, a disk, a terminal, a member's `snap/db`:** refused.

use std::fs::{self, File, Metadata};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::encoder::{Encoder, Encoding};
use crate::error::{Fault, IoContext as _};
use crate::pending_file::{PendingFile, parent};
use crate::server::offline::member_of_checkpoint;

/// The name of standard input or output.
pub const STANDARD_STREAM: &str = "-";
/// Most links that Linux follows in one path.
const MAX_LINKS: usize = 40;

/// An open target to which nothing has been written.
pub enum Target {
    File(PendingFile),
    Stdout(File),
    Stream(File),
}

impl Target {
    /// Whether `path` names a pipe, a character device or a descriptor, as opposed to a file that
    /// is replaced.
    pub fn is_stream(path: &Path) -> bool {
        let is_special = fs::metadata(path)
            .is_ok_and(|file| file.file_type().is_fifo() || file.file_type().is_char_device());
        is_special || path == Path::new(STANDARD_STREAM) || is_descriptor(path)
    }

    /// Opens `path`. Opening a FIFO waits for its reader.
    pub fn open(path: &Path) -> Result<Target, Fault> {
        let refused =
            |cause: &str| Fault::new(format!("cannot write a snapshot to {path:?}: {cause}"));
        let unopenable = |error| Fault::io("open", path, &error);
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(unopenable)?);
        let existing = fs::metadata(path).ok();
        let inode = |metadata: &Metadata| (metadata.dev(), metadata.ino());
        let is_stdout = is_descriptor(path)
            && existing.as_ref().map(inode) == stdout.metadata().ok().as_ref().map(inode);
        let target = match existing.map(|metadata| metadata.file_type()) {
            _ if is_stdout || path == Path::new(STANDARD_STREAM) => Target::Stdout(stdout),
            Some(kind) if kind.is_block_device() => {
                return Err(refused("it is a disk. Mount it, and name a file there"));
            }
            _ if Target::is_stream(path) => {
                Target::Stream(File::options().append(true).open(path).map_err(unopenable)?)
            }
            Some(_) if member_of_checkpoint(path).is_some() => {
                return Err(refused(
                    "it is a member's database. `bramble snapshot restore` creates a store from a snapshot",
                ));
            }
            _ => Target::File(PendingFile::replace(path)?),
        };
        match &target {
            Target::Stdout(file) | Target::Stream(file) if file.is_terminal() => {
                Err(refused("it is a terminal. Name a file, or redirect the output"))
            }
            _ => Ok(target),
        }
    }

    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Target::File(file) => file,
            Target::Stdout(file) | Target::Stream(file) => file,
        }
    }

    fn commit(self, path: &Path) -> Result<(), Fault> {
        match self {
            Target::File(file) => file.commit(),
            // The shell may have redirected the stream to a file.
            Target::Stdout(file) | Target::Stream(file)
                if file.metadata().is_ok_and(|metadata| metadata.is_file()) =>
            {
                file.sync_all().at("sync", path)
            }
            Target::Stdout(_) | Target::Stream(_) => Ok(()),
        }
    }
}

impl Write for Target {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer().flush()
    }
}

/// Whether `path` leads through `/proc/PID/fd`, as `/dev/stdout` and `/dev/fd/3` do.
fn is_descriptor(path: &Path) -> bool {
    let follow = |link: &PathBuf| fs::read_link(link).ok().map(|next| parent(link).join(next));
    let is_in_proc = |link: PathBuf| {
        parent(&link)
            .canonicalize()
            .is_ok_and(|dir| dir.starts_with("/proc") && dir.ends_with("fd"))
    };
    std::iter::successors(Some(path.to_owned()), follow).take(MAX_LINKS).any(is_in_proc)
}

/// Writes a snapshot to a [`Target`]. Dropping it before [`SnapshotWriter::commit`] leaves an
/// existing file unchanged.
pub struct SnapshotWriter {
    encoder: Encoder<Target>,
    path: PathBuf,
}

impl SnapshotWriter {
    /// Starts writing to `target`, which was opened from `path`.
    pub fn new(target: Target, path: &Path, encoding: &Encoding) -> Result<SnapshotWriter, Fault> {
        let encoder = Encoder::new(target, encoding).at("write", path)?;
        Ok(SnapshotWriter { encoder, path: path.to_owned() })
    }

    /// Appends bytes of the snapshot.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.encoder.write_all(bytes).at("write", &self.path)
    }

    /// Completes the output. A file becomes durable under its final name.
    pub fn commit(self) -> Result<(), Fault> {
        self.encoder.finish().at("write", &self.path)?.commit(&self.path)
    }
}
