//! Clients that create objects through the apiserver, each over its own connection.

use std::ops::Range;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use crate::support::kubernetes::api::Api;
use crate::support::measure::Figures;
use crate::support::random::Random;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const CREATED: u16 = 201;
/// The size of a large Helm release, which is compressed already.
const SECRET_BYTES: usize = 100_000;
/// The Deployments of a short burst, for which Bramble puts its checkpoint off. A fast machine
/// creates more in the time of a task.
const SHORT_BURST: usize = 4000;

/// Creates Deployments for `time`. The figures' names start with `task`.
pub fn create_deployments(api: &Api, task: &str, clients: usize, time: Duration) -> Figures {
    let begin = Instant::now();
    let run_client = |client: usize| {
        let mut create = api.creator(DEPLOYMENTS);
        let mut requests = Vec::new();
        while begin.elapsed() < time {
            let object = deployment(&format!("{task}-{client}-{}", requests.len()));
            let sent = Instant::now();
            let response = create(&object);
            assert!(response.status == CREATED || response.status >= 500, "{}", response.body);
            requests.push((sent.elapsed(), (response.status == CREATED).then(|| begin.elapsed())));
        }
        requests
    };
    let mut requests = std::thread::scope(|scope| {
        let threads =
            Vec::from_iter((0..clients).map(|client| scope.spawn(move || run_client(client))));
        Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().unwrap()))
    });
    requests.sort();
    let mut created_at = Vec::from_iter(requests.iter().filter_map(|(_, created_at)| *created_at));
    created_at.sort();
    let created = created_at.len();
    let rate = created as f64 / begin.elapsed().as_secs_f64();
    let figures = [
        ("rate", rate),
        (
            "first_rate",
            created_at
                .get(SHORT_BURST - 1)
                .map_or(rate, |at| SHORT_BURST as f64 / at.as_secs_f64()),
        ),
        ("median_s", requests[requests.len() / 2].0.as_secs_f64()),
        ("slowest_s", requests[requests.len() - 1].0.as_secs_f64()),
        ("failures", (requests.len() - created) as f64),
    ];
    figures.into_iter().map(|(name, figure)| (format!("{task}_{name}"), figure)).collect()
}

/// Grows the stored Secrets from one size to another.
pub fn create_secrets(api: &Api, megabytes: Range<usize>) {
    let mut create = api.creator(SECRETS);
    let mut random = Random::from_seed(megabytes.end as u64);
    let count = |megabytes| megabytes * 1_000_000 / SECRET_BYTES;
    for number in count(megabytes.start)..count(megabytes.end) {
        let release = BASE64_STANDARD.encode(random.bytes(SECRET_BYTES));
        let response = create(&format!(
            r#"{{"metadata": {{"name": "release-{number}"}}, "data": {{"release": "{release}"}}}}"#
        ));
        assert_eq!(response.status, CREATED, "{}", response.body);
    }
}

fn deployment(name: &str) -> String {
    let labels = json!({"app.kubernetes.io/name": name, "app.kubernetes.io/part-of": "home"});
    let container = json!({
        "name": "web",
        "image": "registry.example/web:1.2.3",
        "ports": [{"name": "http", "containerPort": 8080}],
        "env": [{"name": "TZ", "value": "Europe/London"}],
        "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}},
        "readinessProbe": {"httpGet": {"path": "/healthz", "port": "http"}},
    });
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
    json!({"metadata": {"name": name, "labels": labels}, "spec": {"selector": {"matchLabels": labels}, "template": template}})
        .to_string()
}
