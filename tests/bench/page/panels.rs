//! The blocks that are bar charts.

use super::chart::{self, Bar, Panel, Scale};
use super::tables::{kernel, with_provenance};
use super::{Measured, reports};
use crate::apiserver::{self, CARD_LIMIT, CREATE, LIMIT, LONG, PULL, START};
use crate::bad_board::{self, Case};
use crate::results;
use crate::samples::Samples;
use crate::store::Store;
use crate::table::show;
use crate::wear::switch::{self, Load, Setup};

/// The rates and latencies at kube-apiserver.
pub fn requests(measured: &Measured) -> Option<String> {
    let task = |title, load, figure| {
        by_setup(title, &apiserver::SETUPS, |setup| measured.apiserver(load, setup.store(), figure))
    };
    let limit = |label, load, figure| {
        Some(Bar {
            label,
            value: measured.apiserver(load, Store::Bramble, figure)?,
            is_bramble: false,
        })
    };
    let with_limits = |title, figure| {
        let mut panel = task(title, CREATE, figure)?;
        panel.bars.extend([
            limit("The card's limit", CARD_LIMIT, figure)?,
            limit("No card", LIMIT, figure)?,
        ]);
        Some(panel)
    };
    let panels = [
        with_limits("16 clients for 10 s: Deployments a second (more is better)", "many_rate")?,
        task("Their slowest request, in seconds (less is better)", CREATE, "many_slowest_s")?,
        task("16 clients for 60 s: Deployments a second", LONG, "long_rate")?,
        task("Their slowest request, in seconds", LONG, "long_slowest_s")?,
        with_limits("One client: Deployments a second", "one_rate")?,
        task("One client during an image pull: Deployments a second", PULL, "pull_rate")?,
        task("Its slowest request, in seconds", PULL, "pull_slowest_s")?,
    ];
    with_provenance(
        &image("requests", &panels, Scale::PerPanel),
        apiserver::NAME,
        &measured.apiserver,
    )
}

/// The time from a power cut to a ready kube-apiserver.
pub fn start(measured: &Measured) -> Option<String> {
    let task = |title, figure| {
        by_setup(title, &apiserver::SETUPS, |setup| {
            measured.apiserver(START, setup.store(), figure)
        })
    };
    let panels = [
        task("Seconds until kube-apiserver is ready, with 30 MB (less is better)", "ready_30_s")?,
        task("With 300 MB", "ready_300_s")?,
    ];
    with_provenance(&image("start", &panels, Scale::Shared), apiserver::NAME, &measured.apiserver)
}

pub fn idle_wear(samples: &Samples) -> Option<String> {
    let setups = switch::measured(samples);
    let lived_in = |figure| move |setup| switch::figure(samples, setup, Load::LivedIn, figure);
    let panels = [
        idle(samples, &setups, "GB a day when idle (less is better)", "gb_per_day")?,
        idle(samples, &setups, "Flushes a minute", "flushes_per_minute")?,
        by_setup("GB a day when lived in", &setups, lived_in("gb_per_day"))?,
        by_setup("Its flushes a minute", &setups, lived_in("flushes_per_minute"))?,
    ];
    let text = with_provenance(&image("switch", &panels, Scale::PerPanel), switch::NAME, samples)?;
    Some(format!("{text}The machine ran {}.\n", kernel(samples)?))
}

pub fn idle_memory(samples: &Samples) -> Option<String> {
    let mut setups = switch::measured(samples);
    setups.retain(|setup| *setup != Setup::BeforeWithLongCommit);
    let panels = [
        idle(samples, &setups, "The store's resident memory, in MB (less is better)", "rss_mb")?,
        idle(
            samples,
            &setups,
            "The part that the kernel cannot evict (anonymous memory)",
            "anonymous_mb",
        )?,
    ];
    with_provenance(&image("memory", &panels, Scale::Shared), switch::NAME, samples)
}

/// The longest outage of each event, whether it hits the leader or a follower.
pub fn outages() -> Option<String> {
    let report = reports::read(bad_board::NAME)?;
    let mut panels = Vec::new();
    for follower in Case::all().filter(|case| !case.is_leader) {
        let bar = |(column, store): (usize, Store)| {
            let outage = |case| {
                reports::bad_board_cells(&report, case, bad_board::FIGURES[0])?
                    .nth(column)?
                    .parse()
                    .ok()
            };
            let value = Case::all()
                .filter(|case| case.event == follower.event)
                .filter_map(outage)
                .reduce(f64::max)?;
            Some(Bar { label: store.name(), value, is_bramble: store == Store::Bramble })
        };
        let bars = [Store::Bramble, Store::Etcd].into_iter().enumerate().filter_map(bar).collect();
        panels.push(Panel { title: follower.title(), bars });
    }
    Some(format!(
        "{}\n{}",
        image("bad-board", &panels, Scale::Shared),
        reports::bad_board_provenance(&report)?
    ))
}

fn idle(samples: &Samples, setups: &[Setup], title: &'static str, figure: &str) -> Option<Panel> {
    by_setup(title, setups, |setup| switch::figure(samples, setup, Load::Idle, figure))
}

fn by_setup(
    title: &'static str,
    setups: &[Setup],
    figure: impl Fn(Setup) -> Option<f64>,
) -> Option<Panel> {
    let bar = |setup: &Setup| {
        Some(Bar {
            label: setup.title(),
            value: figure(*setup)?,
            is_bramble: setup.store() == Store::Bramble,
        })
    };
    Some(Panel { title, bars: setups.iter().map(bar).collect::<Option<_>>()? })
}

/// Writes the chart, and returns its Markdown. The alternative text has the figures, for those who
/// read the page in a terminal.
fn image(name: &str, panels: &[Panel], scale: Scale) -> String {
    let path = results::document(&format!("docs/img/{name}.svg"));
    chart::draw(&path, panels, scale)
        .unwrap_or_else(|error| panic!("cannot draw {}: {error}", path.display()));
    let describe = |panel: &Panel| {
        let bars = Vec::from_iter(
            panel.bars.iter().map(|bar| format!("{} {}", bar.label, show(bar.value))),
        );
        format!("{}: {}.", panel.title, bars.join("; "))
    };
    format!("![{}](img/{name}.svg)\n", Vec::from_iter(panels.iter().map(describe)).join("\n"))
}
