//! Runs the same etcdctl scripts against etcd 3.7.5 and the server under test, using etcdctl 3.4
//! and 3.7.5. Output and exit codes must match, except for the differences listed in [`normalise`].
//!
//! The scripts also compare Bramble's own commands with etcdctl 3.7.5, both against the same
//! kind of server.
//!
//! The two servers run one after the other on the same ports, so their ids, URLs and addresses are
//! equal. Both transcripts are written to `target/tmp/side_by_side`.

mod etcdutl;
mod normalise;
mod script;

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{AlarmRequest, StatusRequest};

use crate::support::cluster::members::{Address, Cluster};
use crate::support::requests::grant;
use crate::support::wait::until;
use crate::support::{Etcdctl, Security, Server, Version, oracle, under_test};
use normalise::Variables;
use script::{Action, Script};

const UNEXPECTED_END: &str = "[the expected last line is missing, or more output followed it]";

/// The source line and the normalised outcome of each step.
type Transcript = Vec<(String, String)>;

/// The target of a script: one server, or a cluster whose first member is the initial leader.
enum Target {
    Single(Server),
    Cluster(Cluster),
}

impl Target {
    fn start(
        script: &Script,
        binary: PathBuf,
        security: Security,
        addresses: &[Address],
    ) -> Target {
        if script.members > 1 {
            let flags: Vec<&str> = script.flags.iter().map(String::as_str).collect();
            let is_bramble = binary != oracle("etcd");
            let mut cluster = Cluster::at(addresses, binary, &flags);
            if is_bramble {
                // A blank member that finds its peers running withholds votes at first, which could
                // fail a `move-leader`.
                cluster.kill_all();
            }
            cluster.move_leader(0);
            // etcd reports an older one for up to some seconds after its first start.
            let has_version = |member| {
                cluster.call_with_retry(member, &StatusRequest {}).storage_version == "3.7.0"
            };
            until("the storage version", || (0..cluster.size()).all(has_version).then_some(()));
            return Target::Cluster(cluster);
        }
        let builder = Server::builder().binary(binary).security(security).ports(addresses[0].ports);
        Target::Single(
            script.flags.iter().fold(builder, |builder, flag| builder.flag(flag)).start(),
        )
    }

    /// Returns a server by its number, counting from 1.
    fn server(&self, number: usize) -> &Server {
        match self {
            Target::Single(server) => server,
            Target::Cluster(cluster) => cluster.server(number - 1),
        }
    }

    /// The script variables for the members' ids and URLs.
    fn variables(&self) -> Variables {
        let mut variables = Variables::default();
        if let Target::Cluster(cluster) = self {
            for member in 0..cluster.size() {
                variables.define(&format!("M{}", member + 1), &format!("{:x}", cluster.id(member)));
                variables.define(&format!("URL{}", member + 1), &cluster.server(member).url());
                variables.define(&format!("PEER{}", member + 1), cluster.peer_url(member));
            }
        }
        variables
    }

    fn kill(&mut self) {
        match self {
            Target::Single(server) => {
                server.kill();
                server.restart();
            }
            Target::Cluster(cluster) => cluster.kill_all(),
        }
    }
}

fn run_script(
    script: &Script,
    binary: PathBuf,
    version: Version,
    security: Security,
    addresses: &[Address],
) -> Transcript {
    let mut target = Target::start(script, binary, security, addresses);
    let mut variables = target.variables();
    let mut transcript = Vec::new();
    for step in &script.steps {
        let outcome = match &step.action {
            Action::Etcdctl { args, stdin, end, bind, sorted, timeout, at, again } => {
                let args: Vec<String> = args.iter().map(|arg| variables.expand(arg)).collect();
                let etcdctl = Etcdctl::new(version, target.server(*at));
                let stdin = variables.expand(stdin);
                let run = || {
                    let mut running = etcdctl.spawn(&args, &stdin);
                    match end {
                        None => running.finish_within(*timeout),
                        Some(end) => {
                            let reached =
                                running.wait_for(*timeout, |stdout| end.beyond(stdout).is_some());
                            (running.kill(), reached)
                        }
                    }
                };
                let succeeded = || Some(run()).filter(|(output, _)| output.code == Some(0));
                let (output, reached) =
                    if *again { until("etcdctl to succeed", succeeded) } else { run() };
                let overran =
                    end.as_ref().is_some_and(|end| end.beyond(&output.text()) != Some(""));
                let note = if reached && !overran { "" } else { UNEXPECTED_END };
                if let Some(name) = bind {
                    variables.bind(name, &output.text());
                }
                let outcome = normalise::output(&output, &args, &variables) + note;
                if *sorted { normalise::sorted(&outcome) } else { outcome }
            }
            Action::Grant { id, ttl } => {
                format!(
                    "{:?}",
                    target.server(1).client().try_call(&grant(*ttl, *id)).map(|reply| reply.ttl)
                )
            }
            Action::Alarm(alarm) => {
                let member_id =
                    target.server(1).client().call(&grant(60, 0)).header.unwrap().member_id;
                let request = AlarmRequest {
                    action: AlarmAction::Activate as i32,
                    member_id,
                    alarm: *alarm as i32,
                };
                format!(
                    "{:?}",
                    target.server(1).client().try_call(&request).map(|reply| reply.alarms.len())
                )
            }
            Action::Kill => {
                target.kill();
                String::new()
            }
        };
        transcript.push((step.source.clone(), outcome));
    }
    transcript
}

fn render(transcript: &Transcript) -> String {
    transcript.iter().fold(String::new(), |mut text, (source, outcome)| {
        let _ = write!(text, "{source}\n{outcome}\n");
        text
    })
}

/// Runs a script against etcd and against the server under test, and compares the transcripts.
fn compare(name: &str, text: &str, version: Version, security: Security) {
    let script = Script::parse(name, text);
    let addresses: Vec<Address> = (0..script.members).map(|_| Address::free()).collect();
    let expected = run_script(&script, oracle("etcd"), version, security, &addresses);
    let actual = run_script(&script, under_test(), version, security, &addresses);
    assert_same(&format!("{name}-{version:?}-{security:?}"), &expected, &actual);
}

/// Runs a script with etcdctl 3.7.5 and with Bramble's commands, each against a fresh instance of
/// `server`, and compares the transcripts.
fn compare_clients(name: &str, text: &str, server: &Path, security: Security) {
    let script = Script::parse(name, text);
    let addresses: Vec<Address> = (0..script.members).map(|_| Address::free()).collect();
    let [expected, actual] = [Version::V37, Version::Own].map(|version| {
        let transcript = run_script(&script, server.to_owned(), version, security, &addresses);
        transcript
            .into_iter()
            .map(|(source, outcome)| (source, normalise::client_output(&outcome)))
            .collect::<Transcript>()
    });
    // Skip the steps on which etcdctl panics.
    let (expected, actual) = expected
        .into_iter()
        .zip(actual)
        .filter(|(expected, _)| !expected.1.contains("\npanic: "))
        .unzip();
    assert_same(&format!("{name}-clients-{security:?}"), &expected, &actual);
}

/// Writes both transcripts to disk and asserts that they are equal.
fn assert_same(name: &str, expected: &Transcript, actual: &Transcript) {
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("side_by_side");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join(format!("{name}.etcd")), render(expected)).unwrap();
    fs::write(dir.join(format!("{name}.tested")), render(actual)).unwrap();

    for (source, outcome) in expected {
        assert!(
            !outcome.contains(UNEXPECTED_END),
            "the script does not match etcd's output\n{source}\n{outcome}\n{}",
            render(expected)
        );
    }
    let differing: Vec<String> = expected
        .iter()
        .zip(actual)
        .filter(|(expected, actual)| expected != actual)
        .map(|((source, expected), (_, actual))| {
            format!("{source}\n--- etcd\n{expected}\n--- tested\n{actual}\n")
        })
        .collect();
    assert!(
        differing.is_empty(),
        "{name}: {} of {} steps differ\n\n{}",
        differing.len(),
        expected.len(),
        differing.join("\n")
    );
}

/// Defines one test per script, etcdctl version and transport.
macro_rules! scripts {
    ($($test:ident: $file:literal, $version:ident, $security:ident;)*) => {
        $(#[test]
        fn $test() {
            compare($file, include_str!(concat!($file, ".txt")), Version::$version, Security::$security);
        })*
    };
}

scripts! {
    keys_with_etcdctl_3_4: "keys", V34, Plain;
    keys_with_etcdctl_3_7: "keys", V37, Plain;
    formats_with_etcdctl_3_4: "formats", V34, Plain;
    formats_with_etcdctl_3_7: "formats", V37, Plain;
    transactions_with_etcdctl_3_4: "transactions", V34, Plain;
    transactions_with_etcdctl_3_7: "transactions", V37, Plain;
    watches_with_etcdctl_3_4: "watches", V34, Plain;
    watches_with_etcdctl_3_7: "watches", V37, Plain;
    leases_with_etcdctl_3_4: "leases", V34, Plain;
    leases_with_etcdctl_3_7: "leases", V37, Plain;
    compaction_with_etcdctl_3_4: "compaction", V34, Plain;
    compaction_with_etcdctl_3_7: "compaction", V37, Plain;
    maintenance_with_etcdctl_3_4: "maintenance", V34, Plain;
    maintenance_with_etcdctl_3_7: "maintenance", V37, Plain;
    errors_with_etcdctl_3_4: "errors", V34, Plain;
    errors_with_etcdctl_3_7: "errors", V37, Plain;
    tour_with_etcdctl_3_4_over_tls: "tour", V34, Tls;
    tour_with_etcdctl_3_7_over_tls: "tour", V37, Tls;
    tour_with_etcdctl_3_4_over_mutual_tls: "tour", V34, Mutual;
    tour_with_etcdctl_3_7_over_mutual_tls: "tour", V37, Mutual;
    auth_with_etcdctl_3_7: "auth", V37, Plain;
    members_with_etcdctl_3_4: "members", V34, Plain;
    members_with_etcdctl_3_7: "members", V37, Plain;
}

/// `check perf` always takes a minute, at a low rate. All four runs share that minute, each on its
/// own ports.
#[test]
fn check_perf_with_etcdctl_3_4_and_3_7() {
    let script = Script::parse("perf", include_str!("perf.txt"));
    let run = |binary, version| {
        let address = Address::free();
        let mut transcript = run_script(&script, binary, version, Security::Plain, &[address]);
        for (_, outcome) in &mut transcript {
            *outcome = outcome.replace(&format!(":{}", address.ports.client), ":PORT");
        }
        transcript
    };
    std::thread::scope(|scope| {
        for version in [Version::V34, Version::V37] {
            let expected = scope.spawn(move || run(oracle("etcd"), version));
            scope.spawn(move || {
                let actual = run(under_test(), version);
                assert_same(&format!("perf-{version:?}"), &expected.join().unwrap(), &actual);
            });
        }
    });
}

/// Defines one test per script and transport that compares Bramble's commands with etcdctl.
macro_rules! clients {
    ($($test:ident: $file:literal, $security:ident;)*) => {
        $(#[test]
        fn $test() {
            compare_clients($file, include_str!(concat!($file, ".txt")), &under_test(), Security::$security);
        })*
    };
}

clients! {
    keys_with_our_own_commands: "keys", Plain;
    formats_with_our_own_commands: "formats", Plain;
    transactions_with_our_own_commands: "transactions", Plain;
    watches_with_our_own_commands: "watches", Plain;
    leases_with_our_own_commands: "leases", Plain;
    locks_with_our_own_commands: "locks", Plain;
    compaction_with_our_own_commands: "compaction", Plain;
    maintenance_with_our_own_commands: "maintenance", Plain;
    errors_with_our_own_commands: "errors", Plain;
    tour_with_our_own_commands_over_tls: "tour", Tls;
    tour_with_our_own_commands_over_mutual_tls: "tour", Mutual;
}

/// The server is etcd, so that this also shows that the commands can administer an etcd cluster.
#[test]
fn auth_with_our_own_commands() {
    compare_clients("auth", include_str!("auth.txt"), &oracle("etcd"), Security::Plain);
}

/// The commands reject these before they send a request, so the server makes no difference.
#[test]
fn arguments_with_our_own_commands() {
    compare_clients("arguments", include_str!("arguments.txt"), &under_test(), Security::Plain);
}
