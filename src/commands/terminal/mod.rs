//! The interface between a command and its operator: messages, progress, prompts and the exit code.

/// Like `println!`, but ignores write errors instead of panicking.
macro_rules! println_lossy {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

/// Like `eprintln!`, but ignores write errors instead of panicking.
macro_rules! eprintln_lossy {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        _ = writeln!(std::io::stderr(), $($text)*);
    }};
}

/// Prints one line of a report that may quote stored text. On a terminal, it wraps.
macro_rules! println_escaped {
    ($($text:tt)*) => {
        println_lossy!("{}", $crate::terminal::wrap_for(std::io::stdout(), &bramble_core::escape::text(&format!($($text)*)), 2))
    };
}

/// Like `println_escaped!`, for a routine step, which a command on many boards would repeat for
/// each.
macro_rules! println_detail {
    ($($text:tt)*) => {
        if $crate::terminal::progress::shows_details() {
            println_escaped!($($text)*)
        }
    };
}

mod error;
pub mod progress;
mod prompt;
mod wrap;

pub use error::CommandError;
pub(crate) use error::{Result, failure, misuse};
pub use prompt::{
    ADD_YES, Consent, DRY_RUN, Plan, Question, RELAYED_QUESTION, ask, choose, choose_several,
    has_terminal, is_confirmed, label, print_lines, relay_questions, warn,
};
pub use wrap::{LABEL_WIDTH, wrap_for};
