//! Finds out how a restored store's backups were encrypted, so that the next ones are too.

use bramble_core::backup::{Attachment, BackupFile, Identities, Recipient, Timeline, read_headers};
use bramble_core::config::Config;

use super::histories::related_chains;
use crate::board::model::description::ServiceRecord;
use crate::board::model::service::encryption::Encryption;

/// The encryption of the backup that has `carried` these files. They may name no recipients, and
/// the owner may have encrypted a file again, so the identities stand in if none of them is
/// recorded.
pub fn of_backup(
    carried: &[Attachment],
    is_encrypted: bool,
    identities: &Identities,
) -> Encryption {
    let recorded = ServiceRecord::find(carried).backups.recipients;
    let known = Vec::from_iter(identities.recipients().iter().map(Recipient::to_string));
    if !is_encrypted || Encryption::of(&recorded).is_opened_by(identities) {
        return Encryption::of(&recorded);
    }
    Encryption::of(&known.join(",")).max(Encryption::UnknownRecipients)
}

/// The encryption of the store's newest backups. The `chosen` one may predate it, or come from a
/// member that has not had it yet.
pub fn of_newest(
    timeline: &Timeline,
    chosen: &BackupFile,
    carried: &[Attachment],
    config: &Config,
    identities: &Identities,
) -> Encryption {
    let boards = ServiceRecord::find(carried).roster();
    let related = related_chains(timeline, Some(chosen), config);
    let is_current = |file: &BackupFile| {
        let is_later = file.revision >= chosen.revision
            && related.iter().any(|chain| chain.full.name == file.name);
        is_later || boards.iter().any(|board| file.is_of(&board.name))
    };
    let newest = timeline
        .chains
        .chunk_by(|a, b| a.full.member == b.full.member)
        .filter_map(<[_]>::last)
        .map(|chain| &chain.full);
    let Some(file) = newest
        .filter(|file| file.is_encrypted && is_current(file))
        .max_by_key(|file| file.revision)
    else {
        return Encryption::Off;
    };
    let headers = read_headers(&timeline.destination, file, identities).unwrap_or_default();
    // The identities then open only older backups, so the owner may have replaced them.
    if file.name != chosen.name && headers.lineage.is_none() && headers.attachments.is_empty() {
        return Encryption::UnknownRecipients;
    }
    of_backup(&headers.attachments, true, identities)
}
