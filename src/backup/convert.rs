//! Lets the server start on a directory made by etcd's own `etcdutl snapshot restore`.
//!
//! The new checkpoint and WAL are written beside etcd's files, and one rename of `snap/db` commits the conversion. After a crash
//! before that rename, the directory is still etcd's, and the next start converts it again.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::import::{Imported, import};
use super::input::{self, HashCheck};
use super::output::{lock, parent};
use super::restore::STAGING_DIR;
use crate::bbolt;
use crate::config::Config;
use crate::error::Fault;
use crate::server::offline::CheckpointBuilder;

/// Converts the data directory if etcdutl restored it. Call this before the server opens the directory.
///
/// # Errors
/// If a restore into the directory has not finished, or if the directory is etcd's and cannot be converted.
pub fn prepare_data_dir(config: &Config) -> Result<(), Fault> {
    let (member, staging) = (config.data_dir.join("member"), config.data_dir.join(STAGING_DIR));
    if !member.exists() && staging.exists() {
        return Err(Fault::new(format!(
            "a restore into {} has not finished. Run `bramble snapshot restore` again, or delete {} to start with an empty store",
            config.data_dir.display(),
            staging.display()
        )));
    }
    let db = member.join("snap/db");
    // If the file is unreadable, opening the checkpoint reports that.
    let Some(file) = File::open(&db).ok().filter(is_bbolt) else { return Ok(()) };
    let wal_dir = config.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
    // A running etcd holds the same lock.
    let converted = lock(&file, &db).and_then(|()| convert(&db, &wal_dir));
    converted
        .map_err(|fault| Fault::new(format!("{} is a database of etcd and cannot be converted: {}", db.display(), fault.cause())))
}

fn is_bbolt(file: &File) -> bool {
    let mut header = [0; 32];
    file.read_exact_at(&mut header, 0).is_ok() && bbolt::has_magic(&header)
}

fn convert(db: &Path, wal_dir: &Path) -> Result<(), Fault> {
    let (identity, members) = super::etcd_wal::read_restored_cluster(wal_dir)?;
    // etcdutl has checked the SHA-256 and removed it.
    let database = input::open(db, parent(db), HashCheck::Skip, &|_, _, _| {})?;
    log::info!(path:% = db.display(), bytes = database.size(); "converting a data directory restored by etcdutl");
    let mut checkpoint = CheckpointBuilder::create(db, database.size())?;
    let Imported { state, warnings } = import(&database, members, &mut checkpoint, &|_, _, _| {})?;
    warnings.iter().for_each(|warning| log::warn!("{warning}"));
    let original = db.with_extension("etcd");
    if !original.exists() {
        fs::hard_link(db, &original).map_err(|error| Fault::io("create", &original, &error))?;
    }
    let stats = checkpoint.install_beside_etcd(state, identity, wal_dir)?;
    log::info!(
        revision = stats.current, keys = stats.keys, original:% = original.display();
        "converted the data directory; etcd's original database is no longer needed"
    );
    Ok(())
}
