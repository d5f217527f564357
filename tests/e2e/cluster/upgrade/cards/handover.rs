//! Three servers in the middle of a `k3s switch` or a `k3s leave`: their records, their holds and
//! their staged folders.

use super::{Boards, LIST_PODS, SERVER_DIR, k3s_status, unpack};
use crate::support::fixtures;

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
