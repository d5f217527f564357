//! Decides the service's settings: what k3s's own datastore had, and what the owner asks for. It
//! performs no I/O.

use crate::board::model::k3s::Settings;
use crate::board::model::service::tuning::{METRICS, REQUEST_LIMIT, Tuning};

/// k3s binds the node's address as well as loopback. That address may change, and the server would
/// then not start.
const EXPOSED_METRICS: &str = "http://0.0.0.0:2381";

/// The owner's flags. `None` leaves the choice to the command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wishes {
    pub tls: Option<bool>,
    pub low_wear: Option<bool>,
}

/// The settings that follow `present`. Only a wish changes the listener or the durability.
/// `needs_long_commit` says that `commit=30` is the option that helps the store's disk.
pub fn tuning(present: &Tuning, wishes: Wishes, needs_long_commit: bool) -> Tuning {
    let mut tuning = match wishes.tls {
        Some(true) => present.clone().closed(),
        Some(false) => Tuning { tls: false, no_tls: true, ..present.clone() },
        None => present.clone(),
    };
    tuning.low_wear = wishes.low_wear.unwrap_or(present.low_wear);
    // An earlier choice of low wear, as on another kernel, is no consent to `commit=30`.
    let is_chosen_now = wishes.low_wear == Some(true);
    tuning.long_commit =
        tuning.low_wear && (present.long_commit || is_chosen_now && needs_long_commit);
    tuning.variables.entry(REQUEST_LIMIT.0.into()).or_insert(REQUEST_LIMIT.1.into());
    tuning
}

/// Adds the settings of k3s's embedded etcd to `tuning`. Returns the names of the arguments that it
/// cannot take.
pub fn add_etcd_settings(tuning: &mut Tuning, settings: &Settings) -> Vec<String> {
    let metrics = if settings.is_on("etcd-expose-metrics") { EXPOSED_METRICS } else { METRICS.1 };
    tuning.variables.insert(METRICS.0.into(), metrics.into());
    let mut dropped = Vec::new();
    for argument in settings.list("etcd-arg", None) {
        let argument = argument.value.trim_start_matches('-');
        let (flag, value) = argument.split_once('=').unwrap_or((argument, "true"));
        let name = format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_"));
        if Tuning::accepts(&name, value) {
            tuning.variables.insert(name, value.into());
        } else {
            dropped.push(flag.to_owned());
        }
    }
    dropped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wish_changes_the_listener_or_the_durability() {
        for (present, wish, expected) in [
            (false, None, false),
            (true, None, true),
            (false, Some(true), true),
            (true, Some(false), false),
        ] {
            let present = Tuning { tls: present, low_wear: present, ..Tuning::default() };
            let next = tuning(&present, Wishes { tls: wish, low_wear: wish }, true);
            assert_eq!([next.tls, next.low_wear], [expected; 2]);
            assert_eq!(next.no_tls, wish == Some(false));
            assert_eq!(tuning(&next, Wishes::default(), true), next);
        }
    }

    #[test]
    fn long_commit_begins_only_when_low_wear_is_chosen_and_ends_with_it() {
        let without = Tuning::default();
        let upgraded = Tuning { low_wear: true, ..Tuning::default() };
        let agreed = Tuning { long_commit: true, ..upgraded.clone() };
        for (present, wish, is_needed, expected) in [
            (&without, None, true, false),
            (&without, Some(true), true, true),
            (&without, Some(true), false, false),
            (&upgraded, None, true, false),
            (&upgraded, Some(true), true, true),
            (&agreed, None, false, true),
            (&agreed, Some(false), true, false),
        ] {
            let next = tuning(present, Wishes { tls: None, low_wear: wish }, is_needed);
            assert_eq!(next.long_commit, expected, "{present:?}, {wish:?}, {is_needed}");
        }
    }

    #[test]
    fn etcd_arguments_are_taken_over_or_named() {
        let flags = "--etcd-expose-metrics --etcd-arg=--quota-backend-bytes=536870912 --etcd-arg heartbeat-interval=9 --etcd-arg=max-txn-ops=x";
        let mut tuning = Tuning::default();
        let dropped = add_etcd_settings(
            &mut tuning,
            &Settings::of(&format!("/k3s server -c /none {flags}"), &[]).unwrap(),
        );
        assert_eq!(dropped, ["heartbeat-interval", "max-txn-ops"]);
        assert_eq!(Vec::from_iter(tuning.variables.values()), [EXPOSED_METRICS, "536870912"]);
    }
}
