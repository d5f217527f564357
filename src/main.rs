//! The binary's entry point. All logic is in the library, where tests can reach it.

use std::ffi::{c_char, c_int};
use std::process::ExitCode;

use bramble::cli;

fn main() -> ExitCode {
    #[cfg(panic = "unwind")]
    abort_on_panic();
    cli::main()
}

/// Replaces the C library's `strerror_r`, from which every `io::Error` gets its text, so that
/// errors read as in etcd with any C library. It is not in the library crate, because a program
/// that embeds Bramble keeps its own texts.
///
/// # Safety
/// `buffer` must be valid for writes of `capacity` bytes.
#[unsafe(export_name = "__xpg_strerror_r")]
unsafe extern "C" fn strerror_r(errno: c_int, buffer: *mut c_char, capacity: usize) -> c_int {
    let text = cli::errno_text(errno);
    if text.len() >= capacity {
        return libc::ERANGE;
    }
    // SAFETY: the text and its terminator fit in the buffer, which cannot overlap a constant.
    unsafe {
        buffer.copy_from_nonoverlapping(text.as_ptr().cast(), text.len());
        buffer.add(text.len()).write(0);
    }
    0
}

/// Makes a panic in any thread end the process, as it does in release builds.
#[cfg(panic = "unwind")]
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        report(info);
        std::process::abort();
    }));
}
