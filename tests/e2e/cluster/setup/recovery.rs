//! Three boards recover from a lost quorum, and from a backup, with one command each. Each command
//! is also run at the wrong moment, and is killed at every step.

use super::boards::Boards;
use crate::support::wait::until;

const THREE: [&str; 3] = ["pi1", "pi2", "pi3"];

/// Three installed boards that have the key `old`.
fn three_boards() -> Option<Boards> {
    let boards = Boards::boot(3)?;
    boards.sh("bramble cluster init pi1 pi2 pi3").success();
    (1..=3).for_each(|number| drop(boards.install(number).success()));
    put(&boards, 1, "old");
    Some(boards)
}

/// Writes a key as soon as the board serves.
fn put(boards: &Boards, number: u8, key: &str) {
    until("a write", || {
        (boards.on(number, &format!("bramble put {key} v")).code == Some(0)).then_some(())
    });
}

fn keys(boards: &Boards, number: u8) -> Vec<String> {
    let listed = boards.on(number, "bramble get \"\" --prefix --keys-only").success();
    listed.split_whitespace().map(str::to_owned).collect()
}

fn revision(boards: &Boards, number: u8) -> i64 {
    let fields =
        boards.on(number, "bramble get old -w fields | grep Revision | head -n 1").success();
    fields.split_whitespace().last().unwrap().parse().unwrap()
}

/// The number of keys in the first store that a board has moved aside.
fn keys_moved_aside(boards: &Boards, number: u8) -> String {
    let save = "bramble snapshot save aside.db --data-dir /var/lib/bramble.old-1 >&2";
    let restore = "bramble snapshot restore aside.db --data-dir aside 2>&1 | grep -o \"Restored [0-9]* keys\"";
    boards.on(number, &format!("{save}; {restore}")).success()
}

/// Runs `command` again and again, and kills it at each of its first `calls` calls of systemctl,
/// which surround its changes.
fn interrupt(boards: &Boards, number: u8, command: &str, calls: u8) {
    for call in 1..=calls {
        let output = boards.on(number, &format!("echo {call} >/run/interrupt; {command}"));
        assert_eq!(output.code, Some(137), "call {call}: {}{}", output.text(), output.stderr);
    }
}

#[test]
fn system_slow_three_boards_recover_from_a_lost_quorum() {
    let Some(boards) = three_boards() else { return };
    let recover = "bramble cluster recover --yes";
    let pid = boards.on(1, "cat /run/service/pid").success();
    boards.on(1, recover).failure(1, "nothing to recover");
    boards.on(1, "bramble cluster rejoin --yes").failure(1, "healthy member");
    boards.on(1, "bramble cluster rejoin pi2 --yes").failure(1, "pi2 has no other to join");
    boards.on(1, "bramble cluster rejoin pi9").failure(1, "no board named pi9");
    assert_eq!(boards.on(1, "cat /run/service/pid").success(), pid);

    boards.on(1, "systemctl stop bramble").success();
    put(&boards, 2, "unseen");
    boards.on(1, recover).failure(1, "a cluster runs with a quorum on pi2 and pi3");
    boards.on(1, "bramble cluster rejoin").failure(1, "already is a voting member");
    boards.on(3, "systemctl stop bramble").success();
    let refused = boards.on(1, recover);
    refused.failure(1, "this board and pi2 are a majority");
    assert!(refused.text().contains("pi2: revision 3, which is NEWER"), "{}", refused.text());

    boards.sh("ssh pi2 systemctl stop bramble; ssh pi1 systemctl start bramble").success();
    assert!(
        boards
            .on(1, "bramble cluster recover --dry-run")
            .success()
            .contains("will remove the other members")
    );
    boards.on(1, "bramble cluster recover").failure(1, "add --yes");
    assert_eq!(boards.on(1, "bramble member list --consistency=s").success().lines().count(), 3);
    interrupt(&boards, 1, recover, 6);
    assert!(
        boards
            .on(1, recover)
            .success()
            .contains("Next, on pi2 and pi3: sudo bramble cluster rejoin pi1")
    );
    let recovered = revision(&boards, 1);
    assert!((20_000_000..40_000_000).contains(&recovered), "{recovered}");
    boards.on(1, "bramble get old --rev=2").failure(1, "compacted");
    boards.on(1, &format!("systemctl stop bramble; {recover}; {recover}")).success();
    assert_eq!(revision(&boards, 1), recovered, "it has acted again");
    boards.on(2, recover).failure(1, "a cluster runs with a quorum on pi1");
    boards.on(1, "bramble cluster rejoin --yes").failure(1, "healthy member");
    boards.on(1, "bramble cluster rejoin pi1 --yes").failure(1, "run this on the other boards");
    put(&boards, 1, "recovered");

    // Both lost boards come back, with a quorum of their own.
    boards
        .sh("ssh pi2 systemctl start --no-block bramble; ssh pi3 systemctl start bramble")
        .success();
    wait_for_log(&boards, 1, "a second cluster");
    put(&boards, 3, "unseen");
    boards.on(3, "bramble cluster rejoin --yes").failure(1, "name that board");
    boards.on(3, "bramble cluster rejoin pi1").failure(1, "add --yes");
    boards.on(1, "bramble cluster rejoin").failure(1, "add --yes");
    let rejoin = "bramble cluster rejoin pi1 --yes";
    assert!(
        boards
            .on(3, "bramble cluster rejoin pi1 --dry-run; bramble get unseen")
            .success()
            .contains("would be given up")
    );
    interrupt(&boards, 3, rejoin, 4);
    assert!(
        boards.on(3, rejoin).success().contains("Next, on pi2: sudo bramble cluster rejoin pi1")
    );
    interrupt(&boards, 2, "bramble cluster rejoin", 6);
    boards.on(2, "bramble cluster rejoin").success();
    boards.on(2, "bramble cluster rejoin").failure(1, "healthy member");

    boards.on(1, "systemctl stop bramble").success();
    put(&boards, 2, "without-pi1");
    boards.on(1, "systemctl start bramble").success();
    for number in 1..=3 {
        assert_eq!(keys(&boards, number), ["old", "recovered", "without-pi1"]);
        assert_eq!(boards.voters(number), THREE);
    }
    assert_eq!([2, 3].map(|number| keys_moved_aside(&boards, number)), ["Restored 2 keys\n"; 2]);
}

#[test]
fn system_slow_recovered_board_can_return_to_the_majority() {
    let Some(boards) = three_boards() else { return };
    boards.sh("for pi in pi1 pi2 pi3; do ssh $pi systemctl stop bramble; done").success();
    boards.on(1, "bramble cluster rejoin").failure(1, "First run `sudo bramble cluster recover`");

    // A request that an interrupted command has left is dropped if the quorum is back.
    boards.on(1, "echo 5 >/run/interrupt; bramble cluster recover --yes || test -e /var/lib/bramble/member/recover").success();
    boards.sh("ssh pi2 systemctl start bramble; ssh pi1 systemctl start bramble").success();
    put(&boards, 1, "old");
    assert_eq!(boards.voters(1), THREE);

    boards.sh("ssh pi2 systemctl stop bramble; ssh pi1 systemctl stop bramble; ssh pi1 bramble cluster recover --yes").success();
    put(&boards, 1, "mistaken");
    boards
        .sh("ssh pi2 systemctl start --no-block bramble; ssh pi3 systemctl start bramble")
        .success();
    put(&boards, 2, "majority");
    wait_for_log(&boards, 1, "a second cluster");
    boards.on(1, "bramble cluster rejoin --yes").success();
    assert_eq!(keys(&boards, 1), ["majority", "old"]);
    assert_eq!(boards.voters(1), THREE);
    assert_eq!(keys_moved_aside(&boards, 1), "Restored 2 keys\n");
}

#[test]
fn system_slow_three_boards_recover_from_a_backup() {
    let Some(boards) = three_boards() else { return };
    let restore = "bramble restore backup.db --yes";
    boards.on(2, "bramble snapshot save backup.db").success();
    put(&boards, 2, "later");
    let seen = revision(&boards, 2);
    boards.on(2, restore).failure(1, "the cluster still runs with a quorum on pi1 and pi3");
    boards.sh("ssh pi1 systemctl stop bramble; ssh pi3 systemctl stop bramble").success();
    for call in 1.. {
        let output =
            boards.on(2, &format!("echo {call} >/run/interrupt; {restore}; rm /run/interrupt"));
        if output.code != Some(137) {
            assert!(
                output.success().contains("Next, on pi1 and pi3: sudo bramble cluster rejoin pi2")
                    && call > 4
            );
            break;
        }
    }
    assert!(revision(&boards, 2) > seen);
    put(&boards, 2, "restored");

    // pi1 has lost its store. A run on pi3, whose data directory is a mount point, was killed after
    // it had added the learner.
    boards.on(1, "rm -r /var/lib/bramble/member").success();
    boards
        .on(3, "mount --bind /var/lib/bramble /var/lib/bramble; systemctl start --no-block bramble")
        .success();
    boards.on(2, "bramble member add pi3 --learner --peer-urls=https://pi3:2380").success();
    boards
        .sh("ssh pi1 bramble cluster rejoin pi2 & ssh pi3 bramble cluster rejoin pi2; wait $!")
        .success();
    for number in 1..=3 {
        assert_eq!(keys(&boards, number), ["old", "restored"]);
        assert_eq!(boards.voters(number), THREE);
    }
    boards.on(3, "bramble verify --data-dir /var/lib/bramble/member.old-1").success();
    assert_eq!(keys_moved_aside(&boards, 2), "Restored 2 keys\n");
}

fn wait_for_log(boards: &Boards, number: u8, text: &str) {
    until(text, || {
        (boards.on(number, &format!("grep \"{text}\" /run/service/log")).code == Some(0))
            .then_some(())
    });
}

#[test]
fn system_recovery_names_the_newer_writes_of_waiting_members() {
    let Some(boards) = three_boards() else { return };
    boards.on(1, "systemctl stop bramble").success();
    ["newer", "newest"].into_iter().for_each(|key| put(&boards, 2, key));
    for number in [2, 3] {
        boards
            .on(
                number,
                "systemctl stop bramble; find /var/lib/bramble/member/wal -type f -delete; systemctl start --no-block bramble",
            )
            .success();
        wait_for_log(&boards, number, "because its WAL is corrupt");
    }
    for start in ["true", "systemctl start bramble"] {
        let plan = boards.on(1, &format!("{start}; bramble cluster recover --dry-run")).success();
        assert!(
            plan.contains("pi3: waits at startup") && plan.contains("pi2 has NEWER writes"),
            "{plan}"
        );
    }
    until("the finding", || {
        boards.on(1, "bramble status").text().contains("Member pi2 waits at startup").then_some(())
    });
}

#[test]
fn system_operator_chooses_between_two_histories() {
    let Some(boards) = three_boards() else { return };
    let store = "/var/lib/bramble/member";
    boards
        .on(
            2,
            &format!("systemctl stop bramble; cp -a {store} /run/image; systemctl start bramble"),
        )
        .success();
    boards.on(3, "systemctl stop bramble").success();
    ["only-pi1"; 5].into_iter().for_each(|key| put(&boards, 1, key));
    boards
        .on(2, &format!("systemctl stop bramble; rm -r {store}; cp -a /run/image {store}"))
        .success();
    boards.on(1, "systemctl stop bramble").success();
    // Several elections take the second history to a later term.
    for _ in 0..3 {
        boards
            .sh("for verb in stop 'start --no-block'; do for pi in pi2 pi3; do ssh $pi systemctl $verb bramble; done; done")
            .success();
        put(&boards, 2, "fork");
    }
    boards.on(1, "systemctl start --no-block bramble").success();
    wait_for_log(&boards, 1, "committed writes that the other members lack");

    let recover = "bramble cluster recover --yes";
    boards.on(1, "bramble cluster rejoin").failure(1, "add --yes");
    boards.on(1, recover).failure(1, "the cluster still runs on pi2 and pi3");
    boards.sh("ssh pi2 systemctl stop bramble; ssh pi3 systemctl stop bramble").success();
    boards.on(1, "bramble cluster recover --dry-run").success();
    wait_for_log(&boards, 1, "committed writes that the other members lack");
    interrupt(&boards, 1, recover, 4);
    boards.on(1, recover).success();

    // The other history comes back once more, and the same command chooses again.
    boards
        .sh("ssh pi2 systemctl start --no-block bramble; ssh pi3 systemctl start bramble")
        .success();
    wait_for_log(&boards, 1, "its former cluster has had a quorum");
    boards.sh("ssh pi2 systemctl stop bramble; ssh pi3 systemctl stop bramble").success();
    boards.on(1, &format!("{recover} && {recover}")).success();
    boards.on(2, "bramble cluster rejoin pi1").success();
    assert_eq!(keys(&boards, 2), ["old", "only-pi1"]);
}
