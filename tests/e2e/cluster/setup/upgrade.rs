//! A cluster that release f171c9a has set up is upgraded, loses a card and moves to another subnet,
//! through a real `sshd`.

use std::env;
use std::path::PathBuf;
use std::time::Instant;

use super::boards::Boards;
use super::lifecycle::{assert_has_access, move_boards};
use super::load::Load;
use crate::support::skipped;

const UPGRADE: &str = "mount --bind /run/bin/bramble-under-test /run/bin/bramble";

/// The program that `SSHD` names, or else the one on the `PATH`.
fn find_sshd() -> Option<PathBuf> {
    let on_path = || {
        env::split_paths(&env::var_os("PATH")?)
            .map(|dir| dir.join("sshd"))
            .find(|path| path.exists())
    };
    env::var_os("SSHD").map(PathBuf::from).or_else(on_path)
}

fn report(step: &str, start: Instant, load: &mut Load) {
    let seconds = start.elapsed().as_secs_f64();
    println!("{step}: {seconds:.1} s; longest pause of writes: {} ms", load.longest_pause());
}

#[test]
#[ignore = "soak test: make soak SUITE=setup"]
fn soak_released_cluster_is_upgraded_revoked_and_moved() {
    let Some((sshd, releases)) = find_sshd().zip(env::var_os("RELEASED_DIR")) else {
        return skipped(
            "install sshd or set SSHD, and set RELEASED_DIR to the directory of bramble-f171c9a",
        );
    };
    let Some(mut boards) =
        Boards::boot_with(3, &PathBuf::from(releases).join("bramble-f171c9a"), Some(sshd))
    else {
        return;
    };
    let install =
        "scp -r bramble-cluster/pi$n 10.79.0.$n: && ssh 10.79.0.$n bramble cluster install pi$n";
    boards
        .sh(&format!("bramble cluster init pi1=10.79.0.1 pi2=10.79.0.2 pi3=10.79.0.3; for n in 1 2 3; do {install}; done"))
        .success();
    // The card will also hold these certificates, of which the CA's directory keeps no record.
    boards.sh("cp -r bramble-cluster/pi2 first").success();
    assert!(
        boards.accepts(2, "pi2/client", "https://10.79.0.1:2380/version"),
        "the release has the fault"
    );
    let mut load = Load::start(&boards, [1, 3]);
    report("steady", Instant::now(), &mut load);

    let start = Instant::now();
    (1..=3).for_each(|number| drop(boards.on(number, UPGRADE).success()));
    let output =
        boards.sh("ln -sf bramble-under-test bin/bramble; bramble cluster renew --ssh").success();
    assert_eq!(output.matches("Restarting the member").count(), 3, "{output}");
    report("upgrade", start, &mut load);
    for address in ["10.79.0.1", "10.79.0.3"] {
        assert_has_access(&boards, 2, "pi2", address, true);
    }
    boards
        .on(2, "cp /run/bin/bramble /run/copy; mount --bind /run/copy /run/bin/bramble")
        .success();
    let output = boards.sh("bramble cluster renew --ssh").success();
    assert!(
        output.matches("Restarting").count() == 1 && output.contains("for the new binary"),
        "{output}"
    );

    boards.sh("cp -r bramble-cluster/pi2 last").success();
    boards.make_leader(2);
    load.longest_pause();
    let start = Instant::now();
    let output = boards.sh("bramble cluster revoke pi2 --ssh").success();
    assert!(!output.contains("Restarting"), "{output}");
    boards.destroy(2);
    boards.boot_new_card(2);
    boards
        .sh("bramble cluster replace pi2 --ssh; scp -r first 10.79.0.2:; scp -r last 10.79.0.2:")
        .success();
    report("revoke and replace", start, &mut load);
    // These requests come from the card's own address, so that nothing but the revocation refuses
    // them.
    for address in ["10.79.0.1", "10.79.0.2", "10.79.0.3"] {
        for (folder, expected) in
            [("/etc/bramble-cluster", true), ("first", false), ("last", false)]
        {
            assert_has_access(&boards, 2, folder, address, expected);
        }
    }

    load.longest_pause();
    let start = Instant::now();
    move_boards(&boards, &[(1, "10.80.0.1"), (2, "10.80.0.2"), (3, "10.80.0.3")]);
    report("move", start, &mut load);
    assert_has_access(&boards, 2, "last", "10.80.0.1", false);
    assert_eq!(boards.voters(2), ["pi1", "pi2", "pi3"]);
    load.finish(&boards, &[1, 2, 3]);
}
