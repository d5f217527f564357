//! Decides whether the API server can still read a stored value. One that it cannot read fails
//! every list of its resource.

use std::collections::{BTreeMap, BTreeSet};

use bramble_core::kube_value::{Unreadable, encryption_provider, is_compressed};
use serde_json::Value;

use super::super::decode::{Undecodable, drop_unknown_fields};
use super::super::fields::{items, text};
use super::super::names::{DEFINITIONS, Name};
use super::super::past::Version;
use super::super::render::compact;
use super::cluster::Cluster;
use crate::board::model::k3s::keyring::{IDENTITY, Key, Keyring};

const UNUSABLE_KEY: &str = "only the API server can use its present key";

/// The formats of the existing objects, which the API server evidently reads. Each resource is
/// surveyed on first use.
#[derive(Default)]
pub struct Formats {
    providers: BTreeMap<String, BTreeSet<String>>,
    api_versions: BTreeMap<String, BTreeSet<String>>,
}

impl Formats {
    /// Checks the stored `bytes`, whose decoded `object` may be null. Returns the value to write in
    /// their place if they need another key, or are compressed: the API server may be older than
    /// their writer. The error is the reason to leave the object out.
    pub fn check(
        &mut self,
        cluster: &Cluster<'_>,
        name: &Name,
        bytes: &[u8],
        object: &Value,
    ) -> Result<Option<Vec<u8>>, String> {
        let resealed = self.check_key(cluster, name, bytes, object)?;
        if object.is_null() {
            // These have neither versions nor addresses to check.
            let is_plain_data = matches!(name.resource.as_str(), "secrets" | "configmaps");
            return match cluster.past.view.decode(name, bytes) {
                Err(Undecodable::Wrapped(Unreadable::Encrypted(_))) if is_plain_data => Ok(None),
                decoded => decoded.map(|_| resealed).map_err(|problem| problem.to_string()),
            };
        }
        let version = text(&object["apiVersion"]);
        // The API server still stores these two as v1beta1.
        let is_permanent = [DEFINITIONS, "apiservices"].contains(&name.resource.as_str())
            || !version.contains("alpha") && !version.contains("beta");
        if name.definition().is_some() || is_permanent {
            return Ok(resealed);
        }
        let in_use = self.api_versions.entry(name.resource.clone()).or_insert_with(|| {
            let existing = cluster.past.versions.existing(&name.resource);
            existing
                .map(|(name, put)| text(&cluster.object(name, put)["apiVersion"]).to_owned())
                .collect()
        });
        if in_use.contains(version) {
            Ok(resealed)
        } else {
            Err(format!("Kubernetes may have retired {version} since"))
        }
    }

    fn check_key(
        &mut self,
        cluster: &Cluster<'_>,
        name: &Name,
        bytes: &[u8],
        object: &Value,
    ) -> Result<Option<Vec<u8>>, String> {
        let in_use = self.providers.entry(name.resource.clone()).or_insert_with(|| {
            let provider_of = |(name, put): (&Name, &Version)| {
                if put.value.is_encrypted {
                    provider(cluster, &cluster.bytes(name, put))
                } else {
                    IDENTITY.to_owned()
                }
            };
            let mut providers = BTreeSet::new();
            providers.extend(cluster.past.versions.existing(&name.resource).map(provider_of));
            providers
        });
        let view = cluster.past.view;
        let own = provider(cluster, bytes);
        let path = name.key(&view.prefix);
        let unwrapped = view.unwrap(name, bytes);
        let rewrap = |key: &Key| {
            let plain = unwrapped.as_ref().map_err(Unreadable::to_string)?;
            key.wrap(&path, plain).map(Some).ok_or_else(|| UNUSABLE_KEY.to_owned())
        };
        let keep = |key: &Key| {
            let decrypted = view.decrypt(name, bytes);
            if is_compressed(decrypted.as_deref().unwrap_or(bytes)) {
                rewrap(key)
            } else {
                Ok(None)
            }
        };
        let group = text(&object["apiVersion"]).split_once('/').map_or("", |(group, _)| group);
        let configured =
            view.keyring.borrow().as_ref().map(|keyring| keyring.keys_for(&name.resource, group));
        let Some(configured) = configured else {
            let is_used = in_use.contains(&own);
            if own == IDENTITY && (is_used || in_use.is_empty()) {
                return keep(&Key::identity());
            }
            if is_used {
                return Ok(None);
            }
            return Err(format!(
                "the API server may no longer read values of {own}. To check it, run this with sudo beside an API server"
            ));
        };
        // A further key that no object uses is about to be removed, or has not been loaded yet.
        let is_first = configured.first().is_some_and(|key| key.provider == own);
        let is_used = |key: &&Key| key.provider != IDENTITY && in_use.contains(&key.provider);
        // Once the API server encrypts, a plain value would be a leak.
        let is_acceptable = if own == IDENTITY {
            !configured.iter().any(|key| is_used(&key))
        } else {
            in_use.contains(&own)
        };
        let is_loaded = is_first || is_acceptable;
        if is_loaded && let Some(key) = configured.iter().find(|key| key.can_read(&path, bytes)) {
            return keep(key);
        }
        if let Err(Unreadable::Encrypted(_)) = unwrapped {
            return Err(format!(
                "the key {own} has been retired, and no readable backup carries it. Encrypted backups need --identity"
            ));
        }
        // The API server may not have loaded a first key that no object uses.
        rewrap(configured.iter().find(is_used).or(configured.first()).ok_or(UNUSABLE_KEY)?)
    }
}

/// Encodes `object` in place of the `stored` value of `name`, with the same key.
pub fn encode(
    cluster: &Cluster<'_>,
    name: &Name,
    object: Value,
    stored: &[u8],
) -> Result<Vec<u8>, String> {
    let view = cluster.past.view;
    let keyring = view.keyring.borrow().clone().unwrap_or_default();
    encode_at(&keyring, &name.key(&view.prefix), object, stored)
}

/// Encodes `object` in place of the `stored` value of the store's key `path`. The API server reads
/// JSON wherever it writes protobuf.
pub fn encode_at(
    keyring: &Keyring,
    path: &str,
    mut object: Value,
    stored: &[u8],
) -> Result<Vec<u8>, String> {
    if drop_unknown_fields(&mut object) > 0 {
        return Err(
            "the value needs a change, but has fields that this release does not know".to_owned()
        );
    }
    let value =
        keyring.key_of(path, stored).and_then(|key| key.wrap(path, compact(&object).as_bytes()));
    value.ok_or_else(|| {
        "the value needs a change, but the API server's key is not on this machine".to_owned()
    })
}

fn provider(cluster: &Cluster<'_>, value: &[u8]) -> String {
    let keyring = cluster.past.view.keyring.borrow();
    let configured = keyring.as_ref().and_then(|keyring| keyring.provider_of(value));
    configured
        .map(str::to_owned)
        .or_else(|| encryption_provider(value))
        .unwrap_or_else(|| IDENTITY.to_owned())
}

/// The types of the objects that a CustomResourceDefinition can decode.
pub struct CustomTypes {
    kind: String,
    is_namespaced: bool,
    versions: Vec<String>,
}

impl CustomTypes {
    pub fn of(definition: &Value) -> CustomTypes {
        let spec = &definition["spec"];
        // A version that is not among these may be removed at any time.
        let stored = definition["status"]["storedVersions"].as_array();
        let names = items(&spec["versions"]).iter().map(|version| &version["name"]);
        CustomTypes {
            kind: text(&spec["names"]["kind"]).to_owned(),
            is_namespaced: spec["scope"] != "Cluster",
            versions: names
                .filter(|name| stored.is_none_or(|stored| stored.contains(name)))
                .map(|name| text(name).to_owned())
                .collect(),
        }
    }

    /// The error is the reason to leave `object` out.
    pub fn check(&self, name: &Name, object: &Value) -> Result<(), String> {
        let version = text(&object["apiVersion"]).rsplit('/').next().unwrap_or_default();
        if !self.versions.iter().any(|known| known == version) {
            return Err(format!("the CRD no longer stores version {version}"));
        }
        if object["kind"] != self.kind || self.is_namespaced == name.namespace.is_empty() {
            return Err("the CRD has another kind or scope now".to_owned());
        }
        Ok(())
    }
}
