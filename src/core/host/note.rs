//! Stores a file's note ([`File::set_note`](super::File::set_note)) where a change adds no write to
//! a sync.
//!
//! On ext4, an extended attribute joins the journal commit that the file's timestamps need anyway.
//! With the `lazytime` mount option there is no such commit, and the attribute would cause one
//! every five seconds. The note then goes to a side file, whose one page the kernel writes back
//! every 30 seconds. The files of a directory share it, so it holds only the latest note, with the
//! inode number of its file.

use std::cell::OnceCell;
use std::ffi::CStr;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr, fstatfs};

use super::claim::check_claim;
use super::mount_option::has_lazytime;

const ATTRIBUTE: &CStr = c"user.bramble";
/// The name of the side file.
pub(crate) const NOTE_FILE: &str = "synced.note";
/// Starts the side file. The last byte is the format version; a file of another version is ignored.
const MAGIC: [u8; 8] = *b"BRMBLNT1";
/// Offset of the note in the side file. The inode number precedes it.
const NOTE_AT: usize = 16;
const NOTE_BYTES: usize = 16;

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

    /// Changes the note of `file`. Errors are ignored: an outdated note proves less, but is still
    /// true.
    pub fn set(&self, file: &File, note: u128) {
        match self.place.get_or_init(|| self.choose_place(file, note)) {
            Place::Nowhere => {}
            Place::Attribute => {
                _ = fsetxattr(file, ATTRIBUTE, &note.to_le_bytes(), XattrFlags::empty())
            }
            Place::SideFile { side, inode } => _ = side.write_all_at(&encode(note, *inode), 0),
        }
    }

    /// Reads the note of `file`. An attribute is newer than the side file, because a switch to the
    /// side file removes it.
    pub fn get(&self, file: &File) -> Option<u128> {
        let mut bytes = [0; NOTE_AT + NOTE_BYTES];
        if fgetxattr(file, ATTRIBUTE, &mut bytes[NOTE_AT..]) != Ok(NOTE_BYTES) {
            self.open_side_file(File::options().read(true))
                .ok()?
                .read_exact_at(&mut bytes, 0)
                .ok()?;
            if bytes[..NOTE_AT] != encode(0, file.metadata().ok()?.ino())[..NOTE_AT] {
                return None;
            }
        }
        bytes.last_chunk().copied().map(u128::from_le_bytes)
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
        check_claim(&self.side_path)?;
        let side = self
            .open_side_file(File::options().write(true).create(true).truncate(false).mode(0o600))?;
        let inode = file.metadata()?.ino();
        side.write_all_at(&encode(note, inode), 0)?;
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

/// The contents of the side file.
fn encode(note: u128, inode: u64) -> [u8; NOTE_AT + NOTE_BYTES] {
    let mut bytes = [0; NOTE_AT + NOTE_BYTES];
    bytes[..MAGIC.len()].copy_from_slice(&MAGIC);
    bytes[MAGIC.len()..NOTE_AT].copy_from_slice(&inode.to_le_bytes());
    bytes[NOTE_AT..].copy_from_slice(&note.to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn side_file_of_format_1_applies_only_to_its_inode() {
        const NOTE: u128 = 0x0807_0605_0403_0201_0000_0000_0000_0200;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = File::create(&path).unwrap();
        let inode = file.metadata().unwrap().ino();
        let fixture = |magic: &[u8], inode: u64| {
            [magic, &inode.to_le_bytes(), &[0, 2, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8]]
                .concat()
        };
        let read = |bytes: &[u8]| {
            std::fs::write(dir.path().join("synced.note"), bytes).unwrap();
            Note::read_only(&path).get(&file)
        };
        let valid = fixture(b"BRMBLNT1", inode);
        assert_eq!(encode(NOTE, inode)[..], valid);
        assert_eq!(read(&valid), Some(NOTE));
        assert_eq!(read(&valid[..31]), None);
        assert_eq!(read(&fixture(b"BRMBLNT1", inode ^ 1)), None);
        assert_eq!(read(&fixture(b"BRMBLNT2", inode)), None);
    }
}
