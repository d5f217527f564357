//! The timeouts of the simulated members. A run uses the defaults, short explicit timeouts, or a
//! mix.

use bramble_core::config::{Command, Config, Program, read};

use super::world::{ELECTION, SECOND};
use crate::random::digest;

/// The timeouts of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    /// No flags: fast failover and a long election timeout.
    Default,
    /// An election timeout of [`ELECTION`].
    Short,
    /// The default timeouts as flags, which turns fast failover off.
    Explicit,
}

/// The timings from which the members of a run are drawn.
pub const MIXES: [&[Timing]; 4] = [
    &[Timing::Default],
    &[Timing::Default],
    &[Timing::Short],
    &[Timing::Default, Timing::Short, Timing::Explicit],
];

impl Timing {
    /// The timing of member `id` in a run.
    pub fn pick(mix: &[Timing], seed: u64, id: u64) -> Timing {
        mix[(digest(&[seed, id, 0x71]) % mix.len() as u64) as usize]
    }

    pub fn election_timeout(self) -> u64 {
        if self == Timing::Short { ELECTION } else { 5 * SECOND }
    }

    /// Gives `config` the timeouts that this timing's flags produce.
    pub fn apply(self, config: &mut Config) {
        let flags: &[&str] = match self {
            Timing::Default => &[],
            Timing::Short => &["--heartbeat-interval=200", "--election-timeout=1000"],
            Timing::Explicit => &["--heartbeat-interval=500", "--election-timeout=5000"],
        };
        let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let Ok(Command::Serve(parsed)) = read(Program::Bramble, &flags, &[]) else {
            panic!("{flags:?} are refused")
        };
        config.heartbeat_interval = parsed.heartbeat_interval;
        config.election_timeout = parsed.election_timeout;
        config.fast_failover = parsed.fast_failover;
    }
}
