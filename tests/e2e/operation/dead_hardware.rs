//! A board or a disk dies during a command, which therefore cannot finish. The owner still has a
//! way on.

use super::interrupted::{Interrupted, interrupt};
use super::site::UNFINISHED;
use super::start::Start;
use super::table::{MOVE_WITHOUT_STORE, RECOVER, RESTORE};

#[test]
fn system_slow_drained_server_recovers_without_its_majority() {
    let Some(mut site) = Start::Cluster.boot() else { return };
    site.on_all("bramble k3s step pause");
    site.refuses("bramble cluster remove pi2 --ssh --yes", 1, UNFINISHED);
    site.on_all("bramble k3s step drain");
    site.destroy(2);
    site.refuses(RECOVER, 1, UNFINISHED);
    site.ok("bramble k3s step resume");
    site.eventually("systemctl show bramble | grep SubState=running");
    site.ok(RECOVER);
    site.ok("bramble k3s step start; bramble k3s step finish");
    site.assert_has_reached("bramble");
}

#[test]
fn system_move_to_a_dead_disk_is_given_up() {
    let Some(Interrupted { site, .. }) = interrupt(&MOVE_WITHOUT_STORE) else { return };
    site.refuses("bramble disk /var/lib/bramble --yes", 1, "has already moved to /mnt/ssd");
    site.ok("umount /mnt/ssd");
    site.refuses(RESTORE, 1, UNFINISHED);
    site.ok("bramble disk /var/lib/bramble --yes");
    site.ok(RESTORE);
    site.assert_has_reached("bramble");
}
