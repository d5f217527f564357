//! Keys reach a share only encrypted, or after `--no-encryption`. `e2e::backup::bucket` has the
//! server's part, for a bucket.

use super::site::{BOARDS, Site};
use super::start::{Start, wipe_card};
use super::table::{SWITCH, SWITCH_ALL};
use crate::support::skipped;

/// Succeeds if an unencrypted backup on the share yields k3s's token.
const EXPOSES_TOKEN: &str = "for file in /mnt/nas/bramble/*.db.gz; do bramble snapshot files $file; done | grep server/token";

/// Gives each board `/mnt/nas`: a FUSE mount without a block device, like that of sshfs.
fn mount_shares(site: Site) -> Option<Site> {
    if site.run("command -v ntfs-3g").code != Some(0) {
        skipped("install ntfs-3g");
        return None;
    }
    site.on_all("truncate -s 100M image; mkntfs -qFf image; mkdir /mnt/nas; ntfs-3g -o umask=066 image /mnt/nas");
    Some(site)
}

/// Runs `command` on a terminal. The owner types the line `first`, saves the key that appears as
/// `key.txt`, and enters it.
fn save_key(site: &Site, first: &str, command: &str) -> String {
    site.ok(&format!(
        ": >screen; {{
            echo {first}
            for _ in $(seq 1200); do grep -Eom1 'AGE-SECRET-KEY-1[0-9A-Z]{{58}}' screen >key.txt && break; sleep 0.1; done
            cat key.txt
        }} | script -qefc '{command}' screen"
    ))
}

/// The ids of a board's warnings about its backups.
fn warnings(site: &Site, number: u8) -> Vec<String> {
    let ids = site.problems(number).into_iter().map(|finding| finding.id);
    ids.filter(|id| id.starts_with("backup-")).collect()
}

fn install_with_snapshots_on_share(site: &Site) {
    site.ok("systemctl disable --now bramble; ./k3s install --cluster-init=true --etcd-snapshot-dir=/mnt/nas");
}

#[test]
fn system_share_gets_a_new_key_only_once_the_owner_has_saved_it() {
    let Some(site) = Start::Switched.boot().and_then(mount_shares) else { return };
    for choice in ["--recipient", "--no-encryption"] {
        site.refuses("bramble backup /mnt/nas --yes", 1, choice);
    }
    let before = site.footprint();
    let declined = site.run("echo y | script -qec 'bramble backup /mnt/nas >output' /dev/null");
    assert!(
        declined.code == Some(1) && declined.text().contains("not the key"),
        "{}",
        declined.text()
    );
    assert_eq!(site.changes_since(&before), "");
    site.ok("if grep AGE-SECRET output; then false; fi");

    save_key(&site, "wrong", "bramble backup /mnt/nas");
    site.prints("bramble snapshot files /mnt/nas --identity key.txt", &["server/token"]);
    assert_eq!(
        site.ok("find /mnt/nas -name '*.gz'; grep -rls AGE-SECRET /etc /var/lib /mnt/nas || true"),
        ""
    );
    assert_eq!(warnings(&site, 1), [""; 0]);
}

#[test]
fn system_share_with_encrypted_backups_gets_no_second_key() {
    let Some(site) = Start::Switched.boot().and_then(mount_shares) else { return };
    save_key(&site, "wrong", "bramble backup /mnt/nas");
    let assert_offers_no_key = |command: &str| {
        let screen =
            site.run(&format!("{{ echo y; echo y; }} | script -qec '{command}' /dev/null")).text();
        let is_refused = screen.contains("already has encrypted") && !screen.contains("AGE-SECRET");
        assert!(is_refused, "{command}: {screen}");
    };
    wipe_card(&site, 1);
    site.refuses("bramble backup /mnt/nas --yes", 1, "--identity key.txt");
    assert_offers_no_key("bramble backup /mnt/nas");

    // The owner names the share in the settings.
    site.ok(
        "echo ETCD_BACKUP_DIR=/mnt/nas/bramble >/etc/default/bramble; systemctl restart bramble",
    );
    assert_offers_no_key("bramble backup");

    // Another board's backups count too.
    site.ok("./k3s install");
    wipe_card(&site, 1);
    site.ok("cd /mnt/nas/bramble; for file in *.age; do mv $file other$file; done");
    install_with_snapshots_on_share(&site);
    assert_offers_no_key("bramble k3s switch");
}

#[test]
fn system_no_encryption_lasts_as_long_as_its_destination() {
    let Some(site) = Start::Switched.boot().and_then(mount_shares) else { return };
    site.ok("bramble backup /mnt/usb --no-encryption");
    site.refuses("bramble backup /mnt/nas", 1, "--no-encryption");
    site.ok("bramble backup /mnt/nas --no-encryption");
    site.ok(EXPOSES_TOKEN);
    site.prints("bramble backup /mnt/nas", &["without a restart"]);
    site.refuses("bramble backup /mnt/nas/other", 1, "--no-encryption");

    wipe_card(&site, 1);
    site.ok("bramble restore /mnt/nas --yes; ./k3s install; bramble backup");
    site.ok("grep NO_ENCRYPTION /etc/bramble-backup/backup.env");
    assert_eq!(warnings(&site, 1), [""; 0]);
}

#[test]
fn system_fuse_mount_is_not_said_to_hold_the_backups_off_the_board() {
    let Some(site) = Start::Switched.boot().and_then(mount_shares) else { return };
    site.prints(
        "bramble backup /mnt/nas --no-encryption",
        &["rclone", "s3://", "as far as its FUSE mount tells"],
    );
    site.prints("bramble status", &["would lose an unknown amount", "FUSE mount"]);
    site.prints("bramble status -w json", &["backup-unconfirmed"]);

    let output = site.ok("bramble backup /mnt/usb; bramble status");
    assert!(!output.contains("FUSE") && !output.contains("unknown amount"), "{output}");
}

#[test]
fn system_slow_share_that_stops_responding_is_named_or_left_alone() {
    const FAILING: [&str; 6] = [
        "snapshot list",
        "snapshot list /mnt/nas",
        "snapshot status /mnt/nas",
        "restore /mnt/nas --dry-run",
        "backup /mnt/nas --dry-run",
        // The piece is a pipe, which opens and then never delivers.
        "snapshot status /mnt/ssd/nas",
    ];
    let Some(site) = Start::Switched.boot().and_then(mount_shares) else { return };
    site.ok("bramble backup /mnt/nas --no-encryption; bramble put later 1");
    site.eventually("ls /mnt/nas/bramble/*.log/000001*.gz");
    site.ok("cp -r /mnt/nas/bramble /mnt/ssd/nas; kill -STOP $(pidof ntfs-3g)");

    for command in ["status", "k3s status", "backup --refresh-files", "disk /mnt/usb --dry-run"] {
        site.ok(&format!("strace -fo calls -e trace=%file bramble {command} || test $? = 1"));
        site.ok("grep -q /etc/ calls; if grep /mnt/nas calls; then false; fi");
    }

    let mut script =
        "piece=$(ls /mnt/ssd/nas/*.log/000001*.gz); rm $piece; mkfifo $piece; exec 3<>$piece\n"
            .to_owned();
    for (index, command) in FAILING.iter().enumerate() {
        script +=
            &format!("bramble {command} >/dev/null 2>error{index} || echo $? >code{index} &\n");
    }
    let undo = site.ok(&format!("{script} bramble undo 2>&1; wait"));
    assert!(undo.contains("/mnt/nas/bramble") && undo.contains("No backup was searched"), "{undo}");
    for (index, command) in FAILING.iter().enumerate() {
        println!("{command}");
        site.prints(
            &format!("grep -x 1 code{index}; cat error{index}"),
            &["/nas", "not responded"],
        );
    }
    site.ok("kill -CONT $(pidof ntfs-3g); bramble snapshot status");
}

#[test]
fn system_new_member_gets_the_choice_with_the_destination() {
    let Some(site) = Start::Switched.boot().and_then(mount_shares) else { return };
    site.ok("bramble backup /mnt/nas --no-encryption");
    site.ok(&format!("bramble cluster init {BOARDS} --ssh --yes"));
    site.run_on(2, "bramble backup | grep /mnt/nas").success();
    assert!(
        !warnings(&site, 2).iter().any(|id| id == "backup-exposed" || id == "backup-lacks-keys")
    );
}

#[test]
fn system_share_that_has_the_keys_keeps_getting_them_until_the_owner_chooses() {
    let Some(site) = Start::Switched.boot().and_then(mount_shares) else { return };
    // These are the settings of a release before 0.10.0.
    site.ok("bramble backup /mnt/nas --no-encryption; sed -i /NO_ENCRYPTION/d /etc/bramble-backup/backup.env");
    site.ok("systemctl restart bramble; bramble put later 1; bramble backup");
    assert_eq!(warnings(&site, 1), ["backup-exposed"]);

    wipe_card(&site, 1);
    site.ok("bramble restore /mnt/nas --yes; ./k3s install; bramble backup");
    site.prints("bramble snapshot files /mnt/nas", &["server/token"]);
    assert_eq!(warnings(&site, 1), ["backup-exposed"]);

    let output = save_key(&site, "wrong", "bramble backup");
    assert!(output.contains("still has these unencrypted backups"), "{output}");
    assert_eq!(warnings(&site, 1), [""; 0]);
}

#[test]
fn system_unattended_switch_sends_only_the_store_and_a_restore_says_so() {
    let Some(site) = Site::boot().and_then(mount_shares) else { return };
    install_with_snapshots_on_share(&site);
    site.prints(SWITCH, &["now go to /mnt/nas/bramble", "lacks Kubernetes's keys"]);
    assert_eq!(site.run(EXPOSES_TOKEN).code, Some(1));
    assert_eq!(warnings(&site, 1), ["backup-lacks-keys"]);
    if site.run("command -v restic").code == Some(0) {
        site.refuses("bramble backup --volumes", 1, "--no-encryption");
    }

    site.ok("cp /var/lib/rancher/k3s/server/token token");
    wipe_card(&site, 1);
    let restore = site.run("bramble restore /mnt/nas --yes");
    assert!(restore.text().contains("holds only the store"), "{}", restore.text());
    restore.failure(1, "token is missing");
    site.ok("install -Dm600 token /var/lib/rancher/k3s/server/token; bramble k3s switch --yes --continue");
    site.ok("./k3s install; test $(./k3s datastore) = bramble");
}

#[test]
fn system_switch_on_a_terminal_creates_a_key() {
    let Some(site) = Site::boot().and_then(mount_shares) else { return };
    install_with_snapshots_on_share(&site);
    save_key(&site, "y", "bramble k3s switch");
    site.prints("bramble snapshot files /mnt/nas --identity key.txt", &["server/token"]);
    assert_eq!(site.ok("find /mnt/nas -name '*.gz'"), "");
}

#[test]
fn system_slow_switch_of_several_servers_creates_one_key() {
    let Some(site) = Start::Etcd.boot().and_then(mount_shares) else { return };
    site.on_all("echo etcd-snapshot-dir: /mnt/nas >/etc/rancher/k3s/config.yaml");
    save_key(&site, "y", &SWITCH_ALL.replace(" --yes", ""));
    for number in [1, 2] {
        site.boards.sh(&format!("enter pi{number} 'cat >key.txt' <key.txt")).success();
    }
    site.on_all("bramble snapshot files /mnt/nas --identity key.txt | grep server/token");
    site.on_all("test -z \"$(find /mnt/nas -name '*.gz')\"");
}
