//! A signal handler that reports faults in the checkpoint's memory map.
//!
//! If a mapped page becomes unreadable (a bad sector on an SD card, or a file truncated by another
//! process), the kernel raises SIGBUS. Corruption after startup can also make LMDB follow a wild
//! pointer, which raises SIGSEGV, or fail an assertion, which raises SIGABRT. The process cannot
//! continue, but the handler prints the file's name and the remedy, and exits with the same code as
//! any other fault.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};
use std::sync::{Once, OnceLock};

use crate::error::Fault;
use crate::logging;

const SIGNALS: [c_int; 3] = [libc::SIGBUS, libc::SIGSEGV, libc::SIGABRT];
/// The exit code of every fault.
const EXIT_CODE: c_int = 1;

/// The address range of the map. It is empty while no map is registered.
static BEGIN: AtomicUsize = AtomicUsize::new(0);
static END: AtomicUsize = AtomicUsize::new(0);
/// The message to print. It is never freed, because the handler may be reading it.
static MESSAGE: AtomicPtr<String> = AtomicPtr::new(ptr::null_mut());
/// The previous actions for `SIGNALS`.
static PREVIOUS: [OnceLock<libc::sigaction>; 3] = [const { OnceLock::new() }; 3];

thread_local! {
    /// Whether the thread is inside [`in_lmdb`]. It has no destructor and no lazy initialization,
    /// so the handler may read it.
    static IS_IN_LMDB: Cell<bool> = const { Cell::new(false) };
}

/// Runs `call`, in which LMDB follows the file's pages. A crash of this thread meanwhile is
/// reported as corruption, at whatever address.
pub(super) fn in_lmdb<T>(call: impl FnOnce() -> T) -> T {
    IS_IN_LMDB.set(true);
    let result = call();
    IS_IN_LMDB.set(false);
    result
}

/// Reports faults in the map of the file at `path` from now on. Without `/proc`, only those
/// inside [`in_lmdb`] are reported.
pub(super) fn register(path: &Path) {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(install);
    unregister();
    let priority = logging::fatal_prefix();
    let fault = Fault::corrupt(format!(
        "{} is no longer readable, or was corrupted while in use",
        path.display()
    ));
    let text = format!("{priority}{fault}\n");
    // SAFETY: MESSAGE is null or points to a leaked Box.
    let known = unsafe { MESSAGE.load(Ordering::Acquire).as_ref() };
    if known != Some(&text) {
        MESSAGE.store(Box::leak(Box::new(text)), Ordering::Release);
    }
    let Some((begin, end)) = map_of(path) else {
        return log::debug!(path:% = path.display(); "cannot find the checkpoint's memory map; faults in it will not be explained");
    };
    BEGIN.store(begin, Ordering::Release);
    END.store(end, Ordering::Release);
}

/// Stops reporting faults. Call this before unmapping, because the addresses may be reused.
pub(super) fn unregister() {
    END.store(0, Ordering::Release);
}

fn install() {
    for (signal, previous) in SIGNALS.into_iter().zip(&PREVIOUS) {
        // SAFETY: a sigaction of zeros is a valid value: no flags, an empty mask, the default
        // handler.
        let (mut action, mut old): (libc::sigaction, libc::sigaction) =
            unsafe { (std::mem::zeroed(), std::mem::zeroed()) };
        action.sa_sigaction = on_fault as *const () as usize;
        // Use std's alternate signal stack, so that a stack overflow still reaches std's handler.
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        // SAFETY: querying the current action changes nothing, and `old` is valid for writes.
        unsafe { libc::sigaction(signal, ptr::null(), &raw mut old) };
        // Save the old action before the new handler can run.
        let _ = previous.set(old);
        // SAFETY: `on_fault` has the signature that SA_SIGINFO asks for, and does only what a
        // signal handler may.
        unsafe { libc::sigaction(signal, &raw const action, ptr::null_mut()) };
    }
}

/// The signal handler. It runs on the faulting thread, and may use only atomics and
/// async-signal-safe calls.
extern "C" fn on_fault(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: with SA_SIGINFO the kernel passes a valid siginfo. For these signals it holds an
    // address if the code is positive.
    let (code, address) = unsafe { ((*info).si_code, (*info).si_addr() as usize) };
    let in_map =
        code > 0 && (BEGIN.load(Ordering::Acquire)..END.load(Ordering::Acquire)).contains(&address);
    // Another process, such as systemd's watchdog, may send SIGABRT to a thread that waits for the
    // disk.
    // SAFETY: a signal that a process sent carries the sender's id, and getpid is
    // async-signal-safe.
    let is_own = code > 0 || unsafe { (*info).si_pid() == libc::getpid() };
    let is_lmdb_crash = is_own && IS_IN_LMDB.get() && !std::thread::panicking();
    // SAFETY: it is null or points to a String that is never freed nor changed.
    let message = unsafe { MESSAGE.load(Ordering::Acquire).as_ref() };
    if let Some(message) = message.filter(|_| in_map || is_lmdb_crash) {
        // SAFETY: write and _exit may be called in a signal handler, and the bytes are valid.
        unsafe {
            libc::write(libc::STDERR_FILENO, message.as_ptr().cast(), message.len());
            libc::_exit(EXIT_CODE);
        }
    }
    // The fault is not in the map, so restore the previous action. The instruction then faults
    // again; a signal sent by a process is raised again.
    let previous =
        SIGNALS.iter().position(|known| *known == signal).and_then(|at| PREVIOUS[at].get());
    if let Some(previous) = previous {
        // SAFETY: `previous` came from the kernel, and both calls are async-signal-safe.
        unsafe {
            libc::sigaction(signal, previous, ptr::null_mut());
            if code <= 0 {
                libc::raise(signal);
            }
        }
    }
}

/// Finds the address range at which the file is mapped. The file may have been opened under a
/// temporary name that extends its own.
pub(super) fn map_of(path: &Path) -> Option<(usize, usize)> {
    let inode = fs::metadata(path).ok()?.ino().to_string();
    let name = path.file_name()?.to_str()?;
    fs::read_to_string("/proc/self/maps").ok()?.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let range = words.next()?;
        let found = words.nth(3)?;
        let (begin, end) = range.split_once('-')?;
        let matches =
            found == inode && line.rsplit('/').next().is_some_and(|file| file.starts_with(name));
        let number = |text| usize::from_str_radix(text, 16).ok();
        if matches { number(begin).zip(number(end)) } else { None }
    })
}
