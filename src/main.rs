//! The binary's entry point. All logic is in the library, where tests can reach it.

use std::process::ExitCode;

use bramble::cli;

fn main() -> ExitCode {
    #[cfg(panic = "unwind")]
    abort_on_panic();
    cli::main()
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
