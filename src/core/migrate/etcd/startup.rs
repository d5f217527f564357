//! Converts etcd's data directory in place when the server starts on it.
//!
//! The new checkpoint and WAL are written beside etcd's files, and one rename onto `snap/db`
//! commits the conversion. Before that rename the directory is still etcd's, and the next start
//! converts it again. After it, etcd refuses the directory.
//!
//! # Steps
//!
//! etcd's lock on `snap/db` is held throughout, and none of etcd's files is written.
//!
//! 1. Read and validate the WAL and the rows; check the peers, the quota and the free space.
//! 2. Write the checkpoint as `snap/db.1.new` from a second read of the rows, load it, and compare
//!    it with the first read.
//! 3. Apply the log and write the WAL into `wal/1`. Sync both, load them as startup would, and
//!    compare them with the state in memory.
//! 4. Create `snap/unverified` if there are peers, link `snap/db` as `snap/db.etcd`, and sync the
//!    directory.
//! 5. Rename the checkpoint onto `snap/db`, and sync the directory.
//!
//! Before step 5, `snap/db` is etcd's: etcd ignores the new files, and Bramble starts over. After
//! it, etcd fails with `invalid database`. `member` and `snap/db` exist at every moment, so neither
//! program can start empty. Bramble also refuses etcd's WAL without a database.
//!
//! Each step is linear in the size of the source. Memory holds one key index, the leases and
//! tables, batches of 1 MiB, and the entries that are copied to the new WAL, which startup loads
//! anyway.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::peers::OnTlsFailure;
use super::{EtcdMember, log::list_files};
use crate::bbolt;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, OsDisk};
use crate::migrate::space;
use crate::pending_file::{parent, sync_dir};

/// The number of the new WAL. It is in a subdirectory, apart from etcd's files.
const WAL_NUMBER: u64 = 1;

/// Converts the data directory if it is etcd's. Call this before the server opens the directory.
///
/// # Errors
/// If a restore into the directory has not finished, or if the directory is etcd's and cannot be
/// converted.
pub fn prepare_data_dir(config: &Config) -> Result<(), Fault> {
    let dirs = config.dirs();
    let staging = dirs.staging();
    if !dirs.member.exists() && staging.exists() {
        return Err(Fault::new(format!(
            "a restore into {} has not finished. Run `bramble snapshot restore` or `bramble migrate` again, or delete {} to \
             start with an empty store",
            config.data_dir.display(),
            staging.display()
        )));
    }
    if !belongs_to_etcd(&dirs) {
        return Ok(());
    }
    convert(config, &dirs.db, &dirs.wal).map_err(|fault| {
        fault.leading_to(format!(
            "cannot convert etcd's data directory {}: {}",
            config.data_dir.display(),
            fault.cause()
        ))
    })
}

/// etcd's WAL beside a missing or unrecognisable database counts, or the server would start with an
/// empty store. An I/O error does not: opening the checkpoint reports it.
fn belongs_to_etcd(dirs: &DataDir) -> bool {
    let db = &dirs.db;
    let mut head = Vec::new();
    match File::open(db).and_then(|file| file.take(32).read_to_end(&mut head)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return false,
        _ => {}
    }
    let has_checkpoint_magic = crate::backup::is_checkpoint(&head);
    // After a conversion, etcd's WAL stays behind. A member that has run since may have lost its
    // checkpoint, or set it aside.
    let has_run = dirs.repair_log().exists();
    let is_checkpoint =
        has_checkpoint_magic || (has_run || !head.is_empty()) && db.with_extension("etcd").exists();
    bbolt::has_magic(&head)
        || !is_checkpoint && list_files(&dirs.wal).is_ok_and(|files| !files.is_empty())
}

fn convert(config: &Config, db: &Path, wal_dir: &Path) -> Result<(), Fault> {
    let source = EtcdMember::open(&config.dirs().member, Some(wal_dir), config)?;
    if !config.force_new_cluster {
        source.check_peers(&config.peer_tls, OnTlsFailure::Ignore)?;
    }
    log::info!(
        path:% = config.data_dir.display(), version:% = source.rules.version, bytes = source.database.size();
        "converting etcd's data directory"
    );
    crate::server::progress::report("converting etcd's data directory");
    let survey = source.survey(&|_, _, _| {})?;
    remove_unfinished_checkpoints(parent(db))?;
    space::check(parent(db), source.summary(&survey).store_bytes, config.quota_backend_bytes)?;
    let (staged, warnings) = source.stage(&survey, db, wal_dir, WAL_NUMBER, &|_, _, _| {})?;
    for warning in &warnings {
        log::warn!("{warning}");
    }
    let original = db.with_extension("etcd");
    keep_original(db, &original)?;
    let stats = staged.install()?.stats();
    log::info!(
        revision = stats.current, keys = stats.keys, original:% = original.display();
        "converted etcd's data directory; its original files are kept, and are not used again"
    );
    Ok(())
}

/// Frees the space that an interrupted conversion has taken, so that it counts as available.
fn remove_unfinished_checkpoints(dir: &Path) -> Result<(), Fault> {
    let names = OsDisk.list(dir).at("list", dir)?;
    let mut unfinished = names
        .iter()
        .filter(|name| name.starts_with("db.") && name.ends_with(".new"))
        .map(|name| dir.join(name));
    unfinished.try_for_each(|path| fs::remove_file(&path).at("remove", &path))
}

/// Makes `original` a durable hard link to `db`.
fn keep_original(db: &Path, original: &Path) -> Result<(), Fault> {
    let inode = |path: &Path| fs::symlink_metadata(path).map(|metadata| metadata.ino()).ok();
    if inode(original) != inode(db) {
        // An earlier link is outdated if etcd has run since and replaced its database, as
        // defragmentation does.
        if inode(original).is_some() {
            fs::remove_file(original).at("remove", original)?;
        }
        fs::hard_link(db, original).at("create the hard link", original)?;
    }
    sync_dir(parent(db))
}
