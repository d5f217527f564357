//! Builds a [`Config`] from [`RawArgs`]: applies defaults and validates values against each other.
//!
//! Errors use etcd's text where etcd has one. The checks also run in etcd's order, because the user
//! sees only the first failure.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::table::RawArgs;
use super::url::{AllUrls, Origins, Url, Urls};
use super::value::{ClusterState, FallbackProxy, Gates, List, Set, path};
use super::{
    AutoCompaction, Config, DEFAULT_CLIENT_URL, ListenUrl, Log, LogRotation, MemberSource, Notice,
    OnCorruption, Relaxed, bootstrap, memory, tls,
};
use crate::go::{Nanos, format_duration, parse_duration, quote};

/// Inputs of the validation besides the flag values.
pub struct Context<'a> {
    /// The environment, for the variables that are not flags.
    pub env: &'a super::Env,
    /// Whether the values come from a file, for which etcd skips some checks.
    pub from_file: bool,
    /// Returns the address of the default route's interface.
    pub default_host: fn() -> Option<IpAddr>,
    /// Returns the memory available to the process, in bytes.
    pub memory: fn() -> Option<u64>,
}

const PEER_DEFAULT: &str = "http://localhost:2380";
const DEFAULT_NAME: &str = "default";
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// As in grpc-go. With a tiny interval, a connection's task would do nothing but send pings.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_QUOTA: u64 = 2 << 30;
const DEFAULT_RELAXED_INTERVAL: Nanos = Nanos(10_000_000_000);
const DEFAULT_SCRUB_INTERVAL: Duration = Duration::from_hours(24);
const LARGE_QUOTA: u64 = 8 << 30;
const LARGE_REQUEST: usize = 10 << 20;
const MAX_ELECTION_MS: u64 = 50_000;

/// Validates all flags other than the logging flags.
pub fn config(
    raw: RawArgs,
    log: Log,
    context: &Context,
    notices: &mut Vec<Notice>,
) -> Result<Config, String> {
    // etcd skips this check for files, and its own sample file has this value.
    if !context.from_file && raw.discovery_fallback == Some(FallbackProxy(true)) {
        return Err(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\""
                .into(),
        );
    }
    let urls = AllUrls::of(&raw, context)?;
    let listen_peer_urls = bind(&urls.listen_peer)?;
    let listen_client_urls = bind(&urls.listen_client)?;
    let listen_client_http_urls = bind(&urls.listen_client_http)?;
    let listen_metrics_urls = bind(&urls.listen_metrics)?;
    urls.check_advertised()?;
    check_single_bootstrap_method(&raw)?;
    let timeouts = Timeouts::of(&raw)?;
    if urls.advertise_client.is_empty() {
        return Err(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
                .into(),
        );
    }
    let auto_compaction_mode = compaction_mode(&raw)?;
    if raw.enable_distributed_tracing == Some(true)
        && raw.distributed_tracing_sampling_rate.is_some_and(|rate| rate < 0)
    {
        return Err("distributed tracing configurition is not valid: (tracing sampling rate must be positive)".into());
    }
    let gates = raw.feature_gates.clone().unwrap_or_default();
    check_gates(&gates, notices)?;
    if let Some(time) = raw.compact_hash_check_time.filter(|time| time.0 <= 0) {
        return Err(format!(
            "--compact-hash-check-time must be >0 (set to {})",
            format_duration(time)
        ));
    }
    let name = raw.name.clone().unwrap_or_else(|| DEFAULT_NAME.into());
    if name == DEFAULT_NAME {
        let text = "it isn't recommended to use default name, please set a value for --name. \
                    Note that etcd might run into issue when multiple members have the same default name";
        notices.push(Notice::warn(text).with("name", &name));
    }
    let versions = tls::versions(&raw)?;
    let urls = urls.with_default_host(context, notices);
    let (client_tls, peer_tls) = tls::both(&raw, versions, notices)?;
    tls::check_urls(&raw, &client_tls, &peer_tls, &urls, notices)?;
    urls.check_http_urls_distinct()?;
    let auto_compaction = auto_compaction(&raw, auto_compaction_mode, notices)?;
    let member_source = MemberSource::from_flags(&raw);
    let initial_cluster = match &raw.initial_cluster {
        // The default would let a caller that skips discovery bootstrap a cluster of one.
        _ if member_source.is_some() => Vec::new(),
        Some(text) => bootstrap::members(text)
            .map_err(|why| format!("error setting up initial cluster: {why}"))?,
        None => vec![(cluster_name(&name), texts(&urls.advertise_peer))],
    };
    if is_set(&raw.discovery) {
        return Err("--discovery is not supported: etcd has removed v2 discovery. Use --discovery-endpoints instead".into());
    }
    let auth = super::Auth::from_flags(&raw, notices)?;
    warn_unsafe_flags(&raw, notices);
    let max_request_bytes = max_request_bytes(&raw, notices)?;
    Ok(Config {
        data_dir: data_dir(&raw, &name, notices),
        wal_dir: path(&raw.wal_dir),
        listen_client_urls,
        listen_client_http_urls,
        listen_metrics_urls,
        listen_peer_urls,
        advertise_client_urls: texts(&urls.advertise_client),
        initial_advertise_peer_urls: texts(&urls.advertise_peer),
        initial_cluster,
        member_source,
        dial_initial_cluster: raw.dial_initial_cluster.unwrap_or(false),
        sets_member_local_addr: gates
            .setting("SetMemberLocalAddr")
            .or(raw.default_member_local_addr)
            .unwrap_or(false),
        initial_cluster_token: raw
            .initial_cluster_token
            .clone()
            .unwrap_or_else(|| "etcd-cluster".into()),
        join_existing: raw.initial_cluster_state == Some(ClusterState::Existing),
        force_new_cluster: raw.force_new_cluster.unwrap_or(false),
        strict_reconfig_check: raw.strict_reconfig_check.unwrap_or(true),
        pre_vote: raw.pre_vote.unwrap_or(true),
        heartbeat_interval: timeouts.heartbeat,
        election_timeout: timeouts.election,
        fast_failover: raw.heartbeat_interval.is_none() && raw.election_timeout.is_none(),
        min_lease_ttl: timeouts.min_lease_ttl,
        // Zero means the default, as in etcd.
        snapshot_count: raw.snapshot_count.filter(|n| *n > 0).unwrap_or(10_000),
        snapshot_catchup_entries: raw.snapshot_catchup_entries.filter(|n| *n > 0).unwrap_or(5_000),
        quota_backend_bytes: quota(raw.quota_backend_bytes.unwrap_or(0), notices),
        auto_disarm_nospace: raw.auto_disarm_nospace.unwrap_or(false),
        auto_defrag: raw.auto_defrag.unwrap_or(false),
        memory_limit: memory_limit(raw.memory_limit.map_or(0, |size| size.0), context.memory)?,
        auth,
        enable_grpc_gateway: raw.enable_grpc_gateway.unwrap_or(true),
        backups: super::Backups::from_flags(&raw, context.env, notices)?,
        max_txn_ops: size("max-txn-ops", raw.max_txn_ops.unwrap_or(128))?,
        max_request_bytes,
        max_concurrent_streams: raw.max_concurrent_streams.filter(|n| *n > 0).unwrap_or(u32::MAX),
        keepalive_min_time: span(raw.grpc_keepalive_min_time, Duration::from_secs(5)),
        keepalive_interval: keepalive_interval(&raw),
        keepalive_timeout: span(raw.grpc_keepalive_timeout, Duration::from_secs(20)),
        auto_compaction,
        compaction_batch_limit: size(
            "compaction-batch-limit",
            positive(raw.compaction_batch_limit, 1000),
        )?,
        compaction_sleep_interval: positive_duration(
            raw.compaction_sleep_interval,
            Duration::from_millis(10),
        ),
        watch_progress_notify_interval: progress_interval(&raw, notices),
        warning_apply_duration: span(raw.warning_apply_duration, Duration::from_millis(100)),
        warning_unary_request_duration: positive_duration(
            raw.warning_unary_request_duration,
            Duration::from_millis(300),
        ),
        client_tls,
        peer_tls,
        cors: raw.cors.clone().map(|Origins(origins)| origins).unwrap_or_default(),
        host_whitelist: raw.host_whitelist.clone().map(|Set(hosts)| hosts).unwrap_or_default(),
        socket_reuse_port: raw.socket_reuse_port.unwrap_or(false),
        socket_reuse_address: raw.socket_reuse_address.unwrap_or(false),
        extensive_metrics: raw.metrics.as_deref() == Some("extensive"),
        initial_corrupt_check: raw.initial_corrupt_check.unwrap_or(false)
            || gates.enabled("InitialCorruptCheck"),
        corrupt_check_time: span(raw.corrupt_check_time, Duration::ZERO),
        disables_corrupt_check: raw.corrupt_check_time.is_some_and(|time| time.0 <= 0),
        on_corruption: raw.on_corruption.unwrap_or(OnCorruption::Repair),
        compact_hash_check_time: match raw.compact_hash_check_enabled.unwrap_or(false)
            || gates.enabled("CompactHashCheck")
        {
            true => span(raw.compact_hash_check_time, Duration::from_mins(1)),
            false => Duration::ZERO,
        },
        unsafe_no_fsync: raw.unsafe_no_fsync.unwrap_or(false),
        relaxed: relaxed(&raw, notices)?,
        wal_page_size: raw
            .wal_page_size
            .map_or(Ok(super::AUTO_WAL_PAGE_SIZE), |size| wal_page_size(size.0))?,
        max_learners: size(
            "max-learners",
            raw.max_learners.map_or(1, |n| u64::try_from(n).unwrap_or(0)),
        )?,
        scrub_interval: scrub_interval(&raw)?,
        restore_if_empty: restore_if_empty(&raw)?,
        name,
        log,
        log_rotation: LogRotation::from_flags(&raw, notices),
        notices: Vec::new(),
    })
}

impl AllUrls {
    fn of(raw: &RawArgs, context: &Context) -> Result<AllUrls, String> {
        let or = |given: &Option<Urls>, default: &str| match given {
            Some(Urls(urls)) if !urls.is_empty() => Ok(urls.clone()),
            _ if default.is_empty() => Ok(Vec::new()),
            _ => Url::list(default),
        };
        // Advertising localhost while listening elsewhere would misdirect clients.
        let required = !context.from_file
            && raw.listen_client_urls.is_some()
            && raw.advertise_client_urls.is_none();
        Ok(AllUrls {
            listen_peer: or(&raw.listen_peer_urls, PEER_DEFAULT)?,
            listen_client: or(&raw.listen_client_urls, DEFAULT_CLIENT_URL)?,
            listen_client_http: or(&raw.listen_client_http_urls, "")?,
            listen_metrics: or(&raw.listen_metrics_urls, "")?,
            advertise_peer: or(&raw.initial_advertise_peer_urls, PEER_DEFAULT)?,
            advertise_client: or(
                &raw.advertise_client_urls,
                if required { "" } else { DEFAULT_CLIENT_URL },
            )?,
        })
    }

    fn check_advertised(&self) -> Result<(), String> {
        self.advertise_peer.iter().try_for_each(Url::check_host).map_err(|why| {
            let urls = quote(&texts(&self.advertise_peer).join(","));
            format!("--initial-advertise-peer-urls {urls} must be \"host:port\" ({why})")
        })?;
        self.advertise_client.iter().try_for_each(Url::check_host).map_err(|why| {
            let urls = quote(&texts(&self.advertise_client).join(","));
            format!(
                "--advertise-client-urls {urls} must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" ({why})"
            )
        })
    }

    fn check_http_urls_distinct(&self) -> Result<(), String> {
        let address = |url: &Url| format!("{}{}", url.host, url.path);
        let grpc: Vec<String> = self.listen_client.iter().map(address).collect();
        match self.listen_client_http.iter().find(|url| grpc.contains(&address(url))) {
            None => Ok(()),
            Some(url) => Err(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {}",
                url.text
            )),
        }
    }

    /// Replaces a default advertise URL with the host's address if the server listens on 0.0.0.0.
    fn with_default_host(mut self, context: &Context, notices: &mut Vec<Notice>) -> AllUrls {
        let mut detected = None;
        let pairs = [
            (&self.listen_peer, &mut self.advertise_peer, PEER_DEFAULT),
            (&self.listen_client, &mut self.advertise_client, DEFAULT_CLIENT_URL),
        ];
        for (listen, advertise, default) in pairs {
            let wildcard = listen.first().filter(|url| url.hostname() == "0.0.0.0");
            if let Some(listen) = wildcard
                && matches!(advertise.as_slice(), [only] if only.text == default)
                && let Some(host) = detected.or_else(|| (context.default_host)())
                && let Ok(urls) =
                    Url::list(&format!("http://{}:{}", bracketed(host), listen.port()))
            {
                *advertise = urls;
                detected = Some(host);
            }
        }
        if let Some(host) = detected {
            notices.push(
                Notice::info("detected default host for advertise").with("host", &host.to_string()),
            );
        }
        self
    }
}

fn bracketed(ip: IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}

fn bind(urls: &[Url]) -> Result<Vec<ListenUrl>, String> {
    urls.iter().map(Url::listen).collect()
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(|url| url.text.clone()).collect()
}

fn is_set(text: &Option<String>) -> bool {
    text.as_deref().is_some_and(|text| !text.is_empty())
}

fn endpoints(raw: &RawArgs) -> &[String] {
    raw.discovery_endpoints.as_ref().map_or(&[], |Set(endpoints)| endpoints)
}

fn check_single_bootstrap_method(raw: &RawArgs) -> Result<(), String> {
    let methods =
        [is_set(&raw.initial_cluster), is_set(&raw.discovery_srv), !endpoints(raw).is_empty()];
    if methods.iter().filter(|method| **method).count() > 1 {
        return Err("multiple discovery or bootstrap flags are set. \
                    Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\""
            .into());
    }
    if is_set(&raw.discovery_token) == endpoints(raw).is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set".into());
    }
    if endpoints(raw).iter().any(|endpoint| endpoint.trim().is_empty()) {
        return Err("--discovery-endpoints must not contain empty endpoints".into());
    }
    Ok(())
}

/// The Raft timeouts, and the minimum lease TTL derived from them.
#[derive(Debug, PartialEq, Eq)]
struct Timeouts {
    heartbeat: Duration,
    election: Duration,
    min_lease_ttl: Duration,
}

impl Timeouts {
    fn of(raw: &RawArgs) -> Result<Timeouts, String> {
        // If only --election-timeout is set, the heartbeat scales with it, so that Bramble accepts
        // exactly the values that etcd accepts.
        let election = raw.election_timeout.unwrap_or(5000);
        let heartbeat = raw.heartbeat_interval.unwrap_or((election / 10).clamp(100, 500));
        for (flag, ms) in [("heartbeat-interval", heartbeat), ("election-timeout", election)] {
            if ms == 0 {
                return Err(format!("--{flag} must be >0 (set to 0ms)"));
            }
        }
        if heartbeat.saturating_mul(5) > election {
            return Err(format!(
                "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
            ));
        }
        if election > MAX_ELECTION_MS {
            return Err(format!(
                "--election-timeout[{election}ms] is too long, and should be set less than {MAX_ELECTION_MS}ms"
            ));
        }
        let etcd_heartbeat = raw.heartbeat_interval.unwrap_or(100);
        let etcd_election = raw.election_timeout.unwrap_or(1000.max(5 * etcd_heartbeat));
        let lease_ms = 3 * (etcd_election / etcd_heartbeat) / 2 * etcd_heartbeat;
        Ok(Timeouts {
            heartbeat: Duration::from_millis(heartbeat),
            election: Duration::from_millis(election),
            min_lease_ttl: Duration::from_secs(lease_ms.div_ceil(1000).max(1)),
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CompactionMode {
    Periodic,
    Revision,
}

fn compaction_mode(raw: &RawArgs) -> Result<CompactionMode, String> {
    match raw.auto_compaction_mode.as_deref() {
        None | Some("periodic") => Ok(CompactionMode::Periodic),
        Some("revision") => Ok(CompactionMode::Revision),
        Some("") => Err("undefined auto-compaction-mode".into()),
        Some(other) => Err(format!("unknown auto-compaction-mode {}", quote(other))),
    }
}

fn auto_compaction(
    raw: &RawArgs,
    mode: CompactionMode,
    notices: &mut Vec<Notice>,
) -> Result<AutoCompaction, String> {
    let text =
        raw.auto_compaction_retention.as_deref().filter(|text| !text.is_empty()).unwrap_or("0");
    let digits = text.trim_prefix('+');
    let number =
        digits.bytes().all(|b| b.is_ascii_digit()).then(|| digits.parse::<i64>().ok()).flatten();
    let amount = match number {
        Some(hours) if mode == CompactionMode::Periodic => {
            hours.checked_mul(3_600_000_000_000).ok_or_else(|| {
                format!("error parsing CompactionRetention: {} hours is out of range", quote(text))
            })?
        }
        Some(revisions) => revisions,
        None => {
            parse_duration(text)
                .map_err(|why| format!("error parsing CompactionRetention: {why}"))?
                .0
        }
    };
    if number.is_none() && mode == CompactionMode::Revision {
        let text = "--auto-compaction-retention is a duration, but --auto-compaction-mode is revision: its value in \
                    nanoseconds counts as revisions";
        notices.push(Notice::warn(text).with("revisions", &amount.to_string()));
    }
    match (amount, mode) {
        (0, _) => Ok(AutoCompaction::Off),
        (..0, _) => Err(format!("error parsing CompactionRetention: {} is negative", quote(text))),
        (_, CompactionMode::Periodic) => Ok(AutoCompaction::Periodic(Nanos(amount).to_duration())),
        (_, CompactionMode::Revision) => Ok(AutoCompaction::Revision(amount)),
    }
}

fn check_gates(gates: &Gates, notices: &mut Vec<Notice>) -> Result<(), String> {
    let checkpoint = gates.enabled("LeaseCheckpoint");
    let persist = gates.enabled("LeaseCheckpointPersist");
    if persist && !checkpoint {
        return Err("enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint".into());
    }
    for gate in gates.changed().filter(|gate| {
        !["InitialCorruptCheck", "CompactHashCheck", "SetMemberLocalAddr"].contains(gate)
    }) {
        notices
            .push(Notice::info("feature gate has no effect in Bramble").with("feature-gate", gate));
    }
    Ok(())
}

/// This member's name in the default `--initial-cluster`, as in etcd.
fn cluster_name(name: &str) -> String {
    if name.is_empty() { DEFAULT_NAME.into() } else { name.to_owned() }
}

fn data_dir(raw: &RawArgs, name: &str, notices: &mut Vec<Notice>) -> PathBuf {
    path(&raw.data_dir).unwrap_or_else(|| {
        let default = format!("{name}.etcd");
        notices
            .push(Notice::warn("'data-dir' was empty; using default").with("data-dir", &default));
        PathBuf::from(default)
    })
}

fn warn_unsafe_flags(raw: &RawArgs, notices: &mut Vec<Notice>) {
    if raw.unsafe_no_fsync == Some(true) {
        notices.push(Notice::warn("--unsafe-no-fsync: writes are acknowledged before they are on disk; a power cut loses them"));
    }
}

fn wal_page_size(bytes: i64) -> Result<u32, String> {
    let is_valid =
        |bytes: &u32| *bytes == 0 || bytes.is_power_of_two() && (4096..=65536).contains(bytes);
    let size = u32::try_from(bytes).ok().filter(is_valid);
    size.ok_or_else(|| {
        format!("--wal-page-size must be 0 or a power of two from 4096 to 65536 (set to {bytes})")
    })
}

fn relaxed(raw: &RawArgs, notices: &mut Vec<Notice>) -> Result<Option<Relaxed>, String> {
    let interval = raw.relaxed_interval.map_or(DEFAULT_RELAXED_INTERVAL, |interval| interval.0);
    if interval.0 <= 0 {
        return Err(format!(
            "--relaxed-interval must be >0 (set to {})",
            format_duration(interval)
        ));
    }
    let prefixes = raw.relaxed_prefixes.clone().map_or_else(Vec::new, |List(prefixes)| prefixes);
    let leases = raw.relaxed_leases.unwrap_or(false);
    if prefixes.is_empty() {
        if leases {
            notices.push(Notice::warn("--relaxed-leases has no effect without --relaxed-prefixes"));
        }
        return Ok(None);
    }
    let notice = Notice::warn(
        "writes under these prefixes are acknowledged before they are synced; a power cut may lose the most recent ones",
    );
    let notice = notice
        .with("relaxed-prefixes", &prefixes.join(","))
        .with("relaxed-leases", &leases.to_string());
    notices.push(notice.with("relaxed-interval", &format_duration(interval)));
    Ok(Some(Relaxed { prefixes, leases, interval: interval.to_duration() }))
}

fn scrub_interval(raw: &RawArgs) -> Result<Duration, String> {
    match raw.scrub_interval.map(|interval| interval.0) {
        Some(time) if time.0 != 0 && time.to_duration() < Duration::from_secs(1) => Err(format!(
            "--scrub-interval must be 0 or at least 1s (set to {})",
            format_duration(time)
        )),
        given => Ok(span(given, DEFAULT_SCRUB_INTERVAL)),
    }
}

/// Refuses settings under which the flag could not work, while the store still exists.
fn restore_if_empty(raw: &RawArgs) -> Result<bool, String> {
    if raw.restore_if_empty != Some(true) {
        return Ok(false);
    }
    if [&raw.backup_dir, &raw.backup_url, &raw.backup_default_dir]
        .into_iter()
        .flatten()
        .all(String::is_empty)
    {
        return Err("--restore-if-empty needs --backup-dir or --backup-url".into());
    }
    if raw.backup_recipient.as_ref().is_some_and(|recipients| !recipients.0.is_empty()) {
        return Err("--restore-if-empty cannot be combined with --backup-recipient: the server has no secret key".into());
    }
    if MemberSource::from_flags(raw).is_some() {
        return Err("--restore-if-empty restores only a single member, and cannot be combined with discovery".into());
    }
    Ok(true)
}

fn memory_limit(bytes: i64, available: fn() -> Option<u64>) -> Result<Option<u64>, String> {
    match u64::try_from(bytes) {
        Err(_) => Ok(None),
        Ok(0) => Ok(available().map(|bytes| memory::default_limit(bytes, usize::BITS))),
        Ok(bytes) if bytes < memory::MIN_LIMIT => {
            Err(format!("--memory-limit must be at least {} (set to {bytes})", memory::MIN_LIMIT))
        }
        Ok(bytes) => Ok(Some(bytes)),
    }
}

fn quota(bytes: i64, notices: &mut Vec<Notice>) -> Option<u64> {
    let bytes = u64::try_from(bytes).ok()?;
    if bytes > LARGE_QUOTA {
        let notice = Notice::warn("quota exceeds the maximum value")
            .with("quota-size-bytes", &bytes.to_string());
        notices.push(notice.with("quota-maximum-size-bytes", &LARGE_QUOTA.to_string()));
    }
    Some(if bytes == 0 { DEFAULT_QUOTA } else { bytes })
}

fn max_request_bytes(raw: &RawArgs, notices: &mut Vec<Notice>) -> Result<usize, String> {
    let bytes = size("max-request-bytes", raw.max_request_bytes.unwrap_or(1_572_864))?;
    if bytes == 0 {
        return Err(
            "--max-request-bytes must be >0 (set to 0): the server could not even publish its own member attributes".into()
        );
    }
    // A gRPC message has a 32-bit length, and may exceed this flag by 512 KiB of overhead.
    if u32::try_from(bytes).is_err() || bytes > (u32::MAX as usize) - (512 << 10) {
        return Err(format!("--max-request-bytes must be below 4 GiB (set to {bytes})"));
    }
    if bytes > LARGE_REQUEST {
        let notice = Notice::warn("exceeded recommended request limit")
            .with("max-request-bytes", &bytes.to_string());
        notices.push(notice.with("recommended-request-bytes", &LARGE_REQUEST.to_string()));
    }
    Ok(bytes)
}

fn keepalive_interval(raw: &RawArgs) -> Duration {
    let interval = span(raw.grpc_keepalive_interval, Duration::from_hours(2));
    if interval.is_zero() { interval } else { interval.max(MIN_KEEPALIVE_INTERVAL) }
}

fn progress_interval(raw: &RawArgs, notices: &mut Vec<Notice>) -> Duration {
    let given = raw.watch_progress_notify_interval.or(raw.default_watch_progress_notify_interval);
    let interval = positive_duration(given, Duration::from_mins(10));
    if interval < MIN_PROGRESS_INTERVAL {
        let notice = Notice::warn("adjusting watch progress notify interval to minimum period");
        notices.push(notice.with("min-watch-progress-notify-interval", "100ms"));
    }
    interval.max(MIN_PROGRESS_INTERVAL)
}

fn span(given: Option<Nanos>, default: Duration) -> Duration {
    given.map_or(default, Nanos::to_duration)
}

/// Returns `default` if the duration is unset, zero or negative.
fn positive_duration(given: Option<Nanos>, default: Duration) -> Duration {
    span(given.filter(|nanos| nanos.0 > 0), default)
}

fn positive(given: Option<i64>, default: u64) -> u64 {
    given.and_then(|n| u64::try_from(n).ok()).filter(|n| *n > 0).unwrap_or(default)
}

fn size(flag: &str, n: u64) -> Result<usize, String> {
    usize::try_from(n)
        .map_err(|_| format!("--{flag} exceeds this machine's address space (set to {n})"))
}
