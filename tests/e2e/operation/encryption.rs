//! Only an explicit request ends the encryption of a store's backups.

use super::new_card::{assert_is_customised, customise};
use super::site::{BOARDS, Site, THREE_BOARDS};
use super::start::{Start, set_up_servers, wipe_card};
use crate::support::wait::until;

const IDENTITY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compat/fixtures/age-identity.txt");

/// A public key whose secret key is not kept.
const LOST_KEY: &str = "age1vf89wgqj746e8xnkwrsrhqf8wwfr5uj86552csv2v367vjfjr4sqal0er8";

/// Gives `pi1` and the owner's machine `key.txt`, and returns the flag with its public key.
pub fn hand_out_key(site: &Site) -> String {
    let script = format!(
        "cp '{IDENTITY}' key.txt; enter pi1 'cat >key.txt' <key.txt; grep -om1 'age1.*' key.txt"
    );
    format!("--recipient {}", site.boards.sh(&script).success().trim())
}

#[track_caller]
fn assert_has_only_encrypted_backups(site: &Site, number: u8) {
    let script = "bramble put changed 1 >/dev/null; bramble backup | grep -c /mnt/usb.*age; find /mnt/usb -name '*.gz'";
    assert_eq!(site.run_on(number, script).success(), "1\n");
}

#[test]
fn system_restore_keeps_the_encryption_whoever_has_chosen_the_destination() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(&format!("bramble backup /mnt/usb {}", hand_out_key(&site)));
    let restore = "bramble restore /mnt/usb --identity key.txt --yes";
    for script in [
        format!("bramble backup /mnt/usb; {restore}"),
        format!("{restore} --no-resume; bramble backup /mnt/usb"),
    ] {
        wipe_card(&site, 1);
        site.prints(&script, &["Backups stay encrypted"]);
        site.ok("./k3s install");
        assert_has_only_encrypted_backups(&site, 1);
    }
    site.prints("bramble backup --no-encryption; bramble status", &["; not encrypted;"]);
}

#[test]
fn system_restore_of_an_older_plain_backup_resumes_no_plain_ones() {
    let Some(site) = Start::Switched.boot() else { return };
    let plain = site.ok("bramble backup /mnt/usb >/dev/null; ls /mnt/usb/bramble/*.gz | tail -n 1");
    site.prints(
        &format!("bramble backup {}", hand_out_key(&site)),
        &[plain.rsplit('/').next().unwrap()],
    );
    wipe_card(&site, 1);
    site.prints(&format!("bramble restore --yes {plain}"), &["Backups stay on this card"]);
    site.ok("./k3s install");
    site.refuses("bramble backup /mnt/usb", 1, "--yes");
    wipe_card(&site, 1);
    site.prints(
        &format!("bramble restore --yes --identity key.txt {plain}"),
        &["Backups stay encrypted"],
    );
}

#[test]
fn system_growth_encrypts_a_board_that_has_its_own_destination() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(&format!("bramble backup {}", hand_out_key(&site)));
    site.run_on(2, "bramble backup /mnt/usb").success();
    site.ok(&format!("bramble cluster init {BOARDS} --ssh --yes"));
    assert_has_only_encrypted_backups(&site, 2);
}

#[test]
fn system_member_with_plain_backups_is_named_until_it_encrypts() {
    let Some(site) = Start::Cluster.boot() else { return };
    let flag = hand_out_key(&site);
    site.on_all("bramble backup /mnt/usb --yes");
    site.prints(
        &format!("bramble backup {flag} --yes"),
        &[&format!("on pi2, one at a time: sudo bramble backup {flag}")],
    );
    site.eventually(&format!("bramble status --check | grep 'backup {flag}'"));
    site.run_on(2, "bramble backup /mnt/ssd --yes | grep db.gz.age").success();
    site.eventually("bramble status >status; ! grep unencrypted status");
}

#[test]
fn system_slow_new_card_waits_for_the_identity_instead_of_taking_older_settings() {
    let Some(site) = Start::Cluster.boot() else { return };
    site.on_all("bramble backup /mnt/usb --yes");
    for number in [1, 2] {
        customise(&site, number);
    }
    site.on_all(&format!("bramble backup {} --yes", hand_out_key(&site)));
    for number in [1, 2] {
        wipe_card(&site, number);
    }
    let init = format!("bramble cluster init {BOARDS} --ssh");
    let with_key = format!("{init} --identity key.txt");
    site.prints("bramble restore /mnt/usb --identity key.txt --yes", &[&with_key]);
    site.run(&format!("rm -r bramble-cluster; {init}")).failure(1, "--identity");
    site.run_on(2, "test ! -e /etc/rancher/k3s/config.yaml").success();
    site.prints(&with_key, &["token is in place on pi2"]);
    site.ok("bramble cluster sync --ssh");
    assert_is_customised(&site, 2);
    site.run_on(
        2,
        "grep 10.79.0.2 /etc/rancher/k3s/config.yaml; ! grep -qrs AGE-SECRET /etc /var/lib /root",
    )
    .success();
}

#[test]
fn system_slow_new_card_does_not_return_to_a_replaced_key() {
    let Some(site) = Site::boot_with(THREE_BOARDS) else { return };
    set_up_servers(&site, THREE_BOARDS);
    site.on_all(&format!("bramble backup /mnt/usb --recipient {LOST_KEY} --yes"));
    let flag = hand_out_key(&site);
    site.ok(&format!("bramble backup {flag} --yes"));
    for number in 1..=3 {
        until("the warning", || {
            site.problems(number).into_iter().find(|finding| finding.id == "backup-keys-differ")
        });
    }
    let assert_has_new_key = |number| {
        site.run_on(
            number,
            &format!(
                "grep {} /etc/bramble-backup/backup.env",
                flag.trim_start_matches("--recipient ")
            ),
        )
        .success()
    };
    wipe_card(&site, 1);
    site.ok("bramble cluster replace pi1 --ssh --identity key.txt");
    assert_has_new_key(1);

    wipe_card(&site, 2);
    site.prints("bramble cluster replace pi2 --ssh --yes", &["differ between the boards"]);
    site.ok("bramble cluster replace pi2 --ssh --yes --identity key.txt");
    assert_has_new_key(2);
    site.run_on(3, &format!("bramble backup {flag} --yes")).success();
    until("the warning to end", || {
        site.problems(1).iter().all(|finding| finding.id != "backup-keys-differ").then_some(())
    });
}

#[test]
fn system_restore_with_a_replaced_key_does_not_resume_with_it() {
    let Some(site) = Start::Switched.boot() else { return };
    let older = site.ok(&format!(
        "bramble backup /mnt/usb {} >/dev/null; ls /mnt/usb/bramble/*.age | tail -n 1",
        hand_out_key(&site)
    ));
    site.ok(&format!("bramble put later 1; bramble backup --recipient {LOST_KEY}"));
    wipe_card(&site, 1);
    site.prints(
        &format!("bramble restore --yes --identity key.txt {older}"),
        &["Backups stay on this card", "--recipient"],
    );
}
