//! Allocator tuning and memory accounting for small machines.

/// Makes all threads allocate from one arena. Call it once, at startup.
///
/// By default glibc gives each thread its own arena and trims only the end of each. Memory freed
/// after a burst on one thread is then useless to the others, and hostile clients could exceed
/// their memory budget by half. The single arena's lock is not a bottleneck: with 1,000 clients,
/// put throughput is the same and memory use a tenth lower (`tests/robustness/hostile`).
#[cfg(target_env = "gnu")]
pub fn share_one_heap() {
    // SAFETY: mallopt takes two numbers; glibc allows the call at any time, and a value that it
    // refuses changes nothing.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
}

/// Does nothing: a static build already has one heap for all threads.
#[cfg(not(target_env = "gnu"))]
pub fn share_one_heap() {}

/// Returns all free heap pages to the kernel. By itself glibc trims only the end of the heap, which
/// a live block usually prevents.
///
/// Allocations block meanwhile, for a few milliseconds after a large burst.
#[cfg(target_env = "gnu")]
pub fn trim_heap() {
    // SAFETY: malloc_trim takes a number, and glibc allows the call at any time, concurrently with
    // other heap use.
    unsafe { libc::malloc_trim(0) };
}

/// Returns all free heap pages to the kernel. Allocations block meanwhile.
#[cfg(not(target_env = "gnu"))]
pub(crate) fn trim_heap() {
    ALLOCATOR.trim();
}

#[cfg(not(target_env = "gnu"))]
#[global_allocator]
static ALLOCATOR: super::thread_cache::CachedHeap = super::thread_cache::CachedHeap;

/// The process's anonymous memory in bytes, resident or swapped. Returns `None` if `/proc` does not
/// report it.
pub fn anonymous_memory() -> Option<u64> {
    parse_anonymous(&std::fs::read_to_string("/proc/self/status").ok()?)
}

fn parse_anonymous(status: &str) -> Option<u64> {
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
    fn swap_is_counted() {
        let status = "VmRSS:\t   50000 kB\nRssAnon:\t   40000 kB\nRssFile:\t   10000 kB\nVmSwap:\t     300 kB\nThreads:\t9\n";
        assert_eq!(
            (parse_anonymous(status), parse_anonymous("Threads:\t9\n")),
            (Some(40_300 * 1024), None)
        );
    }

    #[test]
    fn allocation_is_counted() {
        // Other tests free memory concurrently, so only the total has a lower bound, not its
        // growth.
        let buffer = std::hint::black_box(vec![1_u8; 64 << 20]);
        let counted = anonymous_memory().unwrap();
        drop(std::hint::black_box(buffer));
        trim_heap();
        assert!(counted > 60 << 20, "{counted}");
    }
}
