//! Data directories in released formats must keep opening with all their contents.

use bramble::pb::authpb::permission::Type;
use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{AlarmRequest, AlarmType, MemberListRequest};

use crate::support::dataset::{dump, hash, populate};
use crate::support::requests::{add_user_with_prefix, enable_auth, key, put};
use crate::support::server::Builder;
use crate::support::{Client, Code, Server, fixtures, released};

/// The WAL format and how the server ended. All have checkpoint format 1.
const CASES: [&str; 4] = ["wal1-clean", "wal1-killed", "wal2-clean", "wal2-killed"];

/// LMDB's layout depends on the word size.
fn fixture(case: &str, bits: u32) -> String {
    format!("31b32ef-{bits}bit-{case}")
}

fn alarm(action: AlarmAction) -> AlarmRequest {
    AlarmRequest { action: action.into(), member_id: 5, alarm: AlarmType::Nospace.into() }
}

fn describe(client: &Client) -> String {
    let list = client.call(&MemberListRequest { linearizable: true });
    let members: Vec<_> = list.members.iter().map(|member| (member.id, &member.peer_ur_ls)).collect();
    let alarms: Vec<_> =
        client.call(&alarm(AlarmAction::Get)).alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect();
    let cluster = list.header.unwrap().cluster_id;
    format!("{}hash {:?}\ncluster {cluster:x}, members {members:x?}\nalarms {alarms:?}\n", dump(client), hash(client))
}

/// Opens each fixture with a binary of the given word size, and writes to it.
pub fn assert_fixtures_open(builder: impl Fn() -> Builder, bits: u32) {
    for name in CASES.map(|case| fixture(case, bits)) {
        let mut server = builder().prepare();
        fixtures::unpack(&name, server.data_dir());
        server.restart();
        let client = server.client();
        assert_eq!(describe(&client), fixtures::expected(&name), "{name}");
        client.call(&alarm(AlarmAction::Deactivate));
        client.call(&put("new", "value"));
        server.terminate();
        server.restart();
        assert_eq!(server.client().call(&key("new")).kvs[0].value, "value", "{name}");
    }
}

#[test]
fn released_data_directories_open_intact() {
    assert_fixtures_open(Server::builder, usize::BITS);
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_fixtures() {
    let bits = std::env::var("BITS").unwrap().parse().unwrap();
    for case in CASES {
        let prefixes = if case.starts_with("wal2") { "/relaxed/" } else { "" };
        let mut server = Server::builder().binary(released()).flag(format!("--relaxed-prefixes={prefixes}")).start();
        populate(&server.client());
        server.client().call(&alarm(AlarmAction::Activate));
        if case.ends_with("clean") {
            _ = server.terminate()
        } else {
            server.kill()
        }
        let name = fixture(case, bits);
        fixtures::pack(&name, server.data_dir());
        server.restart();
        fixtures::set_expected(&name, &describe(&server.client()));
    }
}

/// WAL format 3 with 16 KiB pages, and a boot marker.
const PAGED_FIXTURE: &str = "paged-64bit-wal3-killed";

#[test]
#[cfg(target_pointer_width = "64")]
fn data_directory_with_isolated_pages_opens_intact() {
    let mut server = Server::builder().prepare();
    fixtures::unpack(PAGED_FIXTURE, server.data_dir());
    server.restart();
    assert_eq!(describe(&server.client()), fixtures::expected(PAGED_FIXTURE));
}

#[test]
#[ignore = "writes a fixture: see tests/compat/fixtures/README.md"]
fn write_paged_fixture() {
    let mut server = Server::builder().flag("--wal-page-size=16384").start();
    populate(&server.client());
    fixtures::set_expected(PAGED_FIXTURE, &describe(&server.client()));
    server.kill();
    fixtures::pack(PAGED_FIXTURE, server.data_dir());
}

/// Checkpoint format 2, with the user `early`. The user `late` and a denied put are only in the WAL.
const AUTH_FIXTURE: &str = "auth-64bit-checkpoint2";

#[test]
#[cfg(target_pointer_width = "64")]
fn data_directory_with_auth_opens_intact() {
    let mut server = Server::builder().prepare();
    fixtures::unpack(AUTH_FIXTURE, server.data_dir());
    server.restart();
    assert_eq!(server.client().fail(&key("early/k")).message, "etcdserver: user name is empty");
    for (user, other) in [("early", "late"), ("late", "early")] {
        let client = server.client().login(user, user);
        assert_eq!(client.call(&key(format!("{user}/k"))).kvs[0].value, user);
        assert_eq!(client.fail(&key(format!("{other}/k"))).code, Code::PermissionDenied);
    }
}

#[test]
#[ignore = "writes a fixture: see tests/compat/fixtures/README.md"]
fn write_auth_fixture() {
    let mut server = Server::builder().flag("--bcrypt-cost=4").start();
    let add_user = |server: &Server, user: &str| {
        add_user_with_prefix(&server.client().login("root", "root"), user, Type::Readwrite, &format!("{user}/"));
        let client = server.client().login(user, user);
        client.call(&put(format!("{user}/k"), user));
        client
    };
    enable_auth(&server.client());
    add_user(&server, "early");
    server.terminate();
    server.restart();
    add_user(&server, "late").fail(&put("early/k", "denied"));
    server.kill();
    fixtures::pack(AUTH_FIXTURE, server.data_dir());
}
