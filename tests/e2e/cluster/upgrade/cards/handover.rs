//! Three servers in the middle of a `k3s switch` or a `k3s leave`: their records, their holds and
//! their staged folders.

use super::{BOOTSTRAP_KEY, Boards, LIST_PODS, SERVER_DIR, add_k3s, k3s_status, pack, unpack};
use crate::support::command::Running;
use crate::support::{fixtures, oracle, released};

/// A switch in which every k3s is held down, and pi1 has converted its member of etcd.
const CONVERTED: &str = "9bfe48e7-64bit-converted";
/// A leave of the same servers, in which every member of Bramble has stopped.
const DRAINED: &str = "9bfe48e7-64bit-drained";

const NUMBERS: [u8; 3] = [1, 2, 3];
const BOARDS: &str = "pi1=10.79.0.1 pi2=10.79.0.2 pi3=10.79.0.3";

fn on_all(boards: &Boards, script: &str) {
    for number in NUMBERS {
        boards.on(number, script).success();
    }
}

/// Boots the fixture's boards, each of which must report that `bramble k3s COMMAND` continues.
fn boot(fixture: &str, command: &str) -> Option<Boards> {
    let boards = Boards::boot(3)?;
    for number in NUMBERS {
        unpack(&boards, number, &format!("{fixture}-pi{number}"));
        let status = k3s_status(&boards, number, 1);
        let finding = status["findings"]
            .as_array()
            .unwrap()
            .iter()
            .find(|finding| finding["id"] == "switch-unfinished");
        let line = finding.and_then(|finding| finding["command"].as_str());
        assert_eq!(
            line,
            Some(format!("bramble k3s {command} {BOARDS} --ssh").as_str()),
            "{status}"
        );
    }
    Some(boards)
}

fn assert_has_finished_on(boards: &Boards, datastore: &str) {
    on_all(
        boards,
        &format!("grep -x {datastore} /run/datastore; test ! -e /var/lib/bramble-handover"),
    );
}

#[test]
fn system_unfinished_switch_is_finished() {
    let Some(boards) = boot(CONVERTED, "switch") else { return };
    boards.sh(&format!("bramble k3s switch {BOARDS} --ssh --yes")).success();
    assert_has_finished_on(&boards, "bramble");
    assert_eq!(boards.voters(1), ["pi1", "pi2", "pi3"]);
    for number in NUMBERS {
        assert_eq!(boards.on(number, LIST_PODS).success(), fixtures::expected(CONVERTED));
    }
}

#[test]
fn system_unfinished_switch_returns_to_the_old_etcd() {
    let Some(boards) = boot(CONVERTED, "switch") else { return };
    on_all(&boards, &format!("find {SERVER_DIR}/db/etcd/member -type f -exec md5sum {{}} + >sums"));
    boards.sh(&format!("bramble k3s leave {BOARDS} --ssh --yes")).success();
    assert_has_finished_on(&boards, "etcd");
    on_all(&boards, "md5sum --check sums");
}

#[test]
fn system_unfinished_leave_is_finished() {
    let Some(mut boards) = boot(DRAINED, "leave") else { return };
    boards.sh(&format!("bramble k3s leave {BOARDS} --ssh --yes")).success();
    assert_has_finished_on(&boards, "etcd");
    let has_restored = |number: &u8| boards.on(*number, "test -e restored.db").code == Some(0);
    let founders = Vec::from_iter(NUMBERS.into_iter().filter(has_restored));
    assert_eq!(founders.len(), 1, "{founders:?}");

    // A further board serves the snapshot that k3s was given.
    boards.boot_new_card(4);
    boards
        .sh(&format!("enter pi{} cat restored.db | enter pi4 'cat >restored.db'", founders[0]))
        .success();
    boards.on(4, "bramble restore restored.db --yes").success();
    assert_eq!(boards.on(4, LIST_PODS).success(), fixtures::expected(DRAINED));
}

/// Installs k3s, and runs a real etcd on its directory, with the certificate of the board's folder.
fn start_etcd(boards: &Boards, number: u8) -> Running {
    add_k3s(boards, number);
    boards.sh(&format!("scp -r bramble-cluster/pi{number} pi{number}:")).success();
    let tls = format!("{SERVER_DIR}/tls/etcd");
    let install = format!(
        "systemctl stop bramble; ./k3s prepare --cluster-init; mkdir {tls}; cd pi{number}; \
         cp ca.crt {tls}/server-ca.crt; cp client.crt client.key {tls}"
    );
    boards.on(number, &install).success();
    let members =
        NUMBERS.map(|number| format!("pi{number}-5d41402a=http://10.79.0.{number}:2380")).join(",");
    boards.start(&format!(
        "enter pi{number} 'cat >etcd; chmod +x etcd; echo $$ >etcd.pid; exec ./etcd --name=pi{number}-5d41402a \
         --data-dir={SERVER_DIR}/db/etcd --cert-file=pi{number}/member.crt --key-file=pi{number}/member.key \
         --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 --initial-cluster={members} \
         --listen-peer-urls=http://10.79.0.{number}:2380 --initial-advertise-peer-urls=http://10.79.0.{number}:2380' <'{}'",
        oracle("etcd").display()
    ))
}

fn pack_all(boards: &Boards, fixture: &str) {
    for number in NUMBERS {
        pack(boards, number, &format!("{fixture}-pi{number}"));
    }
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_fixtures() {
    let boards = Boards::boot_with(3, &released(), None).unwrap();
    // The longest validity, so that the tests do not expire.
    boards.sh(&format!("bramble cluster init --days 65535 {BOARDS}")).success();
    let members = NUMBERS.map(|number| start_etcd(&boards, number));
    let put = "etcdctl --endpoints=https://127.0.0.1:2379 --cacert pi?/ca.crt --dial-timeout=60s --command-timeout=60s put";
    on_all(&boards, &format!("{put} {BOOTSTRAP_KEY} ca; {put} /registry/pods/$(echo pi?) on-etcd"));
    on_all(&boards, "bramble k3s step prepare pi?");
    // pi1 stops last, so that no log is longer than its own.
    for (number, member) in NUMBERS.into_iter().zip(members).rev() {
        boards.on(number, "kill $(cat etcd.pid)").success();
        member.finish();
    }
    on_all(&boards, "bramble k3s step hold");
    boards.on(1, "bramble k3s step convert").success();
    pack_all(&boards, CONVERTED);

    boards.sh(&format!("bramble k3s switch {BOARDS} --ssh --yes")).success();
    fixtures::set_expected(CONVERTED, &boards.on(1, LIST_PODS).success());
    boards.on(2, "bramble put /registry/pods/late on-bramble").success();
    fixtures::set_expected(DRAINED, &boards.on(1, LIST_PODS).success());
    on_all(&boards, "bramble k3s step pause");
    on_all(&boards, "bramble k3s step drain");
    pack_all(&boards, DRAINED);
}
