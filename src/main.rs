//! The binary's entry point. All logic is in the library, where tests can reach it.

use std::process::ExitCode;

use bramble::cli;

fn main() -> ExitCode {
    cli::run(std::env::args_os(), std::env::vars_os(), cli::serve)
}
