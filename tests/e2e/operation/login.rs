//! How the commands with `--ssh` log in to a board.

use super::site::{BOARDS, Site, UNCHANGED};
use super::start::Start;
use super::table::SWITCH_ALL;

/// Replaces `ssh` with one that logs in only by name, and for which `pi2` means the board `target`.
fn accept_only_names(site: &Site, target: &str) {
    let ssh = format!(
        r#"#!/bin/sh
while [ "${{1#-}}" != "$1" ]; do
    case $1 in -l | -o) shift ;; esac
    shift
done
case $1 in
pi1) exec enter "$@" ;;
pi2) shift; exec enter {target} "$@" ;;
esac
echo "$1: Permission denied (publickey)." >&2
exit 255"#
    );
    site.boards.sh(&format!("cat >bin/ssh <<'END'\n{ssh}\nEND")).success();
}

#[test]
fn system_switch_logs_in_by_name_if_that_is_the_same_machine() {
    let Some(site) = Start::Etcd.boot() else { return };
    accept_only_names(&site, "pi1");
    site.refuses(SWITCH_ALL, 1, UNCHANGED);
    accept_only_names(&site, "pi2");
    site.ok(SWITCH_ALL);
    site.assert_has_reached("bramble");
    assert_eq!(site.boards.members(1)[1][2], "https://10.79.0.2:2380");
}

#[test]
fn system_init_logs_in_by_name_if_that_is_the_same_machine() {
    let Some(mut site) = Site::boot() else { return };
    let init = format!("bramble cluster init {BOARDS} --ssh --yes");
    site.boards.boot_new_card(3);
    // A folder, with its keys, is copied to a temporary directory there.
    let last_change = || site.run_on(3, "stat -c %y /run").success();
    let before = last_change();
    accept_only_names(&site, "pi3");
    site.refuses(&init, 1, "cannot inspect pi2: ssh cannot connect");
    assert_eq!(last_change(), before);
    accept_only_names(&site, "pi2");
    site.ok(&init);
    assert_eq!(site.boards.voters(1), ["pi1", "pi2"]);
}

/// sudo-rs puts its own words around the prompt that it is given.
#[test]
fn system_password_prompt_of_sudo_rs_is_recognised() {
    let Some(site) = Site::boot() else { return };
    let sudo = r#"while getopts Snp: flag; do [ $flag != p ] || printf "[sudo: %s] Password: " "$OPTARG" >&2; done; exit 1"#;
    site.on_all(&format!(
        r"cd /run/bin; umount sudo; printf '#!/bin/sh\n%s\n' '{sudo}' >sudo; chmod +x sudo"
    ));
    site.on_all(r"cd /run/bin; printf '#!/bin/sh\necho 1000\n' >id; chmod +x id");
    site.refuses(SWITCH_ALL, 1, "sudo needs a password");
}

#[test]
fn system_ordinary_user_finds_what_root_does() {
    let Some(site) = Start::Switched.boot() else { return };
    let plan = || site.ok(&format!("bramble cluster init {BOARDS} --ssh --dry-run"));
    site.ok("bramble k3s switch --low-wear --yes");
    let as_root = plan();
    assert!(as_root.contains("pi1 founds the cluster") && as_root.contains("wear"), "{as_root}");
    let user = "setpriv --reuid=1000 --regid=1000 --clear-groups sh";
    site.boards.sh(&format!(r#"sed -i 's|sh -ec "cd|{user} -ec "cd|' bin/ssh"#)).success();
    assert_eq!(plan(), as_root);
}

/// Without D-Bus, systemctl works only for root, and the survey runs as an ordinary user.
#[test]
fn system_members_count_as_running_without_systemctl() {
    let Some(site) = Start::Cluster.boot() else { return };
    site.on_all(r"cd /run/bin; cp systemctl real; umount -l systemctl; printf '#!/bin/sh\ncase $SUDO_USER$1 in show) exit 1 ;; esac\nexec real $*\n' >systemctl; chmod +x systemctl");
    let set_sudo = |script: &str| {
        site.on_all(&format!(r"cd /run/bin; printf '#!/bin/sh\n{script}\n' >sudo; chmod +x sudo"));
    };
    site.on_all("umount /run/bin/sudo");
    set_sudo("exit 1");
    site.prints("bramble cluster remove pi2 --ssh --dry-run", &["Plan: remove pi2"]);
    site.run_on(2, "systemctl stop bramble").success();
    site.prints("bramble cluster sync --ssh --dry-run", &["--ssh-user root"]);
    set_sudo("[ $1 = -n ] && shift && SUDO_USER=pi exec $*");
    site.prints("bramble cluster sync --ssh --dry-run", &["pi1, running", "pi2, not running"]);
}
