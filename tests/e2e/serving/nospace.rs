//! `--auto-disarm-nospace`: the NOSPACE alarm clears itself once the store is well below its quota.

use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest};

use crate::support::cluster::members::{Cluster, until_slowly};
use crate::support::requests::{Revision as _, compact, delete_range, put};
use crate::support::{Client, Code, Server, under_test};

pub const QUOTA: &str = "--quota-backend-bytes=4000000";
pub const AUTO_DISARM: &str = "--auto-disarm-nospace";
const CLEARING: &str = "clearing the NOSPACE alarm";

/// The member ids and types of the active alarms.
fn alarms(client: &Client) -> Vec<(u64, i32)> {
    client
        .call(&AlarmRequest::default())
        .alarms
        .iter()
        .map(|alarm| (alarm.member_id, alarm.alarm))
        .collect()
}

fn raise(client: &Client, member_id: u64, alarm: AlarmType) {
    client.call(&AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id,
        alarm: alarm as i32,
    });
}

/// Writes `key000`, `key001` and so on, until the member raises the alarm.
pub fn exceed_quota(client: &Client) {
    let refusal =
        (0..1000).find_map(|n| client.try_call(&put(format!("key{n:03}"), vec![7; 60_000])).err());
    assert_eq!(refusal.unwrap().code, Code::ResourceExhausted);
    until_slowly("the alarm", || (!alarms(client).is_empty()).then_some(()));
}

/// Deletes and compacts the keys before `end`.
fn free_space(client: &Client, end: &str) {
    let revision = client.call(&delete_range("key", end)).revision();
    client.call(&CompactionRequest { physical: true, ..compact(revision) });
}

#[test]
fn alarm_clears_only_with_the_flag_and_a_margin() {
    let unit = include_str!("../../../systemd/bramble.service");
    let variable = unit
        .lines()
        .find_map(|line| line.strip_prefix("Environment=ETCD_AUTO_DISARM_NOSPACE="))
        .unwrap();
    let packaged = || Server::builder().flag(QUOTA).env("ETCD_AUTO_DISARM_NOSPACE", variable);
    let servers =
        [Server::builder().flag(QUOTA), packaged(), packaged()].map(|server| server.start());
    let [bare, nearly_full, emptied] = servers.each_ref().map(Server::client);
    for (client, end) in [(&bare, "key999"), (&nearly_full, "key003"), (&emptied, "key999")] {
        exceed_quota(client);
        free_space(client, end);
    }
    until_slowly("the alarm to clear", || alarms(&emptied).is_empty().then_some(()));
    emptied.call(&put("k", "v"));
    // These two have had longer.
    assert_eq!([alarms(&bare).len(), alarms(&nearly_full).len()], [1, 1]);
}

#[test]
fn leader_clears_alarms_of_members_that_cannot() {
    let mut cluster = Cluster::of(under_test(), 3, &[AUTO_DISARM]);
    let unflagged = cluster.follower();
    cluster.terminate(unflagged);
    cluster.add_flag(unflagged, &format!("{AUTO_DISARM}=false"));
    cluster.add_flag(unflagged, QUOTA);
    cluster.spawn(unflagged);
    cluster.wait_ready();
    let client = cluster.server(unflagged).client();
    exceed_quota(&client);
    let own = (cluster.id(unflagged), AlarmType::Nospace as i32);
    // No member has this id. The leader is far below its own quota, but the store has not shrunk.
    raise(&client, 7, AlarmType::Nospace);
    until_slowly("the stranger's alarm to clear", || (alarms(&client).len() < 2).then_some(()));
    assert_eq!(alarms(&client), [own]);
    free_space(&client, "key999");
    raise(&client, 7, AlarmType::Corrupt);
    until_slowly("the member's alarm to clear", || (!alarms(&client).contains(&own)).then_some(()));
    assert_eq!(alarms(&client), [(7, AlarmType::Corrupt as i32)]);
    assert!(!cluster.server(unflagged).log().contains(CLEARING));
}
