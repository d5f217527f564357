//! Follows docs/clustering.md, with the page's own commands.

use std::collections::BTreeSet;

use super::boards::Boards;
use crate::support::wait::{DEADLINE, until};

const PAGE: &str = include_str!("../../../../docs/clustering.md");
const THREE: [&str; 3] = ["pi1", "pi2", "pi3"];

/// Runs the first shell block under a heading, and returns its output.
fn follow(boards: &Boards, heading: &str) -> String {
    let section = PAGE.split("\n## ").find(|section| section.lines().next() == Some(heading)).unwrap();
    let (script, _) = section.split_once("```sh\n").unwrap().1.split_once("```").unwrap();
    let output = boards.sh(script).success();
    println!("{script}{output}");
    output
}

#[test]
#[ignore = "soak test: make soak SUITE=setup"]
fn soak_three_boards() {
    let Some(boards) = Boards::boot(3) else { return };
    follow(&boards, "Three boards");
    for number in 1..=3 {
        assert_eq!(boards.voters(number), THREE);
        boards.on(number, "test -d /var/lib/bramble.unused-1; . /etc/bramble-cluster/client.env; etcdctl put a b").success();
    }
    // The first board is not special afterwards.
    boards.on(1, "systemctl stop bramble").success();
    until("a write without pi1", || (boards.on(2, "bramble put a c").code == Some(0)).then_some(()));
    boards.on(1, "systemctl start bramble").success();
    until("pi1 to catch up", || (boards.on(1, "bramble get a").text() == "a\nc\n").then_some(()));
}

#[test]
#[ignore = "soak test: make soak SUITE=setup"]
fn soak_grow_replace_and_renew_under_load() {
    let Some(mut boards) = Boards::boot(3) else { return };
    let fill = "for n in $(seq 20); do head -c 500000 /dev/urandom | bramble put old/$n; done";
    let auth = "bramble user add root:secret; bramble user grant-role root root; bramble auth enable";
    let old = "bramble get --prefix old/ | sha256sum";
    boards.on(1, fill).success();
    let checksum = boards.on(1, old).success();
    boards.on(1, auth).success();
    follow(&boards, "One board");

    // Each writer prints the keys that were acknowledged.
    let writer = |name| {
        let put = format!("n=$((n+1)); if bramble put load/{name}$n $n >/dev/null; then echo load/{name}$n; fi");
        boards.start(&format!("ssh pi1 'n=0; until [ -e stop ]; do {put}; done'"))
    };
    let mut writers = ["a", "b"].map(writer);
    let mut wait_for_writes = || {
        for writer in &mut writers {
            let count = writer.output_so_far().text().lines().count();
            assert!(writer.wait_for(DEADLINE, |text| text.lines().count() > count + 10), "{:?}", writer.output_so_far());
        }
    };
    wait_for_writes();
    follow(&boards, "Add a member");
    assert_eq!(boards.voters(3), THREE);

    boards.on(1, "bramble move-leader $(bramble member list | grep pi2 | cut -d, -f1)").success();
    boards.destroy(2);
    wait_for_writes();
    boards.boot_new_card(2);
    assert!(follow(&boards, "Replace a member").contains("Removing the dead member pi2"));
    assert_eq!(boards.voters(2), THREE);

    let state = |number| boards.on(number, "cat /run/service/pid /etc/bramble-cluster/member.crt").success();
    let before = [1, 2, 3].map(state);
    follow(&boards, "Renew certificates");
    for (number, before) in (1..).zip(before) {
        assert!(state(number) != before && state(number).lines().next() == before.lines().next(), "a restart, or no renewal");
        boards.on(number, "grep \"reloaded TLS files\" /run/service/log").success();
    }
    wait_for_writes();

    boards.on(1, "touch stop").success();
    let acknowledged: String = writers.map(|writer| writer.finish().success()).concat();
    for number in 1..=3 {
        let stored = boards.on(number, "bramble get --prefix load/ --keys-only").success();
        let stored: BTreeSet<&str> = stored.lines().collect();
        assert_eq!(acknowledged.lines().find(|key| !stored.contains(key)), None, "lost on pi{number}");
        assert_eq!(boards.on(number, old).success(), checksum);
    }
    println!("all {} acknowledged writes are on every member", acknowledged.lines().count());
}
