//! The choices that a real server takes too long to reach. `tests/e2e/health` causes each finding
//! for real.

use std::time::Duration;

use super::*;
use crate::pb::etcdserverpb::{AlarmMember, AlarmType};
use crate::pb::peerpb::BackupPlace;
use crate::server::{Exposure, InstalledRoster, MemberHealth, OffBoardBackups, PowerCut, Setup};

/// A cluster that `bramble cluster` set up, in which the members named in `dead` are unreachable.
fn cluster(names: &[&str], dead: &[&str]) -> Health {
    let member = |(id, name): (u64, &&str)| {
        let mut member = MemberHealth { id, name: (*name).to_owned(), ..MemberHealth::default() };
        member.contact.silence = Duration::from_secs(if dead.contains(name) { 60 } else { 0 });
        member
    };
    Health {
        own: 1,
        leader: Some(1),
        members: (1..).zip(names).map(member).collect(),
        setup: Setup { is_service: true, is_managed: true, ..Setup::default() },
        ..Health::default()
    }
}

fn find(health: &Health, id: FindingId) -> Option<Finding> {
    check(health).into_iter().find(|finding| finding.id == id)
}

fn command(health: &Health, id: FindingId) -> Option<String> {
    find(health, id).unwrap().command
}

#[test]
fn dead_member_is_replaced_only_with_a_quorum_and_a_plain_name() {
    assert_eq!(
        command(&cluster(&["a", "b", "c"], &["c"]), FindingId::MemberDown).unwrap(),
        "bramble cluster replace c --ssh"
    );
    assert_eq!(
        command(&cluster(&["a", "b", "c"], &["b", "c"]), FindingId::MemberDown),
        None,
        "the leader has yet to step down"
    );
    for name in ["c; reboot", "$(reboot)", "--out=/", "c=10.0.0.1"] {
        assert_eq!(
            command(&cluster(&["a", "b", name], &[name]), FindingId::MemberDown).unwrap(),
            "sudo bramble member remove 3"
        );
    }
    assert!(
        find(&cluster(&["a", "b", "c", "d", "e"], &["e"]), FindingId::MemberDown)
            .unwrap()
            .message
            .contains("1 more may fail")
    );
}

#[test]
fn full_member_that_has_fallen_behind_needs_space_and_not_deletions() {
    let mut health = cluster(&["pi1", "pi2", "pi3"], &[]);
    health.figures.is_disk_full = true;
    health.figures.db_in_use_bytes = 1 << 30;
    health.figures.disk.get_or_insert_default().dir = "/data".into();
    assert_eq!(command(&health, FindingId::DiskSpace).unwrap(), "sudo bramble registry ls");
    health.members[0].contact.lag_time = Duration::from_mins(1);
    assert_eq!(command(&health, FindingId::DiskSpace).unwrap(), "sudo df -h /data");
}

#[test]
fn paths_are_one_shell_word() {
    let word = |path: &str| shell_word(Path::new(path));
    assert_eq!(word("/var/lib/bramble").unwrap(), "/var/lib/bramble");
    assert_eq!(word("/a b/it's $HOME").unwrap(), r"'/a b/it'\''s $HOME'");
    assert!(word("-rf").unwrap().contains("/-rf"));
    assert_eq!(word("/a\nreboot"), None);
}

#[test]
fn disarm_is_not_printed_while_a_member_is_suspect() {
    let alarm = |kind: AlarmType, member_id| AlarmMember { member_id, alarm: kind as i32 };
    for suspect in [0, 2] {
        let alarms = vec![
            alarm(AlarmType::Nospace, 1),
            alarm(AlarmType::Corrupt, 9),
            alarm(AlarmType::Corrupt, suspect),
        ];
        let findings = check(&Health { alarms, ..cluster(&["a", "b", "c"], &[]) });
        assert!(
            !findings
                .iter()
                .filter_map(|finding| finding.command.as_ref())
                .any(|command| command.contains("disarm"))
        );
    }
}

#[test]
fn power_cut_and_repair_become_history() {
    let mut health = cluster(&["a"], &[]);
    let power_cut = PowerCut { time: 0, skipped_revisions: 1_000_000, has_lost_writes: false };
    health.power_cut = Some((PowerCut { has_lost_writes: true, ..power_cut }, Duration::ZERO));
    assert_eq!(Verdict::of(&check(&health)), Verdict::Degraded);
    health.power_cut = Some((power_cut, Duration::from_secs(3599)));
    assert_eq!(find(&health, FindingId::PowerCut).unwrap().severity, Severity::Note);
    health.power_cut = Some((power_cut, Duration::from_hours(1)));
    assert!(find(&health, FindingId::PowerCut).is_none());

    health.integrity.warning = Some("corrupt data was repaired".into());
    for (now, repairs, verdict) in [
        (86_399, 1, Verdict::Degraded),
        (86_400, 1, Verdict::Healthy),
        (86_400, 2, Verdict::Degraded),
    ] {
        health.now = now;
        health.integrity.recent_repairs = repairs;
        assert_eq!(Verdict::of(&check(&health)), verdict);
    }
}

#[test]
fn roster_is_compared_with_settled_members_and_stays_text() {
    let mut health = cluster(&["a", "d"], &[]);
    let roster = "bramble-cluster 2\ngeneration 1\nthis a\na=a founder\nx=$(reboot)\ny=-oProxyCommand\nb=fd00::2,b replaces=d\n";
    health.figures.roster = Some(InstalledRoster::parse(roster));
    assert_eq!(
        command(&health, FindingId::BoardNotMember).unwrap(),
        "ssh -t fd00::2 sudo bramble cluster rejoin a"
    );
    assert!(find(&health, FindingId::MemberNotListed).unwrap().message.starts_with("Member d "));
    assert_eq!(boards::roster(&health).len(), 2);
    assert!(boards::roster(&Health { leader: None, ..health.clone() }).is_empty());
    health.members[1].name.clear();
    assert!(boards::roster(&health).is_empty());
}

#[test]
fn earlier_release_misses_no_revocation() {
    let mut health = cluster(&["a", "b"], &[]);
    health.members[0].contact.protection.get_or_insert_default().revoked_count = 1;
    assert!(find(&health, FindingId::RevocationMissed).is_none());
    health.members[1].contact.protection.get_or_insert_default();
    assert!(
        find(&health, FindingId::RevocationMissed)
            .unwrap()
            .message
            .starts_with("Member b still accepts 1 of the keys that a ")
    );
}

#[test]
fn board_without_k3s_relies_only_on_backups_that_are_as_safe() {
    use BackupPlace::{OffBoard, OnBoard};
    for (own, other, key, is_reported) in [
        (OnBoard, OnBoard, "new", false),
        (OffBoard, OffBoard, "new", false),
        (OffBoard, OnBoard, "new", true),
        (OnBoard, OffBoard, "old", true),
    ] {
        let mut health = cluster(&["a", "b"], &[]);
        health.figures.bootstrap_key = Some("new".into());
        health.backups.get_or_insert_default().bootstrap_keys = Some(Vec::new());
        health.members[0].contact.protection.get_or_insert_default().set_backups(own);
        let report = health.members[1].contact.protection.get_or_insert_default();
        report.set_backups(other);
        report.bootstrap_keys.push(key.into());
        assert_eq!(
            find(&health, FindingId::BackupToken).is_some(),
            is_reported,
            "{own:?}, {other:?}, {key}"
        );
    }
}

#[test]
fn member_without_the_destination_of_its_peers_is_named() {
    use BackupPlace::{Off, OffBoard, OnBoard, Unknown};
    for (places, is_reported) in [
        ([OffBoard, OffBoard, OnBoard], true),
        ([OffBoard, OnBoard, OnBoard], false),
        ([OffBoard, OffBoard, Off], false),
        ([OffBoard, OffBoard, Unknown], false),
    ] {
        let mut health = cluster(&["pi1", "pi2", "pi3"], &[]);
        for (member, place) in health.members.iter_mut().zip(places) {
            member.contact.protection.get_or_insert_default().set_backups(place);
        }
        let names_pi3 = find(&health, FindingId::BackupDestinationLost)
            .map(|finding| finding.message.contains("pi3"));
        assert_eq!(names_pi3, is_reported.then_some(true), "{places:?}");
    }
}

#[test]
fn ended_backups_are_reported_once() {
    let mut health = cluster(&["pi1"], &[]);
    health.history.off_board_backups =
        Some(OffBoardBackups { id: 1, name: "pi1".into(), ended: Some(1) });
    let mut ended = find(&health, FindingId::OffBoardBackupsEnded).unwrap();
    ended.message = "The card's own report.".into();
    health.figures.unfinished.push(ended.clone());
    let same = check(&health).into_iter().filter(|finding| finding.id == ended.id);
    assert_eq!(Vec::from_iter(same), [ended]);
}

#[test]
fn store_on_an_ssd_gets_a_note_about_backups_on_the_card() {
    let mut health = cluster(&["a"], &[]);
    health.backups.get_or_insert_default().is_on_system_device = true;
    assert_eq!(command(&health, FindingId::BackupOnCard).unwrap(), "sudo bramble backup /mnt/usb");
    assert_eq!(Verdict::of(&check(&health)), Verdict::Healthy);
}

#[test]
fn connection_limit_becomes_a_note_and_expires() {
    for (seconds, expected) in
        [(0, Some(Severity::Warning)), (60, Some(Severity::Note)), (90_000, None)]
    {
        let age = std::time::Duration::from_secs(seconds);
        let connection_wait = Some(crate::metrics::ConnectionWait { age, limit: 768 });
        let health = Health { connection_wait, ..cluster(&["a"], &[]) };
        assert_eq!(
            find(&health, FindingId::ConnectionLimit).map(|finding| finding.severity),
            expected
        );
    }
}

#[test]
fn clock_is_named_only_if_it_is_certainly_far_off() {
    for (unix_time, words) in [
        (None, None),
        (Some((1010, 1011)), None),
        (Some((900, 995)), None),
        (Some((1011, 1012)), Some("ahead of")),
        (Some((0, 1)), Some("behind")),
        (Some((u64::MAX, u64::MAX)), Some("ahead of")),
    ] {
        let mut health = Health { now: 1000, ..cluster(&["a", "b", "c"], &[]) };
        health.members[1].contact.unix_time = unix_time;
        let message = find(&health, FindingId::ClockSkew).map(|finding| finding.message);
        assert_eq!(message.is_some(), words.is_some(), "{unix_time:?}");
        if let Some((message, words)) = message.zip(words) {
            assert!(message.contains("member b") && message.contains(words), "{message}");
        }
    }
}

#[test]
fn card_is_named_only_if_it_is_slow_and_far_slower_than_all_others() {
    for (times_ms, is_named) in [
        ([10, 100, 12], true),
        ([10, 40, 12], false),
        ([1, 10, 1], false),
        ([90, 100, 5], false),
        ([0, 100, 0], false),
    ] {
        let mut health = cluster(&["a", "b", "c"], &[]);
        for (member, ms) in health.members.iter_mut().zip(times_ms) {
            member.contact.mean_sync = Duration::from_millis(ms);
        }
        assert_eq!(
            find(&health, FindingId::MemberSlow)
                .map(|finding| finding.message.contains("member b")),
            is_named.then_some(true)
        );
    }
}

#[test]
fn plain_backups_are_reported_if_they_leave_the_board_beside_encrypted_ones() {
    use BackupPlace::{Failing, Off, OffBoard, OnBoard};
    for (own, other, place, is_reported) in [
        (true, Some(false), OffBoard, true),
        (true, Some(false), Failing, true),
        (true, Some(false), OnBoard, false),
        (true, Some(false), Off, false),
        (true, Some(true), OffBoard, false),
        (true, None, OffBoard, false),
        (false, Some(false), OffBoard, false),
    ] {
        let mut health = cluster(&["a", "b"], &[]);
        health.setup.recipients = own.then(|| vec!["age1a".into()]);
        health.members[0].contact.protection.get_or_insert_default().is_encrypted = Some(own);
        let report = health.members[1].contact.protection.get_or_insert_default();
        report.set_backups(place);
        report.is_encrypted = other;
        let command =
            find(&health, FindingId::BackupUnencrypted).map(|finding| finding.command.unwrap());
        assert_eq!(
            command.as_deref(),
            is_reported.then_some("sudo bramble backup --recipient age1a"),
            "{other:?}, {place:?}"
        );
    }
}

#[test]
fn open_store_is_a_problem_unless_the_owner_has_chosen_it() {
    let mut health = cluster(&["a"], &[]);
    health.figures.has_kubernetes = true;
    health.setup.exposure = Exposure::Board;
    assert!(!find(&health, FindingId::StoreOpen).unwrap().is_problem());
    health.setup.is_open_by_default = true;
    for (key, command) in [(None, "bramble close"), (Some("k3s".into()), "bramble k3s switch")] {
        health.figures.bootstrap_key = key;
        let finding = find(&health, FindingId::StoreOpen).unwrap();
        assert!(finding.is_problem() && finding.command.unwrap().contains(command));
    }
}

#[test]
fn safeguards_follow_from_the_contents_of_the_store() {
    type Change = fn(&mut Health);
    let cases: [(Change, [bool; 2]); 7] = [
        (|_| {}, [true, true]),
        (|health| health.figures.has_kubernetes = false, [false, false]),
        (|health| health.figures.is_auth_enabled = true, [false, true]),
        (|health| health.setup.exposure = Exposure::Closed, [false, true]),
        (|health| health.figures.bootstrap_key = Some("k3s".into()), [true, false]),
        (|health| health.backups.as_mut().unwrap().has_ca = Some(true), [true, false]),
        (|health| health.backups = None, [true, false]),
    ];
    for (change, expected) in cases {
        let mut health = cluster(&["a"], &[]);
        health.figures.has_kubernetes = true;
        health.setup.exposure = Exposure::Board;
        health.backups.get_or_insert_default().has_ca = Some(false);
        change(&mut health);
        assert_eq!(
            [FindingId::StoreOpen, FindingId::BackupLacksCa].map(|id| find(&health, id).is_some()),
            expected
        );
    }
}
