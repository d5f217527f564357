//! The same etcdctl commands against etcd 3.7.3 and against the server under test, with etcdctl 3.4 and 3.7.3: what they print and
//! their exit codes must be equal, but for the few things that [`normalise`] names.
//!
//! Bramble's own commands have to print the same as etcdctl 3.7.3 too: there both clients play a script at a server of ours.
//!
//! Both servers run on the same ports, one after the other, so that ids, URLs and addresses are equal and need no excuse. After a
//! run both transcripts lie in `target/tmp/side_by_side`.

mod normalise;
mod script;

use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

use bramble::pb::etcdserverpb::AlarmRequest;
use bramble::pb::etcdserverpb::alarm_request::AlarmAction;

use crate::support::cluster::members::{Address, Cluster};
use crate::support::requests::grant;
use crate::support::wait::until;
use crate::support::{Etcdctl, Security, Server, Version, oracle, under_test};
use normalise::Names;
use script::{Action, Script};

const ANOTHER_END: &str = "[the expected end never came, or more came after it]";

/// One step's command and what came of it, normalised.
type Transcript = Vec<(String, String)>;

/// Who is asked: one server, or the members of a cluster, the first of which leads at first.
enum Party {
    One(Server),
    Several(Cluster),
}

impl Party {
    fn start(script: &Script, binary: PathBuf, security: Security, addresses: &[Address]) -> Party {
        if script.members > 1 {
            let flags: Vec<&str> = script.flags.iter().map(String::as_str).collect();
            let cluster = Cluster::at(addresses, binary, &flags);
            cluster.move_leader(0);
            return Party::Several(cluster);
        }
        let builder = Server::builder().binary(binary).security(security).ports(addresses[0].ports);
        Party::One(script.flags.iter().fold(builder, |builder, flag| builder.flag(flag)).start())
    }

    /// By number, from 1 on.
    fn server(&self, number: usize) -> &Server {
        match self {
            Party::One(server) => server,
            Party::Several(cluster) => cluster.server(number - 1),
        }
    }

    /// Names of the members' ids and client URLs in scripts.
    fn names(&self) -> Names {
        let mut names = Names::default();
        if let Party::Several(cluster) = self {
            for member in 0..cluster.size() {
                names.know(&format!("M{}", member + 1), &format!("{:x}", cluster.id(member)));
                names.know(&format!("URL{}", member + 1), &cluster.server(member).url());
                names.know(&format!("PEER{}", member + 1), cluster.peer_url(member));
            }
        }
        names
    }

    fn kill(&mut self) {
        match self {
            Party::One(server) => {
                server.kill();
                server.restart();
            }
            Party::Several(cluster) => cluster.kill_all(),
        }
    }
}

fn play(script: &Script, binary: PathBuf, version: Version, security: Security, addresses: &[Address]) -> Transcript {
    let mut party = Party::start(script, binary, security, addresses);
    let mut names = party.names();
    let mut transcript = Vec::new();
    for step in &script.steps {
        let outcome = match &step.action {
            Action::Etcdctl { args, stdin, end, bind, sorted, patience, at, again } => {
                let args: Vec<String> = args.iter().map(|arg| names.filled_in(arg)).collect();
                let etcdctl = Etcdctl::new(version, party.server(*at));
                let stdin = names.filled_in(stdin);
                let run = || {
                    let mut running = etcdctl.spawn(&args, &stdin);
                    match end {
                        None => running.finish_within(*patience),
                        Some(end) => {
                            let reached = running.wait_for(*patience, |stdout| end.beyond(stdout).is_some());
                            (running.kill(), reached)
                        }
                    }
                };
                let succeeded = || Some(run()).filter(|(output, _)| output.code == Some(0));
                let (output, reached) = if *again { until("etcdctl to succeed", succeeded) } else { run() };
                let passed = end.as_ref().is_some_and(|end| end.beyond(&output.text()) != Some(""));
                let note = if reached && !passed { "" } else { ANOTHER_END };
                if let Some(name) = bind {
                    names.bind(name, &output.text());
                }
                let outcome = normalise::output(&output, &args, &names) + note;
                if *sorted { normalise::sorted(&outcome) } else { outcome }
            }
            Action::Grant { id, ttl } => {
                format!("{:?}", party.server(1).client().try_call(&grant(*ttl, *id)).map(|reply| reply.ttl))
            }
            Action::Alarm(alarm) => {
                let member_id = party.server(1).client().call(&grant(60, 0)).header.unwrap().member_id;
                let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm: *alarm as i32 };
                format!("{:?}", party.server(1).client().try_call(&request).map(|reply| reply.alarms.len()))
            }
            Action::Kill => {
                party.kill();
                String::new()
            }
        };
        transcript.push((step.source.clone(), outcome));
    }
    transcript
}

fn written(transcript: &Transcript) -> String {
    transcript.iter().fold(String::new(), |mut text, (source, outcome)| {
        let _ = write!(text, "{source}\n{outcome}\n");
        text
    })
}

/// Plays a script at an etcd and at the server under test.
fn compare(name: &str, text: &str, version: Version, security: Security) {
    let script = Script::parse(name, text);
    let addresses: Vec<Address> = (0..script.members).map(|_| Address::free()).collect();
    let expected = play(&script, oracle("etcd"), version, security, &addresses);
    let actual = play(&script, under_test(), version, security, &addresses);
    judge(&format!("{name}-{version:?}-{security:?}"), &expected, &actual);
}

/// Plays a script with etcdctl 3.7.3 and with our own commands, each at a new server under test.
fn compare_clients(name: &str, text: &str, security: Security) {
    let script = Script::parse(name, text);
    let addresses: Vec<Address> = (0..script.members).map(|_| Address::free()).collect();
    let [expected, actual] = [Version::V37, Version::Own].map(|version| {
        let transcript = play(&script, under_test(), version, security, &addresses);
        transcript.into_iter().map(|(source, outcome)| (source, normalise::of_client(&outcome))).collect::<Transcript>()
    });
    // Of some requests etcdctl dies. There is nothing to compare with.
    let (expected, actual) = expected.into_iter().zip(actual).filter(|(expected, _)| !expected.1.contains("\npanic: ")).unzip();
    judge(&format!("{name}-clients-{security:?}"), &expected, &actual);
}

/// Both transcripts have to be equal.
fn judge(name: &str, expected: &Transcript, actual: &Transcript) {
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("side_by_side");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join(format!("{name}.etcd")), written(expected)).unwrap();
    fs::write(dir.join(format!("{name}.tested")), written(actual)).unwrap();

    for (source, outcome) in expected {
        assert!(!outcome.contains(ANOTHER_END), "the script is wrong about etcd\n{source}\n{outcome}\n{}", written(expected));
    }
    let differing: Vec<String> = expected
        .iter()
        .zip(actual)
        .filter(|(expected, actual)| expected != actual)
        .map(|((source, expected), (_, actual))| format!("{source}\n--- etcd\n{expected}\n--- tested\n{actual}\n"))
        .collect();
    assert!(differing.is_empty(), "{name}: {} of {} steps differ\n\n{}", differing.len(), expected.len(), differing.join("\n"));
}

/// A test for each script, client version and transport.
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
    members_with_etcdctl_3_4: "members", V34, Plain;
    members_with_etcdctl_3_7: "members", V37, Plain;
    check_perf_with_etcdctl_3_4: "perf", V34, Plain;
    check_perf_with_etcdctl_3_7: "perf", V37, Plain;
}

/// The same for our own commands.
macro_rules! clients {
    ($($test:ident: $file:literal, $security:ident;)*) => {
        $(#[test]
        fn $test() {
            compare_clients($file, include_str!(concat!($file, ".txt")), Security::$security);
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
