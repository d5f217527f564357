//! How often the history reaches the disk.

use std::time::Duration;

use smol::block_on;

use super::rig::{Rig, step};
use crate::data_dir::DataDir;
use crate::server::repair_log::RepairLog;

#[test]
fn daily_scrub_is_saved_without_a_shutdown() {
    let rig = Rig::new(1, &[]);
    let server = rig.start().unwrap();
    let handle = server.handle();
    let saved = || {
        // The checkpoint thread runs its jobs in order.
        block_on(handle.ping());
        rig.wait_for(handle.defragment()).unwrap();
        RepairLog::load(&DataDir::of_member(rig.wal_dir().parent().unwrap()), true)
            .record()
            .history
            .last_scrub
    };
    let passed = || server.shared().health.scrubs().last_passed;
    for _day in 0..2 {
        let before = passed();
        step(&rig, &handle, Duration::from_secs(24 * 3600));
        while passed() == before {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(saved(), before);
        step(&rig, &handle, Duration::from_secs(60));
        assert_eq!(saved(), passed());
    }
    super::stop(server);
}
