//! Turns flags, environment variables and the configuration file into one validated [`Config`].
//! Other modules neither validate it again nor read the environment.
//!
//! `flags.rs`, `env.rs` and `file.rs` each produce settings: a flag with a well-formed value.
//! `argh` collects them into typed values. `check.rs` applies the defaults and validates the values
//! against each other. No input causes a panic.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use log::{Level, LevelFilter};

use crate::data_dir::DataDir;

mod auth;
mod backups;
mod bootstrap;
mod bucket;
mod check;
mod discovery;
mod env;
mod file;
mod flags;
mod help;
mod ignored;
mod logs;
pub mod lossless;
mod memory;
pub mod server_config;
mod table;
mod tls;
pub mod units;
pub mod url;
pub mod value;
mod variables;
pub mod yaml;

#[cfg(test)]
mod tests;

pub use auth::{Auth, JwtOptions, TokenType};
pub use backups::{Backups, DEFAULT_LOG_INTERVAL};
pub(crate) use backups::{Include, KeptPeriods};
pub use bootstrap::{members as parse_members, same_urls};
pub use bucket::BucketSettings;
pub(crate) use bucket::{AccessKeys, KeySource};
pub use discovery::{DiscoveryService, MemberSource};
pub use help::{help, help_for, usage, wrap};
pub use logs::LogRotation;
pub use url::{Scheme, Url};
pub use value::OnCorruption;
pub use variables::Env;

/// The etcd version whose API and flags Bramble implements. Clients such as kube-apiserver choose
/// features by it.
pub const ETCD_VERSION: &str = "3.7.3";

/// The packaged unit's `ETCD_BACKUP_DEFAULT_DIR`, which systemd creates.
pub(crate) const PACKAGED_BACKUP_DIR: &str = "/var/lib/bramble-backups";
/// The directory in which `bramble cluster install` puts a board's certificates and settings.
pub const CLUSTER_DIR: &str = "/etc/bramble-cluster";
/// The directory of the certificates with which the package closes its store.
pub const LOOPBACK_TLS_DIR: &str = "/etc/bramble-k3s";
/// The default of `--listen-client-urls` and `--advertise-client-urls`.
pub const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";

/// Whether a service has the default client listener, which needs no certificate, although nobody
/// has chosen it. `variable` is the service's `ETCD_LISTEN_CLIENT_URLS`.
pub fn has_default_listener(config: &Config, variable: Option<&str>) -> bool {
    variable != Some(DEFAULT_CLIENT_URL)
        && config.listen_client_urls.iter().all(|listener| listener.url == DEFAULT_CLIENT_URL)
}

/// Whether a command has installed this certificate or key, so that `sudo bramble` finds it without
/// flags.
pub fn is_board_certificate(path: impl AsRef<std::path::Path>) -> bool {
    [CLUSTER_DIR, LOOPBACK_TLS_DIR].iter().any(|dir| path.as_ref().starts_with(dir))
}

/// The files in [`CLUSTER_DIR`] that boards read from each other: the roster, the issued and
/// revoked keys, and the history.
pub const CLUSTER_RECORD_FILES: [&str; 4] =
    ["boards.txt", "issued.txt", "revoked.txt", "history.txt"];

/// The name under which the binary runs. It selects the log format and the `--version` output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `etcd`: JSON logs and etcd's `--version`.
    Etcd,
    /// Any other name.
    Bramble,
}

impl Program {
    /// Derives the program from `argv[0]`.
    pub fn named(path: &str) -> Program {
        match path.rsplit('/').next() {
            Some("etcd") => Program::Etcd,
            _ => Program::Bramble,
        }
    }

    /// The log settings that apply without flags.
    pub fn default_log(self) -> Log {
        Log {
            json: self == Program::Etcd,
            level: LevelFilter::Info,
            outputs: vec!["stderr".into()],
        }
    }
}

/// The action that the command line selects.
#[derive(Debug)]
pub enum Command {
    /// Run the server.
    Serve(Box<Config>),
    /// Print [`help()`].
    Help,
    /// Print the version.
    Version,
}

/// A configuration error that prevents startup.
#[derive(Debug)]
pub struct ConfigError {
    /// The reason.
    pub cause: ConfigErrorKind,
    /// The log settings for reporting it: the configured ones if they were parsed, else the
    /// defaults.
    pub log: Log,
    /// Notices to log before the error.
    pub notices: Vec<Notice>,
}

/// The kind of a configuration error, which determines the exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigErrorKind {
    /// The command line cannot be parsed. Print this text (Go's) and the usage, and exit with 2.
    Usage(String),
    /// A value or a combination of values cannot be used. Exit with 1.
    Flags(String),
    /// This environment variable and its flag are both set. Exit with 1.
    Conflict(String),
}

/// A message about the configuration, logged at startup once the logger is installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The log level.
    pub level: Level,
    /// The log message.
    pub message: String,
    /// Log fields, as keys and values.
    pub fields: Vec<(&'static str, String)>,
}

impl Notice {
    fn warn(message: &str) -> Notice {
        Notice { level: Level::Warn, message: message.to_owned(), fields: Vec::new() }
    }

    fn info(message: &str) -> Notice {
        Notice { level: Level::Info, ..Notice::warn(message) }
    }

    fn with(mut self, key: &'static str, value: &str) -> Notice {
        self.fields.push((key, lossless::lossy(value)));
        self
    }
}

/// Parses and validates the arguments (without the program name) and the environment.
pub fn read(program: Program, args: &[String], env: &Env) -> Result<Command, Box<ConfigError>> {
    Reader { program, default_host, memory: memory::available }.read(args, env)
}

/// The address of the default route's interface, which etcd advertises when listening on 0.0.0.0.
/// Connecting a UDP socket sends no packet.
fn default_host() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?; // TEST-NET-1, RFC 5737
    socket
        .local_addr()
        .ok()
        .map(|addr| addr.ip())
        .filter(|ip| !ip.is_loopback() && !ip.is_unspecified())
}

/// Reads the configuration. The functions that query the host are fields so that tests can replace
/// them.
struct Reader {
    program: Program,
    default_host: fn() -> Option<IpAddr>,
    memory: fn() -> Option<u64>,
}

impl Reader {
    fn read(&self, args: &[String], env: &Env) -> Result<Command, Box<ConfigError>> {
        let default_log = self.program.default_log();
        let refuse = |cause, log: &Log, notices: &[Notice]| {
            Box::new(ConfigError { cause, log: log.clone(), notices: notices.to_vec() })
        };
        let command_line = flags::read(args)
            .map_err(|text| refuse(ConfigErrorKind::Usage(text), &default_log, &[]))?;
        let (mut settings, mut notices) = match command_line {
            flags::CommandLine::Help => return Ok(Command::Help),
            flags::CommandLine::Flags { positional: Some(positional), .. } => {
                let text = format!("{} is not a valid flag", crate::go::quote(&positional));
                return Err(refuse(ConfigErrorKind::Flags(text), &default_log, &[]));
            }
            flags::CommandLine::Flags { settings, notices, positional: None } => {
                (settings, notices)
            }
        };
        let raw = |settings: &[flags::Setting]| {
            flags::raw_args(settings)
                .map_err(|text| refuse(ConfigErrorKind::Flags(text), &default_log, &[]))
        };
        let typed = raw(&settings)?;
        if typed.version == Some(true) {
            return Ok(Command::Version);
        }
        let file = typed.config_file.filter(|path| !path.is_empty());
        let file = file.or_else(|| env::get(env, "ETCD_CONFIG_FILE").map(str::to_owned));
        if let Some(path) = &file {
            notices.clear();
            let read = file::read(path, &mut notices);
            let from_file =
                read.map_err(|text| refuse(ConfigErrorKind::Flags(text), &default_log, &notices))?;
            ignored::replaced_by_file(&settings, env, &from_file, &mut notices);
            settings = from_file;
            let loaded = "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided";
            notices.insert(0, Notice::info(loaded).with("path", path));
        } else {
            env::read(env, &mut settings, &mut notices).map_err(|error| {
                let cause = match error {
                    env::EnvError::Conflict(variable) => ConfigErrorKind::Conflict(variable),
                    env::EnvError::Value(text) => ConfigErrorKind::Flags(text),
                };
                refuse(cause, &default_log, &notices)
            })?;
        }
        ignored::no_effect(&settings, &mut notices);
        let raw = raw(&settings)?;
        let log = logs::log(&raw, self.program, &mut notices)
            .map_err(|text| refuse(ConfigErrorKind::Flags(text), &default_log, &notices))?;
        let context = check::Context {
            env,
            from_file: file.is_some(),
            default_host: self.default_host,
            memory: self.memory,
        };
        match check::config(raw, log.clone(), &context, &mut notices) {
            Ok(config) => Ok(Command::Serve(Box::new(Config { notices, ..config }))),
            Err(text) => Err(refuse(ConfigErrorKind::Flags(text), &log, &notices)),
        }
    }
}

/// [`Config::wal_page_size`] without the flag. No value of the flag has the default's behaviour.
pub(crate) const AUTO_WAL_PAGE_SIZE: u32 = u32::MAX;

/// A hash check reads the whole store on every member, so it is rare.
const DEFAULT_HASH_CHECK_INTERVAL: Duration = Duration::from_hours(6);

/// The validated configuration of a server. Get one from [`read`], and assign to its fields to
/// change it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// `--name`
    pub name: String,
    /// `--data-dir`
    pub data_dir: PathBuf,
    /// `--wal-dir`. `None` means `member/wal` in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// `--listen-client-urls`: gRPC, and HTTP too unless `listen_client_http_urls` is set.
    pub listen_client_urls: Vec<ListenUrl>,
    /// `--listen-client-http-urls`: if not empty, HTTP moves here and `listen_client_urls` serves
    /// gRPC only.
    pub listen_client_http_urls: Vec<ListenUrl>,
    /// `--listen-metrics-urls`
    pub listen_metrics_urls: Vec<ListenUrl>,
    /// `--listen-peer-urls`
    pub listen_peer_urls: Vec<ListenUrl>,
    /// `--advertise-client-urls`, as given.
    pub advertise_client_urls: Vec<String>,
    /// `--initial-advertise-peer-urls`, as given.
    pub initial_advertise_peer_urls: Vec<String>,
    /// `--initial-cluster`: member name and its peer URLs, in name order.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// The `--discovery-*` flags. If set, `initial_cluster` is empty.
    pub member_source: Option<MemberSource>,
    /// `--dial-initial-cluster`
    pub dial_initial_cluster: bool,
    /// The feature gate `SetMemberLocalAddr`, or else `--default-member-local-addr`.
    pub sets_member_local_addr: bool,
    /// `--initial-cluster-token`
    pub initial_cluster_token: String,
    /// `--initial-cluster-state=existing`
    pub join_existing: bool,
    /// `--force-new-cluster`
    pub force_new_cluster: bool,
    /// `--strict-reconfig-check`
    pub strict_reconfig_check: bool,
    /// `--pre-vote`
    pub pre_vote: bool,
    /// `--heartbeat-interval`
    pub heartbeat_interval: Duration,
    /// `--election-timeout`
    pub election_timeout: Duration,
    /// Whether a follower probes its leader and replaces one that is silent for 600 ms. Set unless
    /// `--heartbeat-interval` or `--election-timeout` is given.
    pub fast_failover: bool,
    /// The minimum lease TTL, in whole seconds. A lease must outlive an election, so etcd uses 1.5
    /// election timeouts: 2 s with its defaults of 100 and 1000 ms.
    ///
    /// Bramble's default timeouts are longer, but clients rely on getting a 2 s lease. The
    /// calculation therefore uses etcd's default for whichever of the two flags is unset.
    pub min_lease_ttl: Duration,
    /// `--snapshot-count`: the maximum number of entries between checkpoints.
    pub snapshot_count: u64,
    /// `--snapshot-catchup-entries`
    pub snapshot_catchup_entries: u64,
    /// `--quota-backend-bytes`, with 0 replaced by the default. `None` (a negative flag) disables
    /// the quota.
    pub quota_backend_bytes: Option<u64>,
    /// `--auto-disarm-nospace`
    pub auto_disarm_nospace: bool,
    /// `--auto-defrag`
    pub auto_defrag: bool,
    /// `--memory-limit`, in bytes. `None` means unlimited.
    pub memory_limit: Option<u64>,
    /// `--max-txn-ops`
    pub max_txn_ops: usize,
    /// `--max-request-bytes`
    pub max_request_bytes: usize,
    /// `--max-concurrent-streams`
    pub max_concurrent_streams: u32,
    /// `--grpc-keepalive-min-time`: a client that pings more often is disconnected.
    pub keepalive_min_time: Duration,
    /// `--grpc-keepalive-interval`: idle time after which the server pings a client. Zero disables
    /// pings.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: how long the server waits for a ping's ack. Zero waits forever.
    pub keepalive_timeout: Duration,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`
    pub auto_compaction: AutoCompaction,
    /// `--compaction-batch-limit`
    pub compaction_batch_limit: usize,
    /// `--compaction-sleep-interval`
    pub compaction_sleep_interval: Duration,
    /// `--watch-progress-notify-interval`
    pub watch_progress_notify_interval: Duration,
    /// `--warning-apply-duration`
    pub warning_apply_duration: Duration,
    /// `--warning-unary-request-duration`
    pub warning_unary_request_duration: Duration,
    /// TLS of the client URLs (also of the HTTP and https metrics URLs).
    pub client_tls: Tls,
    /// TLS of the peer URLs.
    pub peer_tls: Tls,
    /// `--cors`: the allowed origins besides the server's own; `*` alone allows all.
    pub cors: Vec<String>,
    /// `--host-whitelist`: allowed host names of plaintext HTTP; `*` alone allows all. If it
    /// is empty, web pages must use one of the member's own names.
    pub host_whitelist: Vec<String>,
    /// `--socket-reuse-port`
    pub socket_reuse_port: bool,
    /// `--socket-reuse-address`
    pub socket_reuse_address: bool,
    /// `--metrics=extensive`
    pub extensive_metrics: bool,
    /// `--initial-corrupt-check` in any of its spellings, the feature gate included.
    pub initial_corrupt_check: bool,
    /// `--corrupt-check-time`, or zero if it is not set.
    pub corrupt_check_time: Duration,
    /// `--corrupt-check-time=0`, which disables the check that runs without the flag.
    pub disables_corrupt_check: bool,
    /// `--on-corruption`
    pub on_corruption: OnCorruption,
    /// `--scrub-interval`. Zero disables the scrub.
    pub scrub_interval: Duration,
    /// `--compact-hash-check-time`, or zero (disabled) without the `CompactHashCheck` feature gate.
    pub compact_hash_check_time: Duration,
    /// `--unsafe-no-fsync`
    pub unsafe_no_fsync: bool,
    /// `--max-learners`
    pub max_learners: usize,
    /// Relaxed durability. With `None`, every write is synced before it is acknowledged.
    pub relaxed: Option<Relaxed>,
    /// `--wal-page-size` in bytes: 0, or a power of two from 4096 to 65536. `u32::MAX` if the flag
    /// is not given.
    pub wal_page_size: u32,
    /// Tokens and password hashing.
    pub auth: Auth,
    /// `--enable-grpc-gateway`
    pub enable_grpc_gateway: bool,
    /// Scheduled backups; `None` without a directory or URL for them.
    pub backups: Option<Backups>,
    /// `--restore-if-empty`
    pub restore_if_empty: bool,
    /// The log format, level and outputs.
    pub log: Log,
    /// Rotation of the log file; `None` without `--enable-log-rotation`.
    pub log_rotation: Option<LogRotation>,
    /// Messages to log at startup, such as ignored flags and adjusted values.
    pub notices: Vec<Notice>,
}

impl Config {
    /// The paths that `--data-dir` and `--wal-dir` give.
    #[doc(hidden)]
    pub fn dirs(&self) -> DataDir {
        DataDir::at(&self.data_dir).with_wal(self.wal_dir.as_deref())
    }

    /// The interval of the check that compares the members' hashes. Zero disables it.
    pub(crate) fn hash_check_interval(&self) -> Duration {
        // With `Stop`, a mismatch raises the CORRUPT alarm, which stops all members, so the
        // operator has to ask for the check.
        let has_default =
            self.on_corruption == OnCorruption::Repair && !self.disables_corrupt_check;
        if self.corrupt_check_time.is_zero() && has_default {
            DEFAULT_HASH_CHECK_INTERVAL
        } else {
            self.corrupt_check_time
        }
    }

    /// How long a request may take before it fails with a timeout, its outcome unknown: five
    /// seconds plus two election timeouts, as in etcd.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + self.election_timeout * 2
    }
}

/// A URL to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenUrl {
    /// Whether the scheme is `https` or `unixs`.
    pub tls: bool,
    /// The address to bind.
    pub addr: ListenAddr,
    /// The URL as given, for messages.
    pub url: String,
}

/// A socket's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddr {
    /// TCP. `localhost` has been resolved to 127.0.0.1.
    Tcp(SocketAddr),
    /// A unix socket: `unix://path`.
    Unix(PathBuf),
}

/// The TLS settings for either client or peer connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The server's certificate chain, PEM.
    pub cert_file: Option<PathBuf>,
    /// The private key of `cert_file`, PEM.
    pub key_file: Option<PathBuf>,
    /// The certificate chain for outbound connections. `None` means `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// The private key of `client_cert_file`, PEM.
    pub client_key_file: Option<PathBuf>,
    /// The CAs that must have signed the remote side's certificate, PEM.
    pub trusted_ca_file: Option<PathBuf>,
    /// Whether the common name of a client's certificate identifies a user. As in etcd,
    /// `trusted_ca_file` alone already makes the certificate mandatory.
    pub client_cert_auth: bool,
    /// The revocation list for client certificates, PEM or DER.
    pub crl_file: Option<PathBuf>,
    /// Whether to generate a self-signed certificate in the data directory.
    pub auto_tls: bool,
    /// Validity of a generated certificate, in years.
    pub self_signed_validity_years: u32,
    /// Client certificates must carry one of these names (SAN). Empty: any.
    pub allowed_hostnames: Vec<String>,
    /// Client certificates must carry one of these common names. Empty: any.
    pub allowed_cns: Vec<String>,
    /// Do not check a peer's SAN against its address.
    pub skip_client_san_verification: bool,
    /// `--cipher-suites` by Go's names, without unsupported ones. Empty means rustls's defaults. As
    /// in Go, TLS 1.3 suites are not configurable.
    pub cipher_suites: Vec<String>,
    /// `--tls-min-version`
    pub min_version: TlsVersion,
    /// `--tls-max-version`
    pub max_version: TlsVersion,
}

/// A supported TLS version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2
    Tls12,
    /// TLS 1.3
    #[default]
    Tls13,
}

/// The policy for automatic compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// No automatic compaction.
    Off,
    /// Compact revisions older than this.
    Periodic(Duration),
    /// Keep this many recent revisions.
    Revision(i64),
}

/// Relaxed durability: which writes may be acknowledged before they are synced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relaxed {
    /// `--relaxed-prefixes`: the key prefixes. Neither the list nor any prefix is empty.
    pub prefixes: Vec<String>,
    /// `--relaxed-leases`: also lease grants, and revocations of leases that hold only relaxed
    /// keys.
    pub leases: bool,
    /// `--relaxed-interval`: the maximum delay of the sync. Never zero.
    pub interval: Duration,
}

/// `--logger`, `--log-level`, `--log-format`, `--log-outputs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// Whether to write one JSON object per line, as etcd does, instead of console lines.
    pub json: bool,
    /// The minimum level to log.
    pub level: log::LevelFilter,
    /// `stderr`, `stdout` or files.
    pub outputs: Vec<String>,
}
