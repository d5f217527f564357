//! Checks whether the disk completes writes, does so in time, and keeps them.

use std::time::Duration;

use super::Severity::{Critical, Note, Warning};
use super::{Finding, FindingId, client_command, span};
use crate::host::Volatility;
use crate::server::{Health, SyncCounts, VolatileStore};

/// How long a sync must be pending to be reported. Cards pause for a second now and then.
const LONG_PENDING: Duration = Duration::from_secs(2);
/// Fewest slow syncs that are reported.
const MIN_SLOW_SYNCS: u64 = 3;
/// Slow syncs are reported only if at least one sync in this many is slow.
const SLOW_SYNC_SHARE: u64 = 20;
/// The factor by which syncs must have slowed over the weeks.
const TREND_FACTOR: u32 = 3;
/// A mean latency below this is good for a card, however low it was before.
const TREND_MIN_LATENCY: Duration = Duration::from_millis(20);
/// How long after the start a power cut is a finding. Later, only the history shows the power cut.
const RECENT_POWER_CUT: Duration = Duration::from_hours(1);
const KERNEL_ERRORS: &str = "sudo dmesg --level=err,warn";

pub fn pending_sync(health: &Health) -> Vec<Finding> {
    let advice = "look for errors of the card or its power supply";
    let pending = (health.sync_pending >= LONG_PENDING).then(|| {
        let (severity, effect) =
            if health.is_disk_stalled { (Critical, "fail") } else { (Warning, "wait") };
        let others = health
            .voters()
            .filter(|voter| voter.id != health.own && voter.contact.is_working())
            .count();
        let effect = if 2 * others > health.voters().count() {
            "depend on the other members"
        } else {
            effect
        };
        let message = format!(
            "The disk has completed no write for {}, so writes {effect}: {advice}.",
            span(health.sync_pending)
        );
        Finding::new(FindingId::SyncPending, message).with_severity(severity)
    });
    let blocked = health.blocked_for.map(|time| {
        let message = format!(
            "Reading the store's sizes has been blocked for {}, so they are outdated: {advice}.",
            span(time)
        );
        Finding::new(FindingId::ReadPending, message)
    });
    pending
        .into_iter()
        .chain(blocked)
        .map(|finding| finding.run(KERNEL_ERRORS.to_owned()))
        .collect()
}

pub fn slow_syncs(health: &Health) -> Vec<Finding> {
    let SyncCounts { all, slow, .. } = health.recent_syncs;
    let recent = (slow >= MIN_SLOW_SYNCS && slow * SLOW_SYNC_SHARE >= all).then(|| {
        let message = format!(
            "{slow} of the last {all} syncs took over a second: stop other programs that write to this disk, or look for errors \
             of the card."
        );
        Finding::new(FindingId::SyncSlow, message).run(KERNEL_ERRORS.to_owned())
    });
    let trend = health
        .history
        .sync_trend()
        .filter(|trend| trend.recent >= TREND_MIN_LATENCY.max(trend.earlier * TREND_FACTOR));
    let trend = trend.map(|trend| {
        let message = format!(
            "The average sync has slowed from {:.1} ms to {} ms over the last weeks: trim the card, and replace it if syncs are \
             still slow a few days later.",
            trend.earlier.as_secs_f64() * 1000.0,
            trend.recent.as_millis()
        );
        Finding::new(FindingId::SyncTrend, message).run("sudo fstrim --all --verbose".to_owned())
    });
    recent.into_iter().chain(trend).collect()
}

/// The finding's command saves a snapshot, because turning an overlay off takes a reboot, which
/// would lose the data.
pub fn volatile_store(health: &Health) -> Vec<Finding> {
    let Some(VolatileStore { dir, kind }) = &health.setup.volatile else { return Vec::new() };
    let id = match kind {
        Volatility::Memory => FindingId::StoreInMemory,
        Volatility::Overlay => FindingId::StoreOnOverlay,
    };
    let message = format!(
        "The store in {} is {kind}: save a snapshot, copy it elsewhere, and restore it to a disk.",
        dir.display()
    );
    vec![Finding::new(id, message).run(client_command(health, "snapshot save bramble.db"))]
}

/// Skipped revisions are only a precaution, and no evidence of a loss.
pub fn power_cut(health: &Health) -> Vec<Finding> {
    let Some((power_cut, age)) = health.power_cut.filter(|(_, age)| *age < RECENT_POWER_CUT) else {
        return Vec::new();
    };
    let (severity, outcome) = match power_cut.has_lost_writes {
        true => {
            (Warning, "the disk has lost writes that it had confirmed: check your last changes")
        }
        false => (Note, "has recovered"),
    };
    let message = format!(
        "This member started {} ago after a power cut or system crash, and {outcome}.",
        span(age)
    );
    vec![Finding::new(FindingId::PowerCut, message).with_severity(severity)]
}
