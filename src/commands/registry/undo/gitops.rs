//! Recognises the objects that a controller deletes with their manager, such as an Argo CD
//! Application, although they may be in another namespace and do not name it as their owner.
//!
//! A manager and its objects have a *tag* in common.

use serde_json::Value;

use super::super::fields::text;
use super::super::names::Name;

const APPLICATIONS: &str = "applications.argoproj.io";
const KUSTOMIZATIONS: &str = "kustomizations.kustomize.toolkit.fluxcd.io";
const HELM_RELEASES: &str = "helmreleases.helm.toolkit.fluxcd.io";
/// k3s uninstalls a release when the object of this resource with its name is deleted.
const K3S_CHARTS: &str = "helmcharts.helm.cattle.io";
/// The resources whose controller creates whatever objects of theirs are missing.
pub const MANAGERS: [&str; 5] =
    [APPLICATIONS, "applicationsets.argoproj.io", KUSTOMIZATIONS, HELM_RELEASES, K3S_CHARTS];

/// The tags of the objects that `manager` deletes.
pub fn managed_tags(manager: &Name, object: &Value) -> Vec<String> {
    let Name { resource, namespace, name } = manager;
    match resource.as_str() {
        APPLICATIONS => vec![format!("argocd/{name}"), format!("argocd/{namespace}_{name}")],
        KUSTOMIZATIONS => vec![format!("kustomize/{namespace}/{name}")],
        HELM_RELEASES => {
            let release = object["status"]["history"][0]["name"].as_str().unwrap_or(name);
            vec![format!("helm/{namespace}/{name}"), format!("release/{release}")]
        }
        K3S_CHARTS => vec![format!("release/{name}")],
        _ => Vec::new(),
    }
}

/// The tags of `object`. `release` is the Helm release whose newest record it is, if any.
pub fn tags(object: &Value, release: Option<&str>) -> Vec<String> {
    let label = |key: &str| object["metadata"]["labels"][key].as_str();
    let id = text(&object["metadata"]["annotations"]["argocd.argoproj.io/tracking-id"]);
    let application = id
        .split_once(':')
        .map(|(application, _)| application)
        .or(label("argocd.argoproj.io/instance"))
        .or(label("app.kubernetes.io/instance"));
    let mut tags = Vec::from_iter(application.map(|name| format!("argocd/{name}")));
    for kind in ["kustomize", "helm"] {
        let field = |field| label(&format!("{kind}.toolkit.fluxcd.io/{field}"));
        let manager = field("namespace").zip(field("name"));
        tags.extend(manager.map(|(namespace, name)| format!("{kind}/{namespace}/{name}")));
    }
    tags.extend(release.map(|name| format!("release/{name}")));
    tags
}
