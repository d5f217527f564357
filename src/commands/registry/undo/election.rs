//! Stops the controller manager by holding the Lease of its leader election.
//!
//! client-go's leader (`tools/leaderelection`) sleeps for its retry period after a renewal, tries
//! until its renew deadline, and then exits. Like any other candidate, this one relies on those two
//! together not exceeding the Lease's duration.
//!
//! Undo therefore waits for the Lease's duration and two seconds more. The behaviour is that of
//! client-go 0.37.
//!
//! | Settings | Retry period and deadline | Undo waits |
//! |---|--:|--:|
//! | Kubernetes's defaults | 2 + 10 s | 17 s |
//! | `cluster init`, a server with a member | 5 + 24 s | 32 s |
//! | The same without a member | 5 + 30 s | 47 s |
//!
//! Before undo takes the Lease, it waits for one renewal. If none comes within that time, no
//! controller manager runs, and there is nothing to stop or to observe.
//!
//! Undo renews a Lease of 20 s every two seconds. Its holder identity ends with the leader's own
//! duration, for a second undo that takes the Lease over. A controller manager starts its informers
//! only once it leads, so a standby has fresh caches too. While undo holds the Lease, only a
//! separate thread writes to the terminal, and warnings wait. So a terminal that accepts no output
//! does not delay the release.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bramble_core::host::system_time;
use bramble_core::logging::timestamp;
use bramble_core::pb::etcdserverpb::RangeRequest;
use serde_json::Value;

use super::super::View;
use super::super::decode::decode;
use super::super::fields::text;
use super::super::names::Name;
use super::formats::encode_at;
use super::write::{MIN_TIMEOUT, guarded_put, has_revision, unique_name};
use crate::board::model::k3s::keyring::Keyring;
use crate::client::Client;
use crate::terminal::{CommandError, Result, failure};

/// The Lease's duration while an undo holds it, and so the time after which it is free if the undo
/// is killed.
const HOLD_SECONDS: u64 = 20;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// The time in which the leader's last response arrives, and its process exits.
const EXIT_MARGIN: Duration = Duration::from_secs(2);
/// An undo's identity ends with this and the leader's own duration, which the next undo needs if
/// this one is killed.
const DURATION_MARK: &str = "_suspends_";
/// A Lease with a longer duration is not taken.
const MAX_LEASE_SECONDS: u64 = 300;
/// How often an update may conflict with that of another candidate.
const MAX_ATTEMPTS: usize = 10;

pub fn lease_name() -> Name {
    Name::new("leases", "kube-system", "kube-controller-manager")
}

/// Whether an undo holds `lease`, or did when it was killed.
pub fn is_held_by_undo(lease: &Value) -> bool {
    holder(lease).contains(DURATION_MARK)
}

/// The time that the leader may take to exit once `lease` is taken. `None` if its duration is
/// unusable.
pub fn exit_time(lease: &Value) -> Option<Duration> {
    Some(Duration::from_secs(leaders_seconds(lease)?) + EXIT_MARGIN)
}

fn leaders_seconds(lease: &Value) -> Option<u64> {
    let seconds = match holder(lease).rsplit_once(DURATION_MARK) {
        Some((_, seconds)) => seconds.parse().ok(),
        None => lease["spec"]["leaseDurationSeconds"].as_u64(),
    };
    seconds.filter(|seconds| *seconds <= MAX_LEASE_SECONDS)
}

fn holder(lease: &Value) -> &str {
    text(&lease["spec"]["holderIdentity"])
}

/// The taken Lease. A thread renews it, and releases it when this is dropped.
pub struct Leadership {
    /// The former leader has exited by this time.
    exited_by: Instant,
    release: mpsc::Sender<()>,
    renewer: Option<JoinHandle<()>>,
}

impl Leadership {
    /// Takes the Lease from any holder. `client` serves only the renewals.
    pub fn take(client: Client, view: &View) -> Result<Leadership> {
        let keyring = view.keyring.borrow().clone().unwrap_or_default();
        let mut lease = Lease { client, key: lease_name().key(&view.prefix), keyring };
        let unusable = || failure(format!("{} is missing or unusable", lease_name()));
        let claim = |object: &Value| {
            let seconds = leaders_seconds(object)?;
            Some((format!("{}{DURATION_MARK}{seconds}", unique_name()), HOLD_SECONDS))
        };
        let taken = lease.update(&claim)?.ok_or_else(unusable)?;
        let exited_by = Instant::now() + exit_time(&taken).ok_or_else(unusable)?;
        let (release, released) = mpsc::channel();
        let renewer = thread::Builder::new()
            .name("election".into())
            .spawn(move || lease.hold(&taken, &released));
        let renewer =
            renewer.map_err(|error| failure(format!("cannot start a thread: {error}")))?;
        Ok(Leadership { exited_by, release, renewer: Some(renewer) })
    }

    /// Whether the former leader must have exited. Fails if another candidate has taken the Lease.
    pub fn is_exclusive(&self) -> Result<bool> {
        if self.renewer.as_ref().is_some_and(JoinHandle::is_finished) {
            return Err(failure(format!(
                "a controller manager or another undo has taken {}",
                lease_name()
            )));
        }
        Ok(Instant::now() >= self.exited_by)
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        // The thread has ended if the Lease is lost.
        _ = self.release.send(());
        _ = self.renewer.take().map(JoinHandle::join);
    }
}

/// The Lease in the store.
struct Lease {
    client: Client,
    key: String,
    keyring: Keyring,
}

impl Lease {
    /// Renews the `taken` Lease until it is lost or `released`.
    fn hold(&mut self, taken: &Value, released: &mpsc::Receiver<()>) {
        let identity = holder(taken);
        let mut pass_to = |next: &str, seconds| {
            self.update(&|lease| (holder(lease) == identity).then(|| (next.to_owned(), seconds)))
        };
        while released.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // After an error, the next renewal shows whether the Lease is still held.
            if matches!(pass_to(identity, HOLD_SECONDS), Ok(None)) {
                return;
            }
        }
        // If this fails, the Lease expires.
        _ = pass_to("", leaders_seconds(taken).unwrap_or(HOLD_SECONDS));
    }

    /// Sets the holder and the duration that `decide` returns for the current value. Returns the
    /// new value, if there is one.
    fn update(
        &mut self,
        decide: &dyn Fn(&Value) -> Option<(String, u64)>,
    ) -> Result<Option<Value>, CommandError> {
        for _ in 0..MAX_ATTEMPTS {
            let read = RangeRequest { key: self.key.clone().into(), ..RangeRequest::default() };
            let stored =
                self.client.call_blocking(&read, Some(MIN_TIMEOUT))?.kvs.pop().unwrap_or_default();
            let encoded = self.keyring.unwrap(&self.key, &stored.value).unwrap_or_default();
            let mut lease = decode(&encoded).unwrap_or_default();
            let Some((holder, seconds)) = decide(&lease) else { return Ok(None) };
            lease["spec"]["holderIdentity"] = holder.into();
            lease["spec"]["leaseDurationSeconds"] = seconds.into();
            // The API server reads only this precision.
            lease["spec"]["renewTime"] = timestamp(system_time(), 6).into();
            let value = encode_at(&self.keyring, &self.key, lease.clone(), &stored.value)
                .map_err(failure)?;
            let write =
                guarded_put(vec![has_revision(&self.key, stored.mod_revision)], &self.key, value);
            if self.client.call_blocking(&write, Some(MIN_TIMEOUT))?.succeeded {
                return Ok(Some(lease));
            }
        }
        Err(failure(format!("other clients keep changing {}", lease_name())))
    }
}
