//! The allocator, as far as it has to be told what a small machine is.

/// Keeps all threads' memory in one heap, once and for the whole process.
///
/// glibc gives each thread a heap of its own and returns what is free at the end of a heap only: what a burst of clients on one thread
/// has left behind is of no use to the next thread's burst, and hostile clients took half as much again as they were allowed. The lock
/// of the one heap is not what limits us (`tests/robustness/hostile`; puts of 1,000 clients: as many as before, and a tenth less memory).
#[cfg(target_env = "gnu")]
pub fn share_one_heap() {
    // SAFETY: mallopt takes two numbers; glibc allows the call at any time, and a value that it refuses changes nothing.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
}

/// The heap of a static binary is one for all threads as it is.
#[cfg(not(target_env = "gnu"))]
pub fn share_one_heap() {}

/// Gives the kernel back what is free in the heap, wherever it lies. By itself glibc gives back only what is free at its end, and above a
/// burst's leavings there is always something that stays. Whoever allocates meanwhile waits, for some milliseconds after a large burst.
#[cfg(target_env = "gnu")]
pub fn give_back_memory() {
    // SAFETY: malloc_trim takes a number; glibc allows the call at any time, beside any other use of the heap.
    unsafe { libc::malloc_trim(0) };
}

/// Gives the kernel back what is free in the heap, wherever it lies. Whoever allocates meanwhile waits, as with glibc.
#[cfg(not(target_env = "gnu"))]
pub fn give_back_memory() {
    HEAP.give_back();
}

#[cfg(not(target_env = "gnu"))]
#[global_allocator]
static HEAP: super::heap::Heap = super::heap::Heap::new();

/// Memory of this process that is no file's, in bytes, swapped or not; none where the kernel does not tell.
pub fn own_memory() -> Option<u64> {
    own(&std::fs::read_to_string("/proc/self/status").ok()?)
}

fn own(status: &str) -> Option<u64> {
    let kib = |name: &str| {
        let rest = status.lines().find_map(|line| line.strip_prefix(name))?;
        rest.trim().strip_suffix(" kB")?.parse::<u64>().ok()
    };
    Some((kib("RssAnon:")? + kib("VmSwap:")?) * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swapped_memory_is_ours_as_well() {
        let status = "VmRSS:\t   50000 kB\nRssAnon:\t   40000 kB\nRssFile:\t   10000 kB\nVmSwap:\t     300 kB\nThreads:\t9\n";
        assert_eq!((own(status), own("Threads:\t9\n")), (Some(40_300 * 1024), None));
    }

    #[test]
    fn own_memory_holds_what_was_written() {
        let before = own_memory().unwrap();
        let much = vec![1_u8; 64 << 20];
        assert!(own_memory().unwrap() > before + (32 << 20), "{before}");
        drop(much);
        give_back_memory();
    }
}
