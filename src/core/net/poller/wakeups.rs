//! Coalesces cross-thread wakeups.
//!
//! A thread that is woken for the first of many items runs at once, handles that item alone and
//! sleeps again. Between the `rpc` threads and the event loop, that costs context switches, WAL
//! syncs and socket writes that one wakeup after the last item avoids. No timer is involved, so a
//! single item is not delayed.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::sync::Arc;

/// The kinds of thread whose wakeups can be deferred.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    EventLoop,
    Pollers,
}

/// A thread that waits for work.
pub(crate) trait Sleeper: 'static {
    /// Ends the thread's wait. The call may be late or spurious.
    fn interrupt(&self);
}

thread_local! {
    /// The target of the calling thread's open batch.
    static BATCH: Cell<Option<Target>> = const { Cell::new(None) };
    static DEFERRED: RefCell<Vec<Arc<dyn Sleeper>>> = const { RefCell::new(Vec::new()) };
}

/// Defers the calling thread's wakeups of one [`Target`] until it is dropped. The thread must not
/// wait for that target meanwhile. Batches do not nest.
pub(crate) struct WakeBatch(PhantomData<*const ()>);

impl WakeBatch {
    pub fn open(target: Target) -> WakeBatch {
        BATCH.set(Some(target));
        WakeBatch(PhantomData)
    }
}

impl Drop for WakeBatch {
    fn drop(&mut self) {
        BATCH.set(None);
        DEFERRED.with_borrow_mut(|deferred| {
            while let Some(sleeper) = deferred.pop() {
                sleeper.interrupt();
            }
        });
    }
}

/// Interrupts `sleeper`: now, or at the end of the calling thread's batch for `target`.
pub(crate) fn wake(target: Target, sleeper: &Arc<impl Sleeper>) {
    if BATCH.get() != Some(target) {
        return sleeper.interrupt();
    }
    DEFERRED.with_borrow_mut(|deferred| {
        if !deferred.iter().any(|other| std::ptr::addr_eq(Arc::as_ptr(other), Arc::as_ptr(sleeper)))
        {
            deferred.push(sleeper.clone());
        }
    });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    impl Sleeper for AtomicUsize {
        fn interrupt(&self) {
            self.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn batch_wakes_each_of_its_targets_once_at_the_end() {
        let sleepers: [Arc<AtomicUsize>; 3] = Default::default();
        let counts = || sleepers.each_ref().map(|sleeper| sleeper.load(Ordering::Relaxed));
        let batch = WakeBatch::open(Target::Pollers);
        for _ in 0..2 {
            wake(Target::Pollers, &sleepers[0]);
            wake(Target::Pollers, &sleepers[1]);
            wake(Target::EventLoop, &sleepers[2]);
        }
        assert_eq!(counts(), [0, 0, 2]);
        std::thread::scope(|scope| drop(scope.spawn(|| wake(Target::Pollers, &sleepers[0]))));
        assert_eq!(counts(), [1, 0, 2], "the batch does not delay other threads");
        drop(batch);
        assert_eq!(counts(), [2, 1, 2]);
        wake(Target::Pollers, &sleepers[1]);
        assert_eq!(counts(), [2, 2, 2]);
    }
}
