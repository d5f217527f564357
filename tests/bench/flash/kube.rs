//! Measures flash wear under a real, idle Kubernetes control plane.

use std::time::Duration;

use super::{disk, idle_rows, minutes, result_name};
use crate::Missed;
use crate::report::Report;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::measure::Pair;
use crate::support::server::Builder;

/// Time for a new control plane to create its default objects and fill its caches.
const SETTLE_TIME: Duration = Duration::from_secs(120);

/// Runs the `flash-kube` benchmark.
pub fn run() -> Missed {
    let length = minutes();
    let mut pair = Pair::start(Builder::kubeadm);
    let mut report = Report::new(&result_name("flash-kube"), &disk());
    report.note(&format!("MINUTES={}", length.as_secs_f64() / 60.0));
    pair.warm_up();
    let mut planes = pair.each(|instance| ControlPlane::start(&instance.server));
    std::thread::sleep(SETTLE_TIME);
    let wear = pair.measure_together(|_| {
        std::thread::sleep(length);
        1
    });
    planes.ours.assert_running();
    planes.etcd.assert_running();
    drop(planes);
    idle_rows(&mut report, "idle Kubernetes control plane", &wear);
    report.raw("idle Kubernetes control plane", &wear);
    report.finish()
}
