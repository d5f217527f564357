//! Keeps a member with peers up while its disk prevents a start, because only a running process
//! relays its host's clients.
//!
//! A member with peers waits if its disk is read-only, returns I/O errors, is too full for a start,
//! or has needed too many repairs. Its state is then `unusable-disk`, and the peers see it as down.
//! It repeats the whole start at intervals that grow to a minute. Each such member syncs its lock
//! file at startup, to find a card that rejects writes before it takes clients. It still exits if
//! it cannot read the repair log, which names its cluster, or if a write fails after the start.

use std::time::Duration;

use super::context::{ClusterAccess, relay_peers};
use super::wait::LOG_INTERVAL;
use crate::config::Config;
use crate::error::Fault;
use crate::host::Host;
use crate::server::health::Setup;
use crate::server::progress;
use crate::server::repair_log::RepairLog;
use crate::server::waiting::{WaitReport, WaitState};
use crate::transport::LogThrottle;

/// The delay between two attempts is half the time waited, within these bounds. An attempt may read
/// the whole store.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// The files may be unreadable, so the last index is unknown.
const REPORT: WaitReport = WaitReport { state: WaitState::UnusableDisk, last_index: 0 };

/// Repeats `open` for as long as it fails because of the disk, and other members could take the
/// clients.
pub(super) fn until_disk_works<T>(
    config: &Config,
    host: &Host,
    cluster: ClusterAccess<'_>,
    open: impl Fn() -> Result<T, Fault>,
) -> Result<T, Fault> {
    let Some((status, io)) = cluster.hooks.status.zip(cluster.io) else { return open() };
    let since = host.clock.now();
    let throttle = LogThrottle::default();
    loop {
        let fault = match open() {
            Err(fault) if fault.blames_disk() => fault,
            outcome => {
                status.set_report(None);
                return outcome;
            }
        };
        let repairs = RepairLog::load(&config.dirs(), config.unsafe_no_fsync);
        let identity = repairs.record().identity();
        if let Some(peers) = relay_peers(config, &repairs, identity) {
            status.set_relay_peers(peers);
        }
        if status.relay_peers().peer_urls.is_empty() {
            return Err(fault);
        }
        status.set_report(Some(REPORT));
        let text =
            format!("this member {REPORT}: {}", fault.describe(Setup::of(config).installation()));
        progress::report(&text);
        if throttle.should_log(&text, LOG_INTERVAL, host.clock.now()) {
            log::error!("{text}");
        }
        if !io
            .pause((host.clock.now().saturating_sub(since) / 2).clamp(RETRY_DELAY, RETRY_DELAY_MAX))
        {
            return Err(fault);
        }
    }
}
