//! The scheduled backups in one destination, and the choice of a state among them. Every reader
//! gets its answer here.
//!
//! | Module | Job |
//! |---|---|
//! | [`at`] | The moment that the operator names |
//! | [`history`] | The chains of one store, and whether another store has taken its place |
//! | [`related_histories`] | Which histories belong to one cluster, whatever their members are called |
//! | [`scope`] | Which histories a query concerns |
//! | [`ancestry`] | The chains that lead up to a state |
//! | [`dates`] | Find a time among dates that may have jumped |
//! | [`guess`] | Stand in for a lineage that was not recorded |
//! | [`choice`] | Answer a query: chosen, ambiguous or none |
//! | [`read`] | List the destination, and open the chosen state |
//!
//! Only [`read`] does I/O.
//!
//! Commands follow a cluster through restores, renames, replaced boards and a second `k3s switch`,
//! and consider the backups of all its members, so a new card may have any host name. On a new
//! card, `restore` asks if its host name has no backups, or if another cluster's are clearly newer.
//! The status warns if the store's revision is less than half that of another history, or more than
//! 1000 below it.

mod ancestry;
mod at;
mod choice;
mod dates;
mod guess;
mod history;
mod read;
mod related_histories;
mod scope;
#[cfg(test)]
mod tests;

pub use ancestry::Ancestry;
pub use at::At;
pub use choice::{Answer, Choice};
pub use dates::{Located, locate};
pub use guess::{follows_restore, is_nearly_empty};
pub use read::{Opened, Timeline, read_headers};
pub use scope::{Requester, Selection};
