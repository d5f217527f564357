//! Many clients and watches at once, the server killed again and again, and everything that was answered held against what etcd
//! promises: strictly serializable writes, linearizable reads, serializable reads of a state that existed, and its guarantees of
//! watches.
//!
//! Two judges that share nothing. [`order`] takes one watch of everything, resumed after each kill, as what has happened, and checks
//! every answer and every moment against it: strict, because every answer names its revision. [`judge`] trusts no revision and looks
//! for an order itself ([`group`], [`compactions`]). [`promises`] checks the watches.
//!
//! `make linear SEED=1 N=20` plays as many rounds as one has time for. A seed replays what is asked, not when.

pub mod clients;
mod compactions;
mod examples;
mod expiries;
mod group;
pub mod history;
mod judge;
mod keys;
mod order;
mod promises;
pub mod record;
pub mod round;
mod timeline;
mod value;
mod violation;
pub mod watchers;

use std::time::Instant;

use round::Plan;

/// Plays a round and judges it.
fn prove(plan: &Plan) -> record::Record {
    println!("linearizable: replay with SEED={}: {plan:?}", plan.seed);
    let start = Instant::now();
    let record = round::play(plan);
    println!("linearizable: played in {:.1?}", start.elapsed());
    record.prove(&format!("linearizable-{}", plan.seed));
    record
}

#[test]
fn what_was_answered_over_kills_is_one_history() {
    for seed in [1, 2] {
        prove(&Plan::short(seed));
    }
}

/// `SEED` is the first round's; `N` rounds.
#[test]
#[ignore = "as long as one likes: make linear SEED= N="]
fn what_was_answered_over_many_kills_is_one_history() {
    let number = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let first = number("SEED", 1);
    for seed in first..first + number("N", 5) {
        prove(&Plan::long(seed)).assert_has_met_everything();
    }
}
