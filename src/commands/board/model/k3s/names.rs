//! Maps kube-apiserver's keys (`/registry/RESOURCE/[NAMESPACE/]NAME`) to and from the resource
//! names that kubectl uses: `nodes`, `services`, `backups.example.com`.

/// The default of kube-apiserver's `--etcd-prefix`.
pub const PREFIX: &str = "/registry";

pub const NAMESPACES: &str = "namespaces";
pub const DEFINITIONS: &str = "customresourcedefinitions";
pub const VOLUMES: &str = "persistentvolumes";
pub const CLAIMS: &str = "persistentvolumeclaims";

/// The most names that a sentence lists.
const MAX_LISTED: usize = 10;

/// Resources whose key path differs from their name, as (name, path).
const IRREGULAR_PATHS: [(&str, &str); 5] = [
    ("nodes", "minions"),
    ("services", "services/specs"),
    ("endpoints", "services/endpoints"),
    ("replicationcontrollers", "controllers"),
    ("ingresses", "ingress"),
];
/// Resources whose key path has an API group that kubectl omits, as (name, path).
const WITHOUT_GROUP: [(&str, &str); 2] = [
    ("customresourcedefinitions", "apiextensions.k8s.io/customresourcedefinitions"),
    ("apiservices", "apiregistration.k8s.io/apiservices"),
];

/// The resources that kube-apiserver stores, as `PLURAL` or `PLURAL:SHORT_NAME`. They take
/// precedence over custom resources of the same name. A newer resource is found by its keys.
const BUILT_IN: &str = "apiservices certificatesigningrequests:csr clusterrolebindings clusterroles clustertrustbundles \
    configmaps:cm controllerrevisions cronjobs:cj csidrivers csinodes csistoragecapacities customresourcedefinitions:crd \
    daemonsets:ds deployments:deploy deviceclasses devicetaintrules endpoints:ep endpointslices events:ev flowschemas \
    horizontalpodautoscalers:hpa ingressclasses ingresses:ing ipaddresses:ip jobs leasecandidates leases limitranges:limits \
    mutatingadmissionpolicies mutatingadmissionpolicybindings mutatingwebhookconfigurations namespaces:ns \
    networkpolicies:netpol nodes:no persistentvolumeclaims:pvc persistentvolumes:pv podcertificaterequests \
    poddisruptionbudgets:pdb pods:po podtemplates priorityclasses:pc prioritylevelconfigurations replicasets:rs \
    replicationcontrollers:rc resourceclaims resourceclaimtemplates resourcequotas:quota resourceslices rolebindings roles \
    runtimeclasses secrets serviceaccounts:sa servicecidrs services:svc statefulsets:sts storageclasses:sc \
    storageversionmigrations storageversions validatingadmissionpolicies validatingadmissionpolicybindings \
    validatingwebhookconfigurations volumeattachments volumeattributesclasses:vac";
/// The built-in API groups that end in `.k8s.io`, without that suffix.
const BUILT_IN_GROUPS: &str = "admissionregistration apiextensions apiregistration certificates coordination discovery events \
    flowcontrol.apiserver internal.apiserver lifecycle networking node rbac.authorization resource scheduling storage \
    storagemigration";

/// The identity of a Kubernetes object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The plural resource name, such as `pods`.
    pub resource: String,
    /// The namespace; empty for cluster-scoped objects.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl Name {
    pub fn new(resource: &str, namespace: &str, name: &str) -> Name {
        Name {
            resource: resource.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// The name of an object that has no namespace.
    pub fn cluster_wide(resource: &str, name: &str) -> Name {
        Name::new(resource, "", name)
    }

    /// The key under which kube-apiserver stores the object.
    pub fn key(&self, prefix: &str) -> String {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        [&path(&self.resource, prefix), &self.namespace, slash, &self.name].concat()
    }

    /// The name of the definition, if the object is a custom resource.
    pub fn definition(&self) -> Option<Name> {
        self.resource.contains('.').then(|| Name::cluster_wide(DEFINITIONS, &self.resource))
    }

    /// Parses a key under `prefix`. Returns `None` if it is not the key of a Kubernetes object.
    pub fn parse(key: &[u8], prefix: &str) -> Option<Name> {
        let path = std::str::from_utf8(key).ok()?.strip_prefix(prefix)?.strip_prefix('/')?;
        let special = IRREGULAR_PATHS
            .iter()
            .chain(&WITHOUT_GROUP)
            .find(|(_, stored)| strip_resource(path, stored).is_some());
        let (resource, rest) = match special {
            Some((resource, stored)) => ((*resource).to_owned(), strip_resource(path, stored)?),
            None => {
                let (first, rest) = path.split_once('/')?;
                match rest.split_once('/') {
                    // Only API groups contain dots.
                    Some((plural, rest)) if first.contains('.') => {
                        (format!("{plural}.{first}"), rest)
                    }
                    _ => (first.to_owned(), rest),
                }
            }
        };
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Some(Name { resource, namespace: namespace.to_owned(), name: name.to_owned() })
    }

    /// Whether the object is an Event or a lease.
    pub fn is_ephemeral(&self) -> bool {
        matches!(self.resource.as_str(), "events" | "leases" | "masterleases" | "peerserverleases")
    }

    /// Whether the object is in `namespace`, or is that namespace.
    pub fn belongs_to(&self, namespace: &str) -> bool {
        self.namespace == namespace || self.resource == "namespaces" && self.name == namespace
    }
}

fn strip_resource<'p>(path: &'p str, resource: &str) -> Option<&'p str> {
    path.strip_prefix(resource)?.strip_prefix('/')
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{}/{}{slash}{}", self.resource, self.namespace, self.name)
    }
}

/// This namespace cannot be deleted, so its UID identifies a cluster.
pub fn system_namespace() -> Name {
    Name::cluster_wide(NAMESPACES, "kube-system")
}

/// Lists the first few of `names` for a sentence, and counts the rest.
pub fn enumerate(names: &[&Name]) -> String {
    let listed = Vec::from_iter(names.iter().take(MAX_LISTED).map(ToString::to_string)).join(", ");
    if names.len() > MAX_LISTED {
        format!("{listed} and {} more", names.len() - MAX_LISTED)
    } else {
        listed
    }
}

/// Returns the key prefix, with a trailing slash, of a plural name such as `pods` or
/// `backups.example.com`.
pub fn path(resource: &str, prefix: &str) -> String {
    let known = IRREGULAR_PATHS.iter().chain(&WITHOUT_GROUP).find(|(name, _)| *name == resource);
    match (known, resource.split_once('.')) {
        (Some((_, stored)), _) => [prefix, "/", stored, "/"].concat(),
        (None, Some((plural, group))) => [prefix, "/", group, "/", plural, "/"].concat(),
        (None, None) => [prefix, "/", resource, "/"].concat(),
    }
}

/// Finds the plural name of a built-in resource, given a lowercase name that kubectl accepts:
/// `deploy`, `deployment`, `deployments.apps` or `deployment.v1.apps`.
pub fn built_in(word: &str) -> Option<&'static str> {
    let (name, group) = word.split_once('.').unwrap_or((word, ""));
    if !is_built_in_group(without_version(group)) {
        return None;
    }
    let wanted = plural(name);
    BUILT_IN.split(' ').find_map(|entry| {
        let (resource, short) = entry.split_once(':').unwrap_or((entry, entry));
        (resource == wanted || short == name || name.strip_suffix('s') == Some(short))
            .then_some(resource)
    })
}

/// Whether kube-apiserver itself serves `group`. The group of a custom resource must contain a dot.
pub fn is_built_in_group(group: &str) -> bool {
    !group.contains('.')
        || group
            .strip_suffix(".k8s.io")
            .is_some_and(|name| BUILT_IN_GROUPS.split(' ').any(|known| known == name))
}

/// Removes a leading version, as in `v1beta1.example.com`.
pub fn without_version(group: &str) -> &str {
    match (group.as_bytes(), group.split_once('.')) {
        ([b'v', b'0'..=b'9', ..], Some((_, rest))) => rest,
        _ => group,
    }
}

/// Guesses the plural of a lowercase name, which may be followed by a group.
pub fn plural(word: &str) -> String {
    let (word, group) =
        word.split_once('.').map_or((word, None), |(word, group)| (word, Some(group)));
    let plural = match word {
        "endpoints" => "endpoints".to_owned(),
        _ if word.ends_with("ss") || word.ends_with("ch") => format!("{word}es"),
        _ if word.ends_with('s') => word.to_owned(),
        _ if word.ends_with('y')
            && !["ay", "ey", "oy", "uy"].iter().any(|end| word.ends_with(end)) =>
        {
            format!("{}ies", &word[..word.len() - 1])
        }
        _ => format!("{word}s"),
    };
    group.map_or(plural.clone(), |group| format!("{plural}.{group}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_map_to_kubectl_names() {
        for (key, name) in [
            ("/registry/pods/default/web-1", "pods/default/web-1"),
            ("/registry/minions/pi-1", "nodes/pi-1"),
            ("/registry/services/specs/default/kubernetes", "services/default/kubernetes"),
            ("/registry/services/endpoints/default/kubernetes", "endpoints/default/kubernetes"),
            ("/registry/apiregistration.k8s.io/apiservices/v1.apps", "apiservices/v1.apps"),
            (
                "/registry/example.com/backups/default/nightly",
                "backups.example.com/default/nightly",
            ),
            ("/registry/masterleases/192.168.1.10", "masterleases/192.168.1.10"),
        ] {
            assert_eq!(Name::parse(key.as_bytes(), PREFIX).unwrap().to_string(), name);
        }
        assert_eq!(
            (Name::parse(b"compact_rev_key", PREFIX), Name::parse(b"/registry/\xff/a", PREFIX)),
            (None, None)
        );
    }

    #[test]
    fn resource_names_map_to_key_prefixes() {
        for (resource, expected) in [
            ("pod", "/registry/pods/"),
            ("gateway.gateway.networking.k8s.io", "/registry/gateway.networking.k8s.io/gateways/"),
            ("Pods", "/registry/pods/"),
            ("node", "/registry/minions/"),
            ("networkpolicy", "/registry/networkpolicies/"),
            ("ingress", "/registry/ingress/"),
            ("endpoints", "/registry/services/endpoints/"),
            ("storageclass", "/registry/storageclasses/"),
            ("backup.example.com", "/registry/example.com/backups/"),
            ("apiservice", "/registry/apiregistration.k8s.io/apiservices/"),
            ("svc", "/registry/services/specs/"),
            ("crds", "/registry/apiextensions.k8s.io/customresourcedefinitions/"),
            ("deploy.apps", "/registry/deployments/"),
            ("deployment.v1.apps", "/registry/deployments/"),
            ("pods.v1.", "/registry/pods/"),
            ("events.events.k8s.io", "/registry/events/"),
            ("ingress.v1.networking.k8s.io", "/registry/ingress/"),
            ("nodes.longhorn.io", "/registry/longhorn.io/nodes/"),
            ("pods.metrics.k8s.io", "/registry/metrics.k8s.io/pods/"),
        ] {
            let word = resource.to_lowercase();
            assert_eq!(
                path(built_in(&word).unwrap_or(&plural(&word)), PREFIX),
                expected,
                "{resource}"
            );
        }
    }
}
