//! Remembers that a member's backups have left its board, because nothing else shows that once its
//! card is replaced.

use crate::pb::peerpb::BackupPlace;
use crate::server::repair_log::OffBoardBackups;

/// How long the end of those backups is remembered, in seconds.
const REMEMBER_SECS: u64 = 30 * 24 * 3600;

/// A member's id and name, and the place of its backups at its last report.
pub(crate) type MemberBackups = (u64, String, BackupPlace);

/// The record that follows `last`, at the Unix time `now`.
pub(crate) fn next_record(
    last: Option<OffBoardBackups>,
    members: &[MemberBackups],
    now: u64,
) -> Option<OffBoardBackups> {
    let is_recorded = |id: u64| last.as_ref().is_some_and(|last| last.id == id);
    let off_board = members.iter().filter(|(.., place)| *place == BackupPlace::OffBoard);
    // The recorded member stays, because each change costs a write.
    if let Some((id, name, _)) = off_board.max_by_key(|(id, ..)| is_recorded(*id)) {
        return Some(OffBoardBackups { id: *id, name: name.clone(), ended: None });
    }
    let place = members.iter().find(|(id, ..)| is_recorded(*id)).map(|(.., place)| *place);
    let last = last?;
    match (place, last.ended) {
        // Only the operator turns backups off.
        (Some(BackupPlace::Off), _) => None,
        (_, Some(ended)) => (now.saturating_sub(ended) < REMEMBER_SECS).then_some(last),
        (Some(BackupPlace::OnBoard) | None, None) => {
            Some(OffBoardBackups { ended: Some(now), ..last })
        }
        (Some(_), None) => Some(last),
    }
}

#[cfg(test)]
mod tests {
    use super::BackupPlace::*;
    use super::*;

    #[test]
    fn backups_end_unless_another_member_has_them_or_they_were_turned_off() {
        let mut record = None;
        for (places, now, expected) in [
            (&[(1, OnBoard), (2, Failing)][..], 1, None),
            (&[(1, OffBoard), (2, OnBoard)], 2, Some((1, None))),
            (&[(1, OffBoard), (2, OffBoard)], 3, Some((1, None))),
            (&[(1, Unknown), (2, OnBoard)], 4, Some((1, None))),
            (&[(1, Failing), (2, OnBoard)], 5, Some((1, None))),
            (&[(3, Off), (2, OnBoard)], 6, Some((1, Some(6)))),
            (&[(3, OnBoard), (2, OnBoard)], 0, Some((1, Some(6)))),
            (&[(3, OnBoard), (2, OffBoard)], 7, Some((2, None))),
            (&[(2, OnBoard)], 8, Some((2, Some(8)))),
            (&[(2, OnBoard)], 8 + REMEMBER_SECS, None),
            (&[(2, OffBoard)], 9, Some((2, None))),
            (&[(2, Off)], 10, None),
        ] {
            let members: Vec<MemberBackups> =
                places.iter().map(|(id, place)| (*id, String::new(), *place)).collect();
            record = next_record(record, &members, now);
            assert_eq!(
                record.as_ref().map(|record| (record.id, record.ended)),
                expected,
                "at {now}"
            );
        }
    }
}
