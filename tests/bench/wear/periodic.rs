//! A thread that repeats an action.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Dropping it stops the thread, and panics if the action has panicked.
pub struct Periodic {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Periodic {
    /// Calls `action` repeatedly, and waits for `interval` before each call.
    pub fn start(interval: Duration, mut action: impl FnMut() + Send + 'static) -> Periodic {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                action();
            }
        });
        Periodic { stop, thread: Some(thread) }
    }
}

impl Drop for Periodic {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        if let Some(thread) = self.thread.take() {
            assert!(thread.join().is_ok() || thread::panicking(), "a periodic action has failed");
        }
    }
}
