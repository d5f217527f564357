//! The steps that `--ssh` has a real agent take: their questions, their copies of keys, and sudo.

use super::boards::Boards;
use crate::support::wait::{DEADLINE, until};

const INIT: &str = "bramble cluster init pi1=10.79.0.1 --ssh";
const ADD: &str = "bramble cluster add pi2=10.79.0.2 --ssh";

fn wait_until_no_folder_is_staged(boards: &Boards, number: u8) {
    until("the folder to be deleted", || {
        (!boards.on(number, "ls /run").success().contains("bramble-folder")).then_some(())
    });
}

#[test]
fn system_question_of_an_install_is_asked_on_the_operators_terminal() {
    let Some(boards) = Boards::boot(2) else { return };
    boards.sh(INIT).success();
    boards.on(2, "bramble put a b").success();
    let unattended = boards.sh(ADD);
    unattended.failure(1, "cannot install the folder of pi2: this board's store holds keys");
    unattended.failure(1, "add --yes");

    let declined = boards.sh(&format!("echo n | script -qec '{ADD}' /dev/null"));
    assert!(
        declined.code == Some(1) && declined.text().contains("confirmed"),
        "{}",
        declined.text()
    );

    let mut killed = boards.start(&format!("exec script -qefc '{ADD}' /dev/null"));
    assert!(killed.wait_for(DEADLINE, |text| text.contains("Give up this board's store? [y/N] ")));
    let modes = boards.on(2, "cd /run/bramble-folder.*; stat -c %a . member.key").success();
    assert_eq!(modes, "700\n600\n");
    killed.kill();
    wait_until_no_folder_is_staged(&boards, 2);
    assert_eq!(boards.on(2, "bramble get a").success(), "a\nb\n");

    boards.sh(&format!("echo y | script -qec '{ADD}' /dev/null")).success();
    assert_eq!(boards.voters(1), ["pi1", "pi2"]);
    wait_until_no_folder_is_staged(&boards, 2);
}

#[test]
fn system_killed_agent_leaves_no_key_on_the_board() {
    let Some(boards) = Boards::boot(1) else { return };
    boards.on(1, "echo stop bramble >/run/interrupt-at").success();
    boards.sh(INIT).failure(1, "the connection to 10.79.0.1 is lost");
    wait_until_no_folder_is_staged(&boards, 1);
}

#[test]
fn system_only_the_install_needs_the_password_for_sudo() {
    let Some(boards) = Boards::boot(1) else { return };
    let sudo = r#"printf %s "$3"; read -r password; test "$password" = hush; shift 3; exec "$@""#;
    let id = r#"if [ "$*" = -u ]; then echo 1000; else /usr/bin/id "$@"; fi"#;
    boards.on(1, "umount /run/bin/sudo").success();
    for (name, script) in [("sudo", sudo), ("id", id)] {
        let write = format!("enter pi1 'cd /run/bin; cat >{name}; chmod +x {name}'");
        boards.sh(&format!("{write} <<'END'\n#!/bin/sh -e\n{script}\nEND")).success();
    }
    assert!(
        boards.sh(&format!("{INIT} --dry-run")).success().contains("in no cluster, with 0 keys")
    );
    boards.sh(&format!("echo hush | script -qec '{INIT}' /dev/null")).success();
    assert_eq!(boards.voters(1), ["pi1"]);
    boards.sh("bramble cluster renew --ssh").failure(1, "sudo needs a password");
}

#[test]
fn system_agent_ignores_the_output_format_of_the_ssh_user() {
    let Some(boards) = Boards::boot(1) else { return };
    boards.on(1, "ETCDCTL_WRITE_OUT=table bramble k3s step serve </dev/null").success();
}

#[test]
fn system_removal_disables_no_other_machine() {
    let Some(boards) = Boards::boot(2) else { return };
    boards.sh(INIT).success();
    // pi2 is in the roster, but the machine at its address has never had its folder.
    boards.sh("bramble cluster add pi2=10.79.0.2").success();
    boards.sh("bramble cluster remove pi2").success();
    let output = boards.sh("bramble cluster remove pi2 --ssh").success();
    assert!(output.contains("pi2 is removed, but the machine at its address"), "{output}");
    boards.on(2, "test ! -e /run/service/disabled; bramble get a").success();
}
