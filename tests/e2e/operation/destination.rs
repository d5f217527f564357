//! A backup counts only if it would be of use on a new card, and to no other user.

use super::site::Site;
use super::start::{Start, wipe_card};
use crate::support::skipped;
use crate::support::wait::until;

#[test]
fn system_files_of_other_systems_hide_no_backup() {
    let Some(site) = Start::BackedUp.boot() else { return };
    site.eventually("ls /mnt/usb/bramble/*.log/*.gz");
    wipe_card(&site, 1);
    site.ok("mv /mnt/usb/bramble /mnt/ssd/copy; cd /mnt/ssd/copy
        for dir in *.log .; do
            for name in $(ls $dir); do
                touch $dir/._$name $dir/.syncthing.$name.tmp $dir/${name%.*}.sync-conflict-20270101-120000-ABCDEFG.gz $dir/$name:Zone.Identifier
            done
            mkdir $dir/@eaDir $dir/.stfolder; touch $dir/.DS_Store $dir/Thumbs.db $dir/desktop.ini
        done");
    site.ok("bramble snapshot status /mnt/ssd/copy; bramble snapshot list /mnt/ssd/copy >list; ! grep [.]_ list");
    let output = site.ok("bramble restore /mnt/ssd/copy --yes");
    assert!(
        output.contains("and its log") && output.contains("now go to /mnt/ssd/copy. "),
        "{output}"
    );
    site.ok("bramble get mistake | grep mistake");
}

/// The ids of the problems of `pi1`, apart from those of its store's tmpfs, and of disks that only
/// root can use.
fn problems(site: &Site) -> Vec<String> {
    site.problems(1)
        .into_iter()
        .map(|finding| finding.id)
        .filter(|id| id != "store-in-memory" && id != "access-lost")
        .collect()
}

#[test]
fn system_slow_healthy_backups_survive_a_reboot_and_are_private() {
    // These boards run the service as root.
    const PRIVATE: &str = "-o umask=077";
    const NTFS: &str = "mkntfs -qFf image";
    const EXFAT: &str = "mkfs.exfat image";
    const LOOP: &str = "device=$(losetup --find --show image); trap 'losetup -d $device' EXIT";
    const READ_AS_OTHER: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups sh -c 'zcat /mnt/disk/*/*.db.gz' | grep -a planted";
    let Some(site) = Start::Switched.boot() else { return };
    if site.run("command -v ntfs-3g && command -v mkfs.exfat && command -v mount.exfat-fuse").code
        != Some(0)
    {
        return skipped("install ntfs-3g, exfatprogs and exfat-fuse");
    }
    site.ok("bramble put /registry/secrets/shop/login planted; mkdir /mnt/disk lower upper work");
    for (format, mount, defect) in [
        ("mkfs.ext4 -q image", "mount -o loop image".to_owned(), None),
        (NTFS, format!("{LOOP}; ntfs-3g $device"), Some("backup-readable")),
        (NTFS, format!("{LOOP}; ntfs-3g {PRIVATE} $device"), None),
        (EXFAT, format!("{LOOP}; mount.exfat-fuse $device"), Some("backup-readable")),
        (EXFAT, format!("{LOOP}; mount.exfat-fuse {PRIVATE} $device"), None),
        (":", "mount -t tmpfs none".to_owned(), Some("backup-volatile")),
        (
            ":",
            "mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none".to_owned(),
            Some("backup-volatile"),
        ),
    ] {
        println!("{mount}");
        let mount = format!("{mount} /mnt/disk");
        site.ok(&format!("rm -f image; truncate -s 100M image; {format}; {mount}"));
        if defect.is_some() {
            site.refuses("bramble backup /mnt/disk", 1, "--yes");
        }
        let output = site.ok("bramble backup /mnt/disk --yes >/dev/null; bramble backup");
        assert_eq!(output.contains("Warning"), defect.is_some(), "{output}");
        assert_eq!(problems(&site).first().map(String::as_str), defect);
        assert_eq!(site.run(READ_AS_OTHER).code == Some(0), defect == Some("backup-readable"));
        site.ok("bramble backup --off; umount /mnt/disk");
        if defect.is_none() {
            site.prints(
                &format!(
                    "{mount}; bramble registry ls secrets --backup /mnt/disk; umount /mnt/disk"
                ),
                &["login"],
            );
        }
    }
}

#[test]
fn system_missing_disk_has_an_unknown_loss_and_a_new_one_gets_its_command() {
    let Some(site) = Start::BackedUp.boot() else { return };
    site.ok("systemctl stop bramble; umount /mnt/usb; systemctl start bramble");
    let status =
        site.eventually("bramble status >status; grep -q 'backup failed' status; cat status");
    assert!(
        status.contains("last good one unknown") && status.contains("lose an unknown amount"),
        "{status}"
    );

    site.ok("mkdir -m 750 /mnt/pi; new-disk /mnt/pi/disk");
    site.refuses("bramble backup /mnt/pi/disk", 1, "chmod o+x /mnt/pi");
    let output = site.run("new-disk /mnt/usb; bramble backup");
    output.failure(1, "A disk is mounted there");
    site.ok(output.stderr.split_once("run: ").unwrap().1);
    until("a healthy status", || problems(&site).is_empty().then_some(()));
}

#[test]
fn system_dry_run_reports_a_damaged_piece_beside_a_newer_store() {
    let Some(site) = Start::BackedUp.boot() else { return };
    let piece = site.eventually("ls /mnt/usb/bramble/*.log/000001*.gz");
    let piece = piece.lines().last().unwrap();
    site.ok(&format!("systemctl stop k3s; systemctl stop bramble; truncate --size=-20 {piece}"));
    let output = site.run("bramble restore /mnt/usb --dry-run").text();
    assert!(
        output.lines().any(|line| line.starts_with("Warning") && line.contains(piece)),
        "{output}"
    );
}
