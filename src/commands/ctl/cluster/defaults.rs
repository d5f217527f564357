//! The client certificate that the commands use when none is given.

use std::path::Path;

use bramble_core::config::LOOPBACK_TLS_DIR;

use crate::board::machine::folder::{CA_CERT, CLIENT_CERT, CLIENT_KEY, INSTALLED, ROSTER};
use crate::board::model::service::tuning::{Tuning, has_plain_listener};
use crate::frontend::flags::GlobalFlags;
use crate::frontend::session::KUBEADM_PKI;

const KUBEADM_FILES: [&str; 3] = ["ca.crt", "healthcheck-client.crt", "healthcheck-client.key"];
const KUBEADM_MANIFESTS: &str = "/etc/kubernetes/manifests";

/// Makes the client certificate of an installed folder, of a closed store or of kubeadm the
/// default. It has no effect if a flag or a variable says where or how to connect.
pub fn use_installed_certificates(flags: &mut GlobalFlags) {
    let says_where = !flags.endpoints.is_empty() || flags.discovery_srv.is_some();
    let names_files = flags.cacert.is_some() || flags.cert.is_some() || flags.key.is_some();
    let says_how = flags.insecure_transport.is_some() || flags.insecure_skip_tls_verify.is_some();
    if says_where || names_files || says_how {
        return;
    }
    let (dir, files) = if Path::new(INSTALLED).join(ROSTER).exists() {
        (INSTALLED, [CA_CERT, CLIENT_CERT, CLIENT_KEY])
    } else if has_closed_store() {
        (LOOPBACK_TLS_DIR, [CA_CERT, CLIENT_CERT, CLIENT_KEY])
    } else if has_stacked_etcd() {
        (KUBEADM_PKI, KUBEADM_FILES)
    } else {
        return;
    };
    [flags.cacert, flags.cert, flags.key] = files.map(|file| Some(format!("{dir}/{file}")));
}

/// The package closes its store also on a node whose stacked etcd has the port.
fn has_closed_store() -> bool {
    Tuning::read().is_ok_and(|tuning| tuning.tls)
        && !has_plain_listener()
        && !Path::new(KUBEADM_MANIFESTS).join("etcd.yaml").exists()
}

/// A node keeps the certificates after a move to an external datastore, but not the manifest. The
/// pod has no manifests at all.
fn has_stacked_etcd() -> bool {
    let manifests = Path::new(KUBEADM_MANIFESTS);
    Path::new(KUBEADM_PKI).join(KUBEADM_FILES[1]).exists()
        && (manifests.join("etcd.yaml").exists() || !manifests.exists())
}
