//! Bootstrap through a v3 discovery service. `dns::srv` has the tests of `--discovery-srv`.

use std::fs;
use std::os::unix::process::ExitStatusExt;

use crate::support::requests::{enable_auth, key, prefix, put};
use crate::support::server::Security;
use crate::support::wait::until;
use crate::support::{Server, oracle};

const SIZE: &str = "/_etcd/registry/token/_config/size";
const MEMBERS: &str = "/_etcd/registry/token/members/";

fn prepare(name: &str, service: &Server) -> Server {
    Server::builder()
        .flag(format!("--name={name}"))
        .flag("--initial-cluster=")
        .flag(format!("--discovery-endpoints={}", service.url()))
        .flag("--discovery-token=token")
        .prepare()
}

fn spawn_until_logged(member: &mut Server, text: &str) {
    let logged = member.log().len();
    member.spawn();
    until(text, || member.log()[logged..].contains(text).then_some(()));
}

/// Expects `member` to exit with `cause`, and to leave no data.
#[track_caller]
pub fn assert_rejected(member: &mut Server, cause: &str) {
    let logged = member.log().len();
    member.spawn();
    until("the member to exit", || member.has_exited().then_some(()));
    member.kill();
    assert!(member.log()[logged..].contains(cause), "{}", member.log());
    assert!(!member.data_dir().join("member").exists());
}

fn registrations(service: &Server) -> Vec<(Vec<u8>, Vec<u8>)> {
    service
        .client()
        .call(&prefix(MEMBERS))
        .kvs
        .iter()
        .map(|row| (row.key.to_vec(), row.value.to_vec()))
        .collect()
}

#[test]
fn cluster_forms_through_etcd_and_restarts_without_it() {
    let mut service = Server::builder().binary(oracle("etcd")).start();
    let mut first = prepare("a", &service);
    let mut second = prepare("b", &service);
    assert_rejected(&mut first, "size key not found");
    service.client().call(&put(SIZE, "0"));
    assert_rejected(&mut first, "size key is bad");
    service.client().call(&put(SIZE, "2"));
    service.client().call(&put(format!("{MEMBERS}note"), "not a member"));

    // etcd registers with the same flags, and Bramble then finds that key to be its own.
    let own = first.ports();
    let mut etcd = prepare("a", &service);
    etcd.set_binary(oracle("etcd"));
    etcd.add_flag(format!("--initial-advertise-peer-urls=http://127.0.0.1:{}", own.peer));
    spawn_until_logged(&mut etcd, "waiting for peers from discovery service");
    etcd.kill();
    let registered = registrations(&service);
    spawn_until_logged(&mut first, "1 of 2 members have registered");
    assert_eq!(first.terminate().signal(), Some(libc::SIGTERM));
    assert!(!first.data_dir().exists());
    assert_rejected(&mut prepare("a", &service), "give each member its own --name");
    assert_eq!(registrations(&service), registered);

    // A first start that was interrupted after creating its directories must not form a cluster of
    // one.
    fs::create_dir_all(first.data_dir().join("member/snap")).unwrap();
    spawn_until_logged(&mut first, "1 of 2 members have registered");
    second.spawn();
    first.wait_ready();
    second.wait_ready();
    first.client().call(&put("key", "value"));
    assert_rejected(&mut prepare("c", &service), "cluster is full");
    assert_eq!(registrations(&service).len(), registered.len() + 1);

    second.kill();
    let data = second.data_dir().to_owned();
    let aside = data.with_extension("aside");
    fs::rename(&data, &aside).unwrap();
    assert_rejected(&mut second, "has already been bootstrapped");
    fs::rename(&aside, &data).unwrap();
    service.kill();
    second.spawn();
    second.wait_ready();
    assert_eq!(
        until("a read", || second.client().try_call(&key("key")).ok()).kvs[0].value,
        "value"
    );
}

#[test]
fn member_waits_for_a_service_with_tls_and_auth() {
    let mut service = Server::builder().security(Security::Mutual).start();
    service.client().call(&put(SIZE, "1"));
    enable_auth(&service.client());
    let mut member = prepare("a", &service);
    let certs = service.certs().unwrap();
    let (cert, key) = certs.pair("server");
    member.add_flag(format!("--discovery-cacert={}", certs.ca().display()));
    member.add_flag(format!("--discovery-cert={}", cert.display()));
    assert_rejected(&mut member, "must be set together");
    member.add_flag(format!("--discovery-key={}", key.display()));
    assert_rejected(&mut member, "permission denied");
    member.add_flag("--discovery-user=root:wrong");
    assert_rejected(&mut member, "authentication failed");
    member.add_flag("--discovery-user=root");
    member.add_flag("--discovery-password=root");
    member.add_flag("--initial-cluster-state=existing");
    assert_rejected(&mut member, "only creates clusters");
    member.add_flag("--initial-cluster-state=new");

    service.terminate();
    member.add_flag("--discovery-request-timeout=500ms");
    spawn_until_logged(&mut member, "cannot reach");
    member.kill();
    member.add_flag("--discovery-request-timeout=5s");
    member.spawn();
    service.spawn();
    member.wait_ready();
}
