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

/// The settings that the command turns on if it can ask. Without a question, it changes only what a
/// flag names.
#[derive(Clone, Copy, Default)]
pub struct Offer {
    pub tls: bool,
    pub low_wear: bool,
}

/// The settings that follow `present`. `needs_long_commit` says that `commit=30` is the option that
/// helps the store's disk.
pub fn tuning(present: &Tuning, wishes: Wishes, offer: Offer, needs_long_commit: bool) -> Tuning {
    let low_wear = wishes.low_wear.unwrap_or(present.low_wear || offer.low_wear);
    // Low wear from an earlier release or another kernel is no consent to `commit=30`.
    let is_chosen_now = wishes.low_wear == Some(true) || !present.low_wear;
    let mut tuning = Tuning {
        tls: wishes.tls.unwrap_or(present.tls || offer.tls),
        low_wear,
        long_commit: low_wear && (present.long_commit || is_chosen_now && needs_long_commit),
        variables: present.variables.clone(),
    };
    tuning.variables.entry(REQUEST_LIMIT.0.into()).or_insert(REQUEST_LIMIT.1.into());
    if tuning.tls && !present.tls {
        tuning.variables.entry(METRICS.0.into()).or_insert(METRICS.1.into());
    }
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
    fn only_a_flag_or_a_question_changes_the_listener_or_the_durability() {
        for (present, wish, offer, expected) in [
            (false, None, false, false),
            (true, None, false, true),
            (false, None, true, true),
            (false, Some(true), false, true),
            (true, Some(false), true, false),
        ] {
            let present = Tuning { tls: present, low_wear: present, ..Tuning::default() };
            let next = tuning(
                &present,
                Wishes { tls: wish, low_wear: wish },
                Offer { tls: offer, low_wear: offer },
                true,
            );
            assert_eq!([next.tls, next.low_wear], [expected; 2]);
            assert_eq!(tuning(&next, Wishes::default(), Offer::default(), true), next);
        }
    }

    #[test]
    fn long_commit_begins_only_when_low_wear_is_chosen_and_ends_with_it() {
        let without = Tuning::default();
        let upgraded = Tuning { low_wear: true, ..Tuning::default() };
        let agreed = Tuning { long_commit: true, ..upgraded.clone() };
        for (present, wish, offer, is_needed, expected) in [
            (&without, None, false, true, false),
            (&without, None, true, true, true),
            (&without, Some(true), false, true, true),
            (&without, Some(true), false, false, false),
            (&upgraded, None, true, true, false),
            (&upgraded, Some(true), false, true, true),
            (&agreed, None, false, false, true),
            (&agreed, Some(false), true, true, false),
        ] {
            let next = tuning(
                present,
                Wishes { tls: None, low_wear: wish },
                Offer { tls: false, low_wear: offer },
                is_needed,
            );
            assert_eq!(next.long_commit, expected, "{present:?}, {wish:?}, {offer}, {is_needed}");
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
