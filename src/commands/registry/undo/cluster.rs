//! The past and present objects of a cluster, decoded.

use serde_json::Value;

use super::super::decode::decode_briefly;
use super::super::fields::text;
use super::super::lifecycle::is_terminating;
use super::super::names::Name;
use super::super::past::{Past, Version};

/// The facts on which an undo decides.
pub struct Cluster<'v> {
    pub past: Past<'v>,
}

impl Cluster<'_> {
    pub fn bytes(&self, name: &Name, put: &Version) -> Vec<u8> {
        self.past.value(name, put)
    }

    /// The object that `put` has written. It is null if it cannot be decoded or decrypted.
    pub fn object(&self, name: &Name, put: &Version) -> Value {
        self.past.view.decode(name, &self.bytes(name, put)).unwrap_or_default()
    }

    /// The same, perhaps without its managed fields. It is for decisions, and is never written.
    pub fn outline(&self, name: &Name, put: &Version) -> Value {
        let stored = self.bytes(name, put);
        decode_briefly(&self.past.view.unwrap(name, &stored).unwrap_or_default())
            .unwrap_or_default()
    }

    pub fn exists(&self, name: &Name) -> bool {
        self.past.versions.current(name).is_some()
    }

    /// Whether the object exists, and is not terminating.
    pub fn is_live(&self, name: &Name) -> bool {
        let current = self.past.versions.current(name);
        current.is_some_and(|put| {
            !put.value.may_be_terminating || !is_terminating(&self.outline(name, put))
        })
    }

    /// The object as it is now.
    pub fn current(&self, name: &Name) -> Option<Value> {
        self.past.versions.current(name).map(|put| self.object(name, put))
    }

    /// The object's last known value, even if it is deleted.
    pub fn last_known(&self, name: &Name) -> Option<Value> {
        self.past.versions.last_put(name).map(|put| self.object(name, put))
    }
}

/// The object's UID; empty if it is unreadable.
pub fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}
