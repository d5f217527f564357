//! Runs a target from `tests/robustness/fuzz/targets` under libFuzzer. The `TARGET` environment
//! variable selects it.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/robustness/fuzz/targets/mod.rs"]
mod targets;

static TARGET: LazyLock<&targets::Target> = LazyLock::new(|| {
    let name = std::env::var("TARGET").unwrap_or_default();
    let all = || targets::TARGETS.iter().map(|target| target.name).collect::<Vec<_>>().join(" ");
    targets::named(&name).unwrap_or_else(|| panic!("TARGET must be one of: {}", all()))
});

fuzz_target!(|data: &[u8]| (TARGET.run)(data));
