//! The last backup, which the package takes before its removal.

use std::path::Path;

use bramble_core::backup::{
    BackupFile, Compression, Destination, Encoding, Ledger, Recipient, SnapshotWriter, Target,
    next_sequence, read_includes, save,
};
use bramble_core::host::system_time;

use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::machine::store::{Store, open_stopped};
use crate::board::model::board::Board;
use crate::board::operation::{self, Kind};
use crate::board::steps::backups::carried;
use crate::board::steps::store::inspect_store;
use crate::terminal::progress::with_progress;
use crate::terminal::{Result, failure, print_lines};

/// Saves the stopped service's store in `dir`, under the name of its next default backup. Success
/// means that the store may be deleted: it is saved in full, or has never been used.
pub fn save_stopped(dir: &Path) -> Result<()> {
    // No unfinished command may keep the package from saving the store.
    let _lock = operation::lock(Kind::Backup)?;
    let board = Board::inspect();
    let service = board.service()?;
    let config = &service.config;
    let dirs = config.dirs();
    match inspect_store(config)? {
        Store::Intact(store) if store.usage.is_none() => return Ok(()),
        // That is normal after `k3s leave`, so there is no message. It is no success, because a
        // disk may only be unmounted.
        Store::Missing => return Err(failure("")),
        _ => {}
    }
    let mut member = open_stopped(config)?;
    let store = member.verify()?;
    carried::refresh(&dirs, None)?;
    let includes = config.backups.as_ref().map_or(&[][..], |backups| &backups.includes);
    let (attachments, warnings) = read_includes(&dirs.carried_files(), includes);
    print_lines("Warning: ", &warnings);
    let recipients = service.recipients().split_terminator(',').map(str::parse);
    let recipients: Vec<Recipient> = recipients.collect::<Result<_, String>>().map_err(failure)?;

    let mut earlier =
        Destination::Directory(DEFAULT_BACKUP_DIR.into()).backups().unwrap_or_default();
    earlier.retain(|backup| backup.is_of(&config.name));
    let sequence = next_sequence(
        earlier.last().filter(|backup| Ledger::load(&dirs.member).has(backup)),
        &earlier,
    );
    let path = dir.join(
        BackupFile::new(
            &config.name,
            sequence,
            system_time(),
            store.stats.current,
            !recipients.is_empty(),
        )
        .name,
    );
    let is_single_member = store.view.tables.membership.list().len() == 1;
    let encoding = Encoding {
        compression: Compression::Gzip,
        recipients,
        attachments,
        is_single_member,
        lineage: None,
    };
    let writer = SnapshotWriter::new(Target::open(&path)?, &path, &encoding)?;
    with_progress(|progress| save(store.view, writer, progress))?;
    Ok(())
}
