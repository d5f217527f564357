//! A switched board that loses its store: the service waits, and k3s's `server/db` has a backup.

use super::site::Site;
use super::start::{Start, wipe_card};
use super::table::SWITCH;

const DB: &str = "/var/lib/rancher/k3s/server/db";
const PUBLIC_KEY: &str = "age1vf89wgqj746e8xnkwrsrhqf8wwfr5uj86552csv2v367vjfjr4sqal0er8";
const LOSE_STORE: &str = "systemctl stop k3s; systemctl stop bramble; rm -r /var/lib/bramble";

/// Starts the service, and asserts that it waits for a restore.
#[track_caller]
fn assert_waits(site: &Site) {
    site.ok("systemctl start --no-block bramble");
    site.eventually("grep -q \"waits for its data\" /run/service/log");
    site.ok("test ! -e /var/lib/bramble/member");
    site.eventually("bramble status 2>&1 | grep -q \"run: sudo bramble restore\"");
}

#[test]
fn system_service_waits_for_a_restore_beside_its_backups() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(LOSE_STORE);
    assert_waits(&site);
    site.refuses(SWITCH, 1, "--fresh");
    site.ok("bramble restore --yes; systemctl start k3s");
    site.assert_serves_all();

    // The restore has left no permission behind, and an empty directory is no store.
    site.ok("systemctl stop k3s; systemctl stop bramble; rm -r /var/lib/bramble/member/*");
    assert_waits(&site);
    site.ok("rmdir /var/lib/bramble/member.restoring");
    site.eventually("bramble put a 1");
}

#[test]
fn system_missing_backup_disk_blocks_only_a_start_without_a_store() {
    let Some(site) = Start::BackedUp.boot() else { return };
    site.ok("systemctl stop bramble; mv /mnt/usb/bramble /mnt/usb/away; systemctl start bramble");
    site.assert_serves_all();
    site.ok(LOSE_STORE);
    assert_waits(&site);
}

#[test]
fn system_renamed_board_waits_like_any_other() {
    let Some(site) = Start::BackedUp.boot() else { return };
    site.ok(&format!("{LOSE_STORE} /var/lib/bramble-backups/*"));
    site.ok("echo ETCD_NAME=renamed >>/etc/default/bramble");
    assert_waits(&site);
}

#[test]
fn system_carried_token_makes_a_board_without_backups_wait() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok("systemctl stop k3s; systemctl stop bramble");
    site.ok("rm -r /var/lib/bramble/member /var/lib/bramble-backups/*");
    assert_waits(&site);
}

#[test]
fn system_board_whose_backups_are_off_waits_too() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(&format!("bramble backup --off --yes; {LOSE_STORE}"));
    assert_waits(&site);
}

#[test]
fn system_fresh_switch_declines_the_restore() {
    let uninstall = "rm -r /var/lib/rancher /etc/rancher /etc/systemd/system/k3s.service";
    for script in ["true", uninstall] {
        let Some(site) = Start::Switched.boot() else { return };
        site.ok(&format!("{LOSE_STORE}; {script}"));
        assert_waits(&site);
        site.refuses(SWITCH, 1, "--fresh");
        site.ok("bramble k3s switch --fresh --yes; bramble put a 1");
    }
}

#[test]
fn system_fresh_switch_moves_the_backups_of_an_earlier_name_aside() {
    let Some(site) = Start::BackedUp.boot() else { return };
    site.ok("echo ETCD_NAME=renamed >>/etc/default/bramble; systemctl restart bramble; bramble put a 1; bramble backup");
    site.ok(
        "systemctl stop k3s; rm -r /var/lib/rancher /etc/rancher /etc/systemd/system/k3s.service",
    );
    site.ok("bramble k3s switch --fresh --yes");
    assert_eq!(site.ok("find /mnt/usb/bramble -maxdepth 1 -name \"board-*\""), "");
}

#[test]
fn system_undo_reads_the_running_stores_history_beside_another() {
    const SECRET: &str = "/registry/secrets/shop/db";
    let Some(site) = Start::BackedUp.boot() else { return };
    site.ok("for n in $(seq 9); do bramble put old $n; done; bramble backup");
    site.ok(&format!("{LOSE_STORE}; echo ETCD_NAME=renamed >>/etc/default/bramble"));
    site.ok("bramble k3s switch --fresh --yes; systemctl start k3s");
    site.ok(&format!("bramble put /registry/namespaces/shop {{}}; bramble put {SECRET} {{}}; bramble del {SECRET}; bramble backup"));
    site.ok(r#"bramble compaction $(bramble put late 1 -w fields | sed -n 's/^"Revision" : //p')"#);
    site.prints("bramble undo secret shop/db --yes", &["Brought back 1 object"]);
}

#[test]
fn system_board_that_has_left_starts_empty_and_can_switch_after_a_purge() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(&format!("bramble k3s leave --yes; test -z \"$(find {DB} -name \"bramble-*\")\""));
    site.ok("systemctl start bramble; systemctl stop bramble; rm -r /var/lib/bramble");
    assert_waits(&site);
    site.ok(SWITCH);
    site.assert_has_reached("bramble");
}

#[test]
fn system_copy_of_k3s_database_directory_restores_the_cluster() {
    let Some(mut site) = Start::Switched.boot() else { return };
    let file = format!("{DB}/bramble-backup.db.gz");
    assert_eq!(site.ok(&format!("stat -c %u:%a {file}")), "0:600\n");
    assert_eq!(site.run(&format!("grep -q throwaway {file}")).code, Some(1));
    site.ok("grep -q throwaway /var/lib/bramble-backups/*.db.gz");

    // A new card lacks the directory.
    site.ok(&format!("rm -r {DB}; bramble backup; test -s {file}"));

    // A change of the destination takes a backup, which the timer's next run follows.
    site.write();
    site.ok("bramble backup /mnt/usb; bramble backup --refresh-files");
    let inode = format!("bramble backup --refresh-files; stat -c %i {file}");
    assert_eq!(site.ok(&inode), site.ok(&inode), "no write without a new backup");
    site.ok(&format!(
        "cp -r {DB} copy; {LOSE_STORE}; rm -r /mnt/usb/bramble/* /var/lib/bramble-backups/*"
    ));
    site.ok("bramble restore copy --yes; systemctl start k3s");
    site.assert_serves_all();
}

/// Whether the backup in `server/db` has `key`.
fn is_copied(site: &Site, key: &str) -> bool {
    site.ok(&format!("bramble snapshot export --format=kine-sql {DB} >rows.sql; rm -f rows.db; sqlite3 rows.db <rows.sql"));
    site.ok(&format!("sqlite3 rows.db \"select name from kine where name = '{key}'\""))
        .contains(key)
}

/// Runs the `ExecStopPost=` of the package's drop-in, while k3s has a job of this type.
fn end_k3s_process(site: &Site, job: &str) {
    let drop_in = include_str!("../../../systemd/k3s.service.d/bramble-copy.conf");
    let command = drop_in.lines().find_map(|line| line.strip_prefix("ExecStopPost=-/usr/bin/"));
    site.ok(&format!(
        "echo 7 k3s.service {job} running >/run/service/jobs; echo stop-post >/run/service/k3s; SERVICE_RESULT=success {}",
        command.unwrap()
    ));
}

#[test]
fn system_k3s_database_directory_is_current_once_k3s_has_stopped() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok("bramble put /registry/secrets/first 1");
    end_k3s_process(&site, "start");
    assert!(!is_copied(&site, "/registry/secrets/first"), "a failed start causes no write");
    end_k3s_process(&site, "stop");
    assert!(is_copied(&site, "/registry/secrets/first"));

    site.ok("bramble put /registry/secrets/second 1; systemctl stop bramble");
    end_k3s_process(&site, "stop");
    assert!(is_copied(&site, "/registry/secrets/second"));
}

#[test]
fn system_k3s_database_directory_follows_only_changed_objects_within_an_hour() {
    let Some(site) = Start::Switched.boot() else { return };
    let run_timer_after = |minutes: u32| {
        site.ok(&format!(
            "touch -d \"{minutes} minutes ago\" {DB}/bramble-backup.db.gz; bramble backup --refresh-files"
        ))
    };
    site.ok("bramble backup --refresh-files; bramble backup --refresh-files");
    site.ok("bramble put /registry/leases/renewed 1; bramble put /registry/events/seen 1");
    run_timer_after(600);
    assert!(!is_copied(&site, "/registry/leases/renewed"), "an idle cluster causes no write");

    site.ok("bramble put /registry/secrets/new 1");
    run_timer_after(10);
    assert!(!is_copied(&site, "/registry/secrets/new"));
    run_timer_after(55);
    assert!(is_copied(&site, "/registry/secrets/new"));
    site.ok("bramble del /registry/secrets/new");
    run_timer_after(55);
    assert!(!is_copied(&site, "/registry/secrets/new"));
}

#[test]
fn system_restore_takes_a_newer_copy_and_no_other_store_replaces_it() {
    let Some(site) = Start::BackedUp.boot() else { return };
    site.ok("bramble backup --off --yes; bramble put /registry/secrets/late 1");
    end_k3s_process(&site, "stop");
    site.ok(&format!("{LOSE_STORE}; rm /run/service/jobs"));
    for place in ["", "/mnt/usb", "--member board"] {
        site.prints(&format!("bramble restore {place} --dry-run"), &["bramble-backup.db.gz"]);
    }
    site.prints("bramble restore /mnt/ssd || true", &[&format!("sudo bramble restore {DB}")]);

    site.ok("bramble restore $(ls /mnt/usb/bramble/*.gz | tail -n 1) --yes");
    site.ok("systemctl start k3s; bramble backup --refresh-files");
    assert!(!is_copied(&site, "/registry/secrets/late"));
    let aside = format!("sudo bramble restore {DB}/bramble-backup.old-1");
    site.prints("bramble restore /mnt/usb", &["Nothing to restore", &aside]);
    // The copy that an upgrade has set aside has the note of 0.10.0.
    site.ok(&format!("sed -i /^Revision/d {DB}/bramble-backup.old-1/*.txt"));
    site.prints("bramble restore /mnt/usb", &["the present store is the newest good state"]);
    site.ok(&format!("{} --yes", aside.trim_start_matches("sudo ")));
    assert_eq!(site.ok("bramble get /registry/secrets/late --print-value-only"), "1\n");
}

#[test]
fn system_newer_copy_is_taken_from_any_place_but_only_for_its_own_cluster() {
    const RESTORING: &str = "Restoring: /mnt/usb/db/bramble-backup.db.gz";
    let Some(site) = Start::BackedUp.boot() else { return };
    site.ok("bramble put a 1; bramble backup; bramble backup --refresh-files; bramble backup --off --yes; bramble put late 1");
    end_k3s_process(&site, "stop");
    site.ok(&format!("rm /run/service/jobs; cp -r {DB} /mnt/usb/db"));
    site.ok("bramble put $(bramble get /bootstrap/ --prefix --keys-only) other-ca");
    end_k3s_process(&site, "stop");
    site.ok(&format!(
        "rm /run/service/jobs; cp -r {DB} other; sed -i s/board-/other-/ other/*.txt"
    ));
    wipe_card(&site, 1);
    site.prints("bramble restore /mnt/usb --dry-run", &[RESTORING]);

    site.ok("truncate -s 100 $(ls /mnt/usb/bramble/*.gz | tail -n 1)");
    site.prints("bramble restore /mnt/usb --dry-run", &["Skipping the damaged", RESTORING]);

    site.ok("cp other/bramble-backup.* /mnt/usb/db");
    site.prints(
        "bramble restore /mnt/usb --dry-run",
        &["Restoring: /mnt/usb/bramble/", "Not chosen: /mnt/usb/db"],
    );
}

#[test]
fn system_newer_copy_keeps_its_encryption_and_the_history_before_it() {
    const SECRET: &str = "/registry/secrets/shop/db";
    let Some(site) = Start::BackedUp.boot() else { return };
    site.ok(&format!("bramble put /registry/namespaces/shop {{}}; bramble put {SECRET} {{}}; bramble del {SECRET}"));
    site.ok("bramble backup; age-keygen -o key.txt; bramble backup /mnt/ssd --recipient $(age-keygen -y key.txt)");
    site.ok(r#"bramble compaction $(bramble put late 1 -w fields | sed -n 's/^"Revision" : //p')"#);
    end_k3s_process(&site, "stop");
    // The note of 0.10.0 has no revision.
    site.ok(&format!(
        "rm /run/service/jobs; cp -r {DB} /mnt/usb/db; sed -i /^Revision/d /mnt/usb/db/*.txt"
    ));
    wipe_card(&site, 1);
    site.prints("bramble restore /mnt/usb --identity key.txt --yes", &["bramble-backup.db.gz.age"]);
    site.ok(
        "./k3s install; bramble backup; bramble status -w json | grep $(age-keygen -y key.txt)",
    );
    site.prints("bramble undo --identity key.txt", &["secrets/shop/db"]);
}

#[test]
fn system_old_image_keeps_a_newer_copy_that_is_unpacked_over_it() {
    let Some(site) = Start::Switched.boot() else { return };
    let stores = "/var/lib/bramble/. /var/lib/bramble-backups/.";
    site.ok(&format!(
        "systemctl stop bramble; tar -cf image.tar {stores}; systemctl start bramble"
    ));
    site.ok("bramble put /registry/secrets/late 1");
    end_k3s_process(&site, "stop");
    site.ok("rm /run/service/jobs; systemctl stop bramble; rm -r /var/lib/bramble/member /var/lib/bramble-backups/*");
    site.ok("tar -C / -xf image.tar; systemctl start bramble; systemctl start k3s");
    site.ok("for n in 1 2 3; do bramble put other $n; done; bramble backup");
    site.prints("bramble restore", &[&format!("sudo bramble restore {DB}/bramble-backup.old-1")]);
    site.ok(&format!(
        "bramble registry ls secrets --backup {DB}/bramble-backup.old-1/bramble-backup.db.gz | grep late"
    ));
}

#[test]
fn system_copy_is_chosen_by_its_note_and_dated_by_its_contents() {
    let Some(site) = Start::Switched.boot() else { return };
    // A Lease in protobuf, which was last renewed on 2026-01-02.
    site.ok(r"printf 'k8s\000\022\012\022\010\042\006\010\245\353\334\312\006' | bramble put /registry/leases/kube-node-lease/pi1");
    end_k3s_process(&site, "stop");
    site.ok(&format!("cp -r {DB} copy; touch -d tomorrow copy/bramble-backup.db.gz.age"));
    site.prints("bramble restore copy --dry-run", &["2026-01-02"]);
}

#[test]
fn system_rewind_reaches_a_revision_that_the_default_log_has_not_sent() {
    let Some(site) = Start::Switched.boot() else { return };
    let revision = site.ok(r#"bramble put brief 1 -w fields | sed -n 's/^"Revision" : //p'"#);
    let restore = format!("bramble restore /var/lib/bramble-backups --at {}", revision.trim());
    let full_backups = || site.ok("ls /var/lib/bramble-backups/*.db.gz");
    let before = full_backups();
    site.ok("bramble del brief");
    site.prints(&format!("{restore} --dry-run"), &[&format!("revision {}", revision.trim())]);
    site.run(&restore).failure(1, "Nothing was changed");
    // A further one could expire the backup that is wanted.
    assert_eq!(full_backups(), before);
    site.ok(&format!("{restore} --yes"));
    assert_eq!(site.ok("bramble get brief --print-value-only"), "1\n");
}

#[test]
fn system_new_card_finds_the_backup_in_the_unpacked_k3s_directories() {
    let Some(mut site) = Start::Switched.boot() else { return };
    site.write();
    site.ok("bramble backup; tar -C / -cf k3s.tar etc/rancher var/lib/rancher");
    wipe_card(&site, 1);
    site.ok("tar -C / -xf k3s.tar");
    site.eventually(&format!("bramble status 2>&1 | grep \"sudo bramble restore {DB}\""));
    site.ok(
        "mkdir /mnt/usb/bramble; touch /mnt/usb/bramble/board-000001-20270101T000000Z-rev2.db.gz",
    );
    let status = site.eventually(
        "bramble status >status || true; grep -q \"restore /mnt/usb\" status; cat status",
    );
    assert!(!status.contains("bramble restore\n"), "{status}");
    assert!(status.contains("bramble restore /mnt/usb/bramble\n"), "{status}");
    site.ok("mkdir -p /mnt/usb/a/b; touch /mnt/usb/a/b/board-000002-20270101T000000Z-rev3.db.gz");
    site.prints("bramble k3s status || true", &["bramble restore /mnt/usb\n"]);
    site.ok("rm -r /mnt/usb/bramble /mnt/usb/a");
    site.prints("bramble restore --yes", &["bramble-backup.db.gz"]);
    site.ok("./k3s install");
    site.assert_serves_all();
}

#[test]
fn system_restore_takes_the_running_members_checkpoint_that_snapshot_restore_refuses() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(
        "systemctl restart bramble; bramble put late 1; cp /var/lib/bramble/member/snap/db copy.db",
    );
    let refusal = site.run("bramble snapshot restore copy.db --skip-hash-check --data-dir new");
    refusal.failure(1, "`sudo bramble restore ./copy.db`");
    site.refuses("bramble restore copy.db", 1, "--yes");
    site.prints("bramble restore copy.db --yes", &["taken ", "last hour of writes"]);
    site.assert_serves_all();
    assert_eq!(site.ok("bramble get late"), "");
}

#[test]
fn system_backup_in_k3s_database_directory_is_encrypted_like_the_others() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(&format!("bramble backup --recipient {PUBLIC_KEY}; bramble backup --refresh-files"));
    site.ok(&format!("test ! -e {DB}/bramble-backup.db.gz"));
    site.run(&format!("bramble snapshot status {DB}")).failure(1, "--identity");

    // The copy has its own recipients, whatever keys the owner tries. A plain one is named.
    site.ok(&format!(
        "mkdir {DB}/bramble-backup.old-7; touch {DB}/bramble-backup.old-7/bramble-backup.db.gz"
    ));
    site.ok("age-keygen -o new.txt; age-keygen -o leaked.txt");
    let encrypt =
        format!("bramble backup --recipient {PUBLIC_KEY} --recipient $(age-keygen -y new.txt)");
    site.prints(&encrypt, &["bramble-backup.old-7/bramble-backup.db.gz"]);
    site.ok(&format!(
        "bramble backup --refresh-files; cp -r {DB} copy; cp /var/lib/rancher/k3s/server/token ."
    ));
    wipe_card(&site, 1);
    site.ok("install -D token /var/lib/rancher/k3s/server/token");
    site.ok("bramble restore copy --identity leaked.txt --identity new.txt --yes");
    let status = site.ok("bramble status -w json || true");
    let leaked = site.ok("age-keygen -y leaked.txt");
    assert!(status.contains(PUBLIC_KEY) && !status.contains(leaked.trim()), "{status}");
}

#[test]
fn system_status_warns_while_k3s_database_directory_is_full() {
    let Some(site) = Start::Switched.boot() else { return };
    let is_reported = || site.problems(1).iter().any(|finding| finding.id == "backup-incomplete");
    site.ok(&format!("mount -t tmpfs -o size=4k none {DB}; bramble backup"));
    assert!(is_reported());
    site.ok(&format!("umount {DB}; bramble backup"));
    assert!(!is_reported());
}

#[test]
fn system_each_server_has_a_backup_in_its_database_directory() {
    let Some(site) = Start::Cluster.boot() else { return };
    site.on_all(&format!("bramble backup; bramble snapshot status {DB}"));
}
