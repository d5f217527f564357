//! The small files that a backup carries beside its snapshot, such as k3s's token, and their
//! encoding.
//!
//! The encoding is described in `docs/internals/formats.md`. Decoded paths and modes are untrusted:
//! every [`Attachment`] has passed the checks of [`Attachment::new`].
//!
//! Each file keeps its absolute path and its permissions, but not its owner. `--extract` writes
//! only below the directory, follows no link there, and never replaces a file.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::ops::Deref;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use bytes::{Buf, BufMut};
use tempfile::NamedTempFile;

use crate::error::{Fault, IoContext as _};
use crate::host::crc32c::crc32c;
use crate::host::inherit_owner;
use crate::pending_file::{parent, sync_dir};

const FORMAT_VERSION: u8 = 1;
const MAX_FILES: usize = 256;
/// Limit on the contents of all files together.
const MAX_CONTENT_BYTES: usize = 1 << 20;
const MAX_PATH_BYTES: usize = 1024;
/// Deepest level of directories that is collected. It also ends a cycle of links.
const MAX_DEPTH: usize = 16;
/// An upper bound on the length of [`Attachments::encode`]'s result.
pub const MAX_ENCODED_BYTES: usize = 5 + MAX_FILES * (8 + MAX_PATH_BYTES) + MAX_CONTENT_BYTES;

/// One attached file.
#[derive(Clone, PartialEq, Eq)]
pub struct Attachment {
    path: String,
    mode: u16,
    contents: Vec<u8>,
}

impl Attachment {
    /// Keeps only the permission bits of `mode`. Fails unless `path` is absolute, printable and
    /// free of `.` and `..`.
    pub fn new(path: &Path, mode: u32, contents: Vec<u8>) -> Result<Attachment, Fault> {
        let is_name =
            |name: &str| !["", ".", ".."].contains(&name) && !name.contains(char::is_control);
        let is_valid = |path: &&str| {
            path.len() <= MAX_PATH_BYTES
                && path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name))
        };
        let Some(path) = path.to_str().filter(is_valid) else {
            return Err(Fault::new(format!(
                "the path {path:?} must be absolute, printable, without \"..\" and at most {MAX_PATH_BYTES} bytes long"
            )));
        };
        Ok(Attachment { path: path.to_owned(), mode: (mode & 0o777) as u16, contents })
    }

    /// The absolute path that the file had. The author of the backup chose it, and may be anyone
    /// who knows the public key.
    pub fn path(&self) -> &Path {
        Path::new(&self.path)
    }

    /// The permission bits.
    pub fn mode(&self) -> u32 {
        self.mode.into()
    }

    pub fn contents(&self) -> &[u8] {
        &self.contents
    }

    /// Writes the file under its own path below `dir`, and returns the resulting path. Fails if
    /// that leads through a link.
    pub(crate) fn write_below(&self, dir: &Path) -> Result<PathBuf, Fault> {
        let target = dir.join(&self.path[1..]);
        if let Some(link) =
            target.ancestors().take_while(|path| *path != dir).find(|path| path.is_symlink())
        {
            return Err(Fault::new(format!(
                "cannot write {target:?}: {link:?} is a symbolic link. Choose an empty directory"
            )));
        }
        self.write_to(&target).map(|()| target)
    }

    /// Writes the file to `target` atomically, and creates missing directories. An existing file
    /// must have the same contents.
    pub fn write_to(&self, target: &Path) -> Result<(), Fault> {
        if target.symlink_metadata().is_ok() {
            if target.is_file()
                && read_bounded(target).is_ok_and(|existing| existing == self.contents)
            {
                return Ok(());
            }
            return Err(Fault::new(format!(
                "{target:?} exists with other contents. Move it away, or choose another directory"
            )));
        }
        let dir = parent(target);
        let created: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
        let write = || -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            let mut file = NamedTempFile::new_in(dir)?;
            file.write_all(&self.contents)?;
            // FAT and SMB have no modes.
            let _ = file.as_file().set_permissions(Permissions::from_mode(self.mode()));
            file.as_file().sync_all()?;
            Ok(file.persist_noclobber(target).map(drop)?)
        };
        write().at("write", target)?;
        created.into_iter().chain([target]).try_for_each(|path| sync_dir(parent(path)))
    }
}

/// The files of one backup, sorted by path and within the limits.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Attachments(Vec<Attachment>);

impl Deref for Attachments {
    type Target = [Attachment];

    fn deref(&self) -> &[Attachment] {
        &self.0
    }
}

impl Attachments {
    /// Fails if there are too many files or bytes, or two different files with one path.
    pub fn new(files: impl IntoIterator<Item = Attachment>) -> Result<Attachments, Fault> {
        let mut attachments = Attachments::default();
        files.into_iter().try_for_each(|file| attachments.add(file))?;
        Ok(attachments)
    }

    /// Reads the files at `paths`, and those in and below the directories among them. Links are
    /// followed.
    pub fn collect(paths: &[PathBuf]) -> Result<Attachments, Fault> {
        let mut attachments = Attachments::default();
        for path in paths {
            let has_parent_step =
                path.components().any(|component| component == Component::ParentDir);
            let absolute =
                if has_parent_step { path.canonicalize() } else { std::path::absolute(path) };
            let absolute: PathBuf = absolute.at("attach", path)?.components().collect();
            attachments.add_tree(&absolute, 0)?;
        }
        Ok(attachments)
    }

    fn add_tree(&mut self, path: &Path, depth: usize) -> Result<(), Fault> {
        let unreadable = |error| Fault::io("attach", path, &error);
        let refused = |cause: &str| Fault::new(format!("cannot attach {path:?}: {cause}"));
        let metadata = fs::metadata(path).map_err(unreadable)?;
        if metadata.is_file() {
            let file = Attachment::new(
                path,
                metadata.permissions().mode(),
                read_bounded(path).map_err(unreadable)?,
            );
            return file.and_then(|file| self.add(file)).map_err(|fault| refused(fault.cause()));
        }
        if !metadata.is_dir() {
            return Err(refused("it is neither a regular file nor a directory"));
        }
        if depth == MAX_DEPTH {
            return Err(refused("directories are nested too deeply, or a link forms a cycle"));
        }
        fs::read_dir(path)
            .map_err(unreadable)?
            .try_for_each(|entry| self.add_tree(&entry.map_err(unreadable)?.path(), depth + 1))
    }

    fn add(&mut self, file: Attachment) -> Result<(), Fault> {
        let index = match self.0.binary_search_by(|other| other.path.cmp(&file.path)) {
            Ok(index) if self.0[index] == file => return Ok(()),
            Ok(_) => {
                return Err(Fault::new(format!(
                    "two different files have the path {:?}",
                    file.path
                )));
            }
            Err(index) => index,
        };
        let bytes: usize = self.iter().chain([&file]).map(|file| file.contents.len()).sum();
        if self.len() == MAX_FILES || bytes > MAX_CONTENT_BYTES {
            return Err(Fault::new(format!(
                "a backup carries at most {MAX_FILES} files with 1 MiB in all"
            )));
        }
        self.0.insert(index, file);
        Ok(())
    }

    /// Writes every file below `dir`, as [`Attachment::write_below`] does. Returns the resulting
    /// paths.
    pub fn extract(&self, dir: &Path) -> Result<Vec<PathBuf>, Fault> {
        self.iter().map(|file| file.write_below(dir)).collect()
    }

    /// The file that had `path`.
    pub fn find(&self, path: &Path) -> Option<&Attachment> {
        self.iter().find(|file| file.path() == path)
    }

    /// Reads what [`Attachments::store`] has written. A missing file holds none.
    pub fn load(path: &Path) -> Result<Attachments, Fault> {
        let mut bytes = Vec::new();
        // Root reads this file from a directory that belongs to the service's user.
        let file =
            File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path);
        match file.and_then(|file| file.take(MAX_ENCODED_BYTES as u64).read_to_end(&mut bytes)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Fault::io("read", path, &error))
            }
            _ => Attachments::decode(&bytes)
                .map_err(|fault| Fault::new(format!("cannot read the files in {path:?}: {fault}"))),
        }
    }

    /// Atomically writes all files into one at `path`, which only the owner of its directory can
    /// read.
    pub fn store(&self, path: &Path) -> Result<(), Fault> {
        let dir = parent(path);
        let write = || -> io::Result<()> {
            let mut file =
                NamedTempFile::with_prefix_in(path.file_name().unwrap_or_default(), dir)?;
            file.write_all(&self.encode())?;
            inherit_owner(file.as_file(), &fs::metadata(dir)?)?;
            file.as_file().sync_all()?;
            Ok(file.persist(path).map(drop)?)
        };
        write().at("write", path)?;
        sync_dir(dir)
    }

    /// Without files, the result is empty.
    pub fn encode(&self) -> Vec<u8> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut bytes = vec![FORMAT_VERSION];
        for Attachment { path, mode, contents } in self.iter() {
            bytes.put_u16_le(*mode);
            bytes.put_u16_le(path.len() as u16);
            bytes.put_u32_le(contents.len() as u32);
            bytes.put_slice(path.as_bytes());
            bytes.put_slice(contents);
        }
        bytes.put_u32_le(crc32c(&bytes));
        bytes
    }

    /// Reads what [`Attachments::encode`] has returned.
    pub fn decode(bytes: &[u8]) -> Result<Attachments, Fault> {
        let mut attachments = Attachments::default();
        if bytes.is_empty() {
            return Ok(attachments);
        }
        let checked = bytes
            .split_last_chunk()
            .filter(|(body, checksum)| crc32c(body) == u32::from_le_bytes(**checksum));
        let Some((&version, mut records)) = checked.and_then(|(body, _)| body.split_first()) else {
            return Err(Fault::new("they do not match their checksum"));
        };
        if version != FORMAT_VERSION {
            return Err(Fault::new(format!(
                "they have format {version}, which needs a newer release of Bramble"
            )));
        }
        while !records.is_empty() {
            let (mode, path, contents) =
                next_record(&mut records).ok_or_else(|| Fault::new("a record is malformed"))?;
            attachments.add(Attachment::new(Path::new(path), mode.into(), contents.to_vec())?)?;
        }
        Ok(attachments)
    }
}

/// Splits off one file's mode, path and contents.
fn next_record<'a>(records: &mut &'a [u8]) -> Option<(u16, &'a str, &'a [u8])> {
    let mode = records.try_get_u16_le().ok()?;
    let path_bytes = usize::from(records.try_get_u16_le().ok()?);
    let content_bytes = records.try_get_u32_le().ok()? as usize;
    let path = str::from_utf8(records.split_off(..path_bytes)?).ok()?;
    Some((mode, path, records.split_off(..content_bytes)?))
}

/// Reads at most one byte more than a backup can carry.
fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    File::open(path)?.take(MAX_CONTENT_BYTES as u64 + 1).read_to_end(&mut contents)?;
    Ok(contents)
}
