//! Decides what `k3s switch` and `k3s leave` do. It performs no I/O.

use std::path::PathBuf;

use crate::board::k3s::datastore::Datastore;
use crate::go::format_bytes;
use crate::migrate::History;
use crate::terminal::Exit;

/// The largest SQLite database whose history is kept, in bytes. A larger one means that kine's compaction has stalled.
const MAX_HISTORY_BYTES: u64 = 256 << 20;
/// The manual's section with the remedy for each refusal.
const REFUSALS: &str = "When the command refuses";

/// The state of the service's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// It is missing, or holds nothing.
    Empty,
    /// An interrupted command has made it from k3s's own datastore, or that datastore from it.
    Copy,
    Data,
    /// It belongs to a cluster of several members.
    Shared,
    Damaged,
}

/// The inputs of both decisions.
#[derive(Clone, Debug)]
pub struct Facts {
    pub datastore: Datastore,
    /// Why Bramble's drop-in cannot select the datastore, as a clause.
    pub obstacle: Option<String>,
    pub is_installed: bool,
    pub store: StoreKind,
    pub is_serving: bool,
    /// Whether either command was interrupted.
    pub is_resumed: bool,
}

/// A datastore that `switch` converts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Own {
    Sqlite(PathBuf),
    Etcd(PathBuf),
}

/// The work of `switch`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Switch {
    Nothing,
    /// k3s has no data, so only its setting changes.
    Select,
    Convert(Own),
    /// k3s has selected Bramble, but may not have started.
    Finish,
}

/// The work of `leave`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leave {
    Nothing,
    Export,
    /// k3s has selected its own datastore, but may not have started.
    Finish,
}

/// A refusal that names `section` of the manual's migration page.
pub fn refusal(cause: &str, section: &str) -> Exit {
    Exit::error(format!("{cause}. Nothing was changed. See \"{section}\" in /usr/share/doc/bramble/docs/migration.md"))
}

/// A refusal whose remedy is in the manual's table of refusals.
pub fn refused(cause: &str) -> Exit {
    refusal(cause, REFUSALS)
}

/// The refusal of an embedded etcd with `count` members, unless that is one.
pub fn check_single_etcd(count: usize) -> Result<(), Exit> {
    match count {
        1 => Ok(()),
        _ => Err(refusal(&format!("k3s's embedded etcd has {count} members"), "k3s with several servers")),
    }
}

/// Decides the work of `switch`.
pub fn switch(facts: &Facts) -> Result<Switch, Exit> {
    let own = match (&facts.datastore, &facts.obstacle) {
        (Datastore::External(scheme), _) => {
            return Err(refusal(&format!("k3s uses an external datastore ({scheme})"), "Other datastores"));
        }
        (Datastore::Bramble, _) if facts.is_resumed => return Ok(Switch::Finish),
        (Datastore::Bramble, _) if facts.is_serving => return Ok(Switch::Nothing),
        // Another etcd may have that address, and Bramble's store would then lack the data.
        (Datastore::Bramble, _) => return Err(refused("k3s is set to Bramble's address, but bramble.service is not running")),
        (_, Some(obstacle)) => return Err(refused(obstacle)),
        (Datastore::None, None) => return Ok(Switch::Select),
        (Datastore::Sqlite(path), None) => Own::Sqlite(path.clone()),
        (Datastore::Etcd(dir), None) => Own::Etcd(dir.clone()),
    };
    if !facts.is_installed {
        return Err(refused("k3s has data on this board, but there is no k3s.service"));
    }
    check_replaceable(facts.store).map(|()| Switch::Convert(own))
}

/// Fails unless a conversion may take the place of `store`.
pub fn check_replaceable(store: StoreKind) -> Result<(), Exit> {
    match store {
        StoreKind::Empty | StoreKind::Copy => Ok(()),
        StoreKind::Data => Err(refused("both k3s and Bramble's store hold data")),
        StoreKind::Shared => Err(refused("k3s has data of its own, and this board is a member of a Bramble cluster")),
        StoreKind::Damaged => Err(refused("Bramble's store is damaged, and may hold data")),
    }
}

/// Decides the work of `leave`.
pub fn leave(facts: &Facts) -> Result<Leave, Exit> {
    match &facts.datastore {
        Datastore::Bramble => {}
        Datastore::Sqlite(_) | Datastore::Etcd(_) | Datastore::None if facts.is_resumed => return Ok(Leave::Finish),
        Datastore::Sqlite(_) => return Ok(Leave::Nothing),
        Datastore::Etcd(_) | Datastore::None | Datastore::External(_) => {
            return Err(Exit::error("k3s on this board does not use Bramble. Nothing was changed"));
        }
    }
    if let Some(obstacle) = &facts.obstacle {
        return Err(refused(obstacle));
    }
    match facts.store {
        StoreKind::Shared => Err(refused("this board is a member of a Bramble cluster, and SQLite serves one server only")),
        StoreKind::Damaged => Err(refused("Bramble's store is damaged")),
        // Otherwise a setting that was changed by hand, or that names another etcd, would replace k3s's data with none.
        StoreKind::Empty => Err(refused("k3s is set to Bramble's address, but Bramble's store is empty")),
        StoreKind::Copy | StoreKind::Data => Ok(Leave::Export),
    }
}

/// Chooses the history to convert from a datastore whose files take `bytes`. `fits` says whether that size fits the quota and the
/// disk. Also returns the sentence for the plan.
pub fn history(own: &Own, bytes: u64, fits: bool) -> (History, String) {
    let size = format_bytes(bytes);
    match own {
        Own::Sqlite(_) if !fits || bytes > MAX_HISTORY_BYTES => (
            History::Drop,
            format!("Its files take {size}, so only the current state is converted, which is all that k3s needs."),
        ),
        Own::Etcd(_) if !fits => {
            (History::Keep, format!("Its database takes {size}. If the data in it does not fit, k3s keeps it."))
        }
        Own::Sqlite(_) | Own::Etcd(_) => (History::Keep, format!("Its {size} fit into the quota and onto the disk.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every combination of the facts.
    fn all_facts() -> Vec<Facts> {
        use StoreKind::*;
        let datastores =
            [Datastore::None, Datastore::Sqlite("s".into()), Datastore::Etcd("e".into()), Datastore::Bramble, external()];
        let mut all = Vec::new();
        for datastore in datastores {
            for store in [Empty, Copy, Data, Shared, Damaged] {
                all.extend((0..16).map(|bits| Facts {
                    datastore: datastore.clone(),
                    obstacle: (bits & 1 != 0).then(|| "an obstacle".to_owned()),
                    is_installed: bits & 2 != 0,
                    store,
                    is_serving: bits & 4 != 0,
                    is_resumed: bits & 8 != 0,
                }));
            }
        }
        all
    }

    fn external() -> Datastore {
        Datastore::External("mysql".into())
    }

    #[test]
    fn switch_replaces_no_store_with_data_and_hides_none_of_k3s() {
        for facts in all_facts() {
            let has_own_data = matches!(facts.datastore, Datastore::Sqlite(_) | Datastore::Etcd(_));
            let is_replaceable = matches!(facts.store, StoreKind::Empty | StoreKind::Copy);
            let can_convert = has_own_data && is_replaceable && facts.is_installed && facts.obstacle.is_none();
            match switch(&facts) {
                Ok(Switch::Convert(_)) => assert!(can_convert, "{facts:?}"),
                Ok(Switch::Select) => assert!(facts.datastore == Datastore::None && facts.obstacle.is_none(), "{facts:?}"),
                Ok(Switch::Nothing | Switch::Finish) => assert_eq!(facts.datastore, Datastore::Bramble),
                Err(Exit { text, .. }) => assert!(!can_convert && text.contains("migration.md"), "{facts:?}"),
            }
        }
    }

    #[test]
    fn leave_exports_only_the_data_that_k3s_uses() {
        for facts in all_facts() {
            let has_data = matches!(facts.store, StoreKind::Copy | StoreKind::Data);
            let can_export = facts.datastore == Datastore::Bramble && has_data && facts.obstacle.is_none();
            assert_eq!(leave(&facts) == Ok(Leave::Export), can_export, "{facts:?}");
            if leave(&facts) == Ok(Leave::Finish) {
                assert!(facts.is_resumed && ![Datastore::Bramble, external()].contains(&facts.datastore), "{facts:?}");
            }
        }
    }

    #[test]
    fn history_of_a_large_sqlite_database_is_dropped() {
        let choose = |own: Own, bytes, fits| history(&own, bytes, fits).0;
        assert_eq!(choose(Own::Sqlite("s".into()), MAX_HISTORY_BYTES, true), History::Keep);
        assert_eq!(choose(Own::Sqlite("s".into()), MAX_HISTORY_BYTES + 1, true), History::Drop);
        assert_eq!(choose(Own::Sqlite("s".into()), 1, false), History::Drop);
        assert_eq!(choose(Own::Etcd("e".into()), u64::MAX, false), History::Keep);
    }

    #[test]
    fn manual_has_the_sections_that_refusals_name() {
        let page = include_str!("../../../docs/migration.md");
        for section in [REFUSALS, "k3s with several servers", "Other datastores"] {
            assert!(page.contains(&format!("# {section}\n")), "{section}");
        }
    }
}
