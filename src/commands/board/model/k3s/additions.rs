//! Finds the owner's additions to k3s's directories, which no setting names. It changes nothing.

use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::pending_file::parent;

use crate::board::machine::paths::{HOLD, K3S_DROP_IN};

/// The directory of the manifests that k3s applies, within the server's.
pub const MANIFESTS: &str = "manifests";
/// The ending of a file that makes k3s ignore the manifest of the same name.
pub const SKIP_SUFFIX: &str = ".skip";
/// The most markers that are recorded, and restored.
pub const MAX_MARKERS: usize = 256;

/// The package's drop-in of `k3s.service`, which an owner without dpkg has copied.
const STOP_DROP_IN: &str = "k3s.service.d/bramble-copy.conf";
/// The manifests and the kubelet's drop-ins that k3s writes at each start.
const GENERATED: &str = "ccm.yaml coredns.yaml gateway-api-crd.yaml local-storage.yaml metrics-server rolebindings.yaml runtimes.yaml traefik.yaml \
    00-k3s-defaults.conf 10-cli-config.conf 20-cli-config-dir";

/// The markers in [`MANIFESTS`] and its subdirectories, relative to it. Without one, k3s would
/// overwrite the owner's version of a packaged component.
pub fn skip_markers(server_dir: &Path) -> Vec<String> {
    let dir = server_dir.join(MANIFESTS);
    let paths = entries(&dir)
        .into_iter()
        .flat_map(|path| if path.is_dir() { entries(&path) } else { vec![path] });
    let names = paths.filter_map(|path| Some(path.strip_prefix(&dir).ok()?.to_str()?.to_owned()));
    names.filter(|name| name.ends_with(SKIP_SUFFIX)).take(MAX_MARKERS).collect()
}

/// The additions that backups do not carry: drop-ins of the unit, the kubelet and containerd,
/// containerd's templates, and manifests.
pub fn left_out(server_dir: &Path) -> Vec<PathBuf> {
    let agent = server_dir.with_file_name("agent").join("etc");
    let mut paths = Vec::new();
    for path in entries(&agent.join("containerd")) {
        match path.to_string_lossy() {
            name if name.ends_with(".tmpl") => paths.push(path.clone()),
            name if name.ends_with(".toml.d") => paths.extend(entries(&path)),
            _ => {}
        }
    }
    for dir in
        [parent(Path::new(K3S_DROP_IN)), &agent.join("kubelet.conf.d"), &server_dir.join(MANIFESTS)]
    {
        paths.extend(entries(dir));
    }
    let is_generated = |path: &Path| {
        GENERATED
            .split_whitespace()
            .chain([K3S_DROP_IN, HOLD, STOP_DROP_IN])
            .any(|name| path.ends_with(name))
    };
    paths.retain(|path| !is_generated(path) && !path.to_string_lossy().ends_with(SKIP_SUFFIX));
    paths
}

/// The visible entries of `dir`, in order. k3s and systemd ignore hidden ones.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let visible = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    let mut paths = Vec::from_iter(visible.map(|entry| entry.path()));
    paths.sort();
    paths
}
