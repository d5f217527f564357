//! Data in released formats must keep opening with all its contents. This file tests the formats of
//! 31b32ef; the submodules test those added since. The files of `k3s switch` need a board: see
//! `e2e::recovery::switched` and `e2e::cluster::upgrade::cards`.

// LMDB's layout depends on the word size, and most data directories are from a 64-bit binary.
#[cfg(target_pointer_width = "64")]
mod anchor;
mod backup;
mod cluster_init;
#[cfg(target_pointer_width = "64")]
mod clusters;
#[cfg(target_pointer_width = "64")]
mod data_directories;
mod lineage;
#[cfg(target_pointer_width = "64")]
mod markers;
#[cfg(target_pointer_width = "64")]
mod verdicts;

use std::fmt::Write as _;

use bramble::pb::authpb::permission::Type;
use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest,
    AuthUserGetRequest, AuthUserListRequest, MemberListRequest,
};

use crate::support::dataset::{dump, hash};
use crate::support::requests::{add_user_with_prefix, key, put};
use crate::support::server::Builder;
use crate::support::{Client, Code, Server, fixtures};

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
    let members: Vec<_> =
        list.members.iter().map(|member| (member.id, &member.peer_ur_ls)).collect();
    let alarms: Vec<_> = client
        .call(&alarm(AlarmAction::Get))
        .alarms
        .iter()
        .map(|alarm| (alarm.member_id, alarm.alarm))
        .collect();
    let cluster = list.header.unwrap().cluster_id;
    format!(
        "{}hash {:?}\ncluster {cluster:x}, members {members:x?}\nalarms {alarms:?}\n",
        dump(client),
        hash(client)
    )
}

/// Describes the auth revision, and every user and role.
fn describe_auth(root: &Client) -> String {
    let status = root.call(&AuthStatusRequest {});
    let mut text = format!("auth enabled {}, revision {}\n", status.enabled, status.auth_revision);
    for name in root.call(&AuthUserListRequest {}).users {
        let roles = root.call(&AuthUserGetRequest { name: name.clone() }).roles;
        writeln!(text, "user {name:?}: roles {roles:?}").unwrap();
    }
    for role in root.call(&AuthRoleListRequest {}).roles {
        let permissions = root.call(&AuthRoleGetRequest { role: role.clone() }).perm;
        let ranges: Vec<_> = permissions
            .iter()
            .map(|range| (range.perm_type, &range.key, &range.range_end))
            .collect();
        writeln!(text, "role {role:?}: permissions {ranges:?}").unwrap();
    }
    text
}

/// Adds a user who may access only the prefix `USER/`, and who writes `USER/k`. Returns that user's
/// client.
fn add_user(root: &Client, user: &str) -> Client {
    add_user_with_prefix(root, user, Type::Readwrite, &format!("{user}/"));
    let client = root.login(user, user);
    client.call(&put(format!("{user}/k"), user));
    client
}

/// Asserts that the password and the permissions of a user from [`add_user`] apply.
fn assert_user_is_confined(anonymous: &Client, user: &str) {
    let own = key(format!("{user}/k"));
    assert_eq!(anonymous.fail(&own).message, "etcdserver: user name is empty");
    let client = anonymous.login(user, user);
    assert_eq!(client.call(&own).kvs[0].value, user);
    assert_eq!(client.fail(&key("a")).code, Code::PermissionDenied);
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
fn tags_of_a_volumes_copy_are_read_and_written() {
    let listing = std::fs::read_to_string(fixtures::path("volumes-tags-2.json")).unwrap();
    let copy = bramble_commands::ctl::volume_copies::parse(&listing, "pi").remove(0);
    assert_eq!(copy.sparse_files, ["vm/disk\u{a0}"]);
    assert_eq!(copy.left_out, ["cache,%"]);
    // A new snapshot's first tag is that of an incomplete one, and the last label is its host.
    let labels = copy.labels();
    let tags = labels[1..].iter().filter_map(|label| label.strip_prefix("--tag="));
    let tags = Vec::from_iter(tags.chain(["bramble-volumes"]));
    assert!(listing.contains(&serde_json::to_string(&tags).unwrap()), "{tags:?}");
}
