//! The service's variables: finds the owner's, and gives those and the switch's to a new card.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, mem};

use bramble_core::config::server_config::server_config;
use bramble_core::config::{ListenAddr, Url};
use bramble_core::host::MountOption;

use crate::board::machine::environment;
use crate::board::machine::folder::{self, INSTALLED};
use crate::board::machine::paths::{
    BACKUP_DROP_IN, CLUSTER_DROP_IN, FOUNDING_SETTINGS, OWNERS_VARIABLES, TRIAL_DROP_IN,
    TUNING_DROP_IN,
};
use crate::board::model::service::encryption::{NO_ENCRYPTION, RECIPIENTS};
use crate::board::model::service::tuning::{METRICS, Tuning};
use crate::board::model::service::{Service, remount};
use crate::terminal::Result;

/// The variable that follows from a board's memory. Only that board's new card gets it.
pub const MEMORY_LIMIT: &str = "ETCD_MEMORY_LIMIT";
/// The variables, after `ETCD_`, that name no file, address or identity, and cannot open a closed
/// store.
const PORTABLE: &str = "AUTH_TOKEN_TTL AUTO_COMPACTION_* AUTO_DEFRAG AUTO_DISARM_NOSPACE BACKUP_INTERVAL BACKUP_KEEP_* \
    BACKUP_LOG_INTERVAL BACKUP_RETENTION BCRYPT_COST CIPHER_SUITES COMPACT_HASH_* CORRUPT_CHECK_TIME CORS DEFAULT_WATCH_* \
    ELECTION_TIMEOUT ENABLE_GRPC_GATEWAY FEATURE_GATES GRPC_KEEPALIVE_* HEARTBEAT_INTERVAL HOST_WHITELIST INITIAL_CORRUPT_CHECK \
    LISTEN_METRICS_URLS LOG_FORMAT LOG_LEVEL MAX_* MEMORY_LIMIT METRICS ON_CORRUPTION QUOTA_BACKEND_BYTES RELAXED_* SCRUB_INTERVAL \
    SNAPSHOT_* SOCKET_REUSE_* STRICT_RECONFIG_CHECK TLS_* WARNING_* WATCH_*";
/// The variables that a new card gets in another way.
const PROVIDED: &str = "NAME BACKUP_DIR BACKUP_URL BACKUP_RECIPIENT BACKUP_NO_ENCRYPTION";
/// The package's own assignments.
const PACKAGED: &str = include_str!("../../../../../systemd/bramble.service");

/// Whether `name` is among the space-separated `patterns`, in which a star matches any ending.
pub fn is_among(name: &str, patterns: &str) -> bool {
    patterns.split_whitespace().any(|pattern| {
        pattern.strip_suffix('*').map_or(name == pattern, |start| name.starts_with(start))
    })
}

/// Whether a new card may get this variable, which may come from a backup. Neither part then needs
/// quotes.
pub fn is_portable(name: &str, value: &str) -> bool {
    let is_plain = |text: &str, signs: &[u8]| {
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte))
    };
    name.strip_prefix("ETCD_").is_some_and(|flag| is_among(flag, PORTABLE) && is_plain(flag, b"_"))
        && is_plain(value, b"/.-_:,=*[]")
}

/// The server's variables that neither the package nor a command has set. The store's disk counts
/// as the owner's choice.
pub fn of_owner(service: &Service) -> Result<BTreeMap<String, String>> {
    let mut generated = environment::in_unit(PACKAGED);
    for path in [TUNING_DROP_IN, CLUSTER_DROP_IN, BACKUP_DROP_IN, TRIAL_DROP_IN] {
        generated.extend(environment::in_unit(&folder::read_if_exists(path)?.unwrap_or_default()));
    }
    for path in [FOUNDING_SETTINGS, &format!("{INSTALLED}/bramble.env")] {
        generated.extend(environment::read_file(path)?);
    }
    let is_owners = |variable: &&(String, String)| {
        variable.0.strip_prefix("ETCD_").is_some_and(|flag| !is_among(flag, PROVIDED))
            && !generated.contains(variable)
    };
    Ok(service.environment.iter().filter(is_owners).cloned().collect())
}

/// Those of `wanted` with which the service would still start.
pub fn usable(mut wanted: BTreeMap<String, String>, service: &Service) -> BTreeMap<String, String> {
    wanted.retain(|name, value| {
        is_portable(name, value) && (name != METRICS.0 || can_serve_metrics(value, service))
    });
    let is_valid = |added: &BTreeMap<String, String>| {
        let all = BTreeMap::from_iter(service.environment.iter().cloned().chain(added.clone()));
        server_config(&[], &Vec::from_iter(all)).is_ok()
    };
    // Some are valid only together, such as the two timeouts of Raft.
    if is_valid(&wanted) {
        return wanted;
    }
    let mut valid = BTreeMap::new();
    for (name, value) in wanted {
        valid.insert(name.clone(), value);
        if !is_valid(&valid) {
            valid.remove(&name);
        }
    }
    valid
}

/// The service's settings with those of `recorded` added, unless that changes nothing. A restore
/// never opens a closed store.
pub fn inherit(mut recorded: Tuning, service: &Service) -> Option<Tuning> {
    let mut tuning = service.tuning.clone();
    // A cluster has certificates of its own, and syncs every write.
    if service.boards.is_none() {
        if recorded.tls && Tuning::tls_conflict(service).is_none() {
            tuning = tuning.closed();
        }
        tuning.low_wear |= recorded.low_wear;
        tuning.long_commit |= recorded.low_wear
            && recorded.long_commit
            && !remount::is_declined(MountOption::LongCommit);
    } else {
        recorded.variables.retain(|name, _| !tuning.variables.contains_key(name));
    }
    // The metrics listener of a newly closed store must be usable too.
    let mut wanted = mem::replace(&mut tuning.variables, service.tuning.variables.clone());
    wanted.extend(
        recorded.variables.into_iter().filter(|(name, value)| Tuning::accepts(name, value)),
    );
    tuning.variables.extend(usable(wanted, service));
    (tuning != service.tuning).then_some(tuning)
}

/// Whether this board has the addresses of `urls`, and no other program has their ports.
fn can_serve_metrics(urls: &str, service: &Service) -> bool {
    let is_own = |port: &str| {
        let mut listeners = service.config.listen_metrics_urls.iter();
        listeners.any(|url| matches!(url.addr, ListenAddr::Tcp(address) if address.port().to_string() == port))
    };
    let can_bind = |url: &Url| {
        if is_own(url.port()) {
            TcpListener::bind((url.hostname(), 0)).is_ok()
        } else {
            TcpListener::bind(&url.host).is_ok()
        }
    };
    Url::list(urls)
        .is_ok_and(|urls| urls.iter().all(|url| url.text.starts_with("http://") && can_bind(url)))
}

/// Adds portable `variables` to the owner's file.
pub fn append(variables: &BTreeMap<String, String>) -> Result<()> {
    if variables.is_empty() {
        return Ok(());
    }
    let path = Path::new(OWNERS_VARIABLES);
    let text = folder::read_if_exists(path)?.unwrap_or_default();
    let mut lines: Vec<String> = text.lines().map(|line| format!("{line}\n")).collect();
    for line in variables.iter().map(|(name, value)| format!("{name}={value}\n")) {
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    // The owner may have closed the file, for a bucket's keys.
    folder::write_with_mode(
        path,
        lines.concat().as_bytes(),
        fs::metadata(path).map_or(0o644, |file| file.mode() & 0o777),
    )
}

/// Whether the running server has started without one of its portable variables, or without the
/// choice about its backups' encryption.
pub fn is_restart_due(service: &Service) -> Result<bool> {
    let running = service.found.process_environment()?;
    Ok(service.environment.iter().any(|(name, value)| {
        let is_choice = name == RECIPIENTS || name == NO_ENCRYPTION;
        (is_portable(name, value) || is_choice) && running.get(name) != Some(value)
    }))
}
