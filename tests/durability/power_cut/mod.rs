//! Power cuts under load, and disk errors.
//!
//! The server runs on a FUSE file system ([`mount`]) backed by a simulated [`disk`]. At a power
//! cut, a seed decides which unsynced sectors and directory entries survive. The server must then
//! restart without repair, and [`crate::durability::crash::verify`] checks every acknowledged
//! write. This covers the WAL, LMDB's own writes, and the creation of segments, checkpoints and
//! defragmented files.
//!
//! The soak tests read `SEED` and the number of faults `N` from the environment. The seed
//! determines the requests, the operation that fails and the data that survives, but not which
//! request is in flight at that moment.

mod content;
mod cuts;
mod disk;
mod io_errors;
mod mount;
mod wear;

use crate::durability::crash::campaign::Campaign;
use crate::durability::crash::load::Load;
use crate::durability::crash::relaxed::Relaxed;
use crate::support::Server;
use crate::support::random::Random;
pub use disk::{Disk, Fault, Plan};
use disk::{Kind, Operation};
pub use mount::Mounted;

/// Values are small enough for short runs, and large enough to cause segment rotation.
const LOAD: Load = Load { writers: 4, longest_value: 600_000 };
/// A run ends after this many writes if no fault was injected.
const WRITES: u64 = 250;

/// The kinds of file that faults can target.
const KINDS: [Kind; 6] = [
    Kind::Segment,
    Kind::Spare,
    Kind::UnfinishedSpare,
    Kind::Checkpoint,
    Kind::TemporaryCheckpoint,
    Kind::Directory,
];

/// Creates and mounts a disk. Reports a skip and returns `None` if FUSE is unavailable.
pub fn mounted(seed: u64) -> Option<(Disk, Mounted)> {
    let disk = Disk::new(seed);
    match Mounted::new(disk.clone()) {
        Ok(mounted) => Some((disk, mounted)),
        Err(why) => {
            crate::support::skipped(&format!("cannot mount a FUSE file system: {why}"));
            None
        }
    }
}

fn server_on(mounted: &Mounted) -> Server {
    // A checkpoint every twenty writes.
    let server = Server::builder().data_dir(mounted.path()).flag("--snapshot-count=2");
    server.flag("--heartbeat-interval=20").flag("--election-timeout=200").prepare()
}

/// Starts a server with relaxed durability on a new disk.
fn setup_relaxed(random: &mut Random) -> Option<(Disk, Mounted, Campaign)> {
    let (disk, mounted) = mounted(random.next())?;
    let mut server = server_on(&mounted);
    let relaxed = Relaxed::of(&["k0/", "k1/", "k2/", "k3/", "k4/", "k5/"]);
    relaxed.flags().into_iter().for_each(|flag| server.add_flag(flag));
    server.restart();
    let mut campaign = Campaign::new(server, random.fork());
    campaign.ledger.relaxed = relaxed;
    Some((disk, mounted, campaign))
}

/// Starts a server on a new disk.
fn setup(random: &mut Random) -> Option<(Disk, Mounted, Campaign)> {
    let (disk, mounted) = mounted(random.next())?;
    let mut server = server_on(&mounted);
    server.restart();
    let campaign = Campaign::new(server, random.fork());
    Some((disk, mounted, campaign))
}

/// The environment variable `N`, or `default`.
fn count(default: u64) -> u64 {
    std::env::var("N").map_or(default, |count| count.parse().expect("N is a number"))
}
