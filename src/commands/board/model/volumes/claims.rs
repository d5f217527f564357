//! Reads from the store's PersistentVolumes where the files of each claim are.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bramble_core::pb::etcdserverpb::RangeRequest;
use bramble_core::server::decode_object;
use prost::Message;
use serde::Deserialize;

use super::Volumes;
use crate::board::model::k3s::facts::prefix_request;
use crate::board::model::remote::membership::{REQUEST_TIMEOUT, describe};
use crate::board::model::remote::probe;
use crate::board::model::service::Service;

const PREFIX: &str = "/registry/persistentvolumes/";
/// The most PersistentVolumes that are read.
const MAX_VOLUMES: i64 = 1000;
const HOST_NAME_KEYS: [&str; 2] = ["kubernetes.io/hostname", "metadata.name"];

/// A PersistentVolume that is or was bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// `NAMESPACE/NAME`, or the volume's name if its object cannot be read.
    pub name: String,
    /// `None` for storage other than a node's directory.
    pub path: Option<PathBuf>,
    /// The nodes that have that directory. If there are none, any node may.
    pub nodes: Vec<String>,
}

/// Declares the needed fields of a message of k8s.io/api, for both of the store's encodings.
macro_rules! message {
    ($name:ident { $($(#[$attribute:meta])+ $field:ident: $kind:ty,)+ }) => {
        #[derive(Clone, Deserialize, Message)]
        #[serde(default, rename_all = "camelCase")]
        struct $name { $($(#[$attribute])+ $field: $kind,)+ }
    };
}

message!(PersistentVolume { #[prost(message, tag = "2")] spec: Option<Spec>, });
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

/// The claims in the running service's store. It needs no quorum.
pub fn read(service: &Service) -> Result<Vec<Claim>, String> {
    let request =
        RangeRequest { limit: MAX_VOLUMES, ..prefix_request(PREFIX, RangeRequest::default()) };
    let mut client = probe::connect(&service.local_target().url, &service.tls)?;
    let rows = client.call_blocking(&request, REQUEST_TIMEOUT).map_err(describe)?.kvs;
    Ok(rows.iter().filter_map(|row| parse(&row.key[PREFIX.len()..], &row.value)).collect())
}

/// The names of the directories among `volumes` that the `claims` use.
pub fn directories(claims: &[Claim], volumes: &Volumes) -> BTreeSet<String> {
    claims.iter().filter_map(|claim| claim.directory(volumes)).collect()
}

impl Claim {
    pub fn may_be_on(&self, node: &str) -> bool {
        self.nodes.is_empty() || self.nodes.iter().any(|name| name == node)
    }

    /// The name of its directory, if that is among `volumes`.
    pub fn directory(&self, volumes: &Volumes) -> Option<String> {
        let within =
            |dir: &Path| self.path.as_ref()?.strip_prefix(dir).ok()?.iter().next()?.to_str();
        let name = within(&volumes.named_dir).or_else(|| within(&volumes.dir))?;
        (self.may_be_on(&volumes.node) && volumes.is_volume(name)).then(|| name.to_owned())
    }
}

/// `None` for a volume that has never been claimed.
fn parse(name: &[u8], value: &[u8]) -> Option<Claim> {
    let volume = decode_object(value).or_else(|| serde_json::from_slice(value).ok());
    let Some(spec) = volume.and_then(|volume: PersistentVolume| volume.spec) else {
        return Some(Claim { name: String::from_utf8_lossy(name).into(), ..Claim::default() });
    };
    let claim = spec.claim_ref?;
    let directory = spec.source.and_then(|source| source.local.or(source.host_path));
    let selector = spec.node_affinity.and_then(|affinity| affinity.required).unwrap_or_default();
    let terms = selector.node_selector_terms.into_iter();
    let requirements =
        terms.flat_map(|term| term.match_expressions.into_iter().chain(term.match_fields));
    let by_name =
        requirements.filter(|rule| rule.operator == "In" && HOST_NAME_KEYS.contains(&&*rule.key));
    Some(Claim {
        name: format!("{}/{}", claim.namespace, claim.name),
        path: directory.map(|directory| directory.path.into()),
        nodes: by_name.flat_map(|rule| rule.values).collect(),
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
            path: Some("/srv/a".into()),
            nodes: vec!["pi2".into()],
        };
        assert_eq!(parse(b"pv", json), Some(expected));
        // The envelope, the spec, and its `claimRef`.
        let protobuf = b"k8s\0\x12\x10\x12\x0e\x22\x0c\x12\x04shop\x1a\x04data";
        assert_eq!(parse(b"pv", protobuf).unwrap().name, "shop/data");
        assert_eq!(parse(b"pv", br#"{"spec":{"nfs":{}}}"#), None);
        assert_eq!(parse(b"pv", b"k8s:enc:aescbc:v1:key:...").unwrap().name, "pv");
    }
}
