//! Commands that follow each other: with a stale or lost directory, with a board down, and with the
//! data on any board.

use super::boards::Boards;
use super::lifecycle::{INIT, assert_has_access, assert_serves, three_boards};

const DIRECTORY_HASH: &str = "find bramble-cluster -type f | sort | xargs sha256sum";
/// Until k3s is installed, they are where an agent does not read them.
const K3S_SETTINGS: &str =
    "test ! -e /etc/rancher && cat /etc/systemd/system/k3s.service.d/bramble.conf";

#[test]
fn system_slow_old_directory_and_refusals_undo_nothing() {
    let Some(mut boards) = three_boards() else { return };
    let accepts_app = |boards: &Boards, number: u8| {
        boards.accepts(1, "client_app/client", &format!("https://10.79.0.{number}:2379/version"))
    };
    boards.sh("bramble cluster client app; scp -r bramble-cluster/client_app pi1:; cp -a bramble-cluster old").success();
    assert!(accepts_app(&boards, 2));

    boards.destroy(3);
    assert_serves(&boards, 1);
    let before = boards.sh(DIRECTORY_HASH).success();
    for (command, cause) in [
        ("remove pi2", "would have no quorum"),
        ("revoke pi2", "add --yes"),
        ("move pi1=10.79.0.9", "cannot inspect pi1"),
        ("move pi1=10.79.0.2 pi2=10.79.0.1", "is the board pi2"),
        ("new-ca pi1", "already has a CA"),
        ("init pi1 --out other", "another CA"),
    ] {
        boards.sh(&format!("bramble cluster {command} --ssh")).failure(1, cause);
    }
    assert_eq!(boards.sh(&format!("test ! -e other; {DIRECTORY_HASH}")).success(), before);
    boards.sh("bramble cluster revoke app --ssh").failure(1, "cannot install the folder of pi3");

    // Without --ssh, the old copy counts past the boards' generation.
    boards
        .sh("rm -r bramble-cluster; mv old bramble-cluster; for n in 1 2; do bramble cluster move pi1=10.79.0.1; done")
        .success();
    boards.boot_new_card(3);
    boards.sh("bramble cluster replace pi3; scp -r bramble-cluster/pi3 pi3:").success();
    boards.on(3, "bramble cluster install pi3 --dry-run; test ! -e /etc/bramble-cluster").success();
    assert!(boards.install(3).success().contains("is older than the boards"));
    assert!(!accepts_app(&boards, 3));
    assert!(boards.sh("bramble cluster sync --ssh").success().contains("The directory is older"));
    assert!(
        !boards
            .sh("grep client_app bramble-cluster/revoked.txt; bramble cluster sync --ssh")
            .success()
            .contains("is older")
    );
    assert!((1..=3).all(|number| !accepts_app(&boards, number)));
}

#[test]
fn system_slow_data_founds_the_cluster_and_outlives_the_ca() {
    let Some(boards) = Boards::boot(3) else { return };
    boards.sh("ssh pi2 bramble put a b; ssh pi3 bramble put c d").success();
    boards.sh(INIT).failure(1, "pi2 has 1 key, pi3 has 1 key");
    boards
        .on(3, "bramble del c; install -D /dev/null /var/lib/rancher/k3s/server/db/state.db")
        .success();
    assert!(
        boards
            .sh("bramble cluster init pi1 pi2 --ssh")
            .success()
            .contains("pi2 founds the cluster")
    );
    boards.sh("bramble cluster add pi3 --ssh").success();
    let k3s = boards.on(1, K3S_SETTINGS).success();
    assert!(k3s.contains("K3S_DATASTORE_ENDPOINT=https://127.0.0.1:2379\n"), "{k3s}");
    assert_ne!(
        boards.on(3, K3S_SETTINGS).code,
        Some(0),
        "a k3s on SQLite has lost sight of its data"
    );

    let members = boards.members(1);
    boards.sh("mv bramble-cluster lost; scp -r lost/pi1 pi1:").success();
    boards.sh("bramble cluster new-ca pi3 --ssh").failure(1, "add --yes");
    boards.on(2, "echo 5 >/run/interrupt").success();
    boards
        .sh("bramble cluster new-ca pi3 --ssh --yes")
        .failure(1, "cannot install the folder of pi2");
    boards.sh("bramble cluster new-ca pi3 --ssh --yes").success();
    (1..=3).for_each(|number| assert_serves(&boards, number));
    assert_eq!(boards.members(2), members);
    assert_ne!(boards.on(1, K3S_SETTINGS).success(), k3s);
    assert_has_access(&boards, 1, "pi1", "pi2", false);
    boards.sh("bramble cluster sync --ssh --out lost").failure(1, "has a newer CA");
    boards.on(1, "bramble cluster install pi1").failure(1, "revoked");
}
