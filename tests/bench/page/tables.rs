//! The blocks that are computed from samples.

use super::{Measured, markdown, provenance};
use crate::apiserver::{CREATE, LONG, PULL, SETUPS, START};
use crate::samples::{Generator, Samples};
use crate::store::Store;
use crate::table::{PROCESS, show};
use crate::wear::switch::{self, Load, Setup};
use crate::{emulated, features, kubernetes, one_member, wear};

const BOTH: [Store; 2] = [Store::Bramble, Store::Etcd];

/// A row with one figure per store.
fn row(
    title: &str,
    stores: &[Store],
    figure: impl Fn(Store) -> Option<f64>,
) -> Option<Vec<String>> {
    std::iter::once(Some(title.to_owned()))
        .chain(stores.iter().map(|store| figure(*store).map(show)))
        .collect()
}

/// A table with one column per store.
fn by_store(
    stores: &[Store],
    rows: impl IntoIterator<Item = Option<Vec<String>>>,
) -> Option<String> {
    let header: Vec<&str> =
        std::iter::once("").chain(stores.iter().map(|store| store.name())).collect();
    Some(markdown(&header, 1, &rows.into_iter().collect::<Option<Vec<_>>>()?))
}

pub fn with_provenance(table: &str, benchmark: &str, samples: &Samples) -> Option<String> {
    Some(format!("{table}\n{}", provenance(benchmark, &samples.machine, samples.rounds())?))
}

/// The measuring machine's kernel without the suffix of its build, such as `Linux 7.3.0`.
pub fn kernel(samples: &Samples) -> Option<&str> {
    samples.machine.get("kernel")?.split(['-', '+']).next()
}

/// The README's comparison with k3s's own stores.
pub fn headline(measured: &Measured) -> Option<String> {
    let rows = [
        ("16 clients for 10 s: Deployments created a second", CREATE, "many_rate"),
        ("Their slowest request, s", CREATE, "many_slowest_s"),
        ("16 clients for 60 s: Deployments created a second", LONG, "long_rate"),
        ("One client: Deployments created a second", CREATE, "one_rate"),
        ("The same during an image pull", PULL, "pull_rate"),
        ("From a power cut to a ready API server, with 30 MB, s", START, "ready_30_s"),
    ];
    let stores = &SETUPS.map(Setup::store);
    let idle = [
        ("Idle: GB written a day", Load::Idle, "gb_per_day"),
        ("Idle: flushes a minute", Load::Idle, "flushes_per_minute"),
        ("With a CronJob and operators: GB written a day", Load::LivedIn, "gb_per_day"),
    ];
    let idle = idle.map(|(title, load, figure)| {
        row(title, stores, |store| {
            let setup = SETUPS.into_iter().find(|setup| setup.store() == store)?;
            switch::figure(&measured.k3s_switch, setup, load, figure)
        })
    });
    let busy = rows.map(|(title, load, figure)| {
        row(title, stores, |store| measured.apiserver(load, store, figure))
    });
    by_store(stores, idle.into_iter().chain(busy))
}

pub fn kubernetes(measured: &Measured) -> Option<String> {
    let rows = [
        ("Updates a second", "update_rate"),
        ("Update p50, ms", "update_p50_ms"),
        ("Update p99, ms", "update_p99_ms"),
        ("Server CPU per update and its event, µs", "update_server_cpu_us_per_object"),
        ("Client CPU for the same, µs", "update_client_cpu_us_per_object"),
        ("Objects listed a second", "list_rate"),
        ("Server CPU per listed object, µs", "list_server_cpu_us_per_object"),
        ("Client CPU for the same, µs", "list_client_cpu_us_per_object"),
        ("Peak RSS with mapped file pages, MB", "peak_mb"),
    ];
    let stores = &kubernetes::STORES;
    let table = by_store(
        stores,
        rows.map(|(title, figure)| row(title, stores, |store| measured.kubernetes(store, figure))),
    )?;
    with_provenance(&table, kubernetes::NAME, &measured.kubernetes)
}

pub fn features(samples: &Samples) -> Option<String> {
    with_provenance(&features::table::format(samples), features::NAME, samples)
}

/// The instructions of the ARM binaries that were measured.
pub fn emulated(samples: &Samples) -> Option<String> {
    let mut columns = emulated::COLUMNS.to_vec();
    columns.retain(|column| column.figure(samples, "put").is_some());
    let row = |(task, title, _): (&str, &str, f64)| -> Option<Vec<String>> {
        let cells = columns.iter().map(|column| column.figure(samples, task).map(show));
        std::iter::once(Some(title.to_owned())).chain(cells).collect()
    };
    let rows: Vec<_> = emulated::TASKS.into_iter().map(row).collect::<Option<_>>()?;
    let header = Vec::from_iter([""].into_iter().chain(columns.iter().map(|column| column.title)));
    with_provenance(&markdown(&header, 1, &rows), emulated::NAME, samples)
}

pub fn one_member(measured: &Measured) -> Option<String> {
    use Generator::{Benchmark, Light};
    let rows = [
        ("Puts a second, 1000 clients of etcd's `benchmark`", "put-1000", Benchmark, "per_second"),
        (
            "The same with our own load generator, which leaves the server more CPU",
            "put-1000",
            Light,
            "per_second",
        ),
        ("Puts a second, 1 client", "put-1", Light, "per_second"),
        ("Linearizable reads a second, 1 client", "range-1", Light, "per_second"),
        ("Linearizable reads a second, 1000 clients", "range-1000", Light, "per_second"),
        ("Server CPU per put, 1000 clients, µs", "put-1000", Light, "cpu_us"),
        ("Server CPU per linearizable read, 1000 clients, µs", "range-1000", Light, "cpu_us"),
        ("Written per put, 1000 clients, kB", "put-1000", Light, "written_kb"),
        ("Events a second to 10,000 watchers", "watch", Light, "per_second"),
        ("RSS, idle, MB", PROCESS, Light, "idle_mb"),
        ("Peak RSS, 1000 clients putting 1 KiB, MB", "put-1k", Light, "peak_mb"),
        (
            "SIGKILL to the first linearizable read, 10,000 keys, warm cache, ms",
            PROCESS,
            Light,
            "start_10k_keys_ms",
        ),
        ("Fresh data directory, MB", PROCESS, Light, "fresh_mb"),
        ("Binary, MB", PROCESS, Light, "binary_mb"),
    ];
    let samples = &measured.one_member;
    let rows = rows.map(|(title, load, by, figure)| {
        row(title, &BOTH, |store| samples.median(load, by, store, figure))
    });
    with_provenance(&by_store(&BOTH, rows)?, one_member::NAME, samples)
}

pub fn wear_table(measured: &Measured, cases: wear::Cases) -> Option<String> {
    let mut rows = Vec::new();
    for (mount, setups) in cases {
        let is_measured = |setup: &&wear::Setup| measured.wear(setup, mount, "minutes").is_some();
        for (index, setup) in setups.iter().filter(is_measured).enumerate() {
            let condition =
                if *mount == wear::LAZYTIME { ", not on Linux 6.6 to 7.0.11" } else { "" };
            let options = if index == 0 { format!("`{mount}`{condition}") } else { String::new() };
            let mut row = vec![options, format!("{}{}", setup.store.name(), setup.suffix)];
            for figure in ["gb_per_day", "flushes_per_minute", "pages_per_flush", "page_gb_per_day"]
            {
                row.push(show(measured.wear(setup, mount, figure)?));
            }
            rows.push(row);
        }
    }
    if rows.is_empty() {
        return None;
    }
    let header = [
        "Mount options",
        "Store",
        "GB a day",
        "Flushes a minute",
        "Pages per flush",
        "GB a day in whole pages",
    ];
    Some(markdown(&header, 2, &rows))
}

pub fn wear(measured: &Measured) -> Option<String> {
    let text =
        with_provenance(&wear_table(measured, wear::SIMULATED_CASES)?, wear::NAME, &measured.wear)?;
    let minutes = measured.wear(&wear::DURABLE, wear::NOATIME, "minutes")?;
    let kernel = kernel(&measured.wear)?;
    Some(format!(
        "{text}All servers ran at once on {kernel}, and were measured for {minutes} minutes.\n"
    ))
}

/// A k3s server before and after a switch, with one column per setup.
pub fn k3s_switch(samples: &Samples) -> Option<String> {
    let setups = switch::measured(samples);
    let row = |title: &str, load, name, format: fn(f64) -> String| -> Option<Vec<String>> {
        let cells =
            setups.iter().map(|setup| switch::figure(samples, *setup, load, name).map(format));
        std::iter::once(Some(title.to_owned())).chain(cells).collect()
    };
    let yes_or_no = |figure| if figure == 0.0 { "no" } else { "yes" }.to_owned();
    let rows = [
        row("Leader elections", Load::Idle, "elections", |count| count.to_string())?,
        row("Survives a 60 s pause of the store", Load::Idle, "survives_pause", yes_or_no)?,
        row("Largest object, KiB", Load::Idle, "largest_object_kib", show)?,
        row("Idle: Kubernetes' writes a minute", Load::Idle, "revisions_per_minute", show)?,
        row("Idle: GB a day in whole 16 KiB pages", Load::Idle, "page_gb_per_day", show)?,
        row("Lived in: Kubernetes' writes a minute", Load::LivedIn, "revisions_per_minute", show)?,
        row("Lived in: GB a day in whole pages", Load::LivedIn, "page_gb_per_day", show)?,
    ];
    let header: Vec<&str> =
        std::iter::once("").chain(setups.iter().map(|setup| setup.title())).collect();
    let text = with_provenance(&markdown(&header, 1, &rows), switch::NAME, samples)?;
    let minutes = switch::figure(samples, Setup::Before, Load::Idle, "minutes")?;
    let version = samples.machine.get("kubernetes")?;
    Some(format!(
        "{text}All columns ran at once with {version}, and their wear was measured for {minutes} minutes.\n"
    ))
}
