//! The global allocator of static builds: a per-thread cache of small blocks in front of the [`Heap`].
//!
//! A request allocates on its connection's thread and frees on the event loop's, or the reverse. The
//! cache moves blocks to and from the heap in batches, so that most calls do not take the heap's lock.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::{iter, ptr};

use super::heap::Heap;

static HEAP: Heap = Heap::new();

const WORD: usize = size_of::<usize>();
/// The alignment of dlmalloc's blocks, and the step between their sizes.
const GRANULE: usize = 2 * WORD;
/// The number of size classes. Blocks of up to about 1 KiB are cached.
const CLASSES: usize = 1024 / GRANULE + 1;
/// A bin returns half of its blocks to the heap when it holds more bytes than this.
const BIN_BYTES: usize = 2560;

/// The size class of a layout, unless it is too large or too strictly aligned to be cached.
#[inline]
fn class_of(size: usize, align: usize) -> Option<usize> {
    let class = (size + WORD - 1) / GRANULE;
    (class < CLASSES && align <= GRANULE).then_some(class)
}

/// The size of a class's blocks. dlmalloc adds a one-word header, so rounding up to it wastes nothing.
const fn block_size(class: usize) -> usize {
    class * GRANULE + WORD
}

/// The free blocks of one size class. The first word of each points to the next.
struct Bin {
    head: Cell<*mut u8>,
    bytes: Cell<usize>,
}

impl Bin {
    /// # Safety
    /// `block` must be an unused block of [`HEAP`] with `size` bytes, the size of this bin's class.
    #[inline]
    unsafe fn push(&self, block: *mut u8, size: usize) {
        // SAFETY: the block is unused, aligned, and at least a word long.
        unsafe { block.cast::<*mut u8>().write(self.head.replace(block)) };
        self.bytes.set(self.bytes.get() + size);
    }

    #[inline]
    fn pop(&self, size: usize) -> Option<*mut u8> {
        let block = Some(self.head.get()).filter(|block| !block.is_null())?;
        // SAFETY: `push` wrote the link, and the bin has owned the block since.
        self.head.set(unsafe { block.cast::<*mut u8>().read() });
        self.bytes.set(self.bytes.get() - size);
        Some(block)
    }

    /// Fills the bin halfway, and returns one of its blocks. Returns null if memory has run out.
    #[cold]
    fn refill(&self, size: usize) -> *mut u8 {
        // SAFETY: each block is new, and has this bin's size.
        HEAP.allocate_batch(size, BIN_BYTES / 2 / size, |block| unsafe { self.push(block, size) });
        self.pop(size).unwrap_or(ptr::null_mut())
    }

    /// Returns blocks to the heap until at most `keep` bytes remain.
    #[cold]
    fn drain(&self, size: usize, keep: usize) {
        // SAFETY: the bin owned these blocks of the heap, and `pop` has unlinked them.
        unsafe { HEAP.free_batch(iter::from_fn(|| if self.bytes.get() > keep { self.pop(size) } else { None })) };
    }
}

/// One thread's bins, by size class.
struct Cache([Bin; CLASSES]);

impl Cache {
    fn clear(&self) {
        self.0.iter().enumerate().for_each(|(class, bin)| bin.drain(block_size(class), 0));
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.clear();
    }
}

thread_local! {
    // The standard library guarantees that `thread_local!` does not use the global allocator.
    static CACHE: Cache = const { Cache([const { Bin { head: Cell::new(ptr::null_mut()), bytes: Cell::new(0) } }; CLASSES]) };
}

/// The process's heap, reached through the calling thread's cache.
pub struct CachedHeap;

impl CachedHeap {
    /// Returns all free pages to the kernel, except those with a block in another thread's cache.
    pub fn trim(&self) {
        _ = CACHE.try_with(Cache::clear);
        HEAP.trim();
    }
}

// SAFETY: a layout with a size class always gets a block of that class's size from the heap, which is
// large enough and aligned for every layout of the class. All other layouts go to the heap unchanged.
// `try_with` fails only while a thread exits, and then the heap is used directly.
unsafe impl GlobalAlloc for CachedHeap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(class) = class_of(layout.size(), layout.align()) else {
            // SAFETY: the caller's guarantees are the same.
            return unsafe { HEAP.alloc(layout) };
        };
        let size = block_size(class);
        CACHE.try_with(|cache| cache.0[class].pop(size).unwrap_or_else(|| cache.0[class].refill(size))).unwrap_or_else(|_| {
            let mut new = ptr::null_mut();
            HEAP.allocate_batch(size, 1, |block| new = block);
            new
        })
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let Some(class) = class_of(layout.size(), layout.align()) else {
            // SAFETY: a block with this layout came directly from the heap.
            return unsafe { HEAP.dealloc(block, layout) };
        };
        let cached = CACHE.try_with(|cache| {
            let (bin, size) = (&cache.0[class], block_size(class));
            // SAFETY: the caller gives up the block, which `alloc` took from the heap with this size.
            unsafe { bin.push(block, size) };
            if bin.bytes.get() > BIN_BYTES {
                bin.drain(size, BIN_BYTES / 2);
            }
        });
        if cached.is_err() {
            // SAFETY: the caller gives up the block, which came from the heap.
            unsafe { HEAP.free_batch(iter::once(block)) };
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (class_of(layout.size(), layout.align()), class_of(size, layout.align())) {
            // SAFETY: the block came directly from the heap, and stays outside the size classes.
            (None, None) => unsafe { HEAP.realloc(block, layout, size) },
            (old, new) if old == new => block,
            // SAFETY: the caller guarantees that the new size is valid for the alignment and that the
            // block has `layout`. The two blocks are distinct, and each holds the bytes copied.
            _ => unsafe {
                let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !new.is_null() {
                    ptr::copy_nonoverlapping(block, new, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                new
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::heap::tests::{Block, churn};
    use super::*;

    #[test]
    fn each_size_gets_the_smallest_class_that_holds_it() {
        for size in 1..=block_size(CLASSES - 1) {
            let class = class_of(size, 1).unwrap();
            assert!(block_size(class) >= size && (class == 0 || block_size(class - 1) < size), "{size}");
            assert!(BIN_BYTES / 2 / block_size(class) > 0, "a refill of {size} bytes is empty");
        }
        assert_eq!((class_of(block_size(CLASSES - 1) + 1, 1), class_of(8, 2 * GRANULE)), (None, None));
    }

    #[test]
    fn blocks_keep_their_contents_across_threads() {
        let spawn = |seed, blocks| std::thread::spawn(move || churn(&CachedHeap, blocks, seed, || CachedHeap.trim()));
        let first = [1, 2].map(|seed| spawn(seed, Vec::new()));
        let second = first.map(|thread| spawn(3, thread.join().unwrap()));
        second.into_iter().flat_map(|thread| thread.join().unwrap()).for_each(|block| block.free(&CachedHeap));
    }

    #[test]
    fn cache_is_bounded_and_trim_empties_it() {
        let cached = || CACHE.with(|cache| cache.0.iter().map(|bin| bin.bytes.get()).sum::<usize>());
        CachedHeap.trim();
        let blocks: Vec<Block> = (0..1000).map(|_| Block::new(&CachedHeap, Layout::new::<[u8; 100]>(), 1)).collect();
        blocks.into_iter().for_each(|block| block.free(&CachedHeap));
        assert!((1..=BIN_BYTES).contains(&cached()), "{}", cached());
        CachedHeap.trim();
        assert_eq!(cached(), 0);
    }
}
