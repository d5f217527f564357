//! Runs concurrent clients and watches while the server is killed repeatedly, then checks the
//! history against etcd's guarantees: strictly serializable writes, linearizable reads,
//! serializable reads of a state that existed, and the watch guarantees.
//!
//! Two independent checkers examine the history:
//!
//! - [`order`] takes one watch on all keys, resumed after each kill, as the order of events. It
//!   checks every response and its timing against the revision in the response header.
//! - [`checker`] ignores revisions and searches for a linearization, using the models in [`group`]
//!   and [`compactions`].
//!
//! [`watch_guarantees`] checks the watches.
//!
//! `make soak SUITE=linear SEED=1 N=20` runs 20 long rounds. A seed reproduces the random choices
//! but not the timing.

mod checker;
pub mod clients;
mod compactions;
mod examples;
mod expiries;
mod group;
pub mod history;
mod keys;
mod order;
pub mod record;
pub mod round;
mod timeline;
mod value;
mod violation;
mod watch_guarantees;
pub mod watchers;

use std::time::Instant;

use round::Plan;

/// Runs one round and checks its history.
fn run_and_check(plan: &Plan) -> record::Record {
    println!("linearizable: replay with SEED={}: {plan:?}", plan.seed);
    let start = Instant::now();
    let record = round::run(plan);
    println!("linearizable: ran in {:.1?}", start.elapsed());
    record.check(&format!("linearizable-{}", plan.seed));
    record
}

#[test]
fn history_is_linearizable_across_kills() {
    for seed in [1, 2] {
        run_and_check(&Plan::short(seed));
    }
}

/// Runs `N` long rounds with consecutive seeds, starting at `SEED`.
#[test]
#[ignore = "long run: make soak SUITE=linear SEED= N="]
fn soak_history_is_linearizable_across_kills() {
    let number = |name: &str, default: u64| {
        std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
    };
    let first = number("SEED", 1);
    for seed in first..first + number("N", 5) {
        run_and_check(&Plan::long(seed)).assert_coverage();
    }
}
