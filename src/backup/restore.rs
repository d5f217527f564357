//! Creates a member's data directory from a snapshot.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use super::Progress;
use super::import::{Imported, import};
use super::input::{self, HashCheck};
use super::output::{lock, parent, sync_dir};
use crate::config::Config;
use crate::error::Fault;
use crate::host::{Disk, Host, OsDisk};
use crate::mvcc::Revision;
use crate::server::offline::CheckpointBuilder;
use crate::server::{Member, cluster_id, member_id};
use crate::wal::{Identity, Wal};

/// The name of `member` while it is built. It is inside the data directory, which may be a mount point.
pub const STAGING_DIR: &str = "member.restoring";
/// Entries that hold no member's state. `fixtures` has the certificates of `--auto-tls`.
const IGNORED_ENTRIES: [&str; 3] = ["lost+found", "fixtures", STAGING_DIR];

/// Options of [`restore`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Accepts a snapshot whose SHA-256 is missing or wrong.
    pub skip_hash_check: bool,
    /// If not 0, raises the revision by this much and compacts all history, so that watchers re-list.
    pub bump_revision: u64,
}

/// The result of [`restore`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The ids of the new member and its cluster.
    pub identity: Identity,
    /// The store's revision.
    pub revision: i64,
    /// Number of live keys.
    pub keys: usize,
    /// One sentence for each part of the snapshot that was not restored.
    pub warnings: Vec<String>,
}

/// Restores `snapshot` into the directories of `config`, as a member of the new cluster that `config` describes.
///
/// # Errors
/// If the snapshot is unusable, a directory holds data, or the disk fails. Existing data is never changed.
pub fn restore(snapshot: &Path, config: &Config, options: RestoreOptions, progress: Progress<'_>) -> Result<Restored, Fault> {
    let (identity, members) = new_cluster(config)?;
    let staging = Staging::create(&config.data_dir, config.wal_dir.as_deref())?;
    let build = || {
        let check = if options.skip_hash_check { HashCheck::Skip } else { HashCheck::Required };
        let database = input::open(snapshot, &staging.member, check, progress)?;
        let mut checkpoint = CheckpointBuilder::create(&staging.member.join("snap/db"), database.size())?;
        let Imported { mut state, warnings } = import(&database, members, &mut checkpoint, progress)?;
        drop(database);
        if options.bump_revision > 0 {
            // Half of the range stays free for the writes to come.
            let bumped = state.revision.checked_add_unsigned(options.bump_revision).filter(|sum| *sum <= Revision::MAIN_MAX / 2);
            state.revision =
                bumped.ok_or_else(|| Fault::new("--bump-revision is too large: the revision must stay below 2^61"))?;
            state.compacted = state.revision;
        }
        let stats = checkpoint.install(state, identity, &staging.wal)?;
        Ok(Restored { identity, revision: stats.current, keys: stats.keys, warnings })
    };
    let restored = build().map_err(|fault: Fault| Fault::new(format!("cannot restore {snapshot:?}: {}", fault.cause())))?;
    staging.commit()?;
    Ok(restored)
}

/// Derives the ids from the flags as etcd does, so that every member arrives at the same cluster.
fn new_cluster(config: &Config) -> Result<(Identity, Vec<Member>), Fault> {
    config.verify_bootstrap(crate::net::reach::addresses)?;
    let member = |(name, urls): &(String, Vec<String>)| Member {
        name: name.clone(),
        ..Member::new(member_id(urls, &config.initial_cluster_token), urls.clone(), false)
    };
    let members: Vec<Member> = config.initial_cluster.iter().map(member).collect();
    let own = members.iter().find(|member| member.name == config.name).expect("verify_bootstrap found the name");
    Ok((Identity { cluster_id: cluster_id(members.iter().map(|member| member.id)), member_id: own.id.0 }, members))
}

/// The directories of a restore in progress. Dropping it before [`Staging::commit`] removes what the restore created.
struct Staging {
    data_dir: PathBuf,
    member: PathBuf,
    wal: PathBuf,
    /// Directories that did not exist before, innermost first.
    created: Vec<PathBuf>,
    is_committed: bool,
    /// Excludes a concurrent restore.
    _lock: File,
}

impl Staging {
    fn create(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Staging, Fault> {
        let absolute = |dir: &Path| std::path::absolute(dir).map_err(|error| Fault::io("resolve", dir, &error));
        let create = |dir: &Path| OsDisk.create_dir(dir).map_err(|error| Fault::io("create", dir, &error));
        if let Some(wal_dir) = wal_dir {
            check_empty("wal-dir", wal_dir)?;
        }
        let data = absolute(data_dir)?;
        let member = data.join(STAGING_DIR);
        let wal = wal_dir.map_or_else(|| Ok(data.join("member/wal")), absolute)?;
        let wal = wal.strip_prefix(data.join("member")).map_or_else(|_| wal.clone(), |inside| member.join(inside));
        let created = wal.ancestors().chain(data.ancestors()).filter(|dir| !dir.exists()).map(Path::to_owned).collect();
        create(&data)?;
        let dir = File::open(&data).map_err(|error| Fault::io("open", &data, &error))?;
        lock(&dir, data_dir)?;
        check_empty("data-dir", data_dir)?;
        if member.exists() {
            fs::remove_dir_all(&member).map_err(|error| Fault::io("remove", &member, &error))?;
        }
        let staging = Staging { data_dir: data, member, wal, created, is_committed: false, _lock: dir };
        create(&staging.member.join("snap"))?;
        // After a power cut, the staging directory must still be there to keep the server from starting empty.
        sync_dir(&staging.data_dir)?;
        Ok(staging)
    }

    fn commit(mut self) -> Result<(), Fault> {
        // The operator restores as root, but the service runs as the owner of the data directory.
        let owner = fs::metadata(&self.data_dir).map_err(|error| Fault::io("stat", &self.data_dir, &error))?;
        if rustix::process::geteuid().is_root() && owner.uid() != 0 {
            for dir in [&self.wal, &self.member] {
                let changed = dir.canonicalize().and_then(|dir| chown_tree(&dir, &owner));
                changed.map_err(|error| Fault::io("change the owner of", dir, &error))?;
            }
        }
        sync_dir(&self.member)?;
        self.created.iter().try_for_each(|dir| sync_dir(parent(dir)))?;
        // This fails if a server has created `member` meanwhile.
        fs::rename(&self.member, self.data_dir.join("member")).map_err(|error| Fault::io("rename", &self.member, &error))?;
        self.is_committed = true;
        sync_dir(&self.data_dir)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if self.is_committed {
            return;
        }
        // Errors are ignored: the caller reports the original one, and the server refuses to start on what remains.
        let _ = Wal::remove(&Host::real(), &self.wal);
        let _ = fs::remove_dir_all(&self.member);
        self.created.iter().for_each(|dir| _ = fs::remove_dir(dir));
    }
}

fn check_empty(flag: &str, dir: &Path) -> Result<(), Fault> {
    let cause = match OsDisk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => error.to_string(),
        Ok(names) => match names.iter().find(|name| !IGNORED_ENTRIES.contains(&name.as_str())) {
            Some(name) => format!("it contains {name:?}. Move that away, or choose another directory"),
            None => return Ok(()),
        },
    };
    Err(Fault::new(format!("{flag} {dir:?} not empty or could not be read: {cause}")))
}

/// Children come first, so that the new owner cannot swap entries during the walk.
fn chown_tree(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| chown_tree(&entry?.path(), owner))?;
    }
    lchown(path, Some(owner.uid()), Some(owner.gid()))
}
