//! Counts in messages.

use std::fmt::Display;

/// A count with a regular noun, as in `1 key` and `2 keys`.
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}
