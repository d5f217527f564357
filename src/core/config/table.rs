//! The flag table, from which the parser, the environment variables, the configuration file's keys
//! and `--help` are derived. After a change, `make bless` rewrites `docs/flags.md` and the man
//! page.

use argh::FromArgs;

use super::Program;
use super::units::{Interval, Size};
use super::url::{Origins, Urls};
use super::value::{
    ClusterState, FallbackProxy, Form, Gates, List, OnCorruption, ProxyOff, Set, V2Deprecation,
    Value,
};
use crate::go::Nanos;

/// The definition of one flag.
#[derive(Debug)]
pub struct Flag {
    /// The name, without leading dashes.
    pub name: &'static str,
    /// The heading under which `--help` lists the flag, if it has an effect.
    pub group: &'static str,
    /// The default as shown in `--help`, or empty for "not set". `check.rs` applies the actual
    /// default, and a test compares the two.
    pub default: &'static str,
    /// The description in `--help`.
    pub help: &'static str,
    /// Why the flag has no effect, if it is accepted only for compatibility with etcd.
    pub no_effect: Option<&'static str>,
    /// The value's type in a configuration file.
    pub form: Form,
    /// Validates the syntax of a value.
    pub check: fn(&str) -> Result<(), String>,
}

impl Flag {
    /// The default when the binary is named `program`.
    pub fn default_for(&self, program: Program) -> &'static str {
        if self.name == "log-format" && program.default_log().json { "json" } else { self.default }
    }

    /// Whether the flag is a number that may also be written as a string with a unit.
    pub fn is_size(&self) -> bool {
        self.form == Form::Number && (self.check)("1K").is_ok()
    }
}

/// The environment variable of a flag: `ETCD_SNAPSHOT_COUNT`.
pub fn variable(name: &str) -> String {
    format!("ETCD_{}", name.to_ascii_uppercase().replace('-', "_"))
}

/// Finds a flag by its current name.
pub fn flag(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// The result of looking up a name from the command line, the environment or a file.
#[derive(Clone, Copy, Debug)]
pub enum Lookup {
    /// A flag under its current name.
    Flag(&'static Flag),
    /// A flag under a deprecated name.
    Deprecated(&'static Flag),
    /// A flag that etcd has removed. It is accepted and ignored.
    Removed {
        /// False for boolean flags.
        takes_value: bool,
    },
}

impl Lookup {
    /// Whether the flag's value may contain a path, which need not be UTF-8.
    pub fn takes_paths(self) -> bool {
        let Lookup::Flag(Flag { name, .. }) = self else { return false };
        name.ends_with("-file")
            || name.ends_with("-dir")
            || name.starts_with("listen-")
            || ["log-outputs", "auth-token"].contains(name)
    }
}

/// Looks up a current, deprecated or removed flag name.
pub fn lookup(name: &str) -> Option<Lookup> {
    if let Some(flag) = flag(name) {
        return Some(Lookup::Flag(flag));
    }
    if let Some((_, takes_value)) = REMOVED.iter().find(|(gone, _)| *gone == name) {
        return Some(Lookup::Removed { takes_value: *takes_value });
    }
    let new = RENAMED
        .iter()
        .find(|(old, _)| *old == name)
        .map(|(_, new)| *new)
        .or_else(|| name.strip_prefix("experimental-"))?;
    flag(new).filter(|flag| WAS_EXPERIMENTAL.contains(&flag.name)).map(Lookup::Deprecated)
}

/// Flags that had the prefix `experimental-` until etcd 3.6.
const WAS_EXPERIMENTAL: [&str; 21] = [
    "backend-bbolt-freelist-type",
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-enabled",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "initial-corrupt-check",
    "max-learners",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

/// Deprecated names that differ in more than that prefix, with their current names.
const RENAMED: [(&str, &str); 1] =
    [("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries")];

/// Removed flags without a successor, and whether each took a value.
const REMOVED: [(&str, bool); 30] = [
    // Ignored by etcd 3.7 as well, each as a boolean.
    ("cluster-active-size", false),
    ("cluster-remove-delay", false),
    ("cluster-sync-interval", false),
    ("config", false),
    ("force", false),
    ("max-result-buffer", false),
    ("max-retry-attempts", false),
    ("peer-heartbeat-interval", false),
    ("peer-election-timeout", false),
    ("retry-interval", false),
    ("snapshot", false),
    ("v", false),
    ("vv", false),
    ("test.coverprofile", false),
    ("test.outputdir", false),
    // Still passed by charts and installers made for etcd 3.4 and 3.5.
    ("enable-v2", false),
    ("experimental-enable-v2v3", true),
    ("proxy-failure-wait", true),
    ("proxy-refresh-interval", true),
    ("proxy-dial-timeout", true),
    ("proxy-write-timeout", true),
    ("proxy-read-timeout", true),
    ("debug", false),
    ("log-package-levels", true),
    ("log-output", true),
    // These became feature gates, which have no effect in Bramble.
    ("experimental-enable-lease-checkpoint", false),
    ("experimental-enable-lease-checkpoint-persist", false),
    ("experimental-stop-grpc-service-on-defrag", false),
    ("experimental-set-member-localaddr", false),
    ("experimental-txn-mode-write-with-shared-buffer", false),
];

macro_rules! flags {
    ($($group:literal { $($name:tt $field:ident: $type:ty = $default:tt, $help:tt $(, no_effect $why:tt)?;)* })*) => {
        /// The values set by flags, variables or a file, before defaults are applied. Each is well
        /// formed, but they have not been validated against each other.
        #[derive(FromArgs, Debug)]
        #[allow(dead_code)] // flags without effect are parsed but never read
        pub struct RawArgs {
            $($(
                #[doc = $help]
                #[argh(option, hidden_help, long = $name, from_str_fn(Value::parse))]
                pub $field: Option<$type>,
            )*)*
        }

        /// All flags, in the order of `--help`.
        pub static FLAGS: &[Flag] = &[$($(
            Flag {
                name: $name,
                group: $group,
                default: $default,
                help: $help,
                no_effect: flags!(@why $($why)?),
                form: <$type as Value>::FORM,
                check: |text| <$type as Value>::parse(text).map(drop),
            },
        )*)*];
    };
    (@why $why:tt) => { Some($why) };
    (@why) => { None };
}

flags! {
    "Program" {
        "version" version: bool = "false", "print the version and exit.";
        "config-file" config_file: String = "", "read the configuration from this YAML file, and ignore all other flags and environment variables. Its keys are the flag names. Durations are integer nanoseconds or strings such as 5s.";
    }
    "Member" {
        "name" name: String = "default", "name of this member. Must be unique in the cluster and match its entry in --initial-cluster.";
        "data-dir" data_dir: String = "${name}.etcd", "directory for the database and the write-ahead log (WAL). Created if it does not exist. One that etcd wrote is converted in place at the first start.";
        "wal-dir" wal_dir: String = "", "separate directory for the WAL, for example on another disk. Defaults to member/wal in the data directory.";
        "snapshot-count" snapshot_count: u64 = "10000", "the state is written to the database file (a checkpoint) after at most 10 times this many applied Raft entries.";
        "snapshot-catchup-entries" snapshot_catchup_entries: u64 = "5000", "number of Raft entries kept after a checkpoint, so that a lagging follower can catch up without a snapshot.";
        "heartbeat-interval" heartbeat_interval: u64 = "500", "time between the leader's heartbeats, in milliseconds. The default suits SD cards; etcd's is 100. If only --election-timeout is set, the default is a tenth of that, between 100 and 500. Setting this flag turns off fast failover, which replaces a silent leader after 600 ms.";
        "election-timeout" election_timeout: u64 = "5000", "time without a heartbeat before a follower starts an election, in milliseconds. Must be at least 5 times --heartbeat-interval, and at most 50000. The default suits SD cards; etcd's is 1000. Setting this flag turns off fast failover, which replaces a silent leader after 600 ms.";
        "initial-election-tick-advance" initial_election_tick_advance: bool = "true", "shorten the first election timeout after startup.", no_effect "a starting member looks for a leader immediately";
        "listen-peer-urls" listen_peer_urls: Urls = "http://localhost:2380", "comma-separated URLs to listen on for other members. The host must be an IP address or localhost.";
        "listen-client-urls" listen_client_urls: Urls = "http://localhost:2379", "comma-separated URLs to listen on for clients. Use http://0.0.0.0:2379 to accept remote clients, and set --advertise-client-urls too. Serves gRPC, and HTTP unless --listen-client-http-urls is set.";
        "listen-client-http-urls" listen_client_http_urls: Urls = "", "comma-separated URLs to listen on for HTTP requests only. If set, --listen-client-urls serves gRPC only.";
        "max-snapshots" max_snapshots: u64 = "5", "number of snapshot files to keep. Removed in etcd 3.8.", no_effect "only one checkpoint is kept";
        "max-wals" max_wals: u64 = "5", "number of WAL files to keep.", no_effect "WAL segments are recycled once they are checkpointed";
        "memory-mlock" memory_mlock: bool = "false", "lock the server's memory to prevent swapping.", no_effect "the database is memory-mapped and may be larger than RAM";
        "quota-backend-bytes" quota_backend_bytes: i64 = "0", "database size in bytes at which the NOSPACE alarm is raised and writes are rejected. 0 means 2 GiB; a negative value disables the quota.";
        "backend-bbolt-freelist-type" backend_bbolt_freelist_type: String = "map", "type of bbolt's free list.", no_effect "the backend is LMDB";
        "backend-batch-interval" backend_batch_interval: Nanos = "", "maximum time between backend commits.", no_effect "the WAL makes writes durable, and checkpoints have their own schedule";
        "backend-batch-limit" backend_batch_limit: i64 = "0", "maximum number of operations between backend commits.", no_effect "the WAL makes writes durable, and checkpoints have their own schedule";
        "max-txn-ops" max_txn_ops: u64 = "128", "maximum number of operations in a transaction.";
        "max-request-bytes" max_request_bytes: u64 = "1572864", "maximum size of a client request, in bytes.";
        "max-concurrent-streams" max_concurrent_streams: u32 = "4294967295", "maximum number of concurrent streams per client connection. 0 means unlimited.";
        "grpc-keepalive-min-time" grpc_keepalive_min_time: Nanos = "5s", "minimum time between keepalive pings from a client. Clients that keep pinging faster are disconnected.";
        "grpc-keepalive-interval" grpc_keepalive_interval: Nanos = "2h", "idle time after which the server pings a client, at least 1s. 0 disables pings.";
        "grpc-keepalive-timeout" grpc_keepalive_timeout: Nanos = "20s", "time to wait for the response to a ping before closing the connection. 0 waits forever.";
        "socket-reuse-port" socket_reuse_port: bool = "false", "set SO_REUSEPORT on listeners.";
        "socket-reuse-address" socket_reuse_address: bool = "false", "set SO_REUSEADDR on listeners.";
        "enable-grpc-gateway" enable_grpc_gateway: bool = "true", "serve the JSON gateway.";
        "raft-read-timeout" raft_read_timeout: Nanos = "5s", "read timeout of peer connections.", no_effect "heartbeats detect dead peer connections";
        "raft-write-timeout" raft_write_timeout: Nanos = "5s", "write timeout of peer connections.", no_effect "heartbeats detect dead peer connections";
        "feature-gates" feature_gates: Gates = "", "comma-separated Name=true or Name=false pairs. CompactHashCheck, InitialCorruptCheck and SetMemberLocalAddr take effect, also through AllAlpha. These are only accepted: FastLeaseKeepAlive, LeaseCheckpoint, LeaseCheckpointPersist, PriorityRequest, StopGRPCServiceOnDefrag, TxnModeWriteWithSharedBuffer, AllBeta.";
        "initial-corrupt-check" initial_corrupt_check: bool = "false", "check for data corruption before serving clients. Same as --feature-gates=InitialCorruptCheck=true.";
    }
    "Clustering" {
        "initial-advertise-peer-urls" initial_advertise_peer_urls: Urls = "http://localhost:2380", "comma-separated URLs at which the other members reach this one. Must match its entry in --initial-cluster.";
        "initial-cluster" initial_cluster: String = "default=http://localhost:2380", "names and peer URLs of all members, for example pi1=http://10.0.0.1:2380,pi2=http://10.0.0.2:2380. Repeat a name to give it several URLs. The default is this member alone, with its --name and --initial-advertise-peer-urls. Ignored once the member has data.";
        "default-member-local-addr" default_member_local_addr: bool = "false", "value of SetMemberLocalAddr if --feature-gates does not set it: connect to peers from the address in --initial-advertise-peer-urls, while this machine has it. 'cluster install' turns it on. Not in etcd.";
        "dial-initial-cluster" dial_initial_cluster: bool = "false", "also dial each peer at the URLs that --initial-cluster gives for its name, so that members whose addresses have changed can form a quorum and run 'member update'. Not in etcd.";
        "initial-cluster-state" initial_cluster_state: ClusterState = "new", "use new to bootstrap a cluster, or existing to join one after 'member add'. Ignored once the member has data.";
        "initial-cluster-token" initial_cluster_token: String = "etcd-cluster", "string that distinguishes clusters bootstrapped with the same member list. Must be the same on all members.";
        "advertise-client-urls" advertise_client_urls: Urls = "http://localhost:2379", "comma-separated URLs at which clients reach this member. Required if --listen-client-urls is set.";
        "discovery" discovery: String = "", "the URL of a v2 discovery service. Not supported: use --discovery-endpoints.";
        "discovery-token" discovery_token: String = "", "name of the new cluster in the discovery service. Replaces --initial-cluster-token.";
        "discovery-endpoints" discovery_endpoints: Set = "", "comma-separated endpoints of an etcd or Bramble cluster at which the initial members register, instead of --initial-cluster. Ignored once the member has data.";
        "discovery-dial-timeout" discovery_dial_timeout: Nanos = "2s", "time limit of one attempt to connect to the discovery service.";
        "discovery-request-timeout" discovery_request_timeout: Nanos = "5s", "time limit of one request to the discovery service.";
        "discovery-keepalive-time" discovery_keepalive_time: Nanos = "2s", "idle time after which the discovery service is pinged. A value below 10s counts as 10s.";
        "discovery-keepalive-timeout" discovery_keepalive_timeout: Nanos = "6s", "time to wait for the discovery service's response to a ping.";
        "discovery-insecure-transport" discovery_insecure_transport: bool = "true", "connect without TLS to discovery endpoints that have no scheme, unless a certificate file for discovery is set.";
        "discovery-insecure-skip-tls-verify" discovery_insecure_skip_tls_verify: bool = "false", "do not verify the discovery service's certificate.";
        "discovery-cert" discovery_cert: String = "", "client certificate for discovery.";
        "discovery-key" discovery_key: String = "", "private key of --discovery-cert.";
        "discovery-cacert" discovery_cacert: String = "", "trusted CA certificates for discovery.";
        "discovery-user" discovery_user: String = "", "user for discovery: NAME, or NAME:PASSWORD. It must be allowed to read and write the token's keys.";
        "discovery-password" discovery_password: String = "", "password for discovery.";
        "discovery-fallback" discovery_fallback: FallbackProxy = "exit", "action if discovery fails. Only exit is accepted.", no_effect "v2 discovery was removed from etcd";
        "discovery-proxy" discovery_proxy: String = "", "proxy for v2 discovery.", no_effect "v2 discovery was removed from etcd";
        "discovery-srv" discovery_srv: String = "", "domain whose DNS SRV records list the members, instead of --initial-cluster. Ignored once the member has data.";
        "discovery-srv-name" discovery_srv_name: String = "", "suffix of the SRV records' names.";
        "proxy" proxy: ProxyOff = "off", "mode of etcd 3.5's v2 proxy. Only off is accepted.", no_effect "the v2 proxy was removed from etcd";
        "strict-reconfig-check" strict_reconfig_check: bool = "true", "reject membership changes that would cause a loss of quorum.";
        "pre-vote" pre_vote: bool = "true", "run Raft's pre-vote phase, so that a rejoining member does not disrupt the leader.", no_effect "pre-vote is always enabled";
        "auto-compaction-retention" auto_compaction_retention: String = "0", "amount of key history that automatic compaction keeps: a duration such as 30m or a number of hours in periodic mode, a number of revisions in revision mode. 0 disables automatic compaction.";
        "auto-compaction-mode" auto_compaction_mode: String = "periodic", "unit of --auto-compaction-retention: periodic (time) or revision.";
        "v2-deprecation" v2_deprecation: V2Deprecation = "write-only", "stage of the v2 store's removal.", no_effect "there is no v2 store";
    }
    "Security" {
        "cert-file" cert_file: String = "", "server certificate chain (PEM) for https client URLs. TLS files are reloaded when they change.";
        "key-file" key_file: String = "", "private key (PEM) of --cert-file.";
        "client-cert-auth" client_cert_auth: bool = "false", "treat the common name of a client's certificate as its user. Needs --trusted-ca-file, which makes certificates mandatory.";
        "client-cert-file" client_cert_file: String = "", "certificate (PEM) to present when acting as a client. Defaults to --cert-file.";
        "client-key-file" client_key_file: String = "", "private key (PEM) of --client-cert-file.";
        "client-crl-file" client_crl_file: String = "", "certificate revocation list (PEM or DER), or list of revoked keys, for client certificates. Requires --trusted-ca-file.";
        "client-cert-allowed-hostname" client_cert_allowed_hostname: List = "", "comma-separated host names. A client certificate must be valid for one of them. Requires --trusted-ca-file.";
        "client-cert-allowed-cn" client_cert_allowed_cn: List = "", "comma-separated common names. A client certificate must have one of them. Requires --trusted-ca-file. In etcd this exists only in the configuration file.";
        "trusted-ca-file" trusted_ca_file: String = "", "trusted CA certificates (PEM) for verifying clients. Every client then needs a certificate, even without --client-cert-auth.";
        "auto-tls" auto_tls: bool = "false", "generate a self-signed certificate for https client URLs, stored in the data directory.";
        "peer-cert-file" peer_cert_file: String = "", "certificate chain (PEM) for https peer URLs.";
        "peer-key-file" peer_key_file: String = "", "private key (PEM) of --peer-cert-file.";
        "peer-client-cert-auth" peer_client_cert_auth: bool = "false", "require peers to present a certificate signed by a CA in --peer-trusted-ca-file.";
        "peer-client-cert-file" peer_client_cert_file: String = "", "certificate (PEM) to present when connecting to peers. Defaults to --peer-cert-file.";
        "peer-client-key-file" peer_client_key_file: String = "", "private key (PEM) of --peer-client-cert-file.";
        "peer-trusted-ca-file" peer_trusted_ca_file: String = "", "trusted CA certificates (PEM) for verifying peers. Every peer then needs a certificate, even without --peer-client-cert-auth.";
        "peer-cert-allowed-cn" peer_cert_allowed_cn: List = "", "comma-separated common names. A peer certificate must have one of them. Requires --peer-trusted-ca-file.";
        "peer-cert-allowed-hostname" peer_cert_allowed_hostname: List = "", "comma-separated host names. A peer certificate must be valid for one of them. Requires --peer-trusted-ca-file.";
        "peer-auto-tls" peer_auto_tls: bool = "false", "generate a self-signed certificate for https peer URLs. Encrypts peer traffic, but does not authenticate peers: the peer CA, CRL and allowed-name flags are ignored.";
        "peer-crl-file" peer_crl_file: String = "", "certificate revocation list (PEM or DER), or list of revoked keys, for peer certificates. Requires --peer-trusted-ca-file.";
        "peer-skip-client-san-verification" peer_skip_client_san_verification: bool = "false", "do not check that a peer certificate's subject alternative names match the address it connects from.";
        "self-signed-cert-validity" self_signed_cert_validity: u64 = "1", "validity of certificates generated by --auto-tls and --peer-auto-tls, in years.";
        "cipher-suites" cipher_suites: List = "", "comma-separated TLS 1.2 cipher suites to enable, by Go's names. Empty enables all supported ones: ECDHE with AES-GCM or ChaCha20-Poly1305.";
        "tls-min-version" tls_min_version: String = "TLS1.2", "minimum TLS version: TLS1.2 or TLS1.3.";
        "tls-max-version" tls_max_version: String = "", "maximum TLS version: TLS1.2 or TLS1.3. Empty means the latest.";
        "cors" cors: Origins = "", "comma-separated origins whose web pages may use the JSON gateway and read responses (CORS), or * for any. etcd's default is *.";
        "host-whitelist" host_whitelist: Set = "", "comma-separated Host header values accepted on HTTP without TLS, besides the hosts of the advertised http client URLs, or * for any. If unset, web pages must use an IP address, this machine's name or an advertised host, and other clients may use any name. etcd's default is *.";
    }
    "Auth" {
        "auth-token" auth_token: String = "simple", "type of auth tokens: simple, or jwt,sign-method=METHOD,priv-key=FILE,pub-key=FILE,ttl=5m.";
        "bcrypt-cost" bcrypt_cost: u64 = "10", "cost of hashing passwords with bcrypt, 4 to 31.";
        "auth-token-ttl" auth_token_ttl: u64 = "300", "lifetime of an unused simple token, in seconds.";
    }
    "Monitoring" {
        "enable-pprof" enable_pprof: bool = "false", "serve Go's runtime profiles at /debug/pprof.", no_effect "there is no Go runtime to profile";
        "metrics" metrics: String = "basic", "level of detail of /metrics: basic, or extensive to add a latency histogram per gRPC method.";
        "listen-metrics-urls" listen_metrics_urls: Urls = "", "additional comma-separated URLs that serve /metrics and the health checks, but not the client API.";
    }
    "Logging" {
        "logger" logger: String = "", "only zap is accepted. Setting it makes json the default of --log-format.";
        "log-outputs" log_outputs: Set = "default", "comma-separated log destinations: stderr, stdout or file paths. The value default means stderr.";
        "log-level" log_level: String = "info", "minimum level to log: debug, info, warn or error. The levels panic and fatal are treated as error.";
        "log-format" log_format: String = "console", "log line format: console, or json for one object per line. The default is json when the binary is named etcd or --logger is set.";
        "enable-log-rotation" enable_log_rotation: bool = "false", "rotate the log file, which must be the only file in --log-outputs.";
        "log-rotation-config-json" log_rotation_config_json: String = "", "log rotation settings, as a JSON object: maxsize (MiB, default 100), maxage (days) and maxbackups (both default to 0, no limit), localtime and compress (both default to false).";
        "warning-unary-request-duration" warning_unary_request_duration: Nanos = "300ms", "log a warning for unary requests that take longer than this.", no_effect "slow applies are logged instead";
        "warning-apply-duration" warning_apply_duration: Nanos = "100ms", "log a warning when applying a request takes longer than this.";
    }
    "Distributed tracing" {
        "enable-distributed-tracing" enable_distributed_tracing: bool = "false", "export OpenTelemetry traces.", no_effect "tracing is not supported";
        "distributed-tracing-address" distributed_tracing_address: String = "localhost:4317", "address of the trace collector.", no_effect "tracing is not supported";
        "distributed-tracing-service-name" distributed_tracing_service_name: String = "etcd", "service name in the traces.", no_effect "tracing is not supported";
        "distributed-tracing-instance-id" distributed_tracing_instance_id: String = "", "instance id in the traces.", no_effect "tracing is not supported";
        "distributed-tracing-sampling-rate" distributed_tracing_sampling_rate: i64 = "0", "number of spans sampled per million.", no_effect "tracing is not supported";
    }
    "Features" {
        "corrupt-check-time" corrupt_check_time: Nanos = "6h", "interval of the corruption check, which compares hashes of the members' data. 0 disables it, which is the default with --on-corruption=stop.";
        "compact-hash-check-enabled" compact_hash_check_enabled: bool = "false", "compare hashes of the members' data after compactions. Same as --feature-gates=CompactHashCheck=true.";
        "compact-hash-check-time" compact_hash_check_time: Nanos = "1m0s", "minimum time between the hash comparisons enabled by the CompactHashCheck feature gate.";
        "compaction-batch-limit" compaction_batch_limit: i64 = "1000", "maximum number of revisions deleted per compaction batch.", no_effect "compaction batches are always short";
        "compaction-sleep-interval" compaction_sleep_interval: Nanos = "10ms", "pause between compaction batches.", no_effect "compaction yields to waiting requests between batches";
        "downgrade-check-time" downgrade_check_time: Nanos = "5s", "interval of the downgrade status check.", no_effect "downgrades are not supported";
        "watch-progress-notify-interval" watch_progress_notify_interval: Nanos = "10m0s", "interval of progress notifications for idle watches that request them, at least 100ms.";
        "default-watch-progress-notify-interval" default_watch_progress_notify_interval: Nanos = "10m0s", "interval to use if --watch-progress-notify-interval is not set. The packaged service sets it to 5s, as k3s and kubeadm do. Not in etcd.";
        "bootstrap-defrag-threshold-megabytes" bootstrap_defrag_threshold_megabytes: u64 = "0", "defragment at startup if that frees at least this many megabytes.", no_effect "use --auto-defrag, which works while the server runs";
        "max-learners" max_learners: i64 = "1", "maximum number of learners (non-voting members) in the cluster.";
    }
    "Scheduled backups (not in etcd)" {
        "backup-dir" backup_dir: String = "", "existing directory for compressed snapshots, preferably on another disk. No backups are taken unless this flag, --backup-url or --backup-default-dir is set.";
        "backup-url" backup_url: String = "", "bucket for the backups instead of a directory, as s3://BUCKET/PREFIX?OPTION=VALUE&... The options are endpoint, region, path-style, ca-file and credentials-file. The usual AWS_ variables supply the keys and any missing option.";
        "backup-default-dir" backup_default_dir: String = "", "directory to use if neither --backup-dir nor --backup-url is set. The packaged service sets it.";
        "backup-interval" backup_interval: Interval = "12h", "time between backups, such as 6h or 1d, and at least 1s. No backup is written if nothing has changed.";
        "backup-log-interval" backup_log_interval: Interval = "0s", "also send the changes since the last backup this often, such as 10s, so that a restore reaches the newest write or any moment. 0 turns it off; otherwise at least 1s. With --backup-default-dir in use, the default is 2m.";
        "backup-retention" backup_retention: u64 = "5", "number of scheduled backups of this member to keep, at least 1. Up to one fewer early ones are kept beside them, and with a log all those of the last day while there is space. Backups of an earlier store with the same name are never removed.";
        "backup-keep-hourly" backup_keep_hourly: u64 = "0", "also keep the last backup of this many hours that have one.";
        "backup-keep-daily" backup_keep_daily: u64 = "0", "also keep the last backup of this many days (UTC) that have one.";
        "backup-keep-weekly" backup_keep_weekly: u64 = "0", "also keep the last backup of this many weeks that have one.";
        "backup-recipient" backup_recipient: List = "", "comma-separated public keys of the age tool (age1...) to encrypt the backups to. May be repeated.";
        "backup-no-encryption" backup_no_encryption: bool = "false", "let backups to a bucket, a share or a FUSE mount carry their files, such as k3s's token, without --backup-recipient. Otherwise such a destination gets those files only if it already has them.";
        "backup-include" backup_include: List = "", "comma-separated files or directories that each backup carries, such as k3s's token. PATH=SOURCE reads PATH from another place, or from the systemd credential called SOURCE. May be repeated.";
        "restore-if-empty" restore_if_empty: bool = "false", "if a single member has no data, restore its newest backup at startup, with a revision bump. It waits for one instead of starting empty.";
    }
    "Quota (not in etcd)" {
        "auto-disarm-nospace" auto_disarm_nospace: bool = "false", "recover from a full store: admit the writes that Kubernetes needs to delete and compact, compact its old revisions early, and clear the NOSPACE alarm below 90% of --quota-backend-bytes. The packaged service sets it.";
        "auto-defrag" auto_defrag: bool = "false", "defragment in the background when most of the database file is free. The packaged service sets it.";
    }
    "Memory (not in etcd)" {
        "memory-limit" memory_limit: Size = "0", "memory use at which writes are rejected, in bytes or with a unit, such as 256M. It is also divided among connections, requests, responses and watches. 0 means half of the machine's or container's memory (at most 512 MiB for a 32-bit binary); a negative value disables the limit. The minimum is 67108864 (64 MiB).";
    }
    "Flash storage (not in etcd)" {
        "wal-page-size" wal_page_size: Size = "", "size of the disk's flash page, in bytes or with a unit, such as 16K. No two WAL syncs share a page, so a power cut that destroys the page being written loses no acknowledged write. By default, pages have 16384 bytes, and a power cut also skips revisions or terms in case the disk ignored syncs. A given size trusts the disk and skips nothing, but causes more checkpoints. 0 packs syncs into 512-byte sectors.";
    }
    "Corruption (not in etcd)" {
        "on-corruption" on_corruption: OnCorruption = "repair", "use repair to rebuild corrupt data from local files or from the other members whenever that loses nothing, or stop to exit and leave the files as they are.";
        "scrub-interval" scrub_interval: Interval = "24h", "time between background reads of the checkpoint and the WAL that look for corruption, at least 1s. The newest backup and its log are read as often, and at least every 6h. 0 disables them.";
    }
    "Relaxed durability (not in etcd)" {
        "relaxed-prefixes" relaxed_prefixes: List = "", "comma-separated key prefixes whose writes are acknowledged before they are synced to disk. A power cut may lose the most recent of these writes; other keys are unaffected. Reduces flash wear from node leases, leader election and events. Ignored in a cluster of several members. Empty disables relaxed durability.";
        "relaxed-leases" relaxed_leases: bool = "false", "also use relaxed durability for granting leases, and for revoking leases that hold only relaxed keys. Requires --relaxed-prefixes.";
        "relaxed-interval" relaxed_interval: Interval = "10s", "maximum time until a relaxed write is synced to disk.";
    }
    "Unsafe" {
        "force-new-cluster" force_new_cluster: bool = "false", "remove all other members and continue as a one-member cluster with this member's data. Use it to recover from a permanent loss of quorum.";
        "unsafe-no-fsync" unsafe_no_fsync: bool = "false", "acknowledge writes without syncing them to disk. A power cut then loses data.";
    }
}
