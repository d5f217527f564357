//! Runs `tests/oracle/etcd/kube-client`, which sends kube-apiserver's requests with etcd's Go
//! client.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::support::measure::Figures;
use crate::support::{Server, oracle};

/// The size of an object in bytes.
pub const VALUE_BYTES: u64 = 2048;

/// The size of each of the client's phases. A phase of size 0 is left out.
#[derive(Clone, Copy)]
pub struct Load {
    pub writers: u64,
    /// Phase `create`.
    pub objects: u64,
    /// Updates in phase `warm_up`.
    pub warm_up: u64,
    /// Phase `update`.
    pub updates: u64,
    /// Phase `list`: how often all objects are listed.
    pub lists: u64,
}

/// One line of the client's output.
#[derive(Deserialize)]
struct Phase {
    phase: String,
    #[serde(flatten)]
    figures: Figures,
}

/// Runs the load against an empty store. Each figure has the name of its phase as a prefix.
///
/// `on_phase_end` gets the name and figures of each phase as it ends, and may add figures.
pub fn run(
    server: &Server,
    load: Load,
    mut on_phase_end: impl FnMut(&str, &mut Figures),
) -> Figures {
    let Load { writers, objects, warm_up, updates, lists } = load;
    let mut command = Command::new(oracle("kube-client"));
    command.args([format!("-endpoint={}", server.url()), format!("-server-pid={}", server.pid())]);
    if let Some(certs) = server.certs() {
        let (cert, key) = certs.pair("client");
        let files = [("cacert", certs.ca()), ("cert", cert), ("key", key)];
        command.args(files.map(|(flag, path)| format!("-{flag}={}", path.display())));
    }
    let sizes = [
        ("writers", writers),
        ("objects", objects),
        ("warm-up", warm_up),
        ("updates", updates),
        ("lists", lists),
    ];
    command
        .args(sizes.map(|(flag, size)| format!("-{flag}={size}")))
        .arg(format!("-value-size={VALUE_BYTES}"));

    let mut client = command.stdout(Stdio::piped()).spawn().expect("run kube-client");
    let mut all = Figures::new();
    for line in BufReader::new(client.stdout.take().expect("the output is piped"))
        .lines()
        .map(Result::unwrap)
    {
        let Phase { phase, mut figures } =
            serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"));
        on_phase_end(&phase, &mut figures);
        all.extend(figures.into_iter().map(|(name, figure)| (format!("{phase}_{name}"), figure)));
    }
    let status = client.wait().unwrap();
    assert!(status.success(), "kube-client failed: {status}");
    all
}
