//! Inspects a store, including the writes that are only in its WAL, and moves one aside.

mod aside;
mod copy;

use std::fmt;
use std::path::Path;

use bramble_core::backup::{Contents, scratch_dir};
use bramble_core::config::Config;
use bramble_core::data_dir::DataDir;
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::pb::etcdserverpb::Member;
use bramble_core::server::offline::{Condition, Salvage, StoppedMember, Verified, check_stopped};
use bramble_core::server::{Bootstrap, Skip};

use crate::terminal::{Result, failure};

pub use aside::{
    Aside, Part, allow_empty_start, block_empty_start, discard_staging, first_unused, move_aside,
    move_files_aside,
};
pub use copy::copy_tree;

/// How often a running member is copied before its corruption is believed.
const COPY_ATTEMPTS: usize = 3;

/// Locks the store of the stopped service that has `config`.
pub fn open_stopped(config: &Config) -> Result<StoppedMember, Fault> {
    StoppedMember::open(&config.data_dir, config.wal_dir.as_deref(), &scratch_dir(&config.data_dir))
}

/// The state of a data directory.
#[derive(Clone)]
pub enum Store {
    Missing,
    /// The first start is in progress or was interrupted, and has stored nothing.
    Unfinished,
    /// No consistent state is left, for this reason.
    Unreadable(String),
    /// The store is corrupt, and this state can be salvaged from it.
    Corrupt {
        contents: Contents,
        cause: String,
        losses: Vec<String>,
        skips: Vec<Skip>,
    },
    Intact(Summary),
}

/// How far an intact store has come, including the entries whose commit it has not recorded.
#[derive(Clone, Default)]
pub struct Summary {
    pub cluster_id: u64,
    pub member_id: u64,
    pub revision: i64,
    pub keys: usize,
    pub last_index: u64,
    pub members: Vec<Member>,
    /// The ids of the removed members.
    pub removed: Vec<u64>,
    /// `None` if the store has never been used.
    pub usage: Option<Usage>,
    /// Present if the store holds a k3s cluster.
    pub bootstrap: Option<Bootstrap>,
    /// The skips since the checkpoint, including one that the next start would make.
    pub skips: Vec<Skip>,
}

/// The first evidence that a store has been used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    Members,
    Keys,
    Leases,
    Auth,
    /// Deleted keys leave their revisions behind. So does a power cut, which may have destroyed
    /// writes.
    OnlyRevisions,
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Usage::Members => "has had other members",
            Usage::Keys => "holds keys",
            Usage::Leases => "holds leases",
            Usage::Auth => "has had users or roles",
            Usage::OnlyRevisions => "has had writes, or a power cut",
        })
    }
}

impl Store {
    /// Reads the service's store, whether its member runs or not. Fails if the store is
    /// unavailable, and so may be intact.
    pub fn inspect(config: &Config) -> Result<Store> {
        let mut read = Ok(Store::Missing);
        // A copy may be torn, and a service that keeps failing holds its lock only now and then.
        for _ in 0..COPY_ATTEMPTS {
            read = match Store::lock(&config.data_dir, config.wal_dir.as_deref()) {
                Ok((store, _lock)) => return Ok(store),
                Err(_) if check_stopped(&config.data_dir).is_err() => {
                    let copy = copy::of_running(config, &scratch_dir(&config.data_dir))?;
                    let mut member =
                        StoppedMember::open(copy.path(), None, &scratch_dir(copy.path()))?;
                    member.is_live_copy = true;
                    Store::read(&mut member)
                }
                Err(fault) if fault.is_from_disk() => Ok(Store::Unreadable(fault.diagnosis())),
                Err(fault) => Err(fault),
            };
            if matches!(read, Ok(Store::Intact(_) | Store::Unfinished)) {
                break;
            }
        }
        read.map_err(|fault| {
            failure(format!("cannot inspect the store, which may be intact: {}", fault.cause())).remedy(format!(
                "Remove the cause. To give the store up instead, stop the service and move {} out of its directory",
                config.dirs().member.display()
            ))
        })
    }

    /// Reads a stopped member. No server can open it while the second value exists, so no write can
    /// follow the inspection.
    pub fn lock(
        data_dir: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<(Store, Option<StoppedMember>), Fault> {
        let member = DataDir::at(data_dir).member;
        if !member.try_exists().at("read", &member)? {
            return Ok((Store::Missing, None));
        }
        let mut member = StoppedMember::open(data_dir, wal_dir, &scratch_dir(data_dir))?;
        Ok((Store::read(&mut member)?, Some(member)))
    }

    /// Reads a `member` directory under another name, which no server opens.
    pub fn of_member(dir: &Path) -> Result<Store, Fault> {
        Store::read(&mut StoppedMember::open(dir, None, &scratch_dir(dir))?)
    }

    /// The summary of an intact store.
    pub fn intact(&self) -> Option<&Summary> {
        match self {
            Store::Intact(summary) => Some(summary),
            Store::Missing | Store::Unfinished | Store::Unreadable(_) | Store::Corrupt { .. } => {
                None
            }
        }
    }

    fn read(member: &mut StoppedMember) -> Result<Store, Fault> {
        if member.is_unfinished() {
            return Ok(Store::Unfinished);
        }
        Ok(match member.inspect()? {
            Condition::Intact(verified) => Store::Intact(Summary::of(&verified)),
            Condition::Corrupt { defect, salvage: Salvage { stats, losses, view, .. } } => {
                Store::Corrupt {
                    contents: Contents { revision: stats.current, keys: stats.keys },
                    cause: defect.diagnosis(),
                    skips: view.skips,
                    losses,
                }
            }
            Condition::Lost(fault) => Store::Unreadable(fault.diagnosis()),
        })
    }
}

impl Summary {
    fn of(verified: &Verified) -> Summary {
        let members = &verified.view.tables.membership;
        Summary {
            cluster_id: verified.identity.cluster_id,
            member_id: verified.identity.member_id,
            revision: verified.stats.current,
            keys: verified.stats.keys,
            last_index: verified.last_index.0,
            members: members.list().iter().map(Member::from).collect(),
            removed: members.removed().map(|id| id.0).collect(),
            usage: usage(verified),
            bootstrap: verified.bootstrap.clone(),
            skips: verified.view.skips.clone(),
        }
    }

    pub fn contents(&self) -> Contents {
        Contents { revision: self.revision, keys: self.keys }
    }

    /// Whether the store has more to lose than its revision.
    pub fn has_contents(&self) -> bool {
        self.usage.is_some_and(|usage| usage != Usage::OnlyRevisions)
    }

    /// Whether the store lists its own member and no other.
    pub fn is_alone(&self) -> bool {
        matches!(&self.members[..], [only] if only.id == self.member_id)
    }
}

fn usage(Verified { stats, view, .. }: &Verified) -> Option<Usage> {
    let members = &view.tables.membership;
    let evidence = [
        (members.list().len() != 1 || members.removed().next().is_some(), Usage::Members),
        (stats.keys > 0, Usage::Keys),
        (!view.leases.is_empty(), Usage::Leases),
        (view.uses_auth(), Usage::Auth),
        (stats.current > 1, Usage::OnlyRevisions),
    ];
    evidence.into_iter().find_map(|(is_found, usage)| is_found.then_some(usage))
}
