//! Memory and file size over millions of revisions of Kubernetes-like churn:
//! `make soak SUITE=ageing`.

use std::error::Error;
use std::path::Path;

use bramble::pb::etcdserverpb::{
    LeaseRevokeRequest, PutRequest, StatusRequest, WatchCreateRequest,
};
use bytes::Bytes;
use plotters::prelude::*;

use crate::support::Server;
use crate::support::measure::{env_var, median};
use crate::support::process::Memory;
use crate::support::random::Random;
use crate::support::requests::{Revision, Watch, compact, grant, put_leased, watch_prefix};

/// The puts between two compactions. Each compaction keeps the history of one round, as
/// Kubernetes's does.
const ROUND: i64 = 5000;
/// The rounds after which Events expire.
const EVENT_ROUNDS: i64 = 12;
/// The rounds in which the store fills.
const WARM_UP_ROUNDS: usize = 40;
const MAX_VALUE_BYTES: u64 = 1_000_000;

/// Sizes in MB after one round.
struct Sample {
    million_revisions: f64,
    file: f64,
    in_use: f64,
    anonymous: f64,
}

fn request(random: &mut Random, noise: &Bytes, event_lease: i64) -> PutRequest {
    let (resource, objects, sizes) = match random.below(10_000) {
        0..5 => ("secrets", 40, 20_000..MAX_VALUE_BYTES),
        5..200 => ("configmaps", 500, 500..20_000),
        200..2000 => ("pods", 2000, 2000..8000),
        2000..3000 => ("events", u64::MAX, 400..900),
        _ => ("leases", 50, 400..600),
    };
    let key = format!("/registry/{resource}/default/object-{:x}", random.below(objects));
    let bytes = sizes.start + random.below(sizes.end - sizes.start);
    let start = random.below(MAX_VALUE_BYTES);
    let lease = if resource == "events" { event_lease } else { 0 };
    PutRequest {
        value: noise.slice(start as usize..(start + bytes) as usize),
        ..put_leased(key, "", lease)
    }
}

fn churn(server: &Server, rounds: i64) -> Vec<Sample> {
    let client = server.client();
    let mut random = Random::from_seed(1);
    let noise: Bytes = (0..2 * MAX_VALUE_BYTES).map(|_| random.next() as u8).collect();
    let mut watch = Watch::open(&server.client());
    watch.create(WatchCreateRequest { prev_kv: true, ..watch_prefix("/registry/events/") });
    let run_round = |round: i64| {
        let start = client.call(&grant(36_000, round)).revision();
        if round > EVENT_ROUNDS {
            client.call(&LeaseRevokeRequest { id: round - EVENT_ROUNDS });
        }
        let puts: Vec<_> = (1..ROUND).map(|_| request(&mut random, &noise, round)).collect();
        client.call_all(&puts, 100).into_iter().for_each(|result| drop(result.unwrap()));
        let end = client.call(&put_leased("/registry/events/default/last", "", round)).revision();
        while watch
            .recv()
            .events
            .last()
            .is_none_or(|event| event.kv.as_ref().unwrap().mod_revision < end)
        {}
        let status = client.call(&StatusRequest {});
        client.call(&compact(start));
        Sample {
            million_revisions: end as f64 / 1e6,
            file: status.db_size as f64 / 1e6,
            in_use: status.db_size_in_use as f64 / 1e6,
            anonymous: Memory::of(server).anonymous as f64 / 1e6,
        }
    };
    (1..=rounds).map(run_round).collect()
}

fn draw(path: &Path, samples: &[Sample]) -> Result<(), Box<dyn Error>> {
    type Curve = (&'static str, RGBColor, fn(&Sample) -> f64);
    const CURVES: [Curve; 3] = [
        ("file", RGBColor(0xc2, 0x41, 0x0c), |sample| sample.file),
        ("in use", RGBColor(0x0b, 0x7a, 0x4b), |sample| sample.in_use),
        ("anonymous memory", RGBColor(0x1d, 0x4e, 0xd8), |sample| sample.anonymous),
    ];
    let root = SVGBackend::new(path, (880, 360)).into_drawing_area();
    root.fill(&WHITE)?;
    let top = samples.iter().map(|sample| sample.file.max(sample.anonymous)).fold(0.0, f64::max);
    let mut chart = ChartBuilder::on(&root)
        .margin(20)
        .x_label_area_size(40)
        .y_label_area_size(56)
        .build_cartesian_2d(0.0..samples[samples.len() - 1].million_revisions, 0.0..1.4 * top)?;
    chart
        .configure_mesh()
        .x_desc("million revisions")
        .y_desc("MB")
        .label_style(("sans-serif", 14))
        .light_line_style(TRANSPARENT)
        .draw()?;
    for (name, colour, value) in CURVES {
        chart
            .draw_series(LineSeries::new(
                samples.iter().map(|sample| (sample.million_revisions, value(sample))),
                colour,
            ))?
            .label(name)
            .legend(move |(x, y)| Circle::new((x + 10, y), 4, colour.filled()));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .label_font(("sans-serif", 14))
        .draw()?;
    Ok(root.present()?)
}

#[test]
#[ignore = "soak test: make soak SUITE=ageing"]
fn soak_memory_stays_flat_and_the_file_bounded() {
    let revisions: i64 = env_var("N").map_or(10_000_000, |count| count.parse().unwrap());
    let server = Server::builder().packaged().flag("--memory-limit=512MiB").start();
    let samples = churn(&server, revisions / ROUND);
    let chart = Path::new(env!("CARGO_TARGET_TMPDIR")).join("ageing.svg");
    draw(&chart, &samples).unwrap();
    let steady = &samples[WARM_UP_ROUNDS..];
    let ratio = steady.iter().map(|sample| sample.file / sample.in_use).fold(0.0, f64::max);
    let fifths = steady.chunks_exact(steady.len() / 5);
    let memory: Vec<f64> =
        fifths.map(|fifth| median(fifth.iter().map(|sample| sample.anonymous).collect())).collect();
    let defragmentations = server.log().matches("finished defragmenting").count();
    println!(
        "largest file / in use: {ratio:.2}; {defragmentations} defragmentations; median anonymous MB by fifth: {memory:.1?}"
    );
    println!("the chart is {}", chart.display());
    assert!(ratio <= 3.0 && memory[4] <= 1.2 * memory[0]);
}
