//! The global allocator of static builds: a per-thread cache of free blocks in front of the
//! [`Heap`].
//!
//! A request allocates on its connection's thread and frees on the event loop's, or the reverse.
//! Each thread reuses the blocks that it frees, and moves the excess in batches, so that most calls
//! do not take the heap's lock.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::{iter, ptr};

use super::heap::Heap;

static HEAP: Heap = Heap::new();

const WORD: usize = size_of::<usize>();
/// The alignment of dlmalloc's blocks, and the step between their sizes.
const GRANULE: usize = 2 * WORD;
/// Small classes, of up to 1 KiB, are one granule apart.
const SMALL_CLASSES: usize = 1024 / GRANULE;
/// The step between large classes. They hold most Kubernetes objects, for which dlmalloc searches a
/// tree.
const LARGE_STEP: usize = 128;
/// The number of size classes. Blocks of up to 4 KiB are cached.
const CLASSES: usize = SMALL_CLASSES + 3072 / LARGE_STEP;
/// A small class returns half of its blocks to the heap when it holds more bytes than this.
const SMALL_BIN_BYTES: usize = 2560;
/// The large classes return all of their blocks when together they hold more bytes than this.
const LARGE_BYTES: usize = 192 << 10;

/// The size class of a layout, unless it is too large or too strictly aligned to be cached.
#[inline]
fn class_of(size: usize, align: usize) -> Option<usize> {
    let last = size + WORD - 1;
    let class =
        if last < 1024 { last / GRANULE } else { SMALL_CLASSES + (last - 1024) / LARGE_STEP };
    (class < CLASSES && align <= GRANULE).then_some(class)
}

/// The size of a class's blocks, without dlmalloc's one-word header. A small class wastes no
/// memory.
#[inline]
const fn block_size(class: usize) -> usize {
    if class < SMALL_CLASSES {
        (class + 1) * GRANULE - WORD
    } else {
        1024 + (class - SMALL_CLASSES + 1) * LARGE_STEP - WORD
    }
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

    /// Adds at least one block, and returns one. Returns null if memory has run out.
    #[cold]
    fn refill(&self, size: usize) -> *mut u8 {
        // SAFETY: each block is new, and has this bin's size.
        HEAP.allocate_batch(size, (SMALL_BIN_BYTES / 2 / size).max(1), |block| unsafe {
            self.push(block, size)
        });
        self.pop(size).unwrap_or(ptr::null_mut())
    }

    /// Returns blocks to the heap until at most `keep` bytes remain.
    #[cold]
    fn drain(&self, size: usize, keep: usize) {
        // SAFETY: the bin owned these blocks of the heap, and `pop` has unlinked them.
        unsafe {
            HEAP.free_batch(iter::from_fn(|| {
                if self.bytes.get() > keep { self.pop(size) } else { None }
            }))
        };
    }
}

/// One thread's free blocks.
struct Cache {
    bins: [Bin; CLASSES],
    /// The bytes in the bins of all large classes.
    large_bytes: Cell<usize>,
}

impl Cache {
    #[inline]
    fn take(&self, class: usize) -> *mut u8 {
        let bin = &self.bins[class];
        let size = block_size(class);
        let Some(block) = bin.pop(size) else { return bin.refill(size) };
        if class >= SMALL_CLASSES {
            self.large_bytes.set(self.large_bytes.get() - size);
        }
        block
    }

    /// # Safety
    /// `block` must be an unused block of [`HEAP`] with the size of `class`.
    #[inline]
    unsafe fn put(&self, class: usize, block: *mut u8) {
        let bin = &self.bins[class];
        let size = block_size(class);
        // SAFETY: the caller guarantees it.
        unsafe { bin.push(block, size) };
        if class >= SMALL_CLASSES {
            self.large_bytes.set(self.large_bytes.get() + size);
            if self.large_bytes.get() > LARGE_BYTES {
                self.clear_from(SMALL_CLASSES);
            }
        } else if bin.bytes.get() > SMALL_BIN_BYTES {
            bin.drain(size, SMALL_BIN_BYTES / 2);
        }
    }

    /// Empties the bins of class `first` and above, which must include all large classes.
    #[cold]
    fn clear_from(&self, first: usize) {
        (first..CLASSES)
            .filter(|class| self.bins[*class].bytes.get() > 0)
            .for_each(|class| self.bins[class].drain(block_size(class), 0));
        self.large_bytes.set(0);
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.clear_from(0);
    }
}

thread_local! {
    // The standard library guarantees that `thread_local!` does not use the global allocator.
    static CACHE: Cache = const {
        Cache { bins: [const { Bin { head: Cell::new(ptr::null_mut()), bytes: Cell::new(0) } }; CLASSES], large_bytes: Cell::new(0) }
    };
}

/// The process's heap, reached through the calling thread's cache.
pub struct CachedHeap;

impl CachedHeap {
    /// Returns all free pages to the kernel, except those with a block in another thread's cache.
    pub fn trim(&self) {
        _ = CACHE.try_with(|cache| cache.clear_from(0));
        HEAP.trim();
    }
}

// SAFETY: a layout with a size class always gets a block of that class's size from the heap, which
// is large enough and aligned for every layout of the class. All other layouts go to the heap
// unchanged. `try_with` fails only while a thread exits, and then the heap is used directly.
unsafe impl GlobalAlloc for CachedHeap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(class) = class_of(layout.size(), layout.align()) else {
            // SAFETY: the caller's guarantees are the same.
            return unsafe { HEAP.alloc(layout) };
        };
        CACHE.try_with(|cache| cache.take(class)).unwrap_or_else(|_| {
            let mut new = ptr::null_mut();
            HEAP.allocate_batch(block_size(class), 1, |block| new = block);
            new
        })
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let Some(class) = class_of(layout.size(), layout.align()) else {
            // SAFETY: a block with this layout came directly from the heap.
            return unsafe { HEAP.dealloc(block, layout) };
        };
        // SAFETY: the caller gives up the block, which `alloc` took from the heap with the size of
        // this class.
        if CACHE.try_with(|cache| unsafe { cache.put(class, block) }).is_err() {
            // SAFETY: the caller gives up the block, which came from the heap.
            unsafe { HEAP.free_batch(iter::once(block)) };
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (class_of(layout.size(), layout.align()), class_of(size, layout.align())) {
            // SAFETY: the block came directly from the heap, and stays outside the size classes.
            (None, None) => unsafe { HEAP.realloc(block, layout, size) },
            (old, new) if old == new => block,
            // SAFETY: the caller guarantees that the new size is valid for the alignment and that
            // the block has `layout`. The two blocks are distinct, and each holds the bytes copied.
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
            assert!(
                block_size(class) >= size && (class == 0 || block_size(class - 1) < size),
                "{size}"
            );
        }
        assert_eq!(
            (class_of(block_size(CLASSES - 1) + 1, 1), class_of(8, 2 * GRANULE)),
            (None, None)
        );
    }

    #[test]
    fn blocks_keep_their_contents_across_threads() {
        let spawn = |seed, blocks| {
            std::thread::spawn(move || churn(&CachedHeap, blocks, seed, || CachedHeap.trim()))
        };
        let first = [1, 2].map(|seed| spawn(seed, Vec::new()));
        let second = first.map(|thread| spawn(3, thread.join().unwrap()));
        second
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .for_each(|block| block.free(&CachedHeap));
    }

    #[test]
    fn cache_is_bounded_and_trim_empties_it() {
        let cached =
            || CACHE.with(|cache| cache.bins.iter().map(|bin| bin.bytes.get()).sum::<usize>());
        for (size, limit) in
            [(100, SMALL_BIN_BYTES), (block_size(SMALL_CLASSES), LARGE_BYTES), (3000, LARGE_BYTES)]
        {
            let layout = Layout::from_size_align(size, 1).unwrap();
            let blocks: Vec<Block> =
                (0..1000).map(|_| Block::new(&CachedHeap, layout, 1)).collect();
            blocks.into_iter().for_each(|block| block.free(&CachedHeap));
            assert!((1..=limit).contains(&cached()), "{size}: {}", cached());
            CachedHeap.trim();
            assert_eq!(cached(), 0);
        }
    }
}
