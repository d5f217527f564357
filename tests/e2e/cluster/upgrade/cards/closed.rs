//! One server after `k3s switch --tls --low-wear`: its keys, its three drop-ins, and the record of
//! k3s's installation.

use super::{Boards, LIST_PODS, SERVER_DIR, k3s_status, unpack};
use crate::support::fixtures;

const FIXTURE: &str = "9bfe48e7-64bit-closed";
const SETTINGS: [&str; 4] = [
    "/etc/bramble-k3s",
    "/etc/rancher/k3s/config.yaml.d/bramble.yaml",
    "/etc/systemd/system/bramble.service.d/k3s.conf",
    "/etc/systemd/system/k3s.service.d/bramble.conf",
];
/// The part of the installer's command line that only the record knows.
const INSTALLER: [&str; 2] = ["v1.34.1+k3s1", "server --disable=traefik"];

fn boot() -> Option<Boards> {
    let boards = Boards::boot(1)?;
    unpack(&boards, 1, FIXTURE);
    Some(boards)
}

fn assert_is_closed(boards: &Boards) {
    assert_eq!(boards.on(1, LIST_PODS).success(), fixtures::expected(FIXTURE));
    let get = "cd /etc/bramble-k3s; curl -sf --cacert ca.crt https://127.0.0.1:2379/version";
    boards.on(1, &format!("{get} --cert client.crt --key client.key")).success();
    assert_ne!(boards.on(1, get).code, Some(0));
}

fn assert_has_k3s_files(boards: &Boards) {
    boards
        .on(
            1,
            &format!(
                "grep server:throwaway {SERVER_DIR}/token; grep v=2 /etc/rancher/k3s/config.yaml"
            ),
        )
        .success();
}

#[test]
fn system_closed_board_is_recognised_and_can_leave() {
    let Some(boards) = boot() else { return };
    boards.on(1, "systemctl restart bramble; systemctl start k3s").success();
    assert_is_closed(&boards);
    assert_eq!(k3s_status(&boards, 1, 0)["state"], "switched");

    let footprint =
        format!("cat /run/service/pid; find {} -type f -exec sha256sum {{}} +", SETTINGS.join(" "));
    let before = boards.on(1, &footprint).success();
    boards.on(1, "bramble k3s switch --yes").success();
    assert_eq!(boards.on(1, &footprint).success(), before);

    let relaxes_every_lease = format!("grep =/registry/leases/, {}", SETTINGS[2]);
    boards.on(1, &relaxes_every_lease).success();
    boards.on(1, "bramble k3s switch --yes --low-wear").success();
    assert_eq!(boards.on(1, &relaxes_every_lease).code, Some(1));
    assert_is_closed(&boards);

    boards.on(1, "bramble put /registry/pods/late 1; bramble k3s leave --yes; grep sqlite /run/datastore").success();
    for path in [SETTINGS[1], SETTINGS[3]] {
        assert_eq!(boards.on(1, &format!("test -e {path}")).code, Some(1), "{path}");
    }
    assert_eq!(boards.on(1, &format!("grep RELAXED {}", SETTINGS[2])).code, Some(1));
    let names = boards
        .on(1, &format!("sqlite3 {SERVER_DIR}/db/state.db \"SELECT name FROM kine\""))
        .success();
    assert!(
        names.contains("/registry/pods/11") && names.contains("/registry/pods/late"),
        "{names}"
    );
}

#[test]
fn system_record_beside_the_store_outlives_an_uninstalled_k3s() {
    let Some(boards) = boot() else { return };
    boards
        .on(1, "rm -r /etc/rancher/k3s /var/lib/rancher/k3s /etc/systemd/system/k3s.service")
        .success();
    let output =
        boards.on(1, "systemctl restart bramble; bramble k3s switch --yes --continue").success();
    assert!(INSTALLER.iter().all(|part| output.contains(part)), "{output}");
    assert_has_k3s_files(&boards);
    assert_is_closed(&boards);
}

#[test]
fn system_record_in_a_backup_closes_a_new_card() {
    let Some(mut boards) = boot() else { return };
    boards.sh("enter pi1 tar -cC /var/lib bramble-backups >backups.tar").success();
    boards.destroy(1);
    boards.boot_new_card(1);
    boards.sh("enter pi1 tar -xC /var/lib <backups.tar").success();
    let output = boards.on(1, "bramble restore --yes").success();
    assert!(INSTALLER.iter().all(|part| output.contains(part)), "{output}");
    assert_has_k3s_files(&boards);
    assert_is_closed(&boards);
}
