//! Follows docs/clustering.md and docs/tls.md, with the pages' own commands.

use super::boards::Boards;
use super::load::Load;
use crate::support::wait::until;

const PAGES: [&str; 2] =
    [include_str!("../../../../docs/clustering.md"), include_str!("../../../../docs/tls.md")];
const THREE: [&str; 3] = ["pi1", "pi2", "pi3"];

/// Runs the first shell block under a heading, and returns its output.
fn follow(boards: &Boards, heading: &str) -> String {
    let section = PAGES
        .iter()
        .flat_map(|page| page.split("\n## "))
        .find(|section| section.lines().next() == Some(heading))
        .unwrap();
    let (script, _) = section.split_once("```sh\n").unwrap().1.split_once("```").unwrap();
    let output = boards.sh(&script.replace("=192.168.1.1", "=10.79.0.")).success();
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
    until("a write without pi1", || {
        (boards.on(2, "bramble put a c").code == Some(0)).then_some(())
    });
    boards.on(1, "systemctl start bramble").success();
    until("pi1 to catch up", || (boards.on(1, "bramble get a").text() == "a\nc\n").then_some(()));
}

#[test]
#[ignore = "soak test: make soak SUITE=setup"]
fn soak_grow_replace_and_renew_under_load() {
    let Some(mut boards) = Boards::boot(3) else { return };
    let fill = "for n in $(seq 20); do head -c 500000 /dev/urandom | bramble put old/$n; done";
    let auth =
        "bramble user add root:secret; bramble user grant-role root root; bramble auth enable";
    let old = "bramble get --prefix old/ | sha256sum";
    boards.on(1, fill).success();
    let checksum = boards.on(1, old).success();
    boards.on(1, auth).success();
    follow(&boards, "One board");

    let mut load = Load::start(&boards, [1, 1]);
    follow(&boards, "Add a member");
    assert_eq!(boards.voters(3), THREE);

    boards.on(1, "bramble move-leader $(bramble member list | grep pi2 | cut -d, -f1)").success();
    boards.destroy(2);
    load.wait_for_writes();
    boards.boot_new_card(2);
    assert!(follow(&boards, "Replace a member").contains("Removing the dead member pi2"));
    assert_eq!(boards.voters(2), THREE);

    let state = |number| {
        boards.on(number, "cat /run/service/pid /etc/bramble-cluster/member.crt").success()
    };
    let before = [1, 2, 3].map(state);
    follow(&boards, "Renew certificates");
    for (number, before) in (1..).zip(before) {
        assert!(
            state(number) != before && state(number).lines().next() == before.lines().next(),
            "a restart, or no renewal"
        );
        boards.on(number, "grep \"reloaded TLS files\" /run/service/log").success();
    }
    load.wait_for_writes();

    load.finish(&boards, &[1, 2, 3]);
    for number in 1..=3 {
        assert_eq!(boards.on(number, old).success(), checksum);
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=setup"]
fn soak_move_revoke_and_remove() {
    let Some(mut boards) = Boards::boot(3) else { return };
    follow(&boards, "Without --ssh");
    boards.on(1, "bramble put a b").success();

    // Boards that are given by name follow new addresses with no command and no restart.
    let pids = || [1, 2, 3].map(|number| boards.on(number, "cat /run/service/pid").success());
    let before = pids();
    boards.readdress(&[(1, "192.168.2.12"), (2, "192.168.2.13"), (3, "192.168.2.11")]);
    for number in 1..=3 {
        boards
            .on(number, "sed -i s/10.79.0.1/192.168.2.12/\\;s/10.79.0.2/192.168.2.13/\\;s/10.79.0.3/192.168.2.11/ /etc/hosts")
            .success();
    }
    for number in 1..=3 {
        until("a write", || {
            (boards.on(number, "bramble put by name").code == Some(0)).then_some(())
        });
    }
    assert_eq!(pids(), before);

    boards.readdress(&[(1, "192.168.2.11"), (2, "192.168.2.12"), (3, "192.168.2.13")]);
    follow(&boards, "Move to other addresses");
    assert_eq!(boards.members(1)[2][2], "https://192.168.2.13:2380");

    follow(&boards, "An old copy of the directory");
    boards.sh("rm -r bramble-cluster").success();
    follow(&boards, "A lost directory");

    follow(&boards, "Clients");
    boards.sh("scp -r bramble-cluster/client_app pi1:").success();
    assert!(boards.accepts(1, "client_app/client", "https://192.168.2.12:2379/version"));
    assert!(!boards.accepts(1, "client_app/client", "https://192.168.2.12:2380/members"));

    boards.destroy(2);
    follow(&boards, "Revoke a card");
    assert_eq!(boards.voters(1), ["pi1", "pi3"]);
    boards.boot_new_card(2);
    boards.readdress(&[(2, "192.168.2.12")]);
    boards.sh("bramble cluster replace pi2 --ssh").success();

    boards.make_leader(3);
    follow(&boards, "Remove a member");
    assert_eq!(boards.voters(2), ["pi1", "pi2"]);
    boards
        .on(3, "test -e /run/service/disabled; test ! -e /run/service/pid; bramble verify --data-dir /var/lib/bramble")
        .success();
    assert_eq!(boards.on(2, "bramble get a").success(), "a\nb\n");
}
