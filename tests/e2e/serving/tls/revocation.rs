//! The certificates of `cluster client`, and the effect of `cluster revoke` on running members.

use std::cell::Cell;
use std::fs;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use bramble::config::Tls;
use bramble::pb::etcdserverpb::RangeRequest;
use bramble_core::net::tls::client_config;
use tempfile::TempDir;

use super::{members_of, serves};
use crate::support::requests::{Watch, key, put, watch};
use crate::support::server::Target;
use crate::support::wait::{DEADLINE, until};
use crate::support::{Client, Server, command, fixtures, http, under_test};

/// A directory that release f171c9a has written, and this one has renewed.
struct Workspace {
    /// The directory before the renewal, as the cards hold it. Nothing else records its serial
    /// numbers.
    cards: PathBuf,
    current: PathBuf,
    _dir: TempDir,
}

impl Workspace {
    fn new() -> Workspace {
        let dir = tempfile::tempdir().unwrap();
        let [cards, current] = ["cards", "current"].map(|name| {
            fixtures::unpack("f171c9a-cluster-init", &dir.path().join(name));
            dir.path().join(name).join("bramble-cluster")
        });
        let workspace = Workspace { cards, current, _dir: dir };
        workspace.run("renew");
        workspace
    }

    fn run(&self, command: &str) -> String {
        let args: Vec<&str> = ["cluster"].into_iter().chain(command.split(' ')).collect();
        command::run(
            &under_test(),
            &[&args[..], &["--out", self.current.to_str().unwrap()]].concat(),
        )
        .success()
    }

    /// Starts a single member whose client port has the files of pi1.
    fn serve_clients(&self) -> Server {
        let folder = self.current.join("pi1");
        let mut server = Server::builder().prepare();
        server.add_flag(format!("--listen-client-urls=https://{}", server.addr()));
        server.add_flag(format!("--advertise-client-urls=https://{}", server.addr()));
        tls_flags("", &folder).into_iter().for_each(|flag| server.add_flag(flag));
        server.add_flag(format!("--client-crl-file={}", folder.join("revoked.txt").display()));
        server.spawn();
        until("the server", || {
            server.log().contains("ready to serve client requests").then_some(())
        });
        server
    }
}

fn tls_flags(prefix: &str, folder: &Path) -> Vec<String> {
    let files =
        [("cert-file", "member.crt"), ("key-file", "member.key"), ("trusted-ca-file", "ca.crt")];
    let flags =
        files.map(|(flag, file)| format!("--{prefix}{flag}={}", folder.join(file).display()));
    [&flags[..], &[format!("--{prefix}client-cert-auth")]].concat()
}

/// The client port of `server`, for the holder of the certificate `name` in `folder`. The files are
/// read now.
fn target(server: &Server, folder: &Path, name: &str) -> Target {
    let tls = Tls {
        trusted_ca_file: Some(folder.join("ca.crt")),
        cert_file: Some(folder.join(format!("{name}.crt"))),
        key_file: Some(folder.join(if name == "member" { "member.key" } else { "client.key" })),
        ..Tls::default()
    };
    Target { addr: server.addr(), tls: Some(client_config(&tls).unwrap()) }
}

/// The whole response to a gateway request.
fn post(target: &Target, path: &str, token: &str, body: &str) -> String {
    let headers = format!(
        "Host: {}\r\nAuthorization: {token}\r\nConnection: close\r\nContent-Length: {}",
        target.addr,
        body.len()
    );
    let mut socket = http::connect(target);
    socket
        .write_all(format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())
        .unwrap();
    let mut response = String::new();
    // The server may close the connection without a TLS alert.
    _ = socket.read_to_string(&mut response);
    response
}

#[test]
fn revoked_card_loses_the_client_port() {
    let workspace = Workspace::new();
    let server = workspace.serve_clients();
    let stolen = [&workspace.cards, &workspace.current]
        .map(|dir| ["client", "member"].map(|name| target(&server, &dir.join("pi3"), name)))
        .concat();
    assert!(stolen.iter().all(serves));
    let thief = Client::connect(&stolen[0]).unwrap();
    let owner = Client::connect(&target(&server, &workspace.cards.join("pi2"), "client")).unwrap();
    let [mut stolen_watch, mut own_watch] = [&thief, &owner].map(Watch::open);
    stolen_watch.create(watch("secret"));
    own_watch.create(watch("secret"));

    workspace.run("revoke pi3");
    assert!(!stolen.iter().any(serves));
    // The stream is idle, so only the server's own check can end it.
    assert!(stolen_watch.stream.recv_within(DEADLINE).unwrap().is_err());
    owner.call(&put("secret", "new"));
    own_watch.events();
    assert!(serves(&target(&server, &workspace.current.join("pi3"), "client")), "the new key");
    let log = server.log();
    assert!(log.contains("the client's certificate is revoked by --client-crl-file"), "{log}");
    until("the owner to be logged", || server.log().contains(r#""owner":"pi3""#).then_some(()));

    // A certificate that fails to reload does not hold back a revocation, and a damaged list undoes
    // none.
    let list = workspace.current.join("pi1/revoked.txt");
    let other = Workspace::new();
    other.run("revoke pi3");
    other.run("revoke pi2");
    fs::write(workspace.current.join("pi1/member.crt"), "damaged").unwrap();
    fs::copy(other.current.join("revoked.txt"), &list).unwrap();
    assert!(own_watch.stream.recv_within(DEADLINE).unwrap().is_err());
    fs::write(&list, "bramble-keys 1\n12").unwrap();
    until("the damage to be logged", || {
        server.log().contains("is not a SHA-256 hash").then_some(())
    });
    assert!(
        !serves(&target(&server, &workspace.cards.join("pi2"), "client"))
            && !stolen.iter().any(serves)
    );
    assert!(serves(&target(&server, &workspace.cards.join("pi1"), "client")));
}

#[test]
fn revoked_member_is_cut_off_in_both_directions() {
    let workspace = Workspace::new();
    let folders =
        [workspace.current.join("pi1"), workspace.current.join("pi2"), workspace.cards.join("pi3")];
    let count = Cell::new(0);
    let builder = || {
        let folder = &folders[count.replace(count.get() + 1)];
        let list = Some(folder.join("revoked.txt")).filter(|list| list.exists());
        let flags = tls_flags("peer-", folder)
            .into_iter()
            .chain(list.map(|list| format!("--peer-crl-file={}", list.display())));
        flags.fold(Server::builder(), |builder, flag| builder.flag(flag))
    };
    let mut members: [Server; 3] = members_of(builder, &[]);
    members.iter_mut().for_each(Server::wait_ready);
    let [first, second, thief] = &members;
    let thief = thief.client();
    thief.call(&put("before", "1"));

    workspace.run("revoke pi3");
    for member in [first, second] {
        for is_inbound in [true, false] {
            let is_refusal = |line: &str| {
                line.contains("revoked by --peer-crl-file")
                    && line.contains("rejected connection on peer endpoint") == is_inbound
            };
            until("a refusal", || member.log().lines().any(is_refusal).then_some(()));
        }
    }
    until("a write", || first.client().try_call(&put("after", "1")).ok());
    assert_eq!(second.client().call(&key("after")).count, 1);
    let stored = |name| thief.call(&RangeRequest { serializable: true, ..key(name) }).count;
    assert_eq!([stored("before"), stored("after")], [1, 0]);
}

#[test]
fn client_has_the_rights_of_its_user_until_it_is_revoked() {
    let workspace = Workspace::new();
    let advice = workspace.run("client app");
    let server = workspace.serve_clients();
    let folder = workspace.current.join("client_app");
    let app = target(&server, &folder, "client");
    let gateway = target(&server, &folder, "gateway");
    assert!(advice.contains("every certificate has all rights") && serves(&app));

    let root = workspace.current.join("pi1");
    let flags = [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")]
        .map(|(flag, file)| format!("--{flag}={}", root.join(file).display()));
    let endpoint = format!("--endpoints=https://{}", server.addr());
    let (_, advice) = advice.split_once("any other application").unwrap();
    for line in advice.lines().filter_map(|line| line.strip_prefix("  sudo bramble ")) {
        let line = line.split('#').next().unwrap().replace("app --no-password", "app:secret");
        let options = [
            &endpoint,
            &flags[0],
            &flags[1],
            &flags[2],
            "--dial-timeout=50s",
            "--command-timeout=50s",
        ];
        command::run(
            &under_test(),
            &[line.split_whitespace().collect(), options.to_vec()].concat(),
        )
        .success();
    }
    let client = Client::connect(&app).unwrap();
    client.call(&put("/app/a", "1"));
    assert!(client.fail(&put("/other", "1")).message.contains("permission denied"));

    // The keys are "/app/a" and "/other".
    let [own, other] = [r#"{"key":"L2FwcC9h"}"#, r#"{"key":"L290aGVy"}"#];
    let token = client.login("app", "secret").token().unwrap().to_owned();
    assert!(post(&gateway, "/v3/kv/range", &token, own).contains(r#""count":"1""#));
    assert!(post(&gateway, "/v3/kv/range", &token, other).contains("permission denied"));
    assert!(post(&app, "/v3/kv/range", &token, own).starts_with("HTTP/1.1 400"));
    assert!(
        Client::connect(&gateway)
            .unwrap()
            .fail(&key("/app/a"))
            .message
            .contains("user name is empty")
    );

    workspace.run("renew");
    workspace.run("revoke app");
    until("the connection to close", || client.try_call(&key("/app/a")).err());
    assert!(!serves(&app));
    assert!(
        Client::connect(&gateway).map_or(true, |client| client
            .with_token(Some(&token))
            .try_call(&key("/app/a"))
            .is_err())
    );
    Client::connect(&target(&server, &folder, "client")).unwrap().call(&put("/app/a", "2"));
}

#[test]
fn printed_steps_give_kubernetes_every_key_and_an_application_its_prefix() {
    for (heading, may_use_registry) in [("A Kubernetes server", true), ("To limit", false)] {
        let workspace = Workspace::new();
        let output = workspace.run("client app");
        let server = workspace.serve_clients();
        let run_as = |folder: &str, line: &str| {
            let folder = workspace.current.join(folder);
            let files = [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")];
            let mut flags = Vec::from(
                files.map(|(flag, file)| format!("--{flag}={}", folder.join(file).display())),
            );
            flags.push(format!("--endpoints=https://{}", server.addr()));
            let words = line.split_whitespace().take_while(|word| *word != "#");
            let args = Vec::from_iter(flags.iter().map(String::as_str).chain(words));
            command::run(&under_test(), &args)
        };
        for heading in [heading, "In either case"] {
            let block = output.split_once(heading).unwrap().1.split("\n\n").nth(1).unwrap();
            for line in block.lines() {
                run_as("pi1", line.strip_prefix("  sudo bramble ").unwrap()).success();
            }
        }
        assert!(run_as("pi1", "auth status").success().contains("true"));
        run_as("client_app", "put /app/a 1").success();
        let outcome = run_as("client_app", "put /registry/a 1");
        assert_eq!(outcome.code == Some(0), may_use_registry, "{}", outcome.stderr);
    }
}
