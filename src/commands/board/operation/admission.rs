//! Decides which command may follow an unfinished one. This module does no I/O.
//!
//! A command is refused if it could lose the writes that the unfinished one guards, or would keep
//! that one from continuing. The commands that recover from a dead disk or board stay available, or
//! follow one explicit step that the refusal names.
//!
//! Each interrupted command makes these commands refuse:
//!
//! - **`restore`:** `cluster install`, and `k3s` without `--fresh`.
//! - **`disk`, after it has moved the store:** all others.
//! - **`k3s switch` or `leave`:** `disk`, unless the store's disk is lost; `cluster` on a single
//!   board.
//! - **The same with `--ssh`:** all but `backup`, except while Bramble's cluster has the data.
//! - **`backup`, `undo`, `cluster install`, `recover`, `rejoin`, or `disk` at another step:**
//!   `k3s`.
//!
//! An `undo` that would stop k3s refuses in all but the last case.

/// A command that changes this board.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Backup,
    Restore,
    /// `restore --volumes`, whose record is the step that remains.
    Volumes,
    Disk,
    Install,
    Recover,
    Rejoin,
    /// `k3s switch` or `k3s leave` of one server.
    Switch,
    /// `k3s switch --fresh`, which gives the store up.
    Fresh,
    /// This board's part in a change of several servers.
    Servers,
    /// An `undo` that stops k3s.
    Undo,
}

/// The state in which an unfinished command has left the board.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The command has begun, but the service's store is the only one that counts.
    Begun(Kind),
    /// `restore` is replacing the store.
    Restoring,
    /// `disk` has the store on the new disk, while the service still has the old directory.
    Moved,
    /// One server is changing its datastore. The record `is_current` unless k3s has been changed
    /// since.
    Switching { is_current: bool },
    /// Several servers are. At some stages, Bramble's cluster `has_the_data`, and may need a repair
    /// before they can go on.
    HandingOver { has_the_data: bool },
}

/// The facts about the service that call for an exception.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// It runs, or has only been given trial settings.
    pub takes_backups: bool,
    pub has_lost_disk: bool,
    pub is_cluster_member: bool,
}

impl Kind {
    /// The command's name, which is also the key of its entry in the journal.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Backup => "backup",
            Kind::Restore | Kind::Volumes => "restore",
            Kind::Disk => "disk",
            Kind::Install => "install",
            Kind::Recover => "recover",
            Kind::Rejoin => "rejoin",
            Kind::Switch | Kind::Fresh | Kind::Servers => "k3s",
            Kind::Undo => "undo",
        }
    }

    /// The commands of which nothing remains to be done once this one has succeeded, because it has
    /// settled the store.
    pub(super) fn completes(self) -> &'static [Kind] {
        match self {
            Kind::Restore => &[Kind::Recover, Kind::Rejoin, Kind::Restore, Kind::Undo],
            Kind::Rejoin => &[Kind::Recover, Kind::Rejoin, Kind::Restore],
            Kind::Install | Kind::Recover => &[Kind::Recover, Kind::Rejoin],
            Kind::Fresh => &[Kind::Restore],
            Kind::Undo => &[Kind::Undo],
            Kind::Backup | Kind::Volumes | Kind::Disk | Kind::Switch | Kind::Servers => &[],
        }
    }
}

impl Progress {
    /// Whether `kind` continues this change of k3s's datastore. Kubernetes may be down until then,
    /// so no other record refuses it.
    pub fn is_continued_by(self, kind: Kind) -> bool {
        matches!(
            (self, kind),
            (Progress::Switching { .. }, Kind::Switch | Kind::Fresh)
                | (Progress::HandingOver { .. }, Kind::Servers)
        )
    }

    /// Whether `kind` may run in this state, unless it continues it.
    pub fn admits(self, kind: Kind, service: Situation) -> bool {
        match (self, kind) {
            (Progress::Restoring | Progress::Begun(Kind::Restore), Kind::Fresh) => true,
            (_, Kind::Switch | Kind::Fresh | Kind::Servers) => false,
            (Progress::Begun(_) | Progress::Switching { is_current: false }, _) => true,
            (_, Kind::Undo | Kind::Volumes) => false,
            (_, Kind::Backup) => service.takes_backups,
            (Progress::HandingOver { has_the_data }, _) => has_the_data,
            (Progress::Moved, _) => kind == Kind::Disk,
            (Progress::Restoring, _) => kind != Kind::Install,
            (Progress::Switching { .. }, Kind::Restore) => true,
            (Progress::Switching { .. }, Kind::Disk) => service.has_lost_disk,
            (Progress::Switching { .. }, Kind::Install | Kind::Recover | Kind::Rejoin) => {
                service.is_cluster_member
            }
        }
    }
}
