//! Stores a file's note ([`File::set_note`](super::File::set_note)) where a change adds no write to
//! a sync.
//!
//! On ext4, an extended attribute joins the journal commit that the file's timestamps need anyway.
//! With the `lazytime` mount option there is no such commit, and the attribute would cause one every
//! five seconds. The note then goes to a side file, whose one page the kernel writes back every 30
//! seconds. The files of a directory share it, so it holds only the latest note, with the inode
//! number of its file.

use std::cell::OnceCell;
use std::ffi::CStr;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr, fstatfs};

use super::device::has_lazytime;

const ATTRIBUTE: &CStr = c"user.bramble";
/// The name of the side file.
pub(crate) const NOTE_FILE: &str = "synced.note";
const NOTE_BYTES: usize = 16;
/// Length of the side file: the note, then the inode number.
const SIDE_BYTES: usize = NOTE_BYTES + 8;

/// The note of one open file.
pub(super) struct Note {
    side_path: PathBuf,
    /// Chosen at the first change.
    place: OnceCell<Place>,
}

enum Place {
    Nowhere,
    Attribute,
    SideFile { side: File, inode: u64 },
}

impl Note {
    /// The note of the file at `path`. The file may be renamed within its directory.
    pub fn of(path: &Path) -> Note {
        Note { side_path: path.with_file_name(NOTE_FILE), place: OnceCell::new() }
    }

    /// Like [`Note::of`], but [`Note::set`] does nothing.
    pub fn read_only(path: &Path) -> Note {
        Note { place: Place::Nowhere.into(), ..Note::of(path) }
    }

    /// Changes the note of `file`. Errors are ignored: an outdated note proves less, but is still true.
    pub fn set(&self, file: &File, note: u128) {
        match self.place.get_or_init(|| self.choose_place(file, note)) {
            Place::Nowhere => {}
            Place::Attribute => _ = fsetxattr(file, ATTRIBUTE, &note.to_le_bytes(), XattrFlags::empty()),
            Place::SideFile { side, inode } => _ = write_side_file(side, note, *inode),
        }
    }

    /// Reads the note of `file`. An attribute is newer than the side file, because a switch to the
    /// side file removes it.
    pub fn get(&self, file: &File) -> Option<u128> {
        let mut bytes = [0; SIDE_BYTES];
        if fgetxattr(file, ATTRIBUTE, &mut bytes[..NOTE_BYTES]) != Ok(NOTE_BYTES) {
            self.open_side_file(File::options().read(true)).ok()?.read_exact_at(&mut bytes, 0).ok()?;
            if bytes[NOTE_BYTES..] != file.metadata().ok()?.ino().to_le_bytes() {
                return None;
            }
        }
        bytes.first_chunk().copied().map(u128::from_le_bytes)
    }

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::unnecessary_cast)] // `f_type` differs by target
    fn choose_place(&self, file: &File, note: u128) -> Place {
        const EXT4: u32 = 0xef53;
        const OVERLAYFS: u32 = 0x794c_7630;
        const TMPFS: u32 = 0x0102_1994;
        match fstatfs(file).map_or(0, |stat| stat.f_type as u32) {
            // A full disk may have no block for the side file.
            EXT4 if file.metadata().is_ok_and(|metadata| has_lazytime(metadata.dev())) => {
                self.move_to_side_file(file, note).unwrap_or(Place::Attribute)
            }
            EXT4 | OVERLAYFS | TMPFS => Place::Attribute,
            // XFS and F2FS would write the inode at every sync.
            _ => Place::Nowhere,
        }
    }

    fn move_to_side_file(&self, file: &File, note: u128) -> io::Result<Place> {
        let side = self.open_side_file(File::options().write(true).create(true).truncate(false).mode(0o600))?;
        let inode = file.metadata()?.ino();
        write_side_file(&side, note, inode)?;
        match fremovexattr(file, ATTRIBUTE) {
            Ok(()) | Err(rustix::io::Errno::NODATA) => Ok(Place::SideFile { side, inode }),
            Err(error) => Err(error.into()),
        }
    }

    /// Offline commands may run as root in the service's directory, so this follows no link and
    /// waits for no FIFO.
    fn open_side_file(&self, options: &mut OpenOptions) -> io::Result<File> {
        options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(&self.side_path)
    }
}

fn write_side_file(side: &File, note: u128, inode: u64) -> io::Result<()> {
    let mut bytes = [0; SIDE_BYTES];
    bytes[..NOTE_BYTES].copy_from_slice(&note.to_le_bytes());
    bytes[NOTE_BYTES..].copy_from_slice(&inode.to_le_bytes());
    side.write_all_at(&bytes, 0)
}
