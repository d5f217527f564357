//! The ways in which an interrupted restore ends.

use super::interrupted::{Interrupted, interrupt};
use super::start::Start;
use super::table::{
    RECOVER, REJOIN, RESTORE_AT_AGE, RESTORE_ON_NEW_CARD, RESTORE_WITHOUT_STORE, Row,
};

#[test]
fn system_slow_finished_restore_resumes_the_backups() {
    let Some(Interrupted { site, .. }) = interrupt(&RESTORE_ON_NEW_CARD) else { return };
    site.obey_status();
    site.prints("bramble backup", &["/mnt/usb/"]);
}

/// The same words now mean a later moment.
#[test]
fn system_repeated_age_is_refused() {
    let Some(Interrupted { site, line }) = interrupt(&RESTORE_AT_AGE) else { return };
    // Within one second, the age still names the same moment.
    site.ok("sleep 1");
    site.refuses(RESTORE_AT_AGE.command, 1, &line);
    site.obey_status();
    site.assert_serves_all();
}

#[test]
fn system_restore_is_given_up_for_the_present_store() {
    let Some(Interrupted { site, .. }) = interrupt(&RESTORE_ON_NEW_CARD) else { return };
    // A failing card has damaged the record, and has had no space for the first entry.
    site.ok("echo damaged >/var/lib/bramble-restore/revision");
    site.ok("rm -f /var/lib/bramble-journal-1.restore");
    site.ok("umount /mnt/usb; bramble restore /var/lib/bramble --yes");
    site.assert_has_reached("bramble");
}

#[test]
fn system_restore_with_damaged_entries_stays_unfinished_until_the_status_is_obeyed() {
    let Some(Interrupted { site, .. }) = interrupt(&RESTORE_ON_NEW_CARD) else { return };
    site.ok("for key in restore replacement; do head -c 64 /dev/zero >/var/lib/bramble-journal-1.$key; done");
    assert!(site.unfinished(1).is_some());
    site.obey_status();
    site.ok("! ls /var/lib/bramble-journal-1.*");
}

#[test]
fn system_fresh_switch_ends_a_restore() {
    let Some(Interrupted { site, .. }) = interrupt(&RESTORE_ON_NEW_CARD) else { return };
    site.ok("bramble k3s switch --fresh --yes");
    assert!(site.unfinished(1).is_none());
    assert_eq!(site.ok("./k3s keys"), "");
}

#[test]
fn system_rejoin_ends_a_restore() {
    let Some(Interrupted { site, .. }) =
        interrupt(&Row { start: Start::Outage, ..RESTORE_WITHOUT_STORE })
    else {
        return;
    };
    site.run_on(2, RECOVER).success();
    site.ok(REJOIN);
    site.assert_has_reached("bramble");
}
