//! The consistency, repair and restore of the volumes' copies, with the real restic.

use std::fs;
use std::path::PathBuf;

use base64::prelude::*;
use bramble_core::host::Mount;
use serde_json::json;

use super::site::Site;
use super::start::wipe_card;
use super::volumes::{
    PASSWORD, PHOTO, RESTIC, RESTORE, RUN, STATUS, STORAGE, boot, claim, damage_file,
    persistent_volume, warns_of_volumes, wrap_restic,
};
use crate::support::kubernetes::{encryption_of_all, stored_value};
use crate::support::skipped;
use crate::support::wait::until;

const DIR: &str = "/var/lib/rancher/k3s/storage/pvc-1_shop_data";

/// A board whose claim `shop/data` has [`PHOTO`], and whose backups go to a disk.
fn boot_claimed() -> Option<Site> {
    let site = boot()?;
    claim(&site, "data", DIR);
    site.ok("bramble backup /mnt/usb");
    Some(site)
}

#[test]
fn system_damaged_file_withholds_no_other_and_is_saved_again() {
    let Some(site) = boot_claimed() else { return };
    site.ok(&format!("{RUN}; echo first >{DIR}/notes; {RUN}"));
    damage_file(&site, &format!("{DIR}/notes"));
    site.run(&format!("{RESTORE} --dry-run")).failure(1, "contains errors");
    site.run(&format!("mv {DIR} kept; {RESTORE}")).failure(1, "could not restore ./notes");
    site.ok(&format!("cmp k3s {PHOTO}; test ! -e {DIR}/notes; rm -r {DIR}; mv kept {DIR}"));

    site.run(RUN).failure(1, "the repository is damaged");
    site.ok(&format!("echo second >{DIR}/notes; {RUN}; {RUN}"));
    site.prints("bramble status", &["1 of 1 saved"]);
    site.ok(&format!("rm -r {DIR}; {RESTORE}; grep second {DIR}/notes; rm -r {DIR}"));
    // A new card has no record of the repair.
    site.ok(&format!("{RESTORE}; rm /var/lib/bramble-volumes/job-1.json; {RUN}; rm -r {DIR}"));
    // The repair has dropped this copy's blob.
    site.run(&format!("{RESTORE} shop/data --at 2")).failure(1, "could not restore ./notes");
    site.ok(&format!("cmp k3s {PHOTO}"));
}

#[test]
fn system_slow_damaged_file_is_marked_whatever_the_wording() {
    let Some(site) = boot_claimed() else { return };
    // The film has several blobs, in a pack of its own.
    site.ok(&format!(
        "rm {PHOTO}; head -c 3M /dev/urandom >'{DIR}/a: film'; ln '{DIR}/a: film' {DIR}/link; {RUN}
        pack=$(ls -S /mnt/usb/volumes/data/*/* | head -n 1)
        install k3s {PHOTO}; {RUN}; rm -r {DIR}
        printf XXXX | dd of=$pack bs=1 seek=20 conv=notrunc"
    ));
    wrap_restic(
        &site,
        r#"$real "$@" 2>/root/said; code=$?; sed "s/ignoring error for/oops/; s/There were/seen/" /root/said >&2; exit $code"#,
    );
    site.run(RESTORE).failure(1, "could not restore ./a: film");
    site.ok(&format!(
        "cmp k3s {PHOTO}; test ! -e '{DIR}/a: film'; test ! -e {DIR}/link; rm -r {DIR}"
    ));

    // The photo lacks only its owner.
    site.ok(&format!("install -D -o 1000 k3s {PHOTO}; {RUN} || true; rm -r {DIR}"));
    wrap_restic(&site, r#"exec setpriv --bounding-set=-chown $real "$@""#);
    site.run(RESTORE).failure(1, "could not restore ./photo");
    site.ok(&format!("cmp k3s {PHOTO}"));
}

#[test]
fn system_slow_holes_and_links_fit_and_an_oversized_volume_withholds_no_other() {
    let Some(site) = boot_claimed() else { return };
    site.ok(&format!(
        "head -c 20M /dev/urandom >{DIR}/film; ln {DIR}/film {DIR}/link; install -o 1000 -m 640 k3s {DIR}/image; truncate -s 400M {DIR}/image
        mkdir {STORAGE}/large; yes | head -c 40M >{STORAGE}/large/file; {RUN}"
    ));
    let describe = format!("cd {DIR}; stat -c '%n %s %h %u %a %Y' *; md5sum *");
    let before = site.ok(&describe);
    claim(&site, "new", &format!("{STORAGE}/pvc-2"));
    let output = site.run(&format!("mount -t tmpfs -o size=32M none {STORAGE}; {RESTORE}"));
    output.failure(1, "cannot restore large: its files, which take");
    assert_eq!(site.ok(&describe), before);
    site.ok(output.stderr.split_once("no files, run: ").unwrap().1);
    assert_eq!(
        site.ok(&format!("ls -A {STORAGE}; stat -c %a {STORAGE}/pvc-2")),
        "pvc-1_shop_data\npvc-2\n777\n"
    );
}

#[test]
fn system_slow_check_passes_without_volumes_and_names_one_without_a_copy() {
    let Some(site) = boot() else { return };
    site.ok(&format!(
        "mv {DIR} kept; bramble backup /mnt/usb; {RUN}; {RESTORE} --dry-run; mv kept {DIR}"
    ));
    claim(&site, "data", DIR);
    site.run(&format!("{RESTORE} --dry-run")).failure(1, "no copy of shop/data");
    site.ok(&format!("{RUN}; {RESTORE} --dry-run"));
}

#[test]
fn system_new_card_without_a_backup_names_the_directories_that_pods_need() {
    let Some(site) = boot_claimed() else { return };
    site.ok("bramble backup");
    wipe_card(&site, 1);
    site.run("bramble restore /mnt/usb --yes").failure(1, &format!("mkdir -p -m 777 {DIR}"));
}

#[test]
fn system_slow_wrapped_volume_is_saved_and_an_unreadable_one_is_not_deleted() {
    const SSD: &str = "/mnt/ssd/pvc-1_shop_data";
    let Some(site) = boot() else { return };
    let store = |name: &str| {
        let value = BASE64_STANDARD.encode(stored_value(name));
        format!("echo {value} | base64 -d | bramble put /registry/persistentvolumes/pvc-1")
    };
    site.ok(&format!(
        "echo '{}' >/etc/rancher/k3s/keys.json; rm -r {DIR}; mkdir -p {SSD}; echo first >{SSD}/notes
        echo 'kube-apiserver-arg: [encryption-provider-config=/etc/rancher/k3s/keys.json]' >>/etc/rancher/k3s/config.yaml
        {}; bramble backup /mnt/usb; {RUN}",
        encryption_of_all("aescbc"),
        store("volume.aescbc")
    ));
    // The configuration would not open the stand-in's plain Pod.
    site.ok("bramble del --prefix /registry/pods/; bramble backup");
    wipe_card(&site, 1);
    site.prints(&format!("rm -rf {SSD}; bramble restore /mnt/usb --yes"), &["Restored 1 volume"]);
    site.ok(&format!("grep first {SSD}/notes; ./k3s install; echo second >{SSD}/notes"));

    // The configuration lacks this provider.
    let cause = "pvc-1 is unreadable (the value is encrypted by secretbox:v1:one)";
    site.run(&format!("{}; {RUN}", store("volume.secretbox"))).failure(1, cause);
    site.prints("bramble status -w json", &[cause]);
    site.ok(&format!("rm -r {SSD}; {RESTORE}; grep second {SSD}/notes"));
}

#[test]
fn system_slow_paths_come_from_all_pages_of_the_persistent_volumes() {
    let Some(site) = boot_claimed() else { return };
    // These precede the others, and exceed a response's limit in a page of the usual size.
    site.ok(r#"for n in $(seq 100); do bramble put /registry/persistentvolumes/a$n "{\"spec\":{},\"x\":\"$(printf %030000d 0)\"}"; done"#);
    let paths =
        [format!("{STORAGE}/shop/one"), format!("{STORAGE}/shop/two"), "/mnt/ssd/pvc".into()];
    for (name, path) in ["one", "two", "ssd"].iter().zip(&paths) {
        claim(&site, name, path);
        site.ok(&format!("install -D k3s {path}/file"));
    }
    site.prints(&format!("{RUN}; bramble status"), &["4 of 4 saved"]);
    site.prints(
        &format!("rm -r {} {}; {RUN}; {RESTORE}", paths[1], paths[2]),
        &["Restored 2 volumes"],
    );
    site.ok(&format!("cmp k3s {}/file; cmp k3s {}/file", paths[1], paths[2]));

    // The parent becomes a volume too, whose copy has the nested ones.
    site.prints(
        &format!("cp k3s {STORAGE}/shop/own; {RUN}; mv {STORAGE}/shop kept; {RESTORE}; diff -r kept {STORAGE}/shop"),
        &["Restored 3 volumes"],
    );
}

#[test]
fn system_slow_another_board_restores_a_named_copy_and_overwrites_nothing() {
    let Some(site) = boot_claimed() else { return };
    site.ok(&format!("echo first >{PHOTO}; {RUN}; echo second >{PHOTO}; {RUN}"));
    site.run(&format!("{RESTORE} --at 1")).failure(1, "overwrites no file");
    let node = site.ok("hostname");
    site.ok(&format!(
        "grep second {PHOTO}; rm -r {DIR}; echo node-name: pi9 >/etc/rancher/k3s/config.yaml"
    ));
    site.refuses(RESTORE, 1, "add --member");
    site.refuses(&format!("{RESTORE} shop/typo --member {node}"), 1, "has no copy");

    // This board has another password, and a printed line must reach the same copies.
    let other = "env RESTIC_REPOSITORY=/mnt/usb/volumes RESTIC_PASSWORD_FILE=/root/other";
    site.ok(&format!("cp {PASSWORD} /root/other; echo own >{PASSWORD}"));
    wrap_restic(&site, r#"case "$*" in *" restore "*) exit 1 ;; esac; exec $real "$@""#);
    let output = site.run(&format!("{other} {RESTORE} shop/data --at 1 --member {node}"));
    let line = output.stderr.split_once("and run: ").expect(&output.stderr).1;
    site.ok(&format!("rm /run/bin/restic; {line}"));
    assert_eq!(site.ok(&format!("cat {PHOTO}")), "first\n");
    site.run(&format!("{other} {RESTORE} shop/data --member {node}"))
        .failure(1, "already has other files");
}

#[test]
fn system_restore_takes_the_newest_or_the_named_copy_and_goes_beside_files() {
    let Some(site) = boot_claimed() else { return };
    site.ok(&format!(
        "echo first >{PHOTO}; install -D k3s {DIR}/cache/big; touch {DIR}/cache/.nobackup {STORAGE}/.nobackup; {RUN}"
    ));
    site.prints("bramble status", &["1 of 1 saved", "without cache in shop/data"]);
    site.ok(&format!(
        "echo second >{PHOTO}; {RESTORE} shop/data photo --at 1; grep second {PHOTO}"
    ));
    assert_eq!(site.ok(&format!("cd {DIR}.bramble-copy-1; ls -A; cat photo")), "photo\nfirst\n");
    site.run(&format!("{RESTORE} shop/data typo")).failure(1, "has no typo");

    // The newest copy has every file but one.
    wrap_restic(&site, r#"exec setpriv --bounding-set=-dac_override,-dac_read_search $real "$@""#);
    site.run(&format!("install -m 0 k3s {DIR}/bad; {RUN}")).failure(1, "could not read");
    site.ok(&format!("{STATUS} | grep '0 of 1 saved; not shop/data (last copy incomplete)$'"));
    site.run(&format!("rm -r /run/bin/restic {DIR}; {RESTORE}")).failure(1, "shop/data --at 1");
    assert_eq!(site.ok(&format!("cat {PHOTO}; ls -A {DIR}/cache")), "second\n.nobackup\n");

    // The claim has got a new volume, which is a disk of its own.
    let new = format!("{STORAGE}/pvc-2");
    let volume = persistent_volume("data", &new, &site.ok("hostname").trim().to_lowercase());
    site.ok(&format!(
        "rm -r {DIR}; bramble del /registry/persistentvolumes/data; bramble put /registry/persistentvolumes/next '{volume}'"
    ));
    site.run(RESTORE).failure(1, "no copy fits shop/data");
    site.ok(&format!(
        "mkdir {new}; mount -t tmpfs none {new}; mkdir {new}/lost+found; chmod 755 {STORAGE}"
    ));
    site.ok(&format!("{RESTORE} shop/data --at 1"));
    assert_eq!(site.ok(&format!("cat {new}/photo; stat -c %a {STORAGE}")), "first\n700\n");
}

#[test]
fn system_restore_that_has_begun_keeps_its_copy_and_a_rewind_fills_too() {
    let Some(site) = boot_claimed() else { return };
    site.ok(&format!("{RUN}; rm {PHOTO}"));
    wrap_restic(&site, r#"case "$*" in *" restore "*) exit 1 ;; esac; exec $real "$@""#);
    site.run(RESTORE).failure(1, "cannot restore shop/data");
    let on_agent = persistent_volume("other", "/srv/other", "agent1");
    site.ok(&format!("bramble put /registry/persistentvolumes/other '{on_agent}'"));
    site.ok(&format!("rm /run/bin/restic; {RUN}; bramble snapshot save before.db"));
    site.ok(&format!("bramble del /registry/persistentvolumes/data; rm -r {DIR}"));
    site.run("bramble del /registry/persistentvolumes/other; bramble restore before.db --yes")
        .failure(1, "only agent1 can restore its files. Run there: sudo bramble restore --volumes /srv/other");
    site.ok(&format!("cmp k3s {PHOTO}"));
    site.ok(&format!("systemctl stop bramble; rm -r {DIR}; {RESTORE}; cmp k3s {PHOTO}"));
    site.ok("test ! -e /var/lib/bramble-remaining-1.volumes");
}

#[test]
fn system_slow_volume_that_does_not_fit_expires_its_oldest_copies() {
    let Some(site) = boot_claimed() else { return };
    site.ok("fallocate -l $(($(df -m --output=avail /mnt/usb | tail -n 1) - 200))M /mnt/usb/other");
    site.ok(&format!("for day in 1 2 3 4 5; do head -c 20M /dev/urandom >{PHOTO}; {RUN}; done"));
    site.ok(&format!("mv {DIR} kept; {RESTORE}; cmp kept/photo {PHOTO}"));
    site.run(&format!("{RESTORE} shop/data --at 1")).failure(1, "needs a copy");
}

#[test]
fn system_slow_repository_in_the_storage_directory_is_no_volume() {
    let Some(site) = boot() else { return };
    site.ok("echo default-local-storage-path: /mnt/usb/volumes >/etc/rancher/k3s/config.yaml; install -D k3s /mnt/usb/volumes/pvc/photo");
    site.prints(&format!("bramble backup /mnt/usb; {RUN}"), &["Saved 1 volume."]);
}

#[test]
fn system_slow_linked_volume_keeps_its_disk_open_and_its_surviving_files() {
    let Some(site) = boot_claimed() else { return };
    site.ok(&format!(
        "chmod 755 /mnt/ssd; mv {DIR} /mnt/ssd/data; ln -s /mnt/ssd/data {DIR}; {RUN}"
    ));
    site.ok(&format!("{RESTORE} shop/data photo"));
    assert_eq!(site.ok("stat -c %a /mnt/ssd"), "755\n");
    let output = site.run(&format!("echo newer >{PHOTO}; rm {DIR}; {RESTORE}"));
    output.failure(1, "/mnt/ssd/data, which still has files");
    site.ok(output.stderr.split('`').nth(1).unwrap());
    site.ok(&format!("{RESTORE}; grep newer {PHOTO}"));
}

#[test]
fn system_slow_disk_within_a_volume_is_neither_saved_as_empty_nor_taken_for_the_whole() {
    let Some(site) = boot_claimed() else { return };
    let mount =
        format!("mkdir -p {DIR}/films /mnt/ssd/films; mount --bind /mnt/ssd/films {DIR}/films");
    site.ok(&format!(
        "{mount}; cp k3s {DIR}/films/film; {RUN}; bramble backup; umount {DIR}/films"
    ));
    for (file, line) in [
        ("/etc/systemd/system/films.mount", format!("Where={DIR}/films")),
        ("/etc/fstab", format!("LABEL=films {DIR}/films ext4 nofail")),
    ] {
        site.run(&format!("echo {line} >>{file}; {RUN}")).failure(1, "films is missing");
        site.ok(&format!("sed -i /films/d {file}"));
    }
    wipe_card(&site, 1);
    site.run(&format!("{mount}; bramble restore /mnt/usb --yes")).failure(1, "or incomplete");
}

#[test]
fn system_slow_old_card_displaces_no_newer_copy() {
    const STATE: &str = "/var/lib/bramble-volumes";
    let Some(site) = boot_claimed() else { return };
    site.ok(&format!(
        "{RUN}; cp -a {STATE} image; echo newer >{PHOTO}; {RUN}; bramble snapshot save new.db"
    ));
    let old_card = format!("cp k3s {PHOTO}; cp -a image/. {STATE}");
    site.run(&format!("{old_card}; bramble restore new.db --yes"))
        .failure(1, "shop/data may be new, outdated");
    site.ok(&format!("{old_card}; rm /var/lib/bramble-remaining-1.volumes; {RUN}"));
    assert!(warns_of_volumes(&site));
    site.ok(&format!("rm -r {DIR}; {RESTORE}; grep newer {PHOTO}; {RUN}"));
    assert!(!warns_of_volumes(&site));

    // This image was taken during a run, while the volume was empty, and before the disk was replaced.
    site.ok(&format!(
        "rm -r image; cp -a {STATE} image; touch image/running; rm -r /mnt/usb/volumes; {RUN}"
    ));
    site.ok(&format!("rm {PHOTO}; cp -a image/. {STATE}; {RUN}"));
    assert!(warns_of_volumes(&site));
    site.ok("mkdir /mnt/new; mount -t tmpfs none /mnt/new");
    site.refuses("bramble backup /mnt/new --yes", 1, "the volumes await their files from /mnt/usb");
    site.ok(&format!("{RESTORE}; grep newer {PHOTO}"));

    // This one is from before the first run.
    site.ok(&format!("bramble backup; cp k3s {PHOTO}; rm {STATE}/*.json {PASSWORD}"));
    site.run("bramble restore $(ls /mnt/usb/bramble/*.db.gz | tail -n 1) --yes")
        .failure(1, "shop/data may be new, outdated");

    // A refill that cannot read the repository leaves the volume awaiting its files.
    site.ok(&format!("rm -r {DIR}; {RESTORE}; rm -r {DIR}; mv /mnt/usb/volumes /mnt/usb/away"));
    site.run("bramble restore new.db --yes").failure(1, "the volumes are not restored");
    assert!(warns_of_volumes(&site));
}

/// A cgroup that only this test uses.
struct Cgroup(PathBuf);

impl Cgroup {
    fn create() -> Option<Cgroup> {
        let root = Mount::current().unwrap().find(|mount| mount.kind == "cgroup2");
        let dir = root.map(|root| root.point.join(format!("bramble-test-{}", std::process::id())));
        let created = dir.filter(|dir| fs::create_dir(dir).is_ok());
        if created.is_none() {
            skipped("cannot create a cgroup of version 2");
        }
        created.map(Cgroup)
    }

    fn is_frozen(&self) -> bool {
        fs::read_to_string(self.0.join("cgroup.freeze")).unwrap() == "1\n"
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        until("the cgroup is empty", || fs::remove_dir(&self.0).ok());
    }
}

#[test]
fn system_slow_busy_volume_is_saved_frozen_or_named_as_in_use() {
    // It is dropped after the boards, whose end empties it.
    let Some(cgroup) = Cgroup::create() else { return };
    let Some(site) = boot_claimed() else { return };
    let writer = format!("while :; do echo line; sleep 0.05; done >>{DIR}/log");
    site.ok(&format!("{RUN}; sh -c '{writer}' >/dev/null 2>&1 & echo $! >pid"));
    // The writer shares the job's cgroup.
    site.prints(&format!("{RUN}; bramble status"), &["last copy taken while in use"]);
    let other = format!("kill -STOP $(cat pid); mv {DIR} /var/lib/kept; {RESTORE}");
    site.run(&other).failure(1, "shop/data --at 1");
    site.ok(&format!("rm -r {DIR}; mv /var/lib/kept {DIR}; kill -CONT $(cat pid)"));

    site.ok(&format!("cat pid >{}/cgroup.procs", cgroup.0.display()));
    site.prints(&format!("{RUN}; bramble status"), &["Paused the writers", "1 of 1 saved"]);
    site.ok(&format!("{RESTIC} dump latest --tag bramble-volumes {DIR}/log | grep -q line"));
    assert!(!cgroup.is_frozen());

    // restic outlasts the longest freeze.
    let when_frozen = |script| {
        wrap_restic(
            &site,
            &format!(r#"[ ! -e /run/bramble-volumes-frozen ] || {{ {script}; }}; exec $real "$@""#),
        )
    };
    when_frozen("while [ -e /run/bramble-volumes-frozen ]; do sleep 0.2; done");
    site.prints(RUN, &["taken while in use"]);

    when_frozen("kill -9 $PPID; exit");
    assert_ne!(site.run(RUN).code, Some(0));
    assert!(cgroup.is_frozen());
    let unit = include_str!("../../../systemd/bramble-volumes.service");
    site.ok(&unit
        .split_once("ExecStopPost=-")
        .unwrap()
        .1
        .lines()
        .next()
        .unwrap()
        .replace("$$", "$"));
    assert!(!cgroup.is_frozen());
}

#[test]
fn system_slow_undo_fills_a_volume_first_or_holds_its_workload_back() {
    const UNDO: &str = "bramble undo -n shop --yes";
    const WORKLOAD: &str = "/registry/deployments/shop/web";
    const CLAIM: &str = "/registry/persistentvolumeclaims/shop/data";
    const VOLUME: &str = "/registry/persistentvolumes/data";
    let Some(site) = boot_claimed() else { return };
    let mount = json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
    let workload = json!({"metadata": {"uid": "web"}, "spec": {"replicas": 0, "template": {"spec": {"volumes": mount}}}});
    let claim = json!({"metadata": {"uid": "claim-data"}, "spec": {"volumeName": "data"}});
    site.ok(&format!(
        "systemctl stop k3s; bramble put /registry/namespaces/shop {{}}; bramble put {CLAIM} '{claim}'; bramble put {WORKLOAD} '{workload}'; {RUN}"
    ));
    let delete =
        format!("bramble del {WORKLOAD}; bramble del {CLAIM}; rm -rf {DIR}; bramble del {VOLUME}");
    let count =
        |key| site.ok(&format!("bramble get {key} --keys-only | grep -c . || true")) == "1\n";
    let existing = || [WORKLOAD, CLAIM, VOLUME].map(count);

    site.prints(
        &format!("{delete}; {UNDO} --dry-run"),
        &["Restore the files of shop/data from copy 1 of "],
    );
    let output = site.run(&format!("test ! -e {DIR}; mv /mnt/usb/volumes /mnt/usb/away; {UNDO}"));
    output.failure(1, "not everything is back");
    assert!(output.text().contains("the copy of shop/data cannot be read"), "{}", output.text());
    assert_eq!(existing(), [false; 3]);
    site.ok(&format!("mv /mnt/usb/away /mnt/usb/volumes; {UNDO}; cmp k3s {PHOTO}"));
    assert_eq!(existing(), [true; 3]);
    site.prints(
        &format!("bramble get {VOLUME}; bramble get {CLAIM}"),
        &[r#"Policy":"Delete""#, r#""volumeName":"data""#],
    );
    site.prints(UNDO, &["Nothing is left"]);

    // The copy is beside the backups that the owner names, from before a change of destination.
    site.ok(&format!("{delete}; mkdir -p /mnt/new; mount -t tmpfs none /mnt/new; bramble backup /mnt/new --yes; {RUN}"));
    site.ok(&format!("{UNDO} --backup /mnt/usb; cmp k3s {PHOTO}; bramble backup /mnt/usb --yes"));

    // Neither a damaged snapshot nor a copy that leaves the volume out passes for its files.
    let junk = "/mnt/usb/volumes/snapshots/$(printf %064d 0)";
    site.ok(&format!("touch {DIR}/.nobackup; {RUN}; {delete}; mkdir {DIR}; cp k3s {junk}"));
    for cause in ["a snapshot is damaged", "shop/data --at 1"] {
        let output = site.run(UNDO);
        output.failure(1, "not everything is back");
        assert!(output.text().contains(cause), "{}", output.text());
        assert_eq!(existing(), [false; 3]);
        site.ok(&format!("rm -f {junk}"));
    }
    site.ok(&format!("rm {DIR}/.nobackup; cp k3s {PHOTO}; {UNDO}; {RUN}"));

    // After a failed restore, files in the volume pass for its own only if the owner says so.
    wrap_restic(&site, r#"case "$*" in *" restore "*) exit 1 ;; esac; exec $real "$@""#);
    site.run(&format!("{delete}; {UNDO}")).failure(1, "not everything is back");
    let output = site.run(&format!("rm /run/bin/restic; install -D /dev/null {DIR}/new; {UNDO}"));
    output.failure(1, "not everything is back");
    assert!(output.text().contains("may be new or incomplete"), "{}", output.text());
    assert_eq!(existing(), [false; 3]);
    site.ok(&format!("touch {DIR}/.bramble-keep; {UNDO}; test ! -e {PHOTO}"));
    assert_eq!(existing(), [true; 3]);

    // The provisioner has begun, so the policy Retain comes too late.
    let mut retained = persistent_volume("data", DIR, &site.ok("hostname").trim().to_lowercase());
    retained["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain");
    site.ok(&format!("bramble put {VOLUME} '{retained}'; {delete}; {UNDO}; cmp k3s {PHOTO}"));
    assert_eq!(existing(), [true; 3]);
    let helper = "bramble put /registry/pods/kube-system/helper-pod-delete-data {}";
    site.run(&format!("bramble del {CLAIM}; {helper}; {UNDO}")).failure(1, "restore --volumes");

    // Only the owner can tell that an agent has restored its volume.
    let on_agent = persistent_volume("data", DIR, "agent1");
    let output = site.run(&format!("bramble put {VOLUME} '{on_agent}'; {delete}; {UNDO}"));
    output.failure(1, "not everything is back");
    assert!(output.text().contains("--volumes pvc-1_shop_data` there"), "{}", output.text());
    assert_eq!(existing(), [false; 3]);
    site.ok("{ echo y; echo y; } | script -qec 'bramble undo -n shop' /dev/null");
    assert_eq!(existing(), [true; 3]);

    // The member's name is that of the volume's node, but this k3s has another.
    let elsewhere = persistent_volume("data", DIR, "board");
    let output = site.run(&format!("bramble put {VOLUME} '{elsewhere}'; {delete}; {UNDO}"));
    output.failure(1, "not everything is back");
    assert_eq!(existing(), [false; 3]);
    let text = output.text();
    let line = text.split_once("run this there: ").expect(&text).1.lines().next().unwrap();
    site.ok(&format!("echo node-name: board >/etc/rancher/k3s/config.yaml; install -D k3s {PHOTO}; {RUN}; rm -r {DIR}"));
    site.ok(&format!("{} --yes; cmp k3s {PHOTO}", line.trim_end_matches('.')));
    assert_eq!(existing(), [true; 3]);
}
