//! Lets root work with the files of the service's user.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

/// The ids that own a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    pub user: u32,
    pub group: u32,
}

impl Owner {
    /// The owner of the file at `path`, if that can be reached.
    pub fn of(path: &Path) -> Option<Owner> {
        path.metadata().ok().map(|file| Owner { user: file.uid(), group: file.gid() })
    }

    /// Runs `operation` with this owner's file permissions instead of root's. A thread that it
    /// started would keep them, so it must not use a thread pool.
    pub fn act<T>(self, operation: impl FnOnce() -> T) -> T {
        let previous = self.assume();
        let result = operation();
        previous.assume();
        result
    }

    /// Runs `change` as this owner, and as root if that fails. A share may deny root, whereas the
    /// owner may be unable to pass a directory above its own.
    pub fn act_or_root<T, E>(self, change: impl Fn() -> Result<T, E>) -> Result<T, E> {
        self.act(&change).or_else(|_| change())
    }

    /// Returns the previous ids.
    fn assume(self) -> Owner {
        // SAFETY: these calls take no pointer, and change only the ids with which the calling
        // thread accesses files.
        unsafe {
            Owner {
                group: libc::setfsgid(self.group).cast_unsigned(),
                user: libc::setfsuid(self.user).cast_unsigned(),
            }
        }
    }
}

/// Runs `read`. If root is denied, as by NFS's `root_squash`, runs it again as the owner of `path`
/// or of the directory that hides it.
pub fn retry_as_owner<T>(path: &Path, read: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match read() {
        Err(error)
            if error.kind() == io::ErrorKind::PermissionDenied
                && rustix::process::geteuid().is_root() =>
        {
            path.ancestors().find_map(Owner::of).ok_or(error)?.act(read)
        }
        result => result,
    }
}

/// Gives `file` the owner and group of `model`, if this process runs as root and the owners differ.
pub(crate) fn inherit_owner(file: &File, model: &Metadata) -> io::Result<()> {
    if rustix::process::geteuid().is_root() && file.metadata()?.uid() != model.uid() {
        fchown(file, Some(model.uid()), Some(model.gid()))?;
    }
    Ok(())
}
