//! Keeps the kernel from evicting a file's pages, which would lower the RSS of a server that maps
//! them.

use std::ffi::c_void;
use std::fs::File;
use std::path::Path;

use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

/// The file's present pages stay in memory until this is dropped.
pub struct LockedFile {
    address: *mut c_void,
    len: usize,
}

impl LockedFile {
    pub fn new(path: &Path) -> LockedFile {
        let file = File::open(path).unwrap();
        let len = file.metadata().unwrap().len() as usize;
        // SAFETY: the kernel chooses an unused range, which nothing reads.
        let address = unsafe {
            mmap(
                std::ptr::null_mut(),
                len,
                ProtFlags::READ,
                MapFlags::SHARED | MapFlags::LOCKED,
                file,
                0,
            )
        };
        LockedFile { address: address.expect("lock a file in memory"), len }
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // SAFETY: `new` has mapped this range, and no reference points into it.
        unsafe { munmap(self.address, self.len) }.unwrap();
    }
}
