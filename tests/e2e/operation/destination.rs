//! A backup counts only if it would be of use on a new card, and to no other user.

use super::site::Site;
use super::start::{Start, wipe_card};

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
    assert!(output.contains("and its log") && output.contains("now go to /mnt/ssd/copy. "), "{output}");
    site.ok("bramble get mistake | grep mistake");
}
