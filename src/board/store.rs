//! Inspects the store of the stopped service, and moves an unused one aside.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use super::service::Service;
use crate::backup::{StoppedMember, Verified, parent, sync_dir};
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::escape::shell_word;
use crate::pb::etcdserverpb::Member;
use crate::terminal::Exit;

/// The contents of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// There is no store.
    Missing,
    /// The store cannot be read, for this reason.
    Unreadable(String),
    /// An intact store.
    Intact {
        cluster_id: u64,
        member_id: u64,
        /// Whether the store lists its own member and no other.
        is_alone: bool,
        /// The first evidence that the store has been used, as a phrase. `None` if there is none.
        usage: Option<&'static str>,
    },
}

/// How far an intact store has come, including the entries whose commit it has not recorded.
#[derive(Default)]
pub struct History {
    pub revision: i64,
    pub last_index: u64,
    pub has_keys: bool,
    pub members: Vec<Member>,
    /// The ids of the removed members.
    pub removed: Vec<u64>,
}

/// The service's store. No server can open it while this value exists, so no write can follow the inspection.
pub struct Store {
    pub contents: Contents,
    /// Default unless the store is intact.
    pub history: History,
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    _lock: Option<StoppedMember>,
}

impl Store {
    /// Locks and reads the store, including the writes that are only in its WAL.
    pub fn inspect(service: &Service) -> Result<Store, Exit> {
        let data_dir = service.variable("ETCD_DATA_DIR")?.map(PathBuf::from).filter(|dir| dir.is_absolute());
        let data_dir = data_dir.ok_or_else(|| Exit::error("bramble.service must set ETCD_DATA_DIR to an absolute path"))?;
        let wal_dir = service.variable("ETCD_WAL_DIR")?.map(PathBuf::from);
        Store::inspect_at(data_dir, wal_dir)
    }

    /// Like [`Store::inspect`], for these directories.
    pub fn inspect_at(data_dir: PathBuf, wal_dir: Option<PathBuf>) -> Result<Store, Exit> {
        let member = DataDir::at(&data_dir).member;
        if !member.try_exists().map_err(|error| Fault::io("read", &member, &error))? {
            return Ok(Store { contents: Contents::Missing, history: History::default(), data_dir, wal_dir, _lock: None });
        }
        let mut stopped = StoppedMember::open(&data_dir, wal_dir.as_deref(), &std::env::temp_dir())?;
        let verified = stopped.verify();
        let history = verified.as_ref().map(history).unwrap_or_default();
        let contents = match verified {
            Ok(verified) => Contents::Intact {
                cluster_id: verified.identity.cluster_id,
                member_id: verified.identity.member_id,
                is_alone: matches!(&verified.view.tables.membership.list()[..], [only] if only.id.0 == verified.identity.member_id),
                usage: usage(&verified),
            },
            Err(fault) => Contents::Unreadable(fault.diagnosis()),
        };
        Ok(Store { contents, history, data_dir, wal_dir, _lock: Some(stopped) })
    }

    /// When the data directory last got or lost an entry, which is no earlier than the store's creation. `None` without a store.
    pub fn modified(&self) -> Option<SystemTime> {
        fs::metadata(&self.data_dir).and_then(|dir| dir.modified()).ok().filter(|_| self.contents != Contents::Missing)
    }

    /// Fails unless [`Store::move_aside`] can take the whole store away in one rename.
    pub fn check_is_movable(&self) -> Result<(), Exit> {
        match self.wal_dir.is_some() && self.contents != Contents::Missing {
            true => Err(self.refusal("is unused, but its WAL is in a separate directory")),
            false => Ok(()),
        }
    }

    /// Renames the store, if there is one.
    pub fn move_aside(&self) -> Result<(), Exit> {
        if self.contents == Contents::Missing {
            return Ok(());
        }
        let dir = fs::canonicalize(&self.data_dir).map_err(|error| Fault::io("resolve", &self.data_dir, &error))?;
        let member = DataDir::at(&dir).member;
        let rename = |prefix: &PathBuf| {
            let mut names = (1_u32..).map(|number| prefix.with_added_extension(format!("unused-{number}")));
            let target = names.find(|path| !path.exists()).expect("a directory has fewer entries");
            fs::rename(&member, &target).map(|()| target)
        };
        // A later restore needs an empty data directory, but a rename cannot leave one that is a mount point.
        let target = rename(&dir).or_else(|_| rename(&member)).map_err(|error| Fault::io("move", &member, &error))?;
        sync_dir(parent(&target))?;
        sync_dir(&dir)?;
        println_escaped!("Moved the unused store to {}, which you may delete.", target.display());
        Ok(())
    }

    /// The error for a store that is in the way. `problem` follows "the store".
    pub fn refusal(&self, problem: &str) -> Exit {
        Exit::error(format!("the store in {} {problem}. Nothing was changed. {}", self.data_dir.display(), self.how_to_discard()))
    }

    /// The sentence that tells the operator how to give up the store.
    pub fn how_to_discard(&self) -> String {
        let wal = self.wal_dir.as_ref().map(|dir| format!(" empty {},", dir.display())).unwrap_or_default();
        let member = shell_word(&DataDir::at(&self.data_dir).member);
        format!("To give up that store, run `systemctl stop bramble; mv -T {member} /root/member.old`,{wal} and install again")
    }
}

fn history(Verified { stats, view, last_index, .. }: &Verified) -> History {
    let members = &view.tables.membership;
    History {
        revision: stats.current,
        last_index: last_index.0,
        has_keys: stats.keys > 0,
        members: members.list().iter().map(Member::from).collect(),
        removed: members.removed().map(|id| id.0).collect(),
    }
}

fn usage(Verified { stats, view, .. }: &Verified) -> Option<&'static str> {
    let members = &view.tables.membership;
    let evidence = [
        (members.list().len() != 1 || members.removed().next().is_some(), "has had other members"),
        (stats.keys > 0, "holds keys"),
        (!view.leases.is_empty(), "holds leases"),
        (view.tables.auth.is_used(), "has had users or roles"),
        // Deleted keys leave their revisions behind. So does a power cut, which may have destroyed writes.
        (stats.current > 1, "has had writes, or a power cut"),
    ];
    evidence.into_iter().find_map(|(is_found, phrase)| is_found.then_some(phrase))
}
