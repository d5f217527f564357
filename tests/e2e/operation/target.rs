//! A command that names another board changes neither board. Each is tried in a state in which it
//! would otherwise act.

use super::site::{Site, UNCHANGED};
use super::start::Start;
use super::table::{BACKUP, DISK, INSTALL, LEAVE, RECOVER, REJOIN, RESTORE, SWITCH};

const BAD_ARGUMENTS: i32 = 128;

fn assert_refuses_pi2(site: &Site, command: &str) {
    site.refuses(&format!("{command} --endpoints=10.79.0.2:2379"), BAD_ARGUMENTS, UNCHANGED);
    site.refuses(&format!("{command} pi2"), BAD_ARGUMENTS, "");
}

#[test]
fn system_commands_of_a_lone_board_refuse_another() {
    let Some(site) = Start::Sqlite.boot() else { return };
    assert_refuses_pi2(&site, SWITCH);
    site.ok(&format!("{SWITCH} --endpoints=127.0.0.1:2379; bramble snapshot save saved.db"));
    for command in [BACKUP, RESTORE, DISK, LEAVE, INSTALL] {
        assert_refuses_pi2(&site, command);
    }
    site.boards.sh("scp -r bramble-cluster/pi2 pi1:").success();
    site.refuses("bramble cluster install pi2 --new-cluster", 1, "Install it on pi2");
    site.assert_serves_all();
}

#[test]
fn system_commands_of_a_member_refuse_another() {
    let Some(site) = Start::Outage.boot() else { return };
    assert_refuses_pi2(&site, RECOVER);
    assert_refuses_pi2(&site, "bramble k3s step pause");
    site.run_on(2, &format!("{RECOVER} pi2")).success();
    // The first name is the board to join.
    let rejoin = format!("{REJOIN} pi2");
    assert_refuses_pi2(&site, &rejoin);
    site.ok(&rejoin);
    site.assert_has_reached("bramble");
}
