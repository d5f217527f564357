//! Converts the data directory of a stopped member of etcd 3.4 to 3.7.
//!
//! Each member converts alone and keeps its Raft state: its ids, term and vote, and its log, entry
//! for entry. To Raft, stopping all members and converting each is therefore a restart of the
//! cluster, and its proof applies unchanged. No acknowledged write is lost if the state is read
//! correctly (below, and `plan.rs`), each entry keeps its effect (`request.rs`), and the switch is
//! atomic (`startup.rs`).
//!
//! | Module | Job |
//! |---|---|
//! | [`record`], [`mod@log`] | Read the records of the WAL; find the entries that survive |
//! | [`database`], [`members`], [`v2`] | Decode the database's metadata, the membership and the v2 store |
//! | [`v2_request`], [`v2_keys`] | Decode a request of the v2 API; track its keys and their expiry |
//! | [`request`] | Translate an entry |
//! | [`plan`] | Decide what is committed, and refuse what cannot be converted |
//! | [`convert`] | Write and verify the new files |
//! | [`peers`] | Detect members that still run etcd |
//! | [`startup`] | Convert in place when the server starts |
//! | [`update`] | Give the member a newer state, when a switch is rolled back |
//!
//! # Where the state is read
//!
//! - **Keys, history, leases, alarms, users, roles:** the database, as of its consistent index.
//!   That is `snap/db`, or `snap/INDEX.snap.db` if etcd had received a Raft snapshot and not yet
//!   renamed it.
//! - **Ids, term, vote, commit index, later entries:** the WAL. An entry replaces any at its index
//!   and all after it; a received snapshot replaces a log that conflicts with it.
//! - **Members, 3.6 and 3.7:** the database.
//! - **Members, 3.4 and 3.5:** the v2 store in the newest readable `.snap` file, plus the entries
//!   after it. The database can list members of an earlier cluster.
//!
//! An unreadable record ends the WAL only if it is in the last file, and is cut short or has a
//! blank sector. Even then it is corruption if entries, a hard state and one more record follow,
//! because etcd syncs such a write before it starts the next. Corruption of the very last writes is
//! indistinguishable from a torn write. The database's data pages have no checksums: the conversion
//! checks their structure and every row's fields, but only the comparison between members can
//! detect a changed value.

mod convert;
mod database;
mod log;
mod members;
mod peers;
mod plan;
mod record;
mod request;
mod startup;
mod update;
mod v2;
mod v2_keys;
mod v2_request;

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use self::database::Version;
use self::log::Log;
use self::plan::Plan;
use self::request::Rules;
use super::Summary;
use super::survey::Survey;
use crate::backup::Progress;
use crate::backup::schema;
use crate::bbolt::Database;
use crate::config::{Config, Tls};
use crate::data_dir::DataDir;
use crate::error::{Fault, IoContext as _};
use crate::pb::etcdserverpb::Member;
use crate::pending_file::parent;
use crate::raft::{Index, LogId};
use peers::OnTlsFailure;

pub use startup::prepare_data_dir;

/// A data directory of etcd that has been read and found convertible. etcd cannot open it while
/// this value exists.
pub struct EtcdMember {
    /// The file that `database` reads.
    path: PathBuf,
    database: Database,
    log: Log,
    rules: Rules,
    plan: Plan,
    _lock: File,
}

impl EtcdMember {
    /// Locks and reads a `member` directory, without changing it. `config` supplies the flags that
    /// etcd's entries depend on.
    ///
    /// # Errors
    /// If the directory is in use, incomplete, corrupt, of an unknown version, or holds keys of the
    /// v2 API.
    pub fn open(
        member: &Path,
        wal_dir: Option<&Path>,
        config: &Config,
    ) -> Result<EtcdMember, Fault> {
        let DataDir { db, wal, .. } = DataDir::of_member(member).with_wal(wal_dir);
        let lock = lock(&db)?;
        let log = Log::scan(&wal)?;
        let (path, database, version) = open_current_database(&db, &log)?;
        let min_lease_ttl_secs = i64::try_from(config.min_lease_ttl.as_secs()).unwrap_or(i64::MAX);
        let rules = Rules { version, cluster_id: log.identity.cluster_id, min_lease_ttl_secs };
        let snap_dir = parent(&db);
        let max_learners = config.max_learners;
        let plan = Plan::make(&plan::Inputs {
            database: &database,
            log: &log,
            snap_dir,
            rules: &rules,
            max_learners,
        })?;
        Ok(EtcdMember { path, database, log, rules, plan, _lock: lock })
    }

    /// Fails if another member still runs etcd.
    pub(crate) fn check_peers_stopped(&self, config: &Config) -> Result<(), Fault> {
        self.check_peers(&config.peer_tls, OnTlsFailure::Refuse)
    }

    fn check_peers(&self, tls: &Tls, on_tls_failure: OnTlsFailure) -> Result<(), Fault> {
        let mut members = self.plan.members.list();
        members.retain(|member| member.id.0 != self.log.identity.member_id);
        // The members of a restored cluster have no common past, so the peer URLs may still belong
        // to the old one.
        if members.is_empty() || self.plan.is_fresh_restore {
            Ok(())
        } else {
            peers::check_stopped(&members, tls, on_tls_failure)
        }
    }

    /// The id of the member's cluster.
    pub fn cluster_id(&self) -> u64 {
        self.log.identity.cluster_id
    }

    /// The voters and learners at the end of the log.
    pub fn members(&self) -> Vec<Member> {
        self.plan.members.list().iter().map(Member::from).collect()
    }

    /// The last entry of etcd's log. Every write changes it, including those that leave the
    /// revision unchanged.
    pub fn last_entry(&self) -> LogId {
        self.plan.last
    }

    /// Reads the database, which lacks the entries that only the WAL has.
    pub(super) fn survey(&self, progress: Progress<'_>) -> Result<Survey, Fault> {
        Survey::of_etcd(&self.database, progress).map_err(|fault| self.in_db(&fault))
    }

    /// Describes the database of `survey`, with the space that the WAL's entries add.
    pub(super) fn summary(&self, survey: &Survey) -> Summary {
        let description = format!("etcd {} data directory", self.rules.version);
        let summary = survey.summary(&description, self.notes());
        Summary { store_bytes: summary.store_bytes + self.plan.tail_bytes, ..summary }
    }

    fn notes(&self) -> Vec<String> {
        let Plan { base, last, members, has_peers, .. } = &self.plan;
        let tail = last.index.0 - base.index.0;
        let members = members.list().len();
        let tail = (tail > 0).then(|| {
            format!("{tail} WAL entries follow the state in etcd's database, and are converted too")
        });
        let peers = has_peers.then(|| {
            format!("this is one of {members} members: stop etcd on all of them, and convert each")
        });
        tail.into_iter().chain(peers).collect()
    }

    /// Adds the database's path to a fault about its contents.
    fn in_db(&self, fault: &Fault) -> Fault {
        in_file(&self.path, fault)
    }
}

fn in_file(path: &Path, fault: &Fault) -> Fault {
    fault.leading_to(format!("{}: {}", path.display(), fault.cause()))
}

/// Takes the lock that a running etcd holds on its database.
fn lock(db: &Path) -> Result<File, Fault> {
    let file = File::open(db).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Fault::new(format!(
            "the database {} is missing. Put it back, or delete the WAL too in order to start with an empty store",
            db.display()
        )),
        _ => Fault::io("open", db, &error),
    })?;
    let is_locked_elsewhere = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    // Another process may have replaced the file and released its lock since the file was opened.
    let inode = |metadata: io::Result<fs::Metadata>| metadata.map(|metadata| metadata.ino()).ok();
    if is_locked_elsewhere || inode(file.metadata()) != inode(fs::metadata(db)) {
        return Err(Fault::new(format!(
            "{} is in use by another process. Stop etcd first",
            db.display()
        )));
    }
    Ok(file)
}

/// Opens `db`, or the database of a Raft snapshot that etcd had received and not yet renamed to
/// `db`.
fn open_current_database(db: &Path, log: &Log) -> Result<(PathBuf, Database, Version), Fault> {
    let (database, version, index) = open_database(db)?;
    let snapshot = log.snapshots.last().map_or(Index(0), |last| last.index);
    if index >= snapshot {
        return Ok((db.to_owned(), database, version));
    }
    let received = db.with_file_name(format!("{:016x}.snap.db", snapshot.0));
    if received.exists()
        && let (database, version, index) = open_database(&received)?
        && index >= snapshot
    {
        return Ok((received, database, version));
    }
    Err(Fault::new(format!(
        "{} is outdated: it ends at entry {index}, but the WAL has a snapshot at {snapshot}",
        db.display()
    )))
}

/// Returns the database at `path`, its version and its consistent index.
fn open_database(path: &Path) -> Result<(Database, Version, Index), Fault> {
    let file = File::open(path).at("open", path)?;
    let open = || {
        let database = Database::open(file)?;
        schema::check_buckets(&database)?;
        let version = Version::of(&database)?;
        let index = database::consistent_index(&database)?;
        Ok((database, version, index))
    };
    open().map_err(|fault| in_file(path, &fault))
}
