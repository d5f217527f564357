//! Names, syncs and removes the files in the checkpoint's directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::{Fault, IoContext as _};

pub(super) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Returns a sibling of `path` whose name is unique within this process.
pub(super) fn unique_sibling(path: &Path, extension: &str) -> PathBuf {
    static NUMBER: AtomicU64 = AtomicU64::new(1);
    path.with_extension(format!("{}.{extension}", NUMBER.fetch_add(1, Ordering::Relaxed)))
}

/// Removes the temporary files of an interrupted process, such as `db.new` and `db.3.compact`, and
/// their lock files.
pub(super) fn remove_temporary_files(path: &Path) -> Result<(), Fault> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    let names = match fs::read_dir(dir) {
        Ok(names) => names,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(Fault::io("list", dir, &e)),
    };
    for entry in names {
        let temporary = entry.at("list", dir)?.path();
        let Some(rest) =
            temporary.file_name().and_then(|file| file.to_str()?.strip_prefix(name.to_str()?))
        else {
            continue;
        };
        let rest = rest.trim_suffix("-lock");
        if rest.starts_with('.') && (rest.ends_with(".new") || rest.ends_with(".compact")) {
            remove_if_exists(&temporary).at("remove", &temporary)?;
        }
    }
    Ok(())
}

/// The temporary path at which the first checkpoint file is created.
pub(super) fn initial_temp_path(path: &Path) -> PathBuf {
    path.with_extension("new")
}

pub(super) fn lock_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push("-lock");
    name.into()
}

/// Syncs the file and its directory entry at startup.
///
/// A killed process may have left a commit or a rename in the page cache only. Startup releases the
/// WAL segments that the checkpoint covers, so a power cut could otherwise lose both.
pub(super) fn make_durable(path: &Path) -> Result<(), Fault> {
    fs::File::open(path).and_then(|file| file.sync_data()).at("sync", path)?;
    sync_parent(path)
}

pub(super) fn sync_parent(path: &Path) -> Result<(), Fault> {
    let parent = path.parent().unwrap_or(Path::new("."));
    fs::File::open(parent).and_then(|dir| dir.sync_all()).at("sync", parent)
}
