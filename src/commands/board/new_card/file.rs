//! Checks the place of an untrusted file, and writes it there without destroying another.

use std::fs::{self, File};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bramble_core::backup::Attachment;
use bramble_core::error::IoContext as _;
use bramble_core::pending_file::parent;

use crate::board::machine::folder;
use crate::board::model::description::Description;
use crate::board::model::k3s::additions::{MANIFESTS, skip_markers};
use crate::board::model::k3s::files::{
    CONFIG_DIR, ENCRYPTION_KEY, is_below, is_restorable, keep_aside,
};
use crate::terminal::Result;

/// The directories in which no `data-dir` is accepted, because other programs read whatever appears
/// there.
const SYSTEM_DIRS: &str = "/bin /boot /dev /etc /lib /proc /root /run /sbin /sys /usr/bin /usr/lib /usr/sbin /usr/share /var/lib/kubelet \
    /var/lib/rancher/k3s/storage /var/spool /var/www";
/// The modification time of a file that is put back in `cred`, since 1970. k3s then prefers any
/// version in the store.
const CREDENTIAL_TIME: Duration = Duration::from_secs(24 * 3600);

/// Whether `dir`, which a description names, is unused or already k3s's.
pub fn can_be_server_dir(dir: &Path, description: &Description) -> bool {
    let is_plain = dir.is_absolute() && dir.components().all(|part| part != Component::ParentDir);
    let resolved = folder::existing_part(dir);
    // An interrupted run may have written these.
    let written = Vec::from_iter(
        description
            .files
            .iter()
            .filter(|file| is_restorable(file.path(), dir) && is_in_place(file)),
    );
    let is_put_back = |path: PathBuf| {
        let has_markers = path.ends_with(MANIFESTS) && !skip_markers(dir).is_empty();
        has_markers
            || written.iter().any(|file| file.path().starts_with(&path))
            || path.ends_with("cred") && dir.join(ENCRYPTION_KEY).exists()
    };
    let is_unused =
        fs::read_dir(dir).into_iter().flatten().flatten().all(|entry| is_put_back(entry.path()));
    let is_used_by_k3s = folder::read(dir.join("token"))
        .is_ok_and(|token| token.starts_with("K10"))
        || dir.join("tls/server-ca.crt").exists();
    is_plain
        && !SYSTEM_DIRS.split(' ').any(|system| resolved.starts_with(system))
        && (is_unused || is_used_by_k3s)
}

/// The path may be that of a device or of a huge file.
pub fn is_in_place(file: &Attachment) -> bool {
    let has_same_size = fs::metadata(file.path())
        .is_ok_and(|own| own.is_file() && own.len() == file.contents().len() as u64);
    has_same_size && fs::read(file.path()).is_ok_and(|own| own == file.contents())
}

/// Writes a file durably. A different file at `path` is renamed.
pub fn write(path: &Path, carried: &Attachment) -> Result<()> {
    let contents = carried.contents();
    if !fs::read(path).is_ok_and(|own| own == contents) {
        keep_aside(path)?;
    }
    // k3s's kubectl reads the configuration as any user.
    let may_be_public =
        path.extension().is_some_and(|extension| extension == "crt" || extension == "pub")
            || is_below(path, CONFIG_DIR);
    let is_public = may_be_public && carried.mode() & 0o004 != 0;
    folder::write_with_mode(path, contents, if is_public { 0o644 } else { 0o600 })?;
    if parent(path).ends_with("server/cred") {
        let backdate = |file: File| {
            file.set_modified(UNIX_EPOCH + CREDENTIAL_TIME).and_then(|()| file.sync_all())
        };
        File::open(path).and_then(backdate).at("set the time of", path)?;
    }
    Ok(())
}
