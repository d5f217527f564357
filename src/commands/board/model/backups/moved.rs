//! The pointer that `backup` leaves in a directory when the backups move to another destination. A
//! restore from that directory would otherwise take its last state for the newest.
//!
//! The file has the name of the store's last backup there, followed by `.moved`. A return to that
//! directory begins with a new backup, which outdates the pointer.
//!
//! ```text
//! bramble-moved 1      the format version
//! /mnt/new/bramble     the new directory, or the bucket's URL without its options
//! ```

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use bramble_core::backup::{
    BackupFile, Destination, Ledger, access_path, check_responds, is_missing,
};
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::host::Owner;
use bramble_core::pending_file::PendingFile;

const FIRST_LINE: &str = "bramble-moved 1\n";

/// The place to which the backups have moved after `last`, which is in `dir`.
pub fn read(dir: &Path, last: &BackupFile) -> Result<Option<String>, Fault> {
    let path = path_of(dir, last);
    let text = match access_path(&path, |path| fs::read_to_string(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.at("read", &path)?,
    };
    let place = text.strip_prefix(FIRST_LINE).and_then(|line| line.strip_suffix('\n'));
    let unusable =
        || Fault::new(format!("{} is damaged, or a newer release wrote it", path.display()));
    Ok(Some(place.ok_or_else(unusable)?.to_owned()))
}

/// Records in `dir` that the backups of the store with this `ledger` now go to `destination`. It
/// does nothing if `dir` is missing, or has none of them.
pub fn write(dir: &Path, ledger: &Ledger, destination: &Destination) -> Result<(), Fault> {
    change(dir, ledger, |path| {
        let mut file = PendingFile::create(path)?;
        writeln!(file, "{FIRST_LINE}{destination}").at("write", path)?;
        file.commit()
    })
}

/// Takes back what [`write()`] has recorded.
pub fn remove(dir: &Path, ledger: &Ledger) -> Result<(), Fault> {
    change(dir, ledger, |path| fs::remove_file(path).at("remove", path))
}

/// Runs `edit` on the path of the store's pointer in `dir`, if that has backups of the store.
fn change(
    dir: &Path,
    ledger: &Ledger,
    edit: impl Fn(&Path) -> Result<(), Fault>,
) -> Result<(), Fault> {
    check_responds(dir)?;
    if is_missing(dir) {
        return Ok(());
    }
    let backups = Destination::Directory(dir.to_owned()).backups()?;
    let Some(last) = ledger.last_among(backups.iter()) else { return Ok(()) };
    let path = path_of(dir, last);
    match Owner::of(dir) {
        Some(owner) => owner.act_or_root(|| edit(&path)),
        None => edit(&path),
    }
}

fn path_of(dir: &Path, last: &BackupFile) -> PathBuf {
    dir.join(format!("{}.moved", last.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_a_later_one_is_refused() {
        let fixture = include_str!("../../../../../tests/compat/fixtures/moved-1.txt");
        let dir = tempfile::tempdir().unwrap();
        let last = BackupFile::parse("pi-000001-20270101T000000Z-rev2.db.gz", 0).unwrap();
        let path = path_of(dir.path(), &last);
        assert_eq!(read(dir.path(), &last).unwrap(), None);

        fs::write(&path, fixture).unwrap();
        assert_eq!(read(dir.path(), &last).unwrap().unwrap(), "/mnt/new disk/bramble");

        fs::write(&path, fixture.replace("moved 1", "moved 2")).unwrap();
        assert!(read(dir.path(), &last).unwrap_err().to_string().contains("a newer release"));
    }
}
