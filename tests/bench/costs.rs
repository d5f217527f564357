//! Prints the instructions, system calls and bytes per request, and their spread over `ROUNDS`
//! runs.
//!
//! It runs the static release build under valgrind. `make test-costs` holds the totals to `LIMITS`
//! in `tests/support/measure/costs/mod.rs`, so a change that moves one must update it there. The
//! counts omit the kernel, and overstate copies that `memcpy` makes with one long instruction,
//! where each byte counts as one.

use super::{Missed, machine, results};
use crate::support::measure::costs::{Cost, FIGURES, Limit, load, release_binary};
use crate::support::measure::{env_number, wanted};

/// Runs the `costs` benchmark. Its targets are the limits that the tests enforce.
pub fn run() -> Missed {
    let binary = release_binary().unwrap_or_else(|reason| panic!("cannot count costs: {reason}"));
    let rounds: usize = env_number("ROUNDS").unwrap_or(1);
    let shapes: Vec<_> = load::all().into_iter().filter(|shape| wanted(shape.name)).collect();
    assert!(rounds > 0 && !shapes.is_empty(), "nothing to measure: check LOADS and ROUNDS");
    let machine = machine::describe();
    let mut text =
        ["date", "commit", "cpu"].map(|field| format!("{field}: {}\n", machine[field])).concat();
    print!("{text}");
    let mut missed = Missed::new();
    for shape in &shapes {
        let limit = Limit::of(shape);
        let costs: Vec<Cost> = (0..rounds).map(|_| Cost::of(shape, &binary)).collect();
        let mut section = format!("\n{}\n{}\n", shape.description, limit.table(&costs[0]));
        for (index, name) in FIGURES.iter().enumerate() {
            let values: Vec<String> =
                costs.iter().map(|cost| format!("{:.2}", cost.figures()[index])).collect();
            section += &format!("{name:<14} {}\n", values.join("  "));
        }
        print!("{section}");
        text += &section;
        // One measurement over a limit may be noise, so confirm it in the same way as the tests.
        if !costs.iter().all(|cost| limit.holds(cost)) {
            missed.extend(limit.check(shape, &binary).err());
        }
    }
    results::save("costs.txt", &text);
    missed
}
