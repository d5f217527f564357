//! The nightly backup of the volumes, with the real restic. The manual's test runs its units.

use serde_json::{Value, json};

use super::site::{BOARDS, Site};
use super::start::{Start, wipe_card};
use crate::support::skipped;
use crate::support::wait::until;

pub const PHOTO: &str = "/var/lib/rancher/k3s/storage/pvc-1_shop_data/photo";
pub const RESTORE: &str = "bramble restore --volumes";
pub const STORAGE: &str = "/var/lib/rancher/k3s/storage";
pub const PASSWORD: &str = "/etc/rancher/k3s/restic-password";
pub const SETTINGS: &str = "/etc/rancher/k3s/restic.env";
pub const RUN: &str = "bramble backup --volumes";
/// On a busy machine, the status shows the last inspection. `k3s status` waits for a new one.
pub const STATUS: &str = "bramble k3s status >/dev/null || true; bramble status";
const WANTS: &str = "/etc/systemd/system/timers.target.wants";

/// `RESTIC` names a program that takes the place of the installed one on the boards.
pub fn has_restic(site: &Site) -> bool {
    let is_installed = site.run("command -v restic").code == Some(0);
    if !is_installed {
        skipped("install restic");
    } else if let Ok(other) = std::env::var("RESTIC") {
        site.on_all(&format!("mount --bind {other} $(command -v restic)"));
    }
    is_installed
}

pub fn boot() -> Option<Site> {
    let site = Start::Switched.boot().filter(has_restic)?;
    site.ok(&format!("install -D k3s {PHOTO}"));
    Some(site)
}

/// The line that runs restic on the default repository.
pub const RESTIC: &str =
    "restic --no-cache -r /mnt/usb/volumes -p /etc/rancher/k3s/restic-password";

/// Lets a script take the place of restic. It has the real one as `$real`.
pub fn wrap_restic(site: &Site, script: &str) {
    site.ok(&format!(r"rm -f /run/bin/restic; printf '#!/bin/sh\nreal=%s\n%s\n' $(command -v restic) '{script}' >wrapper; install wrapper /run/bin/restic"));
}

/// A PersistentVolume as k3s's provisioner creates it on `node`, for the claim `name` in `shop`.
pub fn persistent_volume(name: &str, path: &str, node: &str) -> Value {
    let rule = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    json!({
        "metadata": {"name": name, "uid": name, "annotations": {"pv.kubernetes.io/provisioned-by": "rancher.io/local-path"}},
        "spec": {
            "claimRef": {"namespace": "shop", "name": name, "uid": format!("claim-{name}")},
            "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}},
            "persistentVolumeReclaimPolicy": "Delete",
        },
    })
}

/// Stores such a volume for this board.
pub fn claim(site: &Site, name: &str, path: &str) {
    let volume = persistent_volume(name, path, &site.ok("hostname").trim().to_lowercase());
    site.ok(&format!("bramble put /registry/persistentvolumes/{name} '{volume}'"));
}

/// Overwrites four bytes of the first blob in the pack that has the small file at `path`.
pub fn damage_file(site: &Site, path: &str) {
    site.ok(&format!(
        r"pack=$({RESTIC} find --no-lock --show-pack-id --blob $(sha256sum <{path} | cut -c-64) | sed -n 's/.*belongs to pack //p' | head -n 1)
        printf XXXX | dd of=$(ls /mnt/usb/volumes/data/*/$pack) bs=1 seek=20 conv=notrunc"
    ));
}

pub fn warns_of_volumes(site: &Site) -> bool {
    site.problems(1).iter().any(|finding| finding.id == "volumes-not-restored")
}

fn assert_files_return(site: &Site) {
    wipe_card(site, 1);
    site.prints("bramble restore /mnt/usb --yes", &["Restored 1 volume"]);
    site.ok(&format!("cmp k3s {PHOTO}; test -L {WANTS}/bramble-volumes.timer; ./k3s install"));
    assert!(!warns_of_volumes(site));
}

#[test]
fn system_slow_volumes_are_filled_only_at_the_right_moment_and_never_by_halves() {
    let Some(site) = boot() else { return };
    site.refuses(RESTORE, 1, "restore the store first");
    site.ok(&format!("bramble backup /mnt/usb; {RUN}"));
    site.refuses(
        &format!("unshare -u sh -c 'hostname pi9; {RESTORE}'"),
        1,
        "no copy of the volumes of pi9",
    );
    site.refuses(&format!("{RESTORE} /mnt/usb"), 128, "--volumes takes only");
    site.ok(&format!(
        "rm {PHOTO}; bramble restore saved.db --yes; test ! -e {PHOTO}; bramble backup"
    ));
    assert!(!warns_of_volumes(&site));

    wipe_card(&site, 1);
    wrap_restic(&site, "exit 127");
    site.prints(
        "bramble restore /mnt/usb --yes",
        &["Run: sudo apt install restic && sudo bramble restore --volumes"],
    );
    for (end, code) in [("exit 1", 1), ("kill -9 $PPID", 137)] {
        wrap_restic(
            &site,
            &format!(r#"$real "$@" || exit; case "$*" in *" restore "*) {end} ;; esac"#),
        );
        assert_eq!(site.run(&format!("{RESTORE} || exit $?")).code, Some(code));
        site.ok(&format!("test ! -e $(dirname {PHOTO})"));
        assert!(warns_of_volumes(&site));
    }
    site.ok(&format!(
        "rm /run/bin/restic {WANTS}/bramble-volumes.timer /var/lib/bramble-volumes/chosen"
    ));
    site.ok(&format!("{RESTORE} --dry-run; test ! -e {PHOTO}"));
    site.ok(&format!(
        "{RESTORE} --no-resume; cmp k3s {PHOTO}; test ! -L {WANTS}/bramble-volumes.timer"
    ));
    assert_eq!(site.ok(&format!("ls -A {STORAGE}")), "pvc-1_shop_data\n");
    assert!(!warns_of_volumes(&site));

    site.ok(&format!("echo newer >{PHOTO}; {RESTORE}; grep -q newer {PHOTO}"));
}

/// `backup DIR` starts the job, and the status of a new card names `restore --volumes` next.
#[test]
fn system_slow_volumes_job_and_a_restore_can_run_at_the_same_time() {
    const LOCK: &str = "/run/bramble-files.lock";
    let Some(site) = boot() else { return };
    site.ok(&format!("bramble backup /mnt/usb; {RUN}"));
    wipe_card(&site, 1);
    wrap_restic(&site, "exit 127");
    site.ok("bramble restore /mnt/usb --yes; ./k3s install");
    wrap_restic(&site, &format!(r#"case "$*" in *" check"*) {RESTORE} ;; esac; exec $real "$@""#));
    site.ok(&format!("{RUN}; cmp k3s {PHOTO}"));
    site.prints("bramble status", &["1 of 1 saved"]);
    assert!(!warns_of_volumes(&site));

    // Another writer of the job's record goes on until the job waits for it.
    let is_waiting = format!("grep -q -- \"-> FLOCK.*:$(stat -c %i {LOCK}) \" /proc/locks");
    let write = format!("touch writes; until {is_waiting} || [ -e ended ]; do sleep 0.1; done");
    site.ok(&format!(
        "echo 'exec flock {LOCK} flock /var/lib/bramble-volumes/saved-2.json.part sh write' >writer; echo '{write}' >write"
    ));
    wrap_restic(
        &site,
        r#"case "$*" in *" check"*) sh writer >/dev/null 2>&1 & until [ -e writes ]; do sleep 0.1; done ;; esac; exec $real "$@""#,
    );
    site.ok(&format!(
        "trap 'touch ended' EXIT; rm /var/lib/bramble-volumes/saved-2.json; {RUN}; test -e writes"
    ));
    site.prints("bramble status", &["1 of 1 saved"]);
}

#[test]
fn system_only_root_sees_the_names_of_volumes_and_the_destination() {
    const NAMES: &str = "grep -E 'shop|/mnt/usb'";
    let Some(site) = boot() else { return };
    site.ok("bramble k3s switch --yes --tls; bramble backup /mnt/usb");
    site.prints("bramble status", &["not pvc-1_shop_data (", "to /mnt/usb"]);
    let fetch = "curl --noproxy '*' -fs http://127.0.0.1:2381";
    site.prints(&format!("{fetch}/status"), &["0 of 1 saved; not 1 volume ("]);
    for request in [
        "status",
        "status -H Accept:application/json",
        "status -H Accept:text/html",
        "metrics",
        "health",
    ] {
        site.ok(&format!("{fetch}/{request} >page; ! {NAMES} page"));
    }
    site.ok("grep -q shop /run/bramble-volumes-1.json");
    let public = "find /run /var/lib -maxdepth 2 -path '*/bramble*' -type f -perm -o=r";
    assert_eq!(site.ok(&format!("{public} -exec grep -l pvc-1_shop {{}} + || true")), "");
}

#[test]
fn system_slow_job_spares_its_repository_the_stores_space_and_its_secrets() {
    let Some(site) = boot() else { return };
    site.ok("echo default-local-storage-path: /mnt/usb >/etc/rancher/k3s/config.yaml; install -D k3s /mnt/usb/pvc/photo");
    site.ok(&format!("bramble backup /mnt/usb; {RUN}"));
    assert_eq!(
        site.ok(&format!("{RESTIC} ls latest | grep ^/mnt/usb/")),
        "/mnt/usb/pvc\n/mnt/usb/pvc/photo\n"
    );
    site.prints("bramble status", &["1 of 1 saved", "lost with their own disk"]);

    site.ok("head -c 100M /dev/urandom >/mnt/usb/pvc/film; fallocate -l $(($(df -m --output=avail /mnt/usb | tail -n 1) - 150))M /mnt/usb/other");
    // An interrupted restic leaves such a file only at times.
    site.ok("touch /mnt/usb/volumes/data/00/$(printf %064d 0)-tmp-1");
    site.run(&format!("install -D k3s /mnt/usb/small/photo; {RUN}"))
        .failure(1, "creating .nobackup");
    site.ok(&format!(
        "{RESTIC} dump latest --tag bramble-volumes /mnt/usb/small/photo | cmp - k3s"
    ));
    assert_eq!(site.ok("find /mnt/usb/volumes -name '*-tmp-*'"), "");
    site.ok("test $(df -m --output=avail /mnt/usb | tail -n 1) -gt 140");
    site.ok("bramble put a 1; bramble backup");

    let output =
        site.run(&format!("echo 'export AWS_SECRET_ACCESS_KEY=hush$1' >{SETTINGS}; {RUN} 2>&1"));
    assert!(
        output.code == Some(1)
            && output.text().contains("AWS_SECRET")
            && !output.text().contains("hush")
    );
}

#[test]
fn system_slow_volumes_return_from_the_backup_disk_or_a_named_repository() {
    let Some(site) = boot() else { return };
    site.run(RUN).failure(1, "go to no disk");
    wrap_restic(&site, "echo restic 0.13.1 compiled with go1.18");
    site.run("bramble backup /mnt/usb").failure(1, "restic 0.13 is too old");
    site.ok("rm /run/bin/restic");
    site.prints(
        &format!("bramble backup /mnt/usb; {RUN}"),
        &["Created /etc/rancher/k3s/restic-password"],
    );
    assert_files_return(&site);

    site.ok(&format!("mv {PASSWORD} kept"));
    site.run(RUN).failure(1, "put its password in");
    site.ok(&format!("test ! -e {PASSWORD}; mv kept {PASSWORD}; rm -r /mnt/usb/volumes"));
    site.ok(&format!(
        "echo export RESTIC_REPOSITORY=/mnt/ssd/restic >{SETTINGS}; bramble backup; {RUN}"
    ));
    assert_files_return(&site);

    site.ok("rm -r /var/lib/rancher/k3s/storage; ln -s /mnt/gone /var/lib/rancher/k3s/storage");
    site.run(RUN).failure(1, "mount its disk");
}

#[test]
fn system_first_run_saves_the_volumes_while_the_member_is_stopped() {
    let Some(site) = boot() else { return };
    site.prints(
        &format!("bramble backup /mnt/usb; systemctl stop bramble; {RUN}"),
        &["Created /etc/rancher/k3s/restic-password", "Saved 1 volume"],
    );
    site.ok("systemctl start bramble");
    until("a backup with the password", || {
        site.run("bramble snapshot files /mnt/usb").text().contains(PASSWORD).then_some(())
    });
}

#[test]
fn system_status_warns_of_a_failed_or_old_run_of_an_enabled_timer() {
    let Some(site) = boot() else { return };
    let warns = |script: &str| {
        site.ok(script);
        site.run("bramble k3s status").text().contains("warning")
    };
    let link = format!("{WANTS}/bramble-volumes.timer");
    assert!(!warns(&format!(
        "mkdir -p {WANTS} /var/lib/bramble-volumes; echo exit-code >/var/lib/bramble-volumes/result"
    )));
    assert!(warns(&format!("ln -s timer {link}")));
    assert!(
        site.problems(1)
            .iter()
            .any(|finding| finding.command == "sudo systemctl start bramble-volumes")
    );
    assert!(!warns("echo success >/var/lib/bramble-volumes/result"));
    assert!(warns(&format!("touch -h -d '49 hours ago' {link} /var/lib/bramble-volumes/result")));
    assert!(!warns(&format!("rm {link}")));
}

#[test]
fn system_backup_turns_the_job_on_unless_the_owner_has_turned_it_off() {
    let Some(site) = boot() else { return };
    let link = format!("{WANTS}/bramble-volumes.timer");
    let warns = || site.problems(1).iter().any(|finding| finding.id == "volume-backup");
    site.prints("bramble backup /mnt/usb --dry-run", &["1 volume, with ", "paused for up to 15 s"]);
    site.ok(&format!(
        "test ! -L {link}; bramble backup /mnt/usb; test -L {link}; rm /run/service/volumes-started"
    ));
    site.prints(&format!("rm {link}; bramble backup /mnt/usb"), &["you have turned"]);
    site.ok(&format!("test ! -L {link}; test ! -e /run/service/volumes-started"));
    assert!(!warns());

    // The choice outlasts the card.
    wipe_card(&site, 1);
    site.ok(&format!(
        "bramble restore /mnt/usb --yes; ./k3s install; bramble backup /mnt/usb; test ! -L {link}"
    ));

    // As after an upgrade from a release that left the timer off.
    site.ok(&format!("rm /var/lib/bramble-volumes/chosen; install -D k3s {PHOTO}"));
    assert!(warns());
    site.ok(&format!("ln -s /dev/null /etc/systemd/system/bramble-volumes.timer; bramble backup /mnt/usb; test ! -L {link}"));
    assert!(!warns());
}

#[test]
fn system_missing_disk_is_one_warning_and_counts_no_copy() {
    let Some(site) = boot() else { return };
    site.ok(&format!("bramble backup /mnt/usb; {RUN}; umount -l /mnt/usb"));
    site.run(RUN).failure(1, "no mounted disk");
    site.ok("echo exit-code >/var/lib/bramble-volumes/result; bramble put a 1; ! bramble backup");
    let ids = Vec::from_iter(site.problems(1).into_iter().map(|finding| finding.id));
    assert_eq!(ids, ["store-in-memory", "backup-failing"]);
    assert!(site.run("bramble status").text().contains("0 of 1 saved"));
}

#[test]
fn system_slow_interrupted_restore_goes_on_with_the_volumes() {
    let Some(site) = boot() else { return };
    site.ok(&format!("bramble backup /mnt/usb; {RUN}"));
    wipe_card(&site, 1);
    wrap_restic(
        &site,
        r#"case "$*" in *" restore "*) kill -9 $PPID ;; *) exec $real "$@" ;; esac"#,
    );
    assert_ne!(site.run("bramble restore /mnt/usb --yes").code, Some(0));
    site.ok("rm /run/bin/restic");
    site.obey_status();
    site.ok(&format!("cmp k3s {PHOTO}; test -L {WANTS}/bramble-volumes.timer"));
}

#[test]
fn system_new_board_of_a_cluster_gets_the_timer() {
    let Some(site) = boot() else { return };
    site.ok("bramble backup /mnt/usb");
    site.ok(&format!("bramble cluster init {BOARDS} --ssh --yes"));
    site.run_on(2, &format!("test -L {WANTS}/bramble-volumes.timer")).success();
}

#[test]
fn system_slow_volume_counts_only_while_a_backup_leads_to_its_copy() {
    let Some(site) = boot() else { return };
    site.prints(&format!("bramble backup /mnt/usb; {RUN}; bramble status"), &["1 of 1 saved"]);
    let reason = "no backup off the card opens the repository";
    site.ok(&format!("echo RESTIC_COMPRESSION=off >{SETTINGS}"));
    site.ok(&format!("{STATUS} | grep '{reason}'"));
    site.prints(&format!("{RUN}; bramble status"), &["1 of 1 saved"]);
    site.prints("bramble snapshot files /mnt/usb", &[PASSWORD, SETTINGS]);

    // The repository outlasts the store's backups, and can be read beside a new one.
    site.prints(&format!("bramble backup --off --yes; {RUN}"), &["Saved 1 volume"]);
    site.ok(&format!("{STATUS} | grep '{reason}'"));
    let plan = site.ok("bramble backup /mnt/ssd --yes");
    let line = plan.split_once("To restore one, run: ").expect(&plan).1.lines().next().unwrap();
    site.ok(&format!("rm {PHOTO}; {line}; cmp k3s {PHOTO}"));
}

#[test]
fn system_slow_interrupted_run_counts_no_copy_and_is_repeated_after_a_boot() {
    const STARTED: &str = "/run/service/volumes-started";
    let Some(site) = boot() else { return };
    site.ok(&format!("bramble backup /mnt/usb; {RUN}; rm {STARTED}"));
    wrap_restic(&site, r#"case "$*" in *" tag "*) kill -9 $PPID ;; *) exec $real "$@" ;; esac"#);
    assert_ne!(site.run(RUN).code, Some(0));
    site.ok(&format!("{STATUS} | grep '0 of 1 saved'"));
    site.ok(&format!("bramble backup --refresh-files; test ! -e {STARTED}"));
    site.ok(&format!(
        "printf 1 >/var/lib/bramble-volumes/running; bramble backup --refresh-files; rm {STARTED}
        bramble backup --refresh-files; test ! -e {STARTED}"
    ));
}

const AGENT: &str = "echo ExecStart=/root/k3s agent >/etc/systemd/system/k3s-agent.service";

#[test]
fn system_slow_agent_gets_its_last_files_or_a_warning_after_any_mishap() {
    let Some(site) = Site::boot().filter(has_restic) else { return };
    site.ok(&format!("{AGENT}; install -D k3s {PHOTO}; bramble backup /mnt/usb; {RUN}"));

    // k3s's uninstaller takes the password along.
    site.ok("rm -r /etc/rancher/k3s /var/lib/rancher/k3s");
    assert!(site.run(STATUS).text().contains("restic-password is gone"));
    site.run(&format!("install -D /dev/null {PHOTO}; bramble restore /mnt/usb --yes"))
        .failure(1, "may be new, outdated or incomplete");
    site.ok(&format!(
        "rm {PHOTO}; bramble restore /mnt/usb --yes; cmp k3s {PHOTO}; test -s {PASSWORD}"
    ));

    wipe_card(&site, 1);
    site.run(&format!("{AGENT}; install -D /dev/null {PHOTO}; bramble restore /mnt/usb --yes"))
        .failure(1, "may be new, outdated or incomplete");
    site.ok(&format!("rm {PHOTO}; {RESTORE}; cmp k3s {PHOTO}"));

    // The last card's copies are the newest, although this one has the name of earlier ones.
    let rename = r"printf 'ExecStart=/root/k3s \\\n agent \\\n --node-name worker\n' >/etc/systemd/system/k3s-agent.service";
    site.ok(&format!(
        "{RUN}; {rename}; echo newer >{PHOTO}; {RUN}; {RESTIC} snapshots | grep bramble@worker"
    ));
    wipe_card(&site, 1);
    site.ok(&format!("bramble restore /mnt/usb --yes; grep newer {PHOTO}; {RUN}; {rename}; {RUN}"));
    assert!(!warns_of_volumes(&site));
    site.prints(
        &format!("{RESTORE} shop/data --dry-run"),
        &["Keeping the files of pvc-1_shop_data"],
    );
}

#[test]
fn system_slow_new_card_keeps_its_repository_if_backups_end_before_the_first_run() {
    let Some(site) = boot() else { return };
    site.ok(&format!("bramble backup /mnt/usb; {RUN}"));
    assert_files_return(&site);
    site.prints(&format!("bramble backup --off --yes; {RUN}"), &["Saved 1 volume"]);
}

#[test]
fn system_slow_rehearsal_gets_the_volumes_and_saves_none() {
    let Some(site) = boot() else { return };
    site.ok(&format!("bramble backup /mnt/usb; {RUN}"));
    wipe_card(&site, 1);
    site.prints("bramble restore /mnt/usb --no-resume --yes", &[RESTORE]);
    site.ok(&format!("{RESTORE}; cmp k3s {PHOTO}; test ! -L {WANTS}/bramble-volumes.timer"));
}

#[test]
fn system_agent_gets_its_volumes_back_before_or_after_its_installation() {
    let Some(site) = Site::boot().filter(has_restic) else { return };
    // The agent's own directory says nothing about the place of its volumes.
    site.ok("mkdir -p /etc/rancher/k3s; echo data-dir: /srv/k3s >/etc/rancher/k3s/config.yaml");
    site.ok(&format!("{AGENT}; install -D k3s {PHOTO}; bramble backup /mnt/usb; {RUN}"));
    site.prints("bramble status", &["1 of 1 saved"]);
    for first in ["true", AGENT] {
        wipe_card(&site, 1);
        site.ok(&format!("{first}; bramble restore /mnt/usb --yes"));
        site.ok(&format!("cmp k3s {PHOTO}; test -L {WANTS}/bramble-volumes.timer"));
    }
    // With a `pathPattern`, undo names a directory within one that the agent has saved.
    let nested = format!("{STORAGE}/blog/www");
    site.ok(&format!("install -D k3s {nested}/photo; {RUN}; rm -r {nested}; {RUN}"));
    site.prints(&format!("{RESTORE} blog/www"), &["Restoring blog/www from copy 2"]);
    site.ok(&format!("cmp k3s {nested}/photo"));
    site.ok(&format!("{RESTORE} blog/www; ls -d {nested}.bramble-copy-2; {RUN}"));
    assert!(
        !site.ok(&format!("{RESTIC} ls latest --tag bramble-name=blog")).contains(".bramble-copy-")
    );
    site.refuses(&format!("{RESTORE} blog/typo"), 1, "has no copy");

    site.run_on(2, AGENT).success();
    let plan = format!("bramble cluster init {BOARDS} --ssh --dry-run");
    site.prints(&plan, &["10.79.0.2 is a k3s agent"]);
}
