//! Describes states to the operator.

use std::time::SystemTime;

use bramble_core::backup::{Contents, format_time};
use bramble_core::plural::counted;
use bramble_core::time_text::span_with_min_count;

/// The key count and the revision.
pub fn describe(Contents { revision, keys }: Contents) -> String {
    format!("{} at revision {revision}", counted(keys, "key"))
}

/// The date and the age of a backup.
pub fn age(time: Option<SystemTime>) -> String {
    let Some(time) = time else { return "of unknown age".into() };
    let age = match bramble_core::host::system_time().duration_since(time) {
        Ok(age) => format!("{} ago", span_with_min_count(age, 2)),
        // The time in the name of a piece is rounded up.
        Err(ahead) if ahead.duration().as_secs() == 0 => "just now".into(),
        Err(_) => "in the future, so a clock is wrong".into(),
    };
    format!("taken {} ({age})", format_time(time))
}
