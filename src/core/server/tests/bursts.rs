//! On a slow disk, checkpoints and new WAL segments wait for the end of a short burst. The sizes
//! are the defaults.

use std::time::Duration;

use super::member::{MIB, Member, PUTS_PER_MIB, SLOW_SYNC};

#[test]
fn short_burst_writes_only_its_frames() {
    let mut member = Member::start(SLOW_SYNC, &[]);
    assert_eq!(member.files(), 4);
    assert_eq!(member.burst(7), 7);
    assert_eq!(member.files(), 4);
    member.rest();
    assert_eq!(member.recent_bytes(), 0);
    assert!(member.files() > 4);
}

#[test]
fn long_burst_puts_off_only_its_first_checkpoint() {
    let mut member = Member::start(SLOW_SYNC, &[]);
    assert_eq!([member.burst(9), member.burst(5)], [8, 2]);
}

#[test]
fn checkpoint_waits_only_for_a_slow_disk_and_within_the_memory_limit() {
    assert_eq!(Member::start(Duration::from_millis(3), &[]).burst(7), 2);
    assert_eq!(Member::start(SLOW_SYNC, &["--memory-limit=256MiB"]).burst(7), 4);
}

#[test]
fn checkpoint_does_not_wait_on_a_nearly_full_disk() {
    let mut member = Member::start(SLOW_SYNC, &[]);
    member.disk.set_capacity(Some(46 * MIB));
    assert_eq!(member.burst(3), 2);
}

/// A large value cannot count on the file's free pages, so it would wait for the checkpoint that
/// waits for it.
#[test]
fn checkpoint_does_not_wait_on_a_full_disk_with_free_pages() {
    let mut member = Member::start(SLOW_SYNC, &[]);
    member.burst(60);
    member.compact(member.revision());
    for _ in 0..4 * PUTS_PER_MIB {
        // The WAL frees its old segments meanwhile.
        member.leave_free(20 * MIB);
        member.put();
        assert!(member.recent_bytes() < 3 * MIB);
    }
}

#[test]
fn checkpoint_does_not_wait_near_the_quota() {
    assert_eq!(Member::start(SLOW_SYNC, &["--quota-backend-bytes=10000000"]).burst(5), 2);
}
