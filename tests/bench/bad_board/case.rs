//! The rows of the benchmark, and their targets.

use std::fmt;
use std::time::Duration;

/// The injected fault. `Silent` and `Returns` affect a remote member, and the others affect the API
/// server's local member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Silent,
    Returns,
    StalledReads,
    StalledWrites,
    Full,
    ReadOnly,
    Upgrade,
    Repair,
}

/// Each event, its name in `LOADS`, and its title on the page.
const EVENTS: [(Event, &str, &str); 8] = [
    (Event::Silent, "silent", "Another board goes silent"),
    (Event::Returns, "returns", "Another board returns after 20,000 writes"),
    (Event::StalledReads, "stalled-reads", "This board's card stalls for 60 s, reads included"),
    (Event::StalledWrites, "stalled-writes", "This board's card stalls for 60 s, writes alone"),
    (Event::Full, "full", "This board's card fills"),
    (Event::ReadOnly, "read-only", "This board's card turns read-only"),
    (Event::Upgrade, "upgrade", "This board's member is upgraded"),
    (Event::Repair, "repair", "This board's member repairs 100 MB"),
];

impl Event {
    /// The limit for the time until a new API request succeeds.
    pub fn target(self) -> Duration {
        match self {
            Event::StalledWrites => Duration::from_millis(100),
            Event::Silent | Event::Returns => Duration::from_secs(1),
            Event::StalledReads
            | Event::Full
            | Event::ReadOnly
            | Event::Upgrade
            | Event::Repair => Duration::from_secs(8),
        }
    }

    /// Whether the member needs a device of its own.
    pub fn needs_card(self) -> bool {
        matches!(self, Event::StalledReads | Event::StalledWrites | Event::Full | Event::ReadOnly)
    }
}

/// An event, and the role of the member that it happens to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Case {
    pub event: Event,
    pub is_leader: bool,
    name: &'static str,
    title: &'static str,
}

impl Case {
    /// All cases, in the order of the table.
    pub fn all() -> impl Iterator<Item = Case> {
        EVENTS.into_iter().flat_map(|(event, name, title)| {
            [false, true].map(|is_leader| Case { event, is_leader, name, title })
        })
    }

    /// The title of the case's row on the page.
    pub fn title(self) -> &'static str {
        if self.is_leader { "The same for the leader" } else { self.title }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.name, if self.is_leader { "leader" } else { "follower" })
    }
}
