//! `cluster install` on boards in namespaces: its refusals, and interruptions.

use super::boards::{Boards, ERASE_CARD, INSTALL_PACKAGE};
use crate::support::wait::{DEADLINE, until};

/// Waits until a board's service answers a request with the package's certificate.
fn wait_for_own_service(boards: &Boards, number: u8) {
    until("the old service", || {
        let tls = "--cacert=ca.crt --cert=client.crt --key=client.key";
        let get = format!("cd /etc/bramble-k3s; bramble {tls} get a");
        (boards.on(number, &get).code == Some(0)).then_some(())
    });
}

#[test]
fn system_install_replaces_no_used_store() {
    let Some(boards) = Boards::boot(2) else { return };
    boards.sh("bramble cluster init pi1 pi2; scp -r bramble-cluster/pi1 pi2:").success();
    boards.on(2, "bramble cluster install pi1").failure(1, "Install it on pi1");
    boards.install(2).failure(1, "install or start the first board first");
    wait_for_own_service(&boards, 2);
    boards.install(1).success();

    for (history, cause) in [
        ("bramble put a b", "holds keys"),
        ("bramble put a b; kill -9 $(cat /run/service/pid)", "holds keys"),
        ("bramble lease grant 1000", "holds leases"),
        ("bramble role add r; bramble role delete r", "has had users or roles"),
        ("bramble member add x --learner --peer-urls=http://127.0.0.1:1", "has had other members"),
        (
            "systemctl stop bramble; yes | head -c 65536 >/var/lib/bramble/member/snap/db",
            "cannot be read",
        ),
    ] {
        boards.on(2, history).success();
        boards.install(2).failure(1, cause);
        boards
            .on(
                2,
                "test ! -e /etc/bramble-cluster; test $(ls -I bramble-backups /var/lib) = bramble",
            )
            .success();
        if !history.contains("systemctl stop") {
            wait_for_own_service(&boards, 2);
        }
        boards
            .on(2, "systemctl stop bramble; rm -r /var/lib/bramble/member; systemctl start bramble")
            .success();
    }
    assert_eq!(boards.voters(1), ["pi1"]);

    boards.on(2, "systemctl stop bramble").success();
    let mut outside_systemd = boards.start("ssh pi2 'bramble --data-dir=/var/lib/bramble 2>&1'");
    assert!(outside_systemd.wait_for(DEADLINE, |log| log.contains("ready to serve")));
    boards.install(2).failure(1, "in use by a running member");
}

#[test]
fn system_slow_interrupted_install_continues() {
    let Some(boards) = Boards::boot(2) else { return };
    boards.on(1, "bramble put a b").success();
    boards.sh("bramble cluster init pi1=10.79.0.1 pi2=10.79.0.2").success();
    for number in [1, 2] {
        // The calls of systemctl surround every change. The sixth is the first after the start.
        for call in 1..=6 {
            boards.on(number, &format!("echo {call} >/run/interrupt")).success();
            assert_ne!(boards.install(number).code, Some(0), "call {call}");
        }
        boards.install(number).success();
    }
    assert_eq!(boards.voters(2), ["pi1", "pi2"]);
    assert_eq!(boards.on(2, "bramble get a").success(), "a\nb\n");

    // Both members are down, so neither install finds a quorum before it starts its member.
    boards.sh("ssh pi1 systemctl stop bramble; ssh pi2 systemctl stop bramble").success();
    boards
        .sh("ssh pi1 bramble cluster install pi1 & ssh pi2 bramble cluster install pi2; wait $!")
        .success();
    // A variable or a flag that says how to connect turns the installed certificate off.
    boards.on(1, "bramble -w json status").success();
    assert_ne!(
        boards.on(1, "ETCDCTL_ENDPOINTS=127.0.0.1:2379 bramble --command-timeout=1s get a").code,
        Some(0)
    );
}

#[test]
fn system_failed_start_blames_no_intact_store() {
    let Some(boards) = Boards::boot(1) else { return };
    let drop_ins = "/etc/systemd/system/bramble.service.d";
    boards.on(1, "bramble put a b; echo ETCD_QUOTA_BACKEND_BYTES=x >/etc/bad").success();
    boards.on(1, &format!("echo EnvironmentFile=/etc/bad >{drop_ins}/bad.conf")).success();
    boards.sh("bramble cluster init pi1").success();
    boards
        .on(1, "echo ETCD_PEER_CERT_ALLOWED_CN=old >>/etc/bad; systemctl daemon-reload")
        .success();
    boards.install(1).failure(1, "sets ETCD_PEER_CERT_ALLOWED_CN");
    boards.on(1, "sed -i /_CN=/d /etc/bad").success();
    let output = boards.install(1);
    output.failure(1, "does not serve");
    assert!(!output.stderr.contains("give up"), "{}", output.stderr);
}

#[test]
fn system_lost_store_founds_no_second_cluster() {
    let Some(mut boards) = Boards::boot(1) else { return };
    boards.sh("bramble cluster init pi1").success();
    // The fifth call of systemctl is the start.
    boards.on(1, "echo 6 >/run/interrupt").success();
    assert_ne!(boards.install(1).code, Some(0));
    boards.install(1).success();

    boards.on(1, "systemctl stop bramble; rm -r /var/lib/bramble/member").success();
    boards.install(1).failure(1, "has lost its store");
    boards.on(1, "rm /etc/systemd/system/bramble.service.d/cluster.conf").success();
    boards.install(1).failure(1, "add --new-cluster");

    boards.destroy(1);
    boards.boot_new_card(1);
    boards.install(1).failure(1, "add --new-cluster");
    boards.on(1, "test ! -e /etc/bramble-cluster").success();
    wait_for_own_service(&boards, 1);
    boards.on(1, "bramble put a b; bramble del a").success();
    boards.install(1).failure(1, "add --new-cluster");
    boards.on(1, "bramble cluster install pi1 --new-cluster").success();
}

#[test]
fn system_own_settings_are_kept() {
    let Some(boards) = Boards::boot(1) else { return };
    let set = |line: &str| boards.on(1, &format!("echo {line} >/etc/default/bramble")).success();
    let has_page = |port: u16| {
        boards.on(1, &format!("curl -sf http://127.0.0.1:{port}/status | grep pi1")).code == Some(0)
    };
    boards.on(1, ERASE_CARD).success();
    let mut other = boards.start(
        "ssh pi1 'bramble --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=unix://p \
        --listen-client-urls=unix://c --advertise-client-urls=unix://c 2>&1 & echo $! >other; wait'",
    );
    assert!(
        other.wait_for(DEADLINE, |log| log.contains("ready to serve")),
        "{:?}",
        other.output_so_far()
    );
    assert!(boards.on(1, INSTALL_PACKAGE).success().contains("cannot serve the metrics"));
    boards.sh("bramble cluster init pi1").success();
    set("ETCD_CLIENT_CRL_FILE=/etc/own.crl");
    boards.install(1).failure(1, "would replace that one");
    set("");
    assert!(boards.install(1).success().contains("127.0.0.1:2381 is in use"));
    boards.on(1, "kill $(cat other)").success();
    other.finish();
    boards.install(1).success();
    assert!(has_page(2381));
    assert_ne!(boards.on(1, "curl -sf http://10.79.0.1:2381/metrics").code, Some(0));

    set("ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:2382");
    boards.on(1, "systemctl restart bramble").success();
    assert!(has_page(2382) && !has_page(2381));

    // The server refuses this variable together with the generated restriction of host names.
    set("ETCD_PEER_CERT_ALLOWED_CN=pi1");
    // The fifth call of systemctl is the restart, after all files are written.
    boards.on(1, "echo 6 >/run/interrupt").success();
    assert_ne!(boards.install(1).code, Some(0));
    assert_eq!(
        boards.on(1, "grep ALLOWED_HOSTNAME /etc/bramble-cluster/bramble.env").code,
        Some(1)
    );
    assert!(boards.install(1).success().contains("Restarting the member for its new settings"));
    assert!(!boards.install(1).success().contains("Restarting"));
}

#[test]
fn system_slow_install_costs_no_quorum() {
    let Some(mut boards) = Boards::boot(4) else { return };
    // pi1 keeps the ids of the package's store, which a new card's store has too.
    boards.on(1, "bramble put a b").success();
    boards.sh("bramble cluster init pi1 pi2 pi3").success();
    (1..=3).for_each(|number| drop(boards.install(number).success()));

    boards.sh("bramble cluster init pi1 --out other; scp -r other/pi1 pi1:").success();
    boards.on(1, "bramble cluster install pi1").failure(1, "could cost that cluster its quorum");
    boards.sh("bramble cluster replace pi3 pi4").success();
    boards.install(4).failure(1, "pi3 is still running");

    // The first board's old folder founds no second cluster on a new card.
    boards.destroy(1);
    boards.boot_new_card(1);
    until("an election", || (boards.on(2, "bramble get a").code == Some(0)).then_some(()));
    boards.install(1).failure(1, "bramble cluster replace pi1");
    boards.on(3, "systemctl stop bramble").success();
    boards.install(1).failure(1, "cannot tell whether the cluster already exists");
    boards.install(4).failure(1, "cannot join without a quorum");
    boards.on(3, "systemctl start bramble").success();
    until("the quorum", || (boards.on(2, "bramble get a").code == Some(0)).then_some(()));

    boards.sh("bramble cluster replace pi1").success();
    boards.install(1).success();
    // The same folder removes no second member when the disk is missing.
    boards.on(1, "systemctl stop bramble; mv /var/lib/bramble/member /root").success();
    boards.install(1).failure(1, "Mount its disk");
    boards.on(1, "mv /root/member /var/lib/bramble").success();
    boards.install(1).success();
    boards.destroy(3);
    boards.install(4).success();
    assert_eq!(boards.voters(4), ["pi1", "pi2", "pi4"]);
    assert_eq!(boards.on(4, "bramble get a").success(), "a\nb\n");
}

#[test]
fn system_commands_find_the_certificates_of_a_stacked_etcd() {
    let Some(boards) = Boards::boot(1) else { return };
    let node = "systemctl stop bramble; cd /root; bramble cluster init pi1 >/dev/null; cd bramble-cluster/pi1
        pki=/etc/kubernetes/pki/etcd; mkdir -p $pki
        cp ca.crt $pki; cp client.crt $pki/healthcheck-client.crt; cp client.key $pki/healthcheck-client.key
        printf \"ETCD_%s\\n\" LISTEN_CLIENT_URLS=https://127.0.0.1:2379 ADVERTISE_CLIENT_URLS=https://127.0.0.1:2379 \\
            CERT_FILE=$PWD/member.crt KEY_FILE=$PWD/member.key TRUSTED_CA_FILE=$PWD/ca.crt >/etc/default/bramble
        systemctl start bramble";
    boards.on(1, node).success();
    // First as in the pod, which lacks the package's files, and then as on the node.
    let drop_in = "/etc/systemd/system/bramble.service.d/k3s.conf";
    let in_pod =
        format!("mv {drop_in} .; bramble put a 1 --command-timeout=60s; mv k3s.conf {drop_in}");
    boards.on(1, &in_pod).success();
    boards.on(1, "mkdir /etc/kubernetes/manifests; touch /etc/kubernetes/manifests/etcd.yaml; bramble put a 2").success();
    let external = "rm /etc/kubernetes/manifests/etcd.yaml; systemctl stop bramble; : >/etc/default/bramble; systemctl start bramble";
    boards.on(1, external).success();
    assert_eq!(boards.on(1, "bramble get a --command-timeout=60s").success(), "a\n2\n");
}
