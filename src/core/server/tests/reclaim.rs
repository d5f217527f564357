//! When compacted rows get a checkpoint of their own, and so stop counting as used.

use std::time::Duration;

use super::member::{MIB, Member, SLOW_SYNC};
use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::{AlarmRequest, AlarmType};

const HOUR: Duration = Duration::from_secs(3600);
/// More than a store with one value takes.
const EMPTY_BYTES: u64 = 100_000;

#[test]
fn few_large_rows_are_deleted_at_once() {
    let mut member = Member::start(SLOW_SYNC, &[]);
    member.burst(3);
    member.rest();
    assert!(member.used_bytes() > 2 * MIB);
    member.compact(member.revision());
    assert!(member.used_bytes() < EMPTY_BYTES, "{}", member.used_bytes());
}

#[test]
fn little_garbage_waits_until_space_is_short() {
    let fill_disk = |member: &mut Member| {
        member.disk.set_capacity(Some(0));
        assert!(member.server.shared().admission.is_disk_full());
    };
    let raise_alarm = |member: &mut Member| {
        let handle = member.server.handle();
        member.call(handle.alarm(AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: 7,
            alarm: AlarmType::Nospace as i32,
        }));
    };
    for make_short in [fill_disk as fn(&mut Member), raise_alarm] {
        let mut member = Member::start(SLOW_SYNC, &[]);
        for _ in 0..32 {
            member.put();
        }
        member.sleep(HOUR);
        member.compact(member.revision());
        assert!(member.used_bytes() > MIB / 2);
        make_short(&mut member);
        member.rest();
        assert!(member.used_bytes() < EMPTY_BYTES, "{}", member.used_bytes());
    }
}

/// Every five minutes, Kubernetes compacts all but the last interval. The rows that a checkpoint
/// writes here are 1.3 MB of garbage two compactions later.
#[test]
fn steady_load_gets_no_checkpoint_for_its_compactions() {
    let mut member = Member::start(SLOW_SYNC, &[]);
    let mut previous = member.revision();
    for interval in 0..30 {
        for put in 0..56 {
            member.put();
            if put == 27 {
                member.sleep(HOUR / 12);
            }
        }
        let compacted = std::mem::replace(&mut previous, member.revision());
        member.compact(compacted);
        assert_ne!(member.recent_bytes(), 0, "compaction {interval} has caused a checkpoint");
    }
}
