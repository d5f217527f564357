//! The facts about an installation that are fixed at startup: how it is managed, and whether its
//! store survives a reboot.

use std::path::PathBuf;

use crate::config::{CLUSTER_DIR, Config, LOOPBACK_TLS_DIR, ListenAddr, has_default_listener};
use crate::error::Installation;
use crate::host::{Volatility, volatility};

/// A variable that the packaged unit sets. It is empty while backups are off.
const SERVICE_VARIABLE: &str = "ETCD_BACKUP_DEFAULT_DIR";
/// The directory of the certificates in kubeadm's manifest.
const KUBEADM_CERTIFICATES: &str = "/etc/kubernetes/pki/etcd";

/// How a member is installed. A finding prints only commands that work there.
#[derive(Clone, Debug, Default)]
pub(crate) struct Setup {
    /// The member runs as the packaged service, which `bramble backup` configures.
    pub is_service: bool,
    /// `bramble cluster` set the member up.
    pub is_managed: bool,
    /// The member has the certificates with which the package closes its store.
    pub has_loopback_tls: bool,
    /// The member has kubeadm's certificates.
    pub is_kubeadm: bool,
    pub exposure: Exposure,
    /// The service is open, although the owner has not chosen a listener.
    pub is_open_by_default: bool,
    pub volatile: Option<VolatileStore>,
    /// The peers' revocation list, or else the clients'.
    pub revocation_list: Option<PathBuf>,
    /// Where a browser on this machine finds the status page without a certificate.
    pub page_url: Option<String>,
    pub has_backups: bool,
    /// The public keys of encrypted backups. The list is empty for a caller who may not see them.
    pub recipients: Option<Vec<String>>,
    /// The directory of the scheduled backups, if they go to one.
    pub backup_dir: Option<PathBuf>,
}

/// From where a client can connect without a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exposure {
    #[default]
    Closed,
    Board,
    Network,
}

impl Exposure {
    fn of(config: &Config) -> Exposure {
        let needs_certificate =
            config.client_tls.trusted_ca_file.is_some() || config.client_tls.client_cert_auth;
        let exposures = config.listen_client_urls.iter().map(|listener| match listener.addr {
            // A socket has the permissions of its file.
            ListenAddr::Unix(_) => Exposure::Closed,
            ListenAddr::Tcp(_) if listener.tls && needs_certificate => Exposure::Closed,
            ListenAddr::Tcp(address) if address.ip().is_loopback() => Exposure::Board,
            ListenAddr::Tcp(_) => Exposure::Network,
        });
        exposures.max().unwrap_or_default()
    }
}

/// A directory of the store that does not survive a reboot.
#[derive(Clone, Debug)]
pub(crate) struct VolatileStore {
    pub dir: PathBuf,
    pub kind: Volatility,
}

fn page_url(config: &Config) -> Option<String> {
    let clients = if config.listen_client_http_urls.is_empty() {
        &config.listen_client_urls
    } else {
        &config.listen_client_http_urls
    };
    let address = config
        .listen_metrics_urls
        .iter()
        .chain(clients)
        .find_map(|listener| listener.url.strip_prefix("http://"))?;
    Some(match address.rsplit_once(':')? {
        ("" | "0.0.0.0" | "[::]", port) => format!("http://127.0.0.1:{port}/status"),
        _ => format!("http://{address}/status"),
    })
}

impl Setup {
    /// Inspects the existing directories of `config`, and logs a warning if one is volatile.
    pub fn inspect(config: &Config) -> Setup {
        let mut dirs = [&config.data_dir].into_iter().chain(&config.wal_dir);
        let volatile =
            dirs.find_map(|dir| Some(VolatileStore { dir: dir.clone(), kind: volatility(dir)? }));
        if let Some(VolatileStore { dir, kind }) = &volatile {
            log::warn!(path:% = dir.display(); "the store is {kind}: save a snapshot, and restore it to a disk");
        }
        Setup { volatile, ..Setup::of(config) }
    }

    /// The facts that need no access to the disk.
    pub fn of(config: &Config) -> Setup {
        let files = [&config.peer_tls.cert_file, &config.peer_tls.trusted_ca_file];
        let has_certificate_in =
            |dir| files.into_iter().flatten().any(|file| file.starts_with(dir));
        let is_service = std::env::var_os(SERVICE_VARIABLE).is_some();
        let listener = std::env::var("ETCD_LISTEN_CLIENT_URLS").ok();
        Setup {
            is_service,
            is_managed: has_certificate_in(CLUSTER_DIR),
            has_loopback_tls: has_certificate_in(LOOPBACK_TLS_DIR),
            is_kubeadm: has_certificate_in(KUBEADM_CERTIFICATES),
            exposure: Exposure::of(config),
            is_open_by_default: is_service && has_default_listener(config, listener.as_deref()),
            volatile: None,
            page_url: page_url(config),
            revocation_list: config
                .peer_tls
                .crl_file
                .as_ref()
                .or(config.client_tls.crl_file.as_ref())
                .cloned(),
            has_backups: config.backups.is_some(),
            recipients: config
                .backups
                .as_ref()
                .map(|backups| backups.recipients.clone())
                .filter(|keys| !keys.is_empty()),
            backup_dir: config
                .backups
                .as_ref()
                .filter(|backups| backups.bucket.is_none())
                .map(|backups| backups.dir.clone()),
        }
    }

    pub fn installation(&self) -> Installation {
        match self {
            Setup { is_managed: true, .. } => Installation::ClusterService,
            Setup { is_service: true, .. } => Installation::Service,
            Setup { is_kubeadm: true, .. } => Installation::StaticPod,
            Setup { .. } => Installation::BareBinary,
        }
    }
}
