//! Describes states to the operator.

use std::time::SystemTime;

use crate::backup::{Contents, format_time};

/// The key count and the revision.
pub fn describe(Contents { revision, keys }: Contents) -> String {
    format!("{keys} keys at revision {revision}")
}

/// The date and the age of a backup.
pub fn age(time: Option<SystemTime>) -> String {
    let Some(time) = time else { return "of unknown age".into() };
    let age = match crate::host::system_time().duration_since(time).map(|age| age.as_secs()) {
        Ok(seconds @ 0..120) => format!("{seconds} s ago"),
        Ok(seconds @ 0..7200) => format!("{} min ago", seconds / 60),
        Ok(seconds @ 0..172_800) => format!("{} h ago", seconds / 3600),
        Ok(seconds) => format!("{} days ago", seconds / 86_400),
        Err(_) => "in the future, so a clock is wrong".into(),
    };
    format!("taken {} ({age})", format_time(time))
}
