//! Observes that the garbage collector has examined the returned objects.
//!
//! The probe is a Lease whose owner has never existed. The collector deletes it after it has taken
//! all earlier objects from its queue. For the same reason, a probe that an interrupted undo leaves
//! behind needs no cleanup.
//!
//! After a mistake that calls for a restart, undo probes the garbage collector. It writes the Lease
//! `kube-system/bramble-undo-*` and waits for its deletion, twice in a row. A dependent that was
//! collected again is rewritten, up to three times. Without the key of encrypted Leases, there is no
//! probe.

use bramble_core::backup::format_time;
use bramble_core::host::system_time;
use serde_json::json;

use super::super::names::Name;
use super::super::source::KeySource;
use super::server;
use super::write::{MIN_TIMEOUT, guarded_put, unique_name};
use crate::board::model::k3s::keyring::Key;
use crate::terminal::{CommandError, failure};

/// The collector has several workers, and a new one queues its objects in any order. So the first
/// probe can overtake an object.
const PROBES: usize = 2;

/// A sequence of probes.
#[derive(Default)]
pub struct CollectorProbe {
    /// The key of the probe that has not been collected yet.
    pending: Option<String>,
    collected: usize,
}

impl CollectorProbe {
    /// Whether the collector has examined everything that was written before the first
    /// [`CollectorProbe::advance`].
    pub fn has_passed(&self) -> bool {
        self.collected >= PROBES
    }

    /// Checks the pending probe, and writes the next one below `prefix`, under `lease_key`.
    pub fn advance(
        &mut self,
        source: &mut KeySource,
        prefix: &str,
        lease_key: &Key,
    ) -> Result<(), CommandError> {
        if let Some(key) = &self.pending {
            if !source.get(key, 0)?.kvs.is_empty() {
                return Ok(());
            }
            self.pending = None;
            self.collected += 1;
        }
        if self.has_passed() {
            return Ok(());
        }
        let name = unique_name();
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": format!("{name}-owner")});
        let metadata = json!({
            "name": name,
            "namespace": "kube-system",
            "uid": name,
            "creationTimestamp": format_time(system_time()),
            "ownerReferences": [owner],
        });
        let lease =
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata});
        let key = Name::new("leases", "kube-system", &name).key(prefix);
        let value = lease_key.wrap(&key, lease.to_string().as_bytes());
        let value = value.ok_or_else(|| failure("cannot encrypt a Lease"))?;
        let request = guarded_put(Vec::new(), &key, value);
        server(source).session.client.call_blocking(&request, Some(MIN_TIMEOUT))?;
        self.pending = Some(key);
        Ok(())
    }
}
