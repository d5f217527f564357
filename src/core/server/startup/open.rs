//! Loads a member's state from its data directory and builds its components.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use super::bootstrap::FirstStart;
use super::context::{ClusterAccess, Startup};
use super::execute::Started;
use super::guard::Guard;
use super::recovery::{RecoveredWal, wal_layout};
use super::tuning::Tuning;
use crate::auth::SimpleTokens;
use crate::backend::{self, Backend, WriteError};
use crate::config::{Backups, Config};
use crate::data_dir::Marker;
use crate::error::Fault;
use crate::host::Host;
use crate::lease;
use crate::memory::BudgetKind;
use crate::mvcc::watch::WatchHub;
use crate::raft::{self, Core, LogId, MemberId, Restored};
use crate::server::admission::{Admission, Limits};
use crate::server::credentials::Credentials;
use crate::server::health::{HealthState, Setup};
use crate::server::inbox::Inbox;
use crate::server::repair_log::{PowerCut, RepairLog};
use crate::server::run::{Checks, Compactor, Settings, Thresholds};
use crate::server::shared::{RequestIds, Shared, removal_fault};
use crate::server::state::ReplicatedState;
use crate::server::status::{Lifecycle, RaftStatus};
use crate::server::storage::Storage;
use crate::server::storage::anchor::Anchor;
use crate::server::storage::checkpoint::{Completeness, write_running};
use crate::server::storage::relaxed::RelaxedPolicy;
use crate::server::verdict;
use crate::wal;

/// A lease with a longer TTL than this has its remaining TTL logged this often (etcd's interval).
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// How soon the revocation of an expired lease is proposed again.
const LEASE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Entries per checkpoint, as a multiple of `--snapshot-count`. In etcd that flag bounds the log in
/// memory and rewrites no rows. Here a checkpoint causes flash wear and the log is already bounded
/// in bytes, so a multiple is enough to bound recovery time.
const ENTRIES_PER_SNAPSHOT_COUNT: u64 = 10;

/// A member whose state is loaded and whose threads have not started.
pub(crate) struct Opened {
    pub wal: wal::Wal,
    pub core: Core,
    pub settings: Settings,
    pub compactor: Compactor,
    pub applied: LogId,
    pub locks: Vec<fs::File>,
    pub shared: Arc<Shared>,
    /// Closing this signals the start of shutdown.
    pub stopping: smol::channel::Sender<!>,
    /// Present if the member must watch for a rival while it runs.
    pub guard: Option<Guard>,
}

/// Recovers from the data directory, or bootstraps a new one.
pub(crate) fn open(
    config: &Config,
    host: &Host,
    tuning: Tuning,
    cluster: ClusterAccess<'_>,
) -> Result<Opened, Fault> {
    let credentials = Credentials::load(&config.auth)?;
    let dirs = config.dirs();
    let first =
        FirstStart::new(config, cluster.discovery).finding_members(cluster.hooks.find_members);
    if !dirs.member.exists() {
        // Validate before creating anything, so that a rejected start leaves no files behind.
        if config.wal_dir.is_some() {
            dirs.check_wal_is_empty(host)?;
        }
        if !config.restore_if_empty || config.join_existing {
            dirs.origin(&first)?;
        }
    }
    dirs.create(&*host.disk)?;
    let locks = dirs.acquire_locks(config.wal_dir.is_some())?;
    dirs.disable_copy_on_write()?;
    if dirs.has(Marker::Restored) && !config.unsafe_no_fsync {
        dirs.sync_restored()?;
    }
    let options = backend::Options {
        map_bytes: map_bytes(config.quota_backend_bytes),
        no_fsync: config.unsafe_no_fsync,
    };
    let wal_layout = wal_layout(config, tuning);
    let repairs = RepairLog::load(&dirs, config.unsafe_no_fsync);
    let anchor = cluster.hooks.backups.and_then(|_| Anchor::load(&dirs));
    // A backup log that bridges any gap in the WAL causes no early backup that would shrink the pin
    // again.
    let is_bridged = config.backups.as_ref().is_some_and(Backups::log_bridges_wal);
    let pin = if is_bridged { wal::Pin::default() } else { wal::Pin::growing() };
    pin.set(anchor.as_ref().map(|anchor| anchor.applied().index));
    let start = Startup {
        config,
        anchor,
        pin: &pin,
        host,
        dirs: &dirs,
        repairs: &repairs,
        cluster,
        db_options: options,
        wal_layout,
        lease_config: lease_config(config),
    };
    let recorded = repairs.record().identity();
    start.publish_relay_peers(recorded);
    let Started { stored, state: mut loaded, mut log, guard, needs_scrub } =
        start.run(&first).map_err(|fault| verdict::record(&dirs, fault))?;
    // A new or replaced member has learned its id only now.
    if first.joined_as().is_some() || recorded.member_id != 0 {
        start.publish_relay_peers(log.identity);
    }
    dirs.log_write_path(stored.log);
    log.wal.retain_released();
    let own = MemberId(log.identity.member_id);
    if stored.tables.membership.is_removed(own) {
        return Err(removal_fault(own, &dirs));
    }
    if cluster.hooks.status.is_some() && !start.peer_urls().is_empty() && !config.unsafe_no_fsync {
        dirs.check_is_writable(&locks[0])?;
    }
    if stored.identity.is_some() {
        record_start(&loaded.store.backend())?;
    }
    log::info!("starting member {own} of cluster {:x}", log.identity.cluster_id);

    let conf = stored.tables.membership.conf_state();
    loaded.store.set_response_budget(BudgetKind::Transactions.bytes(config.memory_limit));
    let state = ReplicatedState::new(loaded);
    state.auth.set_tokens(SimpleTokens::new(config.auth.token_ttl));
    state.store.count_writes_after(i64::MAX);
    state.store.set_relaxed(config.relaxed.is_some());
    let size = state.store.size()?;
    let quota_bytes = quota_bytes(config.quota_backend_bytes, state.store.backend().map_bytes()?);
    let storage = Arc::new(
        Storage::new(host.clone(), log.identity, dirs.clone(), options, wal_layout, stored.log)
            .with_pin(pin),
    );
    let limits = Limits {
        quota_bytes,
        memory_bytes: config.memory_limit,
        request_bytes: config.max_request_bytes,
        checkpoint_bytes: tuning.checkpoint_recent_bytes,
        admits_cleanup: config.auto_disarm_nospace,
    };
    let (lifecycle, stopping) = Lifecycle::new();
    let applied = stored.applied.index;
    let shared = Arc::new(Shared {
        host: host.clone(),
        hub: WatchHub::for_limit(config.memory_limit, state.store.clone(), state.store.current()),
        admission: Admission::new(limits, host.clone(), storage.clone(), state.store.clone(), size),
        storage,
        state,
        inbox: Inbox::new(config.memory_limit),
        raft: RaftStatus::new(log.hard_state.term, log.hard_state.commit.max(applied), applied),
        lifecycle,
        credentials,
        health: health_state(config, host, &repairs, log.power_cut),
        repairs,
        wal_progress: Default::default(),
        availability: Default::default(),
        relay_listeners: Default::default(),
        request_ids: RequestIds::new(host.random.next_u64()),
    });
    let mut core = Core::new(
        raft_config(config, &log, host),
        Restored { hard_state: log.hard_state, conf, base: log.base, entries: log.entries },
    )?;
    core.restore_applied(stored.applied.index);
    Ok(Opened {
        wal: log.wal,
        core,
        settings: settings(config, tuning, checks(config, needs_scrub), first.may_have_voted()),
        compactor: Compactor::new(config.auto_compaction, host.clock.now()),
        applied: stored.applied,
        locks,
        shared,
        stopping,
        guard,
    })
}

/// Marks the checkpoint as incomplete before the first write, so that a copy of it cannot pass for
/// that of a stopped member. A full disk must not prevent a start, and leaves this to the next
/// checkpoint.
fn record_start(backend: &Backend) -> Result<(), Fault> {
    if Completeness::read(backend)? == Completeness::Incomplete {
        return Ok(());
    }
    match backend.write(write_running) {
        Ok(()) => {}
        Err(WriteError::Full(error)) => {
            log::warn!(error:% = error; "cannot record the start in the checkpoint: out of space")
        }
        Err(WriteError::Fault(fault)) => return Err(fault),
    }
    Ok(())
}

/// Also records `power_cut` in the repair log, which the event loop saves when it starts.
fn health_state(
    config: &Config,
    host: &Host,
    repairs: &RepairLog,
    power_cut: Option<PowerCut>,
) -> HealthState {
    let history = &mut repairs.record().history;
    if let Some(power_cut) = power_cut {
        history.add_power_cut(power_cut);
    }
    // A store in RAM is then intended. The default directory, however, is as volatile as the store.
    let is_restored = config.restore_if_empty
        && config.backups.as_ref().is_some_and(|backups| !backups.is_default_dir);
    HealthState::new(
        if is_restored { Setup::of(config) } else { Setup::inspect(config) },
        history,
        power_cut,
        host.clock.now(),
    )
}

/// The LMDB map size: the quota, plus space for the pages that copy-on-write needs while it frees
/// others.
fn map_bytes(quota: Option<u64>) -> u64 {
    match quota {
        Some(quota) => quota.saturating_add(quota / 2).max(256 << 20).saturating_add(1 << 20),
        None => 64 << 30,
    }
}

/// The highest quota that a map of this size holds. A third stays free for copy-on-write.
const fn max_quota(map_bytes: u64) -> u64 {
    map_bytes / 3 * 2
}

/// The highest quota of a 32-bit server.
pub(crate) const MAX_32_BIT_QUOTA: u64 = max_quota(backend::MAX_32_BIT_MAP_BYTES);

/// The quota, reduced to what the map can hold. A full map cannot even record deletions, so the
/// quota must be reached first. A 32-bit system may have less address space than the configured
/// quota.
fn quota_bytes(configured: Option<u64>, map_bytes: u64) -> Option<u64> {
    let usable = max_quota(map_bytes);
    match configured {
        Some(configured) if configured <= usable => Some(configured),
        None if cfg!(target_pointer_width = "64") => None,
        _ => {
            log::warn!(quota_bytes = usable, map_bytes = map_bytes; "quota reduced to fit the address space");
            Some(usable)
        }
    }
}

fn lease_config(config: &Config) -> lease::Config {
    lease::Config {
        min_ttl_secs: i64::try_from(config.min_lease_ttl.as_secs()).unwrap_or(i64::MAX).max(1),
        retry_interval: LEASE_RETRY_INTERVAL,
        checkpoint_interval: LEASE_CHECKPOINT_INTERVAL,
    }
}

fn raft_config(config: &Config, log: &RecoveredWal, host: &Host) -> raft::Config {
    let ticks =
        config.election_timeout.as_millis().div_ceil(config.heartbeat_interval.as_millis().max(1));
    raft::Config {
        id: MemberId(log.identity.member_id),
        election_ticks: u32::try_from(ticks).unwrap_or(u32::MAX).max(2),
        heartbeat_ticks: 1,
        seed: host.random.next_u64(),
        max_append_bytes: 1 << 20,
        max_inflight_bytes: max_inflight_bytes(config),
        max_uncommitted_bytes: BudgetKind::Uncommitted.bytes(config.memory_limit),
    }
}

/// A follower would drop what exceeds its inbox.
fn max_inflight_bytes(config: &Config) -> usize {
    BudgetKind::PeerMessages.bytes(config.memory_limit).min(8 << 20)
}

fn settings(config: &Config, tuning: Tuning, checks: Checks, may_have_voted: bool) -> Settings {
    Settings {
        tick: config.heartbeat_interval,
        // As in etcd: five seconds for a disk stall, plus two election timeouts.
        request_timeout: config.request_timeout(),
        thresholds: Thresholds {
            recent_bytes: tuning.checkpoint_recent_bytes,
            wal_bytes: tuning.checkpoint_wal_bytes,
            entries: config.snapshot_count.max(1).saturating_mul(ENTRIES_PER_SNAPSHOT_COUNT),
            interval: tuning.checkpoint_interval,
        },
        apply_ahead_bytes: 2 * max_inflight_bytes(config),
        warning_apply: config.warning_apply_duration,
        election_timeout: config.election_timeout,
        fast_failover: config.fast_failover,
        shutdown_timeout: tuning.leave_wait,
        relaxed: config
            .relaxed
            .as_ref()
            .map(|relaxed| (RelaxedPolicy::new(relaxed), relaxed.interval)),
        name: config.name.clone(),
        client_urls: config.advertise_client_urls.clone(),
        catchup_entries: config.snapshot_catchup_entries,
        catchup_bytes: BudgetKind::CatchUp.bytes(config.memory_limit),
        strict_reconfig_check: config.strict_reconfig_check,
        max_learners: config.max_learners,
        may_have_voted,
        auto_disarm_nospace: config.auto_disarm_nospace,
        auto_defrag: config.auto_defrag,
        checks,
    }
}

fn checks(config: &Config, scrub_at_start: bool) -> Checks {
    Checks {
        at_start: config.initial_corrupt_check,
        interval: config.hash_check_interval(),
        after_compaction: config.compact_hash_check_time,
        may_raise_alarm: !(config.corrupt_check_time.is_zero()
            && config.compact_hash_check_time.is_zero()),
        scrub_interval: config.scrub_interval,
        scrub_at_start,
        on_corruption: config.on_corruption,
    }
}
