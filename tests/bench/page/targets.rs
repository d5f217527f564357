//! The targets for the static binary, and whether the stored results meet them.

use super::{Measured, markdown};
use crate::Missed;
use crate::one_member::BUILDS;
use crate::store::Store::{self, Bramble, Etcd, Glibc};
use crate::table::show;
use crate::wear::{DURABLE, LAZYTIME, NOATIME, WITH_RELAXED};

#[derive(Clone, Copy)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

struct Target {
    title: &'static str,
    /// `None` if it was not measured.
    figure: Option<f64>,
    bound: Bound,
}

fn all(measured: &Measured) -> Vec<Target> {
    use Bound::{AtLeast, AtMost};
    let relative = |other: Store, figure: &dyn Fn(Store) -> Option<f64>| Some(figure(Bramble)? / figure(other)?);
    let kubernetes = |figure| relative(Etcd, &|store| measured.kubernetes(store, figure));
    let restart = |other| relative(other, &|store| measured.restart(store, "warm_s"));
    let put_cpu = relative(Glibc, &|store| measured.one_member(BUILDS, store, "cpu_us"));
    let wear = |setup, mount| measured.wear(setup, mount, "gb_per_day");
    [
        ("Kubernetes updates a second, relative to etcd", kubernetes("update_rate"), AtLeast(2.5)),
        ("Objects listed a second, relative to etcd", kubernetes("list_rate"), AtLeast(1.2)),
        ("Server CPU for the whole Kubernetes workload, relative to etcd", kubernetes("server_cpu_s"), AtMost(0.2)),
        ("CPU per put at 1000 clients, relative to the glibc build", put_cpu, AtMost(1.05)),
        ("Restart time with a million keys, relative to the glibc build", restart(Glibc), AtMost(1.1)),
        ("Restart time with a million keys, relative to etcd", restart(Etcd), AtMost(0.25)),
        ("Heap per key after that restart, bytes", measured.restart(Bramble, "heap_per_key"), AtMost(120.0)),
        ("Device writes under an idle Kubernetes, GB a day", wear(&DURABLE, NOATIME), AtMost(0.2)),
        ("Device writes with `lazytime`", wear(&DURABLE, LAZYTIME), AtMost(0.2)),
        ("Device writes with relaxed durability", wear(&WITH_RELAXED, NOATIME), AtMost(0.1)),
        ("Device writes with relaxed durability and `lazytime`", wear(&WITH_RELAXED, LAZYTIME), AtMost(0.1)),
    ]
    .map(|(title, figure, bound)| Target { title, figure, bound })
    .into()
}

impl Target {
    fn is_missed(&self) -> bool {
        self.figure.is_some_and(|figure| match self.bound {
            Bound::AtLeast(min) => figure < min,
            Bound::AtMost(max) => figure > max,
        })
    }

    fn bound(&self) -> String {
        match self.bound {
            Bound::AtLeast(min) => format!("≥ {min}"),
            Bound::AtMost(max) => format!("≤ {max}"),
        }
    }

    fn row(&self) -> Vec<String> {
        let figure = match self.figure {
            None => "not measured".to_owned(),
            Some(figure) if self.is_missed() => format!("**{}, missed**", show(figure)),
            Some(figure) => show(figure),
        };
        vec![self.title.to_owned(), self.bound(), figure]
    }
}

/// The table of all targets.
pub fn table(measured: &Measured) -> String {
    markdown(&["", "Target", "Measured"], 1, &all(measured).iter().map(Target::row).collect::<Vec<_>>())
}

/// The targets that were measured and missed.
pub fn missed(measured: &Measured) -> Missed {
    let describe = |target: &Target| Some(format!("{}: {}, target {}", target.title, show(target.figure?), target.bound()));
    all(measured).iter().filter(|target| target.is_missed()).filter_map(describe).collect()
}
