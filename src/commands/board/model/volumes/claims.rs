//! Reads from the store's PersistentVolumes where the files of each claim are.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bramble_core::kube_value;
use bramble_core::pb::etcdserverpb::RangeRequest;
use bramble_core::plural::counted;
use bramble_core::server::decode_object;
use prost::Message;
use serde::Deserialize;

use super::{Volume, Volumes};
use crate::board::model::board::Board;
use crate::board::model::k3s::api_server::known_keys;
use crate::board::model::k3s::facts::prefix_request;
use crate::board::model::remote::membership::{REQUEST_TIMEOUT, describe};
use crate::board::model::remote::probe;
use crate::client::Failure;

const PREFIX: &str = "/registry/persistentvolumes/";
/// The PersistentVolumes in one response. Each usually has about 1 kB, and the client accepts 1 MiB.
const PAGE_SIZE: i64 = 64;
/// The annotation with which k3s's provisioner marks its volumes.
const PROVISIONER: (&str, &str) = ("pv.kubernetes.io/provisioned-by", "rancher.io/local-path");
/// The provisioner's annotation for the node. Its `nodeAffinityKey` may select that by another label.
const SELECTED_NODE: &str = "local.path.provisioner/selected-node";
const HOST_NAME_KEYS: [&str; 2] = ["kubernetes.io/hostname", "metadata.name"];

/// A PersistentVolume that is or was bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// `NAMESPACE/NAME`, or the volume's name if its object cannot be read.
    pub name: String,
    pub persistent_volume: String,
    /// Whether k3s's provisioner has created the directory.
    pub is_provisioned: bool,
    /// Whether the claim has been deleted. A new one may have its name.
    pub is_released: bool,
    /// `None` for storage other than a node's directory.
    pub path: Option<PathBuf>,
    /// The nodes that have that directory. If there are none, any node may.
    pub nodes: Vec<String>,
    /// The reason why its object cannot be read. It may then have any claim and any directory.
    pub unreadable: Option<String>,
}

/// Declares the needed fields of a message of k8s.io/api, for both of the store's encodings.
macro_rules! message {
    ($name:ident { $($(#[$attribute:meta])+ $field:ident: $kind:ty,)+ }) => {
        #[derive(Clone, Deserialize, Message)]
        #[serde(default, rename_all = "camelCase")]
        struct $name { $($(#[$attribute])+ $field: $kind,)+ }
    };
}

message!(PersistentVolume {
    #[prost(message, tag = "1")] metadata: Option<Metadata>,
    #[prost(message, tag = "2")] spec: Option<Spec>,
    #[prost(message, tag = "3")] status: Option<Status>,
});
message!(Status {
    #[prost(string, tag = "1")]
    phase: String,
});
message!(Metadata { #[prost(btree_map = "string, string", tag = "12")] annotations: BTreeMap<String, String>, });
message!(Spec {
    #[prost(message, tag = "2")] #[serde(flatten)] source: Option<VolumeSource>,
    #[prost(message, tag = "4")] claim_ref: Option<Reference>,
    #[prost(message, tag = "9")] node_affinity: Option<Affinity>,
});
message!(VolumeSource {
    #[prost(message, tag = "3")] host_path: Option<Directory>,
    #[prost(message, tag = "20")] local: Option<Directory>,
});
message!(Directory {
    #[prost(string, tag = "1")]
    path: String,
});
message!(Reference {
    #[prost(string, tag = "2")]
    namespace: String,
    #[prost(string, tag = "3")]
    name: String,
});
message!(Affinity { #[prost(message, tag = "1")] required: Option<Selector>, });
message!(Selector { #[prost(message, repeated, tag = "1")] node_selector_terms: Vec<Term>, });
message!(Term {
    #[prost(message, repeated, tag = "1")] match_expressions: Vec<Requirement>,
    #[prost(message, repeated, tag = "2")] match_fields: Vec<Requirement>,
});
message!(Requirement {
    #[prost(string, tag = "1")] key: String,
    #[prost(string, tag = "2")] operator: String,
    #[prost(string, repeated, tag = "3")] values: Vec<String>,
});

/// The claims in the running service's store. It needs no quorum. A caller that relies on knowing
/// all of them must also call [`check_are_readable`].
pub fn read(board: &Board) -> Result<Vec<Claim>, String> {
    let service = board.service().map_err(|error| error.to_string())?;
    let mut client = probe::connect(&service.local_target().url, &service.tls)?;
    let mut request =
        RangeRequest { limit: PAGE_SIZE, ..prefix_request(PREFIX, RangeRequest::default()) };
    let keys = LazyCell::new(|| known_keys(service, board.k3s().ok()));
    let mut claims = Vec::new();
    loop {
        let page = match client.call_blocking(&request, REQUEST_TIMEOUT) {
            // Large annotations can make a page exceed the client's limit.
            Err(Failure::Status { .. }) if request.limit > 1 => {
                request.limit /= 2;
                continue;
            }
            page => page.map_err(describe)?,
        };
        for row in &page.kvs {
            let name = &row.key[PREFIX.len()..];
            let decrypt = || keys.decrypt(&String::from_utf8_lossy(&row.key), &row.value);
            claims.extend(match kube_value::unwrap(&row.value, decrypt) {
                Ok(object) => parse(name, &object),
                Err(cause) => Some(Claim::unreadable(name, cause.to_string())),
            });
        }
        match page.kvs.last() {
            Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
            _ => return Ok(claims),
        }
    }
}

/// Fails with the cause if the object of one of the `claims` cannot be read.
pub fn check_are_readable(claims: &[Claim]) -> Result<(), String> {
    let mut unreadable =
        claims.iter().filter_map(|claim| Some((&claim.name, claim.unreadable.as_ref()?)));
    let Some((name, cause)) = unreadable.next() else { return Ok(()) };
    Err(match unreadable.count() {
        0 => format!("the PersistentVolume {name} is unreadable ({cause})"),
        others => format!(
            "{} are unreadable, such as {name} ({cause})",
            counted(others + 1, "PersistentVolume")
        ),
    })
}

impl Claim {
    fn unreadable(persistent_volume: &[u8], cause: String) -> Claim {
        let name = String::from_utf8_lossy(persistent_volume).into_owned();
        Claim { persistent_volume: name.clone(), name, unreadable: Some(cause), ..Claim::default() }
    }

    pub fn may_be_on(&self, volumes: &Volumes) -> bool {
        let is_own =
            |node: &String| *node == volumes.node || Some(node) == volumes.node_with_id.as_ref();
        self.nodes.is_empty() || self.nodes.iter().any(is_own)
    }

    /// Its directory, if that is one of `volumes`.
    pub fn volume(&self, volumes: &Volumes) -> Option<Volume> {
        let path = PathBuf::from_iter(self.path.as_ref()?.components());
        let within = |dir: &Path| path.strip_prefix(dir).ok();
        let elsewhere = (self.is_provisioned && path.is_absolute()).then_some(&*path);
        let name = within(&volumes.named_dir).or(within(&volumes.dir)).or(elsewhere)?.to_str()?;
        (self.may_be_on(volumes) && volumes.is_volume(name)).then(|| Volume {
            name: name.to_owned(),
            persistent_volume: Some(self.persistent_volume.clone()),
            claim: Some(self.name.clone()),
            is_provisioned: self.is_provisioned,
            is_released: self.is_released,
        })
    }
}

/// Parses the unwrapped `value` of the PersistentVolume `name`. Returns `None` for one that has never
/// been claimed.
pub fn parse(name: &[u8], value: &[u8]) -> Option<Claim> {
    let persistent_volume = String::from_utf8_lossy(name).into_owned();
    let volume = decode_object(value).or_else(|| serde_json::from_slice(value).ok());
    let Some(PersistentVolume { metadata, spec: Some(spec), status }) = volume else {
        return Some(Claim::unreadable(name, "the value is malformed".to_owned()));
    };
    let annotations = metadata.unwrap_or_default().annotations;
    let claim = spec.claim_ref?;
    let directory = spec.source.and_then(|source| source.local.or(source.host_path));
    let selector = spec.node_affinity.and_then(|affinity| affinity.required).unwrap_or_default();
    let terms = selector.node_selector_terms.into_iter();
    let requirements =
        terms.flat_map(|term| term.match_expressions.into_iter().chain(term.match_fields));
    let by_name =
        requirements.filter(|rule| rule.operator == "In" && HOST_NAME_KEYS.contains(&&*rule.key));
    let mut nodes = Vec::from_iter(by_name.flat_map(|rule| rule.values));
    if nodes.is_empty() {
        nodes.extend(annotations.get(SELECTED_NODE).cloned());
    }
    Some(Claim {
        name: format!("{}/{}", claim.namespace, claim.name),
        persistent_volume,
        is_provisioned: annotations.get(PROVISIONER.0).is_some_and(|name| name == PROVISIONER.1),
        is_released: status.is_some_and(|status| status.phase == "Released"),
        path: directory.map(|directory| directory.path.into()),
        nodes,
        unreadable: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lab's `manual` scenario reads the protobuf of a real API server.
    #[test]
    fn claims_are_read_and_an_unreadable_one_keeps_its_name() {
        let json = br#"{"spec":{"claimRef":{"namespace":"shop","name":"data"},"hostPath":{"path":"/srv/a"},"nodeAffinity":{"required":
            {"nodeSelectorTerms":[{"matchExpressions":[{"key":"kubernetes.io/hostname","operator":"In","values":["pi2"]}]}]}}}}"#;
        let expected = Claim {
            name: "shop/data".into(),
            persistent_volume: "pv".into(),
            is_provisioned: false,
            is_released: false,
            path: Some("/srv/a".into()),
            nodes: vec!["pi2".into()],
            unreadable: None,
        };
        assert_eq!(parse(b"pv", json), Some(expected));
        // The envelope, the spec, and its `claimRef`.
        let protobuf = b"k8s\0\x12\x10\x12\x0e\x22\x0c\x12\x04shop\x1a\x04data";
        assert_eq!(parse(b"pv", protobuf).unwrap().name, "shop/data");
        assert_eq!(parse(b"pv", br#"{"spec":{"nfs":{}}}"#), None);
        let claims = [json, &b"junk"[..]].map(|value| parse(b"pv", value).unwrap());
        assert_eq!(check_are_readable(&claims[..1]), Ok(()));
        assert_eq!(
            check_are_readable(&claims).unwrap_err(),
            "the PersistentVolume pv is unreadable (the value is malformed)"
        );
    }
}
