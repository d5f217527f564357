//! Enforces the limits on the cost of a request, which `support::measure::costs` defines and
//! measures.

use crate::support::measure::costs::{Limit, load, release_binary};
use crate::support::skipped;

fn assert_within_limits(names: &[&str]) {
    let binary = match release_binary() {
        Ok(binary) => binary,
        Err(reason) => return skipped(&format!("cannot count request costs: {reason}")),
    };
    let shapes = load::all();
    for name in names {
        let shape = shapes.iter().find(|shape| shape.name == *name).expect("the load exists");
        Limit::of(shape).check(shape, &binary).unwrap_or_else(|report| panic!("{report}"));
    }
}

#[test]
fn system_cross_put_cost_is_within_limits() {
    assert_within_limits(&["put-1", "put-1-packed", "put-100"]);
}

#[test]
fn system_cross_txn_cost_is_within_limits() {
    assert_within_limits(&["txn-100"]);
}

#[test]
fn system_cross_range_cost_is_within_limits() {
    assert_within_limits(&["range-1", "range-100", "serializable-100", "row"]);
}

#[test]
fn system_cross_keepalive_cost_is_within_limits() {
    assert_within_limits(&["keepalive-1", "keepalive-100"]);
}

#[test]
fn system_cross_event_cost_is_within_limits() {
    assert_within_limits(&["event"]);
}
