//! Calls every method as every kind of caller, over gRPC and through the JSON gateway, and checks
//! its authorization. A rejected call must change nothing. The expectations also hold for etcd,
//! which the tests of the TLS flags run beside the server under test.
//!
//! ```text
//! fixture.rs  the users, keys and leases that the cases use
//! methods.rs  one case for each method
//! traps.rs    requests that touch more keys than their first field shows
//! ```

mod fixture;
mod methods;
mod traps;

use std::collections::BTreeSet;

use bramble::pb::etcdserverpb::WatchResponse;
use bytes::Bytes;
use prost::Message;
use regex_lite::Regex;

use crate::support::cluster::members::Cluster;
use crate::support::grpc::gateway::Route;
use crate::support::requests::{OBSERVE, Unary, WATCH};
use crate::support::{Client, Code, Security, Server, Status, http, is_etcd, oracle, under_test};
use fixture::{Certificates, Fixture};

/// The callers, from the least to the most privileged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Caller {
    /// Sends no token.
    Anonymous,
    /// Sends a token that the server never issued.
    Forger,
    /// A user whose permissions cover other keys.
    Stranger,
    /// The user whose permissions [`fixture`] lists.
    Owner,
    Root,
}

impl Caller {
    const ALL: [Caller; 5] =
        [Caller::Anonymous, Caller::Forger, Caller::Stranger, Caller::Owner, Caller::Root];

    /// The error for a call that this caller may not make.
    fn rejection(self) -> Status {
        match self {
            Caller::Anonymous => {
                Status::new(Code::InvalidArgument, "etcdserver: user name is empty")
            }
            Caller::Forger => Status::new(Code::Unauthenticated, "etcdserver: invalid auth token"),
            Caller::Stranger | Caller::Owner | Caller::Root => {
                Status::new(Code::PermissionDenied, "etcdserver: permission denied")
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Grpc,
    Json,
}

/// A request and who may make it.
struct Case {
    path: &'static str,
    request: Bytes,
    /// The request as text, for failure messages.
    text: String,
    /// The least privileged caller who is admitted.
    least: Caller,
    /// Whether an admitted call fails for another reason, because its success would break the
    /// fixture.
    fails: bool,
    /// Creates, as root, what one successful call consumes.
    prepare: fn(&Client),
}

impl Case {
    fn unary<R: Unary + std::fmt::Debug>(least: Caller, request: R) -> Case {
        Case::at(R::PATH, least, request)
    }

    fn at(path: &'static str, least: Caller, request: impl Message + std::fmt::Debug) -> Case {
        Case {
            path,
            request: request.encode_to_vec().into(),
            text: format!("{request:?}"),
            least,
            fails: false,
            prepare: |_| {},
        }
    }

    fn failing(self) -> Case {
        Case { fails: true, ..self }
    }

    fn after(self, prepare: fn(&Client)) -> Case {
        Case { prepare, ..self }
    }

    /// Runs the case as every caller. Returns a description of each wrong verdict.
    fn check(&self, fixture: &mut Fixture<'_>, transport: Transport) -> Vec<String> {
        let mut wrong = Vec::new();
        let mut report = |what: String| {
            wrong.push(format!("{} over {transport:?}: {what}\n  {}", self.path, self.text))
        };
        (self.prepare)(&fixture.client(Caller::Root));
        let before = fixture.state();
        let callers = fixture.callers();
        for caller in callers.iter().copied().filter(|caller| *caller < self.least) {
            let result = self.send(fixture, caller, transport);
            if !self.is_rejection(caller, &result) {
                report(format!(
                    "{caller:?} was not rejected with {:?}: {result:?}",
                    caller.rejection()
                ));
            }
        }
        if fixture.state() != before {
            report(format!("a rejected call changed {before} to {}", fixture.state()));
        }
        // Whether a public method ignores an invalid token is not a question of permission.
        for caller in callers
            .iter()
            .copied()
            .filter(|caller| *caller >= self.least && *caller != Caller::Forger)
        {
            (self.prepare)(&fixture.client(Caller::Root));
            let result = self.send(fixture, caller, transport);
            if result.is_err() != self.fails || result.as_ref().is_err_and(is_auth_error) {
                report(format!("{caller:?} got {result:?}"));
            }
            if self.path.ends_with("AuthDisable") {
                fixture.enable();
            }
        }
        wrong
    }

    /// Makes the call, and returns the error if it ends without a first message.
    fn send(
        &self,
        fixture: &Fixture<'_>,
        caller: Caller,
        transport: Transport,
    ) -> Result<(), Status> {
        let message = match transport {
            Transport::Grpc => fixture.client(caller).first_message(self.path, &self.request)?,
            Transport::Json => {
                let route = Route::of(self.path).expect("the gateway serves the method");
                let response = route.call(
                    &fixture.gateway(caller),
                    fixture.client(caller).token(),
                    &self.request,
                );
                response.messages.into_iter().next().ok_or(response.status)?
            }
        };
        if self.path != WATCH {
            return Ok(());
        }
        let response = WatchResponse::decode(message).expect("a decodable response");
        if response.canceled {
            Err(Status::new(Code::Canceled, response.cancel_reason))
        } else {
            Ok(())
        }
    }

    fn is_rejection(&self, caller: Caller, result: &Result<(), Status>) -> bool {
        let (Err(status), expected) = (result, caller.rejection()) else { return false };
        match self.path {
            WATCH => {
                status.message
                    == format!("rpc error: code = {:?} desc = {}", expected.code, expected.message)
            }
            // etcd ends the stream without an error.
            OBSERVE if status.code == Code::Ok => true,
            // etcd's Lock and Election services lose the code of an error.
            path if path.starts_with("/v3") => status.message == expected.message,
            _ => *status == expected,
        }
    }
}

fn is_auth_error(status: &Status) -> bool {
    Caller::ALL.iter().any(|caller| status.message.contains(&caller.rejection().message))
}

fn check_all(server: &Server, certificates: Certificates, transports: &[Transport]) {
    let mut fixture = Fixture::new(server, certificates);
    let mut wrong = Vec::new();
    for case in methods::cases(&fixture.peer_url()).into_iter().chain(traps::cases()) {
        for &transport in transports {
            if transport == Transport::Grpc || Route::of(case.path).is_some() {
                wrong.extend(case.check(&mut fixture, transport));
            }
        }
    }
    assert!(wrong.is_empty(), "{} wrong verdicts:\n{}", wrong.len(), wrong.join("\n"));
}

const FLAGS: [&str; 2] = ["--bcrypt-cost=4", "--unsafe-no-fsync=true"];

fn start() -> Server {
    FLAGS.into_iter().fold(Server::builder(), |builder, flag| builder.flag(flag)).start()
}

#[test]
fn grpc_admits_only_permitted_callers() {
    check_all(&start(), Certificates::None, &[Transport::Grpc]);
}

#[test]
fn gateway_admits_only_permitted_callers() {
    check_all(&start(), Certificates::None, &[Transport::Json]);
}

#[test]
fn follower_admits_only_permitted_callers() {
    // The long timeout prevents an election, which would fail a request, on a busy machine.
    let cluster =
        Cluster::of(under_test(), 3, &[&FLAGS[..], &["--election-timeout=5000"]].concat());
    check_all(
        cluster.server(cluster.follower()),
        Certificates::None,
        &[Transport::Grpc, Transport::Json],
    );
}

/// Runs all cases over TLS, against etcd and then against the server under test.
fn check_beside_etcd(
    security: Security,
    flags: &[&str],
    certificates: Certificates,
    transports: &[Transport],
) {
    for binary in [oracle("etcd"), under_test()] {
        println!("checking {}", binary.display());
        let builder = Server::builder().binary(binary).security(security);
        let server =
            FLAGS.iter().chain(flags).fold(builder, |builder, flag| builder.flag(*flag)).start();
        check_all(&server, certificates, transports);
    }
}

#[test]
fn without_a_ca_only_tokens_count() {
    check_beside_etcd(Security::Tls, &[], Certificates::Root, &[Transport::Grpc, Transport::Json]);
}

#[test]
fn with_only_a_ca_a_certificate_named_root_is_anonymous() {
    check_beside_etcd(
        Security::Mutual,
        &["--client-cert-auth=false"],
        Certificates::Root,
        &[Transport::Grpc, Transport::Json],
    );
}

#[test]
fn with_client_cert_auth_a_nameless_certificate_needs_a_token() {
    check_beside_etcd(
        Security::Mutual,
        &[],
        Certificates::Nameless,
        &[Transport::Grpc, Transport::Json],
    );
}

/// The gateway refuses these certificates.
#[test]
fn with_client_cert_auth_a_certificate_has_its_users_permissions() {
    check_beside_etcd(Security::Mutual, &[], Certificates::Own, &[Transport::Grpc]);
}

/// The server exports a counter for each of its methods from the start.
#[test]
fn every_method_has_a_case() {
    let metrics = http::get(&start(), "/metrics").body;
    let counter =
        Regex::new(r#"grpc_server_started_total\{grpc_method="(\w+)",grpc_service="([\w.]+)""#)
            .expect("a pattern");
    let served: BTreeSet<String> = counter
        .captures_iter(&metrics)
        .map(|found| format!("/{}/{}", &found[2], &found[1]))
        .collect();
    let covered: BTreeSet<String> =
        methods::cases("").iter().map(|case| case.path.to_owned()).collect();
    assert_eq!(Vec::from_iter(served.difference(&covered)), [""; 0], "these methods have no case");
    // etcd has no counters for its Lock and Election services until they are called.
    assert!(
        served == covered || is_etcd(),
        "methods without a counter: {:?}",
        covered.difference(&served)
    );
}
