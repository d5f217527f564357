//! The heap of static builds: dlmalloc, with a way to return free pages to the kernel.
//!
//! Zig's libc, which `cross/build.sh` links for 32-bit ARM, never frees blocks under 32 KiB and
//! keeps each size class separate, so a burst would hold its memory forever. LMDB is written in C
//! and still uses that allocator; it retains at most the dirty pages that Cargo.toml allows it.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dlmalloc::{Allocator, Dlmalloc};
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

/// One heap for all threads, which coalesces adjacent free blocks. It is self-referential, and must
/// not move after its first use.
pub struct Heap(Mutex<Dlmalloc<Pages>>);

impl Heap {
    /// Creates an empty heap.
    pub const fn new() -> Heap {
        Heap(Mutex::new(Dlmalloc::new_with_allocator(Pages { frozen: false })))
    }

    /// Locks the heap. On Linux a mutex does not allocate.
    fn lock(&self) -> MutexGuard<'_, Dlmalloc<Pages>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allocates `count` blocks of `size` bytes under one lock, or fewer if memory runs out, and
    /// passes each to `receive`, which must not allocate. They are aligned to two words.
    pub(crate) fn allocate_batch(&self, size: usize, count: usize, receive: impl FnMut(*mut u8)) {
        let mut heap = self.lock();
        // SAFETY: any size is valid.
        (0..count)
            .map(|_| unsafe { heap.c_malloc(size) })
            .take_while(|block| !block.is_null())
            .for_each(receive);
    }

    /// Frees blocks under one lock. The iterator must not allocate.
    ///
    /// # Safety
    /// Each block must have come from this heap, and must not be used or freed again.
    pub(crate) unsafe fn free_batch(&self, blocks: impl Iterator<Item = *mut u8>) {
        let mut heap = self.lock();
        // SAFETY: the caller guarantees it.
        for block in blocks {
            unsafe { heap.c_free(block) };
        }
    }

    /// Returns every completely free page to the kernel.
    ///
    /// dlmalloc only trims the end of a region, which a live block usually prevents. This method
    /// therefore allocates all free memory, largest chunks first, discards their pages, and frees
    /// them again.
    pub fn trim(&self) {
        let page = rustix::param::page_size();
        let mut heap = self.lock();
        heap.allocator_mut().frozen = true;
        let mut taken: *mut u8 = ptr::null_mut();
        let mut size = 1 << 30;
        // A smaller chunk may contain no whole page.
        while size >= 2 * page {
            // SAFETY: any size is valid.
            let chunk = unsafe { heap.c_malloc(size) };
            if chunk.is_null() {
                size /= 2;
                continue;
            }
            // SAFETY: the chunk is allocated, pointer-aligned and larger than a pointer. It links
            // to the previous chunk.
            unsafe { chunk.cast::<*mut u8>().write(taken) };
            let begin = (chunk.addr() + size_of::<*mut u8>()).next_multiple_of(page) - chunk.addr();
            let whole = (size - begin) / page * page;
            // SAFETY: the pages lie within the chunk, after the link, and their contents are
            // unused. A failure only leaves them resident.
            let _ = unsafe { madvise(chunk.add(begin).cast(), whole, Advice::LinuxDontNeed) };
            taken = chunk;
        }
        heap.allocator_mut().frozen = false;
        while !taken.is_null() {
            // SAFETY: the loop above wrote a link into each chunk.
            let before = unsafe { taken.cast::<*mut u8>().read() };
            // SAFETY: the chunk was allocated above, and is freed once.
            unsafe { heap.c_free(taken) };
            taken = before;
        }
    }
}

/// A block that grows beyond this many bytes is copied outside the lock, so that other threads do
/// not wait.
const COPY_UNLOCKED_BYTES: usize = 64 << 10;

// SAFETY: dlmalloc meets the trait's contract, and the mutex serializes calls. It panics only if
// its metadata was overwritten, and a panic aborts the process. The default `alloc_zeroed` zeroes
// the block after the lock is released.
unsafe impl GlobalAlloc for Heap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: a layout's alignment is a power of two.
        unsafe { self.lock().malloc(layout.size(), layout.align()) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller guarantees that the block came from this heap with this layout.
        unsafe { self.lock().free(block, layout.size(), layout.align()) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if size > COPY_UNLOCKED_BYTES && size > layout.size() {
            // SAFETY: the caller guarantees that the new size, rounded up to the alignment, does
            // not overflow `isize`.
            let longer = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
            // SAFETY: the size is not zero.
            let new = unsafe { self.alloc(longer) };
            if !new.is_null() {
                // SAFETY: both blocks have at least the old size, and do not overlap.
                unsafe { ptr::copy_nonoverlapping(block, new, layout.size()) };
                // SAFETY: the caller guarantees that the block came from this heap with this
                // layout.
                unsafe { self.dealloc(block, layout) };
            }
            return new;
        }
        // SAFETY: the caller guarantees that the block came from this heap with this layout.
        unsafe { self.lock().realloc(block, layout.size(), layout.align(), size) }
    }
}

/// The heap's source of memory: anonymous mappings.
struct Pages {
    /// While set, the heap cannot grow, so allocations succeed only from free blocks.
    frozen: bool,
}

// SAFETY: `alloc` returns a new mapping of the requested size, which stays valid until `free` or
// `free_part` unmaps it.
unsafe impl Allocator for Pages {
    fn alloc(&self, size: usize) -> (*mut u8, usize, u32) {
        if self.frozen {
            return (ptr::null_mut(), 0, 0);
        }
        // SAFETY: with a null address, the kernel chooses an unused range.
        match unsafe {
            mmap_anonymous(
                ptr::null_mut(),
                size,
                ProtFlags::READ | ProtFlags::WRITE,
                MapFlags::PRIVATE,
            )
        } {
            Ok(base) => (base.cast(), size, 0),
            Err(_) => (ptr::null_mut(), 0, 0),
        }
    }

    /// Only needed for blocks with their own mapping, which this dlmalloc never creates.
    fn remap(&self, _: *mut u8, _: usize, _: usize, _: bool) -> *mut u8 {
        ptr::null_mut()
    }

    fn free_part(&self, base: *mut u8, old_size: usize, new_size: usize) -> bool {
        // SAFETY: dlmalloc passes the unused end of a region that `alloc` returned.
        unsafe { munmap(base.add(new_size).cast(), old_size - new_size) }.is_ok()
    }

    fn free(&self, base: *mut u8, size: usize) -> bool {
        // SAFETY: dlmalloc passes an unused region that `alloc` returned.
        unsafe { munmap(base.cast(), size) }.is_ok()
    }

    fn can_release_part(&self, _: u32) -> bool {
        true
    }

    fn allocates_zeros(&self) -> bool {
        true
    }

    fn page_size(&self) -> usize {
        rustix::param::page_size()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::host::sim::SimRandom;

    /// An allocation filled with one byte value.
    pub struct Block {
        at: *mut u8,
        layout: Layout,
        byte: u8,
    }

    impl Block {
        pub fn new(heap: &impl GlobalAlloc, layout: Layout, byte: u8) -> Block {
            // SAFETY: no layout here is empty.
            let at = unsafe { heap.alloc(layout) };
            assert!(!at.is_null() && at.addr().is_multiple_of(layout.align()));
            // SAFETY: the block has this size.
            unsafe { at.write_bytes(byte, layout.size()) };
            Block { at, layout, byte }
        }

        fn check(&self, len: usize) {
            // SAFETY: the block has at least `len` bytes, all initialized.
            let bytes = unsafe { std::slice::from_raw_parts(self.at, len) };
            assert!(bytes.iter().all(|byte| *byte == self.byte));
        }

        fn resize(&mut self, heap: &impl GlobalAlloc, size: usize) {
            // SAFETY: the block is of this heap and layout, and the new size is not 0.
            self.at = unsafe { heap.realloc(self.at, self.layout, size) };
            assert!(!self.at.is_null() && self.at.addr().is_multiple_of(self.layout.align()));
            self.check(size.min(self.layout.size()));
            self.layout = Layout::from_size_align(size, self.layout.align()).unwrap();
            // SAFETY: the block now has this size.
            unsafe { self.at.write_bytes(self.byte, size) };
        }

        pub fn free(self, heap: &impl GlobalAlloc) {
            self.check(self.layout.size());
            // SAFETY: the block is of this heap and layout, and is gone afterwards.
            unsafe { heap.dealloc(self.at, self.layout) };
        }
    }

    // SAFETY: a block owns its memory, and the allocators accept it from any thread.
    unsafe impl Send for Block {}

    /// Allocates, resizes and frees at random, checks the contents, and returns the live blocks.
    pub fn churn(
        heap: &impl GlobalAlloc,
        mut blocks: Vec<Block>,
        seed: u64,
        trim: impl Fn(),
    ) -> Vec<Block> {
        let random = SimRandom::new(seed);
        for n in 0..5000 {
            if n % 500 == 0 {
                trim();
            }
            let size = 1 + random.below(1 << random.below(17)) as usize;
            let any = random.below(blocks.len().max(1) as u64) as usize;
            let align = 1 << random.below(1 + random.below(13));
            match random.below(4) {
                0 if !blocks.is_empty() => blocks.swap_remove(any).free(heap),
                1 if !blocks.is_empty() => blocks[any].resize(heap, size),
                _ => blocks.push(Block::new(
                    heap,
                    Layout::from_size_align(size, align).unwrap(),
                    n as u8,
                )),
            }
        }
        blocks
    }

    #[test]
    fn trim_preserves_live_blocks() {
        static HEAP: Heap = Heap::new();
        churn(&HEAP, Vec::new(), 7, || HEAP.trim()).into_iter().for_each(|block| block.free(&HEAP));
    }

    /// Counts the resident whole pages in the address range.
    fn resident(from: *mut u8, len: usize) -> usize {
        let page = rustix::param::page_size();
        let begin = from.addr().next_multiple_of(page) - from.addr();
        let mut pages = vec![0; (len - begin) / page];
        // SAFETY: the vector has one byte per page. The byte for an unmapped page stays 0.
        unsafe {
            libc::mincore(from.wrapping_add(begin).cast(), pages.len() * page, pages.as_mut_ptr())
        };
        pages.iter().filter(|page| **page & 1 == 1).count()
    }

    #[test]
    fn trim_releases_pages_between_live_blocks() {
        static HEAP: Heap = Heap::new();
        let layout = Layout::from_size_align(100_000, 1).unwrap();
        let blocks: Vec<Block> = (0..200).map(|n| Block::new(&HEAP, layout, n)).collect();
        let (stay, go): (Vec<Block>, Vec<Block>) =
            blocks.into_iter().partition(|block| block.byte.is_multiple_of(4));
        let left: Vec<*mut u8> = go.iter().map(|block| block.at).collect();
        go.into_iter().for_each(|block| block.free(&HEAP));
        let in_memory = || left.iter().map(|at| resident(*at, layout.size())).sum::<usize>();
        let before = in_memory();
        HEAP.trim();
        assert!(in_memory() * 4 < before, "{} of {before} pages", in_memory());
        stay.into_iter().for_each(|block| block.free(&HEAP));
    }
}
