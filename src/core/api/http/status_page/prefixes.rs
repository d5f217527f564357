//! Decides which key prefixes a caller of `/status` sees. A prefix can be a secret, such as
//! `/sessions/TOKEN/`, so it is shown only to a caller who could read its keys. The names of
//! Kubernetes resource types are public.

/// Whether the caller may read the keys from the first argument up to the second, as in a
/// `RangeRequest`.
pub type MayRead = Box<dyn Fn(&[u8], &[u8]) -> bool + Send>;

/// The directories of kube-apiserver's built-in resources under `/registry/`.
const KUBERNETES_DIRECTORIES: &str = "\
    certificatesigningrequests clusterrolebindings clusterroles clustertrustbundles configmaps controllerrevisions controllers \
    cronjobs csidrivers csinodes csistoragecapacities daemonsets deployments deviceclasses devicetaintrules endpointslices events \
    flowschemas horizontalpodautoscalers ingress ingressclasses ipaddresses jobs leasecandidates leases limitranges masterleases \
    minions mutatingadmissionpolicies mutatingadmissionpolicybindings mutatingwebhookconfigurations namespaces networkpolicies \
    peerserverleases persistentvolumeclaims persistentvolumes podcertificaterequests poddisruptionbudgets pods podtemplates \
    priorityclasses prioritylevelconfigurations ranges replicasets resourceclaims resourceclaimtemplates resourcequotas \
    resourceslices rolebindings roles runtimeclasses secrets serviceaccounts servicecidrs services statefulsets storageclasses \
    storageversionmigrations storageversions validatingadmissionpolicies validatingadmissionpolicybindings \
    validatingwebhookconfigurations volumeattachments volumeattributesclasses";

/// Counts the writes of hidden prefixes as "other keys", whose prefix is empty. The result is still
/// sorted by count.
pub fn hide_unreadable(writes: &mut Vec<(String, u64)>, may_read: &MayRead) {
    let is_visible = |prefix: &str| {
        !prefix.is_empty() && (is_kubernetes_type(prefix) || is_readable(prefix, may_read))
    };
    let others = writes
        .extract_if(.., |(prefix, _)| !is_visible(prefix))
        .map(|(_, count)| count)
        .reduce(u64::saturating_add);
    if let Some(others) = others {
        writes
            .insert(writes.partition_point(|(_, count)| *count > others), (String::new(), others));
    }
}

/// Whether the caller may read every key.
pub fn reads_all(may_read: &MayRead) -> bool {
    may_read(b"\0", b"\0")
}

/// A key that is no directory counts as readable only for a reader of all keys.
pub fn is_readable(prefix: &str, may_read: &MayRead) -> bool {
    // The bytes of a prefix that was not UTF-8 are lost, so only a reader of all keys may see it.
    match prefix.strip_suffix('/') {
        Some(name) if !prefix.contains(char::REPLACEMENT_CHARACTER) => {
            may_read(prefix.as_bytes(), format!("{name}0").as_bytes())
        }
        _ => reads_all(may_read),
    }
}

/// Whether `prefix` is the directory of a built-in resource or of an API group.
fn is_kubernetes_type(prefix: &str) -> bool {
    let Some(directory) = prefix.strip_circumfix("/registry/", '/') else {
        return false;
    };
    KUBERNETES_DIRECTORIES.split(' ').any(|known| known == directory) || is_api_group(directory)
}

/// Whether `name` is a lowercase domain name, as the group of a custom resource must be.
fn is_api_group(name: &str) -> bool {
    let Some((labels, top_level)) = name.rsplit_once('.') else { return false };
    labels.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
        && top_level.bytes().all(|byte| byte.is_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visible(may_read: MayRead) -> String {
        let prefixes = [
            ("/registry/pods/", 20),
            ("/registry/cilium.io/", 9),
            ("/sessions/a/", 5),
            ("/sessions/b/", 4),
            ("", 3),
            ("/registry/s3cret/", 2),
            ("/registry/10.0.0.1/", 1),
            ("/\u{fffd}/", 1),
        ];
        let mut writes = prefixes.map(|(prefix, count)| (prefix.to_owned(), count)).into();
        hide_unreadable(&mut writes, &may_read);
        writes
            .iter()
            .map(|(prefix, count)| format!("{prefix}={count}"))
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn unreadable_prefixes_count_as_other_keys() {
        assert_eq!(
            visible(Box::new(|_, _| false)),
            "/registry/pods/=20 =16 /registry/cilium.io/=9"
        );
        let one_session =
            |key: &[u8], end: &[u8]| (key, end) == (&b"/sessions/a/"[..], &b"/sessions/a0"[..]);
        assert_eq!(
            visible(Box::new(one_session)),
            "/registry/pods/=20 =11 /registry/cilium.io/=9 /sessions/a/=5"
        );
        assert_eq!(visible(Box::new(|_, _| true)).split(' ').count(), 8);
    }
}
