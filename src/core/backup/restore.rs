//! Creates a member's data directory from a snapshot.

use super::Progress;
use super::encryption::Identities;
use super::import::{Imported, import};
use super::input::{Backup, HashCheck, ReadOptions};
use super::ledger::Ledger;
use super::lineage::Origin;
use super::staging::Staging;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::mvcc::Revision;
use crate::server::offline::CheckpointBuilder;
use crate::server::{Member, cluster_id, member_id};
use crate::wal::Identity;

/// Options of [`restore`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    /// Accepts a snapshot whose SHA-256 is missing or wrong.
    pub skip_hash_check: bool,
    /// If not 0, raises the revision by this much and compacts all history, so that watchers
    /// re-list.
    pub bump_revision: u64,
}

/// The result of [`restore`].
#[derive(Clone, Debug)]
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

/// Restores the backup that `open` returns into the directories of `config`, as a member of the new
/// cluster that `config` describes. `source` names the backup in errors.
///
/// # Errors
/// If the backup is unusable, a directory holds data, or the disk fails. Existing data is never
/// changed.
pub fn restore(
    source: &str,
    open: &dyn Fn(ReadOptions<'_>) -> Result<Backup, Fault>,
    identities: &Identities,
    config: &Config,
    options: RestoreOptions,
    progress: Progress<'_>,
) -> Result<Restored, Fault> {
    let cluster = new_cluster(config)?;
    let staging = Staging::create(&config.data_dir, config.wal_dir.as_deref())?;
    let check = if options.skip_hash_check { HashCheck::Skip } else { HashCheck::Required };
    let build = || -> Result<Restored, Fault> {
        let backup = open(ReadOptions { identities, scratch: &staging.member, check })?;
        let mut restored =
            backup.build(&staging.dirs(), cluster, options.bump_revision, progress)?;
        restored.warnings.extend(backup.describe_attachments());
        Ok(restored)
    };
    let restored = build()
        .map_err(|fault| Fault::new(format!("cannot restore {source}: {}", fault.cause())))?;
    staging.commit()?;
    Ok(restored)
}

impl Backup {
    /// Like [`restore`], for a backup that is open and checked. The result repeats the backup's
    /// warnings.
    pub fn restore(
        &self,
        config: &Config,
        options: RestoreOptions,
        progress: Progress<'_>,
    ) -> Result<Restored, Fault> {
        let cluster = new_cluster(config)?;
        let staging = Staging::create(&config.data_dir, config.wal_dir.as_deref())?;
        let restored = self
            .build(&staging.dirs(), cluster, options.bump_revision, progress)
            .map_err(|fault| Fault::new(fault.cause()))?;
        staging.commit()?;
        Ok(restored)
    }

    /// A sentence for a command that leaves the attachments in the backup, if there are any.
    pub(crate) fn describe_attachments(&self) -> Option<String> {
        let first = self.attachments.first()?.path();
        let files = match self.attachments.len() {
            1 => format!("the file {first:?}"),
            count => format!("{count} files, such as {first:?}"),
        };
        Some(format!("the backup also carries {files}, which `bramble snapshot files` extracts"))
    }

    /// Writes the checkpoint, the WAL and the ledger of `dirs`.
    pub(super) fn build(
        &self,
        dirs: &DataDir,
        (identity, members): (Identity, Vec<Member>),
        bump_revision: u64,
        progress: Progress<'_>,
    ) -> Result<Restored, Fault> {
        let mut checkpoint = CheckpointBuilder::create(&dirs.db, self.database.size(), false)?;
        let Imported { mut state, warnings } =
            import(&self.database, members, &mut checkpoint, progress)?;
        let from = state.revision;
        if bump_revision > 0 {
            // Half of the range stays free for the writes to come.
            let bumped = state
                .revision
                .checked_add_unsigned(bump_revision)
                .filter(|sum| *sum <= Revision::MAIN_MAX / 2);
            state.revision = bumped.ok_or_else(|| {
                Fault::new("--bump-revision is too large: the revision must stay below 2^61")
            })?;
            state.compacted = state.revision;
        }
        let stats = checkpoint.install(state, identity, &dirs.wal, &mut |_, _| {})?.stats();
        let mut ledger = Ledger::load(&dirs.member);
        ledger.set_origin(Origin::Restored { from, to: stats.current });
        ledger.save();
        Ok(Restored {
            identity,
            revision: stats.current,
            keys: stats.keys,
            warnings: [self.warnings.clone(), warnings].concat(),
        })
    }
}

/// Derives the ids from the flags as etcd does, so that every member arrives at the same cluster.
pub fn new_cluster(config: &Config) -> Result<(Identity, Vec<Member>), Fault> {
    config.verify_bootstrap(crate::net::reach::addresses)?;
    let member = |(name, urls): &(String, Vec<String>)| Member {
        name: name.clone(),
        ..Member::new(member_id(urls, &config.initial_cluster_token), urls.clone(), false)
    };
    let members: Vec<Member> = config.initial_cluster.iter().map(member).collect();
    let own = members
        .iter()
        .find(|member| member.name == config.name)
        .expect("verify_bootstrap found the name");
    Ok((
        Identity {
            cluster_id: cluster_id(members.iter().map(|member| member.id)),
            member_id: own.id.0,
        },
        members,
    ))
}
