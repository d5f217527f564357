//! Boards change their addresses and keys, and leave the cluster.

use super::boards::Boards;
use crate::support::wait::until;

pub const INIT: &str = "bramble cluster init pi1=10.79.0.1 pi2=10.79.0.2 pi3=10.79.0.3 --ssh";

/// Three installed boards that have the key `a`.
pub fn three_boards() -> Option<Boards> {
    let boards = Boards::boot(3)?;
    boards.sh(INIT).success();
    boards.on(1, "bramble put a b").success();
    Some(boards)
}

pub fn assert_serves(boards: &Boards, number: u8) {
    until("a read", || (boards.on(number, "bramble get a").text() == "a\nb\n").then_some(()));
}

/// Gives the boards these addresses, runs `cluster move`, and asserts that every member has kept
/// its id.
fn move_boards(boards: &Boards, addresses: &[(u8, &str)]) {
    let mut members = boards.members(1);
    boards.readdress(addresses);
    let arguments: Vec<String> =
        addresses.iter().map(|(number, address)| format!("pi{number}={address}")).collect();
    println!(
        "{}",
        boards.sh(&format!("bramble cluster move {} --ssh", arguments.join(" "))).success()
    );
    for (number, address) in addresses {
        members[usize::from(*number) - 1][2] = format!("https://{address}:2380");
    }
    assert_eq!(boards.members(1), members);
}

/// Asserts whether both ports of `address` accept the keys in a folder on a board.
pub fn assert_has_access(boards: &Boards, number: u8, folder: &str, address: &str, expected: bool) {
    for (pair, port) in [("client", 2379), ("member", 2379), ("member", 2380)] {
        let has_access = || {
            boards.accepts(
                number,
                &format!("{folder}/{pair}"),
                &format!("https://{address}:{port}/version"),
            )
        };
        until(&format!("access to be {expected} for {pair} at {address}:{port}"), || {
            (has_access() == expected).then_some(())
        });
    }
    assert!(!boards.accepts(
        number,
        &format!("{folder}/client"),
        &format!("https://{address}:2380/version")
    ));
}

#[test]
fn system_slow_boards_move_and_a_card_is_revoked() {
    let Some(boards) = three_boards() else { return };
    boards.sh("cp -r bramble-cluster/pi3 old; scp -r old pi3:").success();
    // No quorum is left, and two boards swap their addresses.
    move_boards(&boards, &[(1, "10.79.0.2"), (2, "10.79.0.1"), (3, "10.79.0.13")]);
    (1..=3).for_each(|number| assert_serves(&boards, number));
    boards.on(3, "ip address add 10.79.0.3/32 dev lo").success();
    boards.on(3, "bramble cluster install old").failure(1, "older than the installed folder");

    // An upgrade has replaced the binary of one running member.
    boards
        .on(2, "cp /run/bin/bramble /run/copy; mount --bind /run/copy /run/bin/bramble")
        .success();
    let output = boards.sh("bramble cluster renew --ssh").success();
    assert_eq!(output.matches("Restarting").count(), 1, "{output}");
    assert!(output.contains("for the new binary"), "{output}");

    // The card still runs, and leads.
    assert_has_access(&boards, 3, "/etc/bramble-cluster", "10.79.0.2", true);
    boards.make_leader(3);
    let output = boards.sh("bramble cluster revoke pi3 --ssh").success();
    assert!(!output.contains("Restarting"), "{output}");
    assert_eq!(boards.voters(1), ["pi1", "pi2"]);
    for address in ["10.79.0.1", "10.79.0.2"] {
        // The folder `old` has the card's certificates from before the move and the renewal.
        for folder in ["/etc/bramble-cluster", "old"] {
            assert_has_access(&boards, 3, folder, address, false);
        }
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=setup"]
fn soak_stopped_and_single_boards_move() {
    let Some(boards) = three_boards() else { return };
    // The members are killed before any checkpoint has their names.
    let members = boards.members(1);
    for number in 1..=3 {
        boards.on(number, "kill -9 $(cat /run/service/pid); systemctl stop bramble").success();
        boards.on(number, "echo ETCD_SNAPSHOT_CATCHUP_ENTRIES=5 >/etc/default/bramble").success();
    }
    boards.readdress(&[(1, "10.79.0.21"), (2, "10.79.0.22"), (3, "10.79.0.23")]);
    boards.sh("bramble cluster move pi1=10.79.0.21 pi2=10.79.0.22 pi3=10.79.0.23 --ssh").success();
    assert!(
        boards
            .members(3)
            .iter()
            .zip(&members)
            .all(|(new, old)| new[0] == old[0] && new[2].contains("10.79.0.2"))
    );

    // The board has been cut off for so long that it needs a snapshot, and its member is stopped.
    boards.on(3, "systemctl stop bramble").success();
    boards
        .on(1, "for n in $(seq 60); do head -c 1000000 /dev/urandom | bramble put large; done")
        .success();
    move_boards(&boards, &[(3, "10.79.0.13")]);
    assert_serves(&boards, 3);
    boards.on(3, "grep \"installing snapshot\" /run/service/log").success();
    move_boards(&boards, &[(2, "10.79.0.13"), (3, "10.79.0.22")]);
    boards.make_leader(1);
    move_boards(&boards, &[(1, "10.79.0.11")]);
    (1..=3).for_each(|number| assert_serves(&boards, number));

    // A mistyped address changes no member, and can be corrected.
    let members = boards.members(1);
    assert_ne!(boards.sh("bramble cluster move pi1=10.79.0.99 --ssh").code, Some(0));
    boards.install(2).success();
    assert_eq!(boards.members(2), members);
    move_boards(&boards, &[(1, "10.79.0.11")]);
}

#[test]
#[ignore = "soak test: make soak SUITE=setup"]
fn soak_new_keys_and_removals_cost_no_quorum() {
    let Some(mut boards) = three_boards() else { return };
    let members = boards.members(1);
    boards
        .sh("cp -r bramble-cluster/pi3 old; scp -r old pi3:; bramble cluster revoke pi3 --keep")
        .success();
    boards.on(2, "systemctl stop bramble").success();
    assert_serves(&boards, 3);
    boards
        .install(3)
        .failure(1, "could cost the cluster its quorum (pi2: its member is not running)");
    boards.on(2, "systemctl start bramble").success();
    assert!(boards.install(3).success().contains("Restarting the member for its new key"));
    boards.on(3, "bramble cluster install old").failure(1, "revoked");
    for number in [1, 2] {
        let install = format!(
            "scp -r bramble-cluster/pi{number} pi{number}:; ssh pi{number} bramble cluster install pi{number}"
        );
        assert!(
            boards
                .sh(&format!("{install} --remove pi3"))
                .success()
                .contains("Keeping the member pi3")
        );
    }
    assert_eq!(boards.members(3), members);

    // Without --keep, the others remove the member. The same card can join again with its new keys.
    boards.sh("bramble cluster revoke pi3 --ssh; bramble cluster replace pi3 --ssh").success();
    boards.on(3, "test -d /var/lib/bramble.old-1").success();
    assert_serves(&boards, 3);

    boards.on(1, "bramble cluster install pi1 --remove pi1").failure(128, "cannot remove itself");
    boards.destroy(2);
    assert_serves(&boards, 1);
    let refused = boards.sh("bramble cluster remove pi3 --ssh");
    assert!(
        refused.code == Some(1) && refused.stderr.contains("would have no quorum"),
        "{refused:?}"
    );
    assert_eq!(boards.voters(3), ["pi1", "pi2", "pi3"]);
    until("pi2 to be missed", || {
        boards
            .on(3, "bramble status")
            .text()
            .contains("Member pi2 has been unreachable")
            .then_some(())
    });
    boards.sh("bramble cluster remove pi2 --ssh").success();
    boards.on(3, "grep -w pi2 /etc/bramble-cluster/revoked.txt").success();
    assert_eq!(boards.voters(3), ["pi1", "pi3"]);
    // A running board loses its keys too, even as one of two. Without k3s, it gets no new one.
    let key = boards.on(1, "cat /etc/bramble-cluster/client.key").success();
    for _ in 0..2 {
        boards.sh("bramble cluster remove pi1 --ssh").success();
    }
    boards.on(3, "grep -w pi1 /etc/bramble-cluster/revoked.txt").success();
    assert_eq!(boards.on(1, "cat /etc/bramble-cluster/client.key").success(), key);
    assert_eq!(boards.voters(3), ["pi3"]);
    assert_ne!(boards.sh("bramble cluster remove pi3 --ssh").code, Some(0));
    boards.readdress(&[(3, "10.80.0.3")]);
    boards.sh("bramble cluster move pi3=10.80.0.3 --ssh").success();
    assert_eq!(boards.members(3)[0][2], "https://10.80.0.3:2380");
    assert_serves(&boards, 3);
}
