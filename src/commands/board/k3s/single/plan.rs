//! Decides what `k3s switch` and `k3s leave` do. It performs no I/O.

use std::path::{Path, PathBuf};

use bramble_core::config::Url;
use bramble_core::escape::shell_argument;
use bramble_core::go::format_bytes;
use bramble_core::migrate::History;
use bramble_core::pb::etcdserverpb::Member;

use crate::board::model::journal::Direction;
use crate::board::model::k3s::state::{self, CONTINUE, FRESH, RESTORE, SWITCH};
use crate::board::model::k3s::{Datastore, Fit, K3sFacts, Role, State, StoreKind};
use crate::terminal::{CommandError, Result, failure};

/// The largest SQLite database whose history is kept, in bytes. A larger one means that kine's
/// compaction has stalled.
const MAX_HISTORY_BYTES: u64 = 256 << 20;
/// The manual's section with the remedy for each refusal.
const REFUSALS: &str = "When the command refuses";

/// A datastore that `switch` converts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Own {
    Sqlite(PathBuf),
    Etcd(PathBuf),
}

/// The owner's answer where the store holds an earlier cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Continue,
    Fresh,
}

/// The work of `switch`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Switch {
    /// k3s is set to use the store, so at most their settings change.
    Adjust,
    /// k3s has no data of its own, and is pointed at the store.
    Select,
    Convert(Own),
    /// k3s gets the token of the store's cluster. Its CAs, and any datastore of its own, are moved
    /// aside.
    Continue(Option<Own>),
    /// The store is moved aside. k3s's own datastore is converted, or else k3s founds a new
    /// cluster.
    Fresh(Option<Own>),
    /// The owner must make a [`Choice`] first.
    Ask,
}

impl Own {
    fn of(datastore: &Datastore) -> Option<Own> {
        match datastore {
            Datastore::Sqlite(path) => Some(Own::Sqlite(path.clone())),
            Datastore::Etcd(dir) => Some(Own::Etcd(dir.clone())),
            Datastore::None | Datastore::Missing | Datastore::Bramble | Datastore::External(_) => {
                None
            }
        }
    }

    /// The database's file, or etcd's directory.
    pub fn path(&self) -> &Path {
        let (Own::Sqlite(path) | Own::Etcd(path)) = self;
        path
    }
}

impl Switch {
    /// The datastore that is converted.
    pub fn source(&self) -> Option<&Own> {
        match self {
            Switch::Convert(own) | Switch::Fresh(Some(own)) => Some(own),
            Switch::Adjust
            | Switch::Select
            | Switch::Continue(_)
            | Switch::Fresh(None)
            | Switch::Ask => None,
        }
    }
}

/// The work of `leave`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leave {
    Nothing,
    Export,
    /// No server uses the store, so only Bramble's settings for k3s are removed.
    Detach,
    /// k3s has selected its own datastore, but may not have started.
    Finish,
}

/// A refusal that names `section` of the manual's `page`.
pub fn refusal(cause: &str, page: &str, section: &str) -> CommandError {
    failure(cause).remedy(format!("See \"{section}\" in /usr/share/doc/bramble/docs/{page}"))
}

/// A refusal whose remedy is in the manual's table of refusals.
pub fn refused(cause: &str) -> CommandError {
    refusal(cause, "k3s.md", REFUSALS)
}

/// Refuses an embedded etcd with several members, and names the command that switches them all.
pub fn check_single_etcd(members: &[Member]) -> Result<()> {
    if members.len() == 1 {
        return Ok(());
    }
    let mut boards = Vec::from_iter(members.iter().map(board_of));
    boards.sort();
    Err(failure(format!("k3s's embedded etcd has {} members", members.len())).remedy(format!(
        "For k3s with several servers, install Bramble on each, and run here or on a laptop: {}",
        Direction::Switch.line_for(&boards)
    )))
}

/// A member of the embedded etcd as `NAME=ADDRESS`. k3s names it after its node, with a random
/// suffix.
pub fn board_of(member: &Member) -> String {
    let node = member.name.rsplit_once('-').map_or(member.name.as_str(), |(node, _)| node);
    let url = member.peer_ur_ls.first().and_then(|url| Url::parse(url).ok());
    shell_argument(&format!("{node}={}", url.as_ref().map_or(node, Url::hostname)))
}

/// Decides the work of `switch`. A `choice` has no effect where there is nothing to choose, so a
/// command can be repeated.
pub fn switch(facts: &K3sFacts, choice: Option<Choice>, can_ask: bool) -> Result<Switch> {
    let state = State::of(facts);
    let own = Own::of(&facts.datastore);
    check_is_supported(facts, state)?;
    let has_cluster = facts.fit() != Fit::NoCluster;
    let step = match (state, choice) {
        (State::Switched | State::Disconnected, Some(Choice::Fresh))
            if has_cluster && !facts.is_installed() =>
        {
            Switch::Fresh(None)
        }
        (State::Switched | State::Disconnected, Some(Choice::Continue))
            if has_cluster && !facts.is_running() =>
        {
            Switch::Continue(None)
        }
        (State::Switched, _) => Switch::Adjust,
        (State::New | State::Disconnected, _) => Switch::Select,
        (State::NotSwitched, Some(Choice::Fresh)) if facts.store.kind == StoreKind::Data => {
            Switch::Fresh(own)
        }
        (State::NotSwitched, _) => Switch::Convert(own.expect("k3s has a datastore of its own")),
        (State::DataMissing | State::LockedOut, _)
            if facts.is_running() && facts.datastore == Datastore::Missing =>
        {
            return Err(refused("k3s is running, but its settings do not show on which data"));
        }
        (State::DataMissing | State::LockedOut | State::Diverged, Some(Choice::Fresh)) => {
            Switch::Fresh(own)
        }
        (State::DataMissing, _) => {
            return Err(refused(&format!(
                "k3s has had a cluster, but neither its own datastore nor Bramble's store holds it. Mount its disk, run `{RESTORE}`, \
                 or give it up with `{FRESH}`"
            )));
        }
        (State::Diverged | State::LockedOut, None)
            if can_ask && check_can_discard(facts).is_ok() =>
        {
            Switch::Ask
        }
        (State::Diverged, None) => {
            return Err(refused(&format!(
                "both k3s and Bramble's store hold data. Keep the store's with `{CONTINUE}`, or k3s's with `{FRESH}`"
            )));
        }
        // The installer may yet be given the token.
        (State::LockedOut, _) if facts.fit() != Fit::Recoverable && !facts.is_installed() => {
            Switch::Select
        }
        (State::Diverged | State::LockedOut, _) => Switch::Continue(own),
        (State::Unmanaged | State::Agent | State::External, _) => {
            unreachable!("such a board is not supported")
        }
    };
    check_step(facts, &step).map(|()| step)
}

fn check_is_supported(facts: &K3sFacts, state: State) -> Result<()> {
    let is_known = facts.is_serving || facts.is_tuned || facts.unfinished.is_some();
    Err(match (&facts.role, &facts.datastore, &facts.obstacle) {
        (Role::Agent, ..) => refused(
            "this board runs an agent, which has no datastore. Run the command on the server",
        ),
        (Role::Kubeadm, ..) => refused("this board has no k3s.service, and seems to run kubeadm"),
        (Role::OtherUnit(name), ..) => refused(&format!(
            "k3s's server runs as {name}, and this command controls only k3s.service"
        )),
        (_, external @ Datastore::External(_), _) => {
            refusal(&format!("k3s uses {}", external.name()), "migration.md", "Other datastores")
        }
        _ if state == State::NotSwitched && facts.has_separate_wal => refused(state::SEPARATE_WAL),
        (_, Datastore::Bramble, _) if facts.uses_other_members => {
            refused("k3s uses the cluster's other members, and this board's member does not run")
        }
        // Another etcd may have that address, and Bramble's store would then lack the data.
        (_, Datastore::Bramble, _) if !is_known => {
            refused("k3s is set to Bramble's address, but bramble.service is not running")
        }
        (_, datastore, Some(obstacle))
            if *datastore != Datastore::Bramble || state == State::Disconnected =>
        {
            refused(obstacle)
        }
        _ if facts.store.kind == StoreKind::Damaged => {
            return check_replaceable(StoreKind::Damaged);
        }
        _ => return Ok(()),
    })
}

fn check_step(facts: &K3sFacts, step: &Switch) -> Result<()> {
    match step {
        _ if step.source().is_some() && !facts.is_installed() => {
            Err(refused("k3s has data on this board, but there is no k3s.service"))
        }
        Switch::Convert(_) => check_replaceable(facts.store.kind),
        Switch::Fresh(_) => check_can_discard(facts),
        Switch::Continue(_) => {
            state::token_obstacle(facts.fit()).map_or(Ok(()), |obstacle| Err(refused(obstacle)))
        }
        Switch::Adjust | Switch::Select | Switch::Ask => Ok(()),
    }
}

fn check_can_discard(facts: &K3sFacts) -> Result<()> {
    if facts.store.kind == StoreKind::Shared {
        Err(refused(
            "this board is a member of a Bramble cluster, whose data only `bramble k3s leave --ssh` gives up",
        ))
    } else if facts.runs_on_store() || !facts.is_local && facts.store.api_servers > 0 {
        Err(refused("a running server uses the store: stop it first"))
    } else {
        Ok(())
    }
}

/// Fails unless a conversion may take the place of `store`.
pub fn check_replaceable(store: StoreKind) -> Result<()> {
    match store {
        StoreKind::Empty | StoreKind::Copy => Ok(()),
        StoreKind::Data => Err(refused("both k3s and Bramble's store hold data")),
        StoreKind::Shared => {
            Err(refused("k3s has data of its own, and this board is a member of a Bramble cluster"))
        }
        StoreKind::Damaged => Err(refused("Bramble's store is damaged, and may hold data")),
    }
}

/// Decides the work of `leave`.
pub fn leave(facts: &K3sFacts) -> Result<Leave> {
    match &facts.datastore {
        _ if facts.role == Role::Agent && facts.has_server_settings => return Ok(Leave::Detach),
        Datastore::Bramble if facts.role != Role::Agent => {}
        _ if facts.unfinished.is_some()
            && matches!(State::of(facts), State::New | State::NotSwitched) =>
        {
            return Ok(Leave::Finish);
        }
        Datastore::Sqlite(_) => return Ok(Leave::Nothing),
        Datastore::Missing => {
            return Err(refused(&format!(
                "k3s is not connected to its data: run `{SWITCH}` first"
            )));
        }
        Datastore::Bramble | Datastore::Etcd(_) | Datastore::None | Datastore::External(_) => {
            return Err(failure("k3s on this board does not use Bramble"));
        }
    }
    match (&facts.role, &facts.obstacle) {
        (Role::OtherUnit(_) | Role::Kubeadm, _) => check_is_supported(facts, State::Unmanaged)?,
        (_, Some(obstacle)) => return Err(refused(obstacle)),
        (_, None) => {}
    }
    match facts.store.kind {
        StoreKind::Shared => Err(refused(
            "this board is a member of a Bramble cluster, and SQLite serves one server only. `bramble k3s leave --ssh` returns all servers to etcd",
        )),
        StoreKind::Damaged => Err(refused("Bramble's store is damaged")),
        StoreKind::Empty if !facts.is_installed() && facts.has_server_settings => Ok(Leave::Detach),
        // Otherwise a setting that was changed by hand, or that names another etcd, would replace
        // k3s's data with none.
        StoreKind::Empty => {
            Err(refused("k3s is set to Bramble's address, but Bramble's store is empty"))
        }
        _ if facts.store.api_servers > 1 => Err(refused(&format!(
            "{} API servers use this store, and SQLite serves one only",
            facts.store.api_servers
        ))),
        _ if State::of(facts) == State::LockedOut => Err(refused(&format!(
            "k3s's token or CAs do not fit the store: run `{CONTINUE}` first"
        ))),
        StoreKind::Copy | StoreKind::Data => Ok(Leave::Export),
    }
}

/// Chooses the history to convert from a datastore whose files take `bytes`. `fits` says whether
/// that size fits the quota and the disk. Also returns a sentence for the plan, if the size
/// matters.
pub fn history(own: &Own, bytes: u64, fits: bool) -> (History, Option<String>) {
    let size = format_bytes(bytes);
    match own {
        Own::Sqlite(_) if !fits || bytes > MAX_HISTORY_BYTES => (
            History::Drop,
            Some(format!(
                "k3s's data takes {size}, so only the current state is converted, which is all that it needs."
            )),
        ),
        Own::Etcd(_) if !fits => (
            History::Keep,
            Some(format!("k3s's data takes {size}. If that does not fit, k3s keeps it.")),
        ),
        Own::Sqlite(_) | Own::Etcd(_) => (History::Keep, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::board::model::journal::Direction;
    use crate::board::model::k3s::facts::StoreFacts;
    use crate::board::model::k3s::installation::Activity;
    use crate::board::model::k3s::token::Token;
    use bramble_core::server::bootstrap_key;

    /// Every combination of the facts that the decisions use.
    fn all_facts() -> Vec<K3sFacts> {
        use StoreKind::*;
        let own = [Datastore::Sqlite("s".into()), Datastore::Etcd("e".into())];
        let roles = [
            Role::Absent,
            Role::Agent,
            Role::Kubeadm,
            Role::Server(Activity::Running),
            Role::Server(Activity::Failing),
        ];
        let mut all = Vec::new();
        for datastore in
            [Datastore::None, Datastore::Missing, Datastore::Bramble, external()].iter().chain(&own)
        {
            for (kind, role) in [Empty, Copy, Data, Shared, Damaged]
                .into_iter()
                .flat_map(|kind| roles.iter().map(move |role| (kind, role)))
            {
                for bits in 0..128 {
                    let bit = |number: u8| bits >> number & 1 == 1;
                    let bootstrap_key = (bit(0) && !matches!(kind, Empty | Damaged))
                        .then(|| bootstrap_key(b"right"));
                    let mut facts = K3sFacts::sample(
                        role.clone(),
                        datastore.clone(),
                        StoreFacts { kind, bootstrap_key, api_servers: 0 },
                    );
                    facts.obstacle = bit(1).then(|| "an obstacle".to_owned());
                    facts.is_serving = bit(2);
                    facts.unfinished = bit(3).then_some(Direction::Switch);
                    facts.tokens.file = Token::parse(if bit(4) { b"right" } else { b"wrong" });
                    facts.tokens.carried = Token::parse(b"right").filter(|_| bit(5));
                    facts.tokens.has_cas = bit(6);
                    all.push(facts);
                }
            }
        }
        all
    }

    fn external() -> Datastore {
        Datastore::External("mysql".into())
    }

    #[test]
    fn switch_starts_no_removed_member() {
        for mut facts in
            all_facts().into_iter().filter(|facts| facts.datastore == Datastore::Bramble)
        {
            facts.uses_other_members = true;
            assert!(switch(&facts, None, false).is_err(), "{facts:?}");
        }
    }

    #[test]
    fn switch_gives_up_no_data_unless_the_owner_has_chosen_that() {
        for facts in all_facts() {
            let is_replaceable = matches!(facts.store.kind, StoreKind::Empty | StoreKind::Copy)
                && matches!(facts.fit(), Fit::Fits | Fit::NoCluster);
            let can_convert = facts.datastore.is_own()
                && is_replaceable
                && facts.is_installed()
                && facts.obstacle.is_none();
            for (choice, can_ask) in [
                (None, false),
                (None, true),
                (Some(Choice::Continue), false),
                (Some(Choice::Fresh), false),
            ] {
                let is_right = match switch(&facts, choice, can_ask) {
                    Ok(Switch::Convert(_)) => can_convert,
                    Ok(Switch::Select) => {
                        !facts.datastore.is_own()
                            && (facts.datastore != Datastore::Missing
                                || facts.fit() != Fit::NoCluster)
                    }
                    Ok(Switch::Adjust) => facts.datastore == Datastore::Bramble,
                    Ok(Switch::Continue(own)) => {
                        facts.fit() != Fit::Lost
                            && (own.is_none() || choice == Some(Choice::Continue))
                    }
                    Ok(Switch::Fresh(_)) => {
                        choice == Some(Choice::Fresh)
                            && facts.store.kind != StoreKind::Shared
                            && !facts.runs_on_store()
                    }
                    Ok(Switch::Ask) => can_ask,
                    Err(error) => !can_convert && error.to_string().contains("bramble/docs/"),
                };
                assert!(is_right, "{choice:?}, {facts:?}");
            }
        }
    }

    #[test]
    fn leave_exports_only_the_data_that_k3s_uses() {
        for facts in all_facts() {
            let has_data = matches!(facts.store.kind, StoreKind::Copy | StoreKind::Data);
            let can_export =
                State::of(&facts) == State::Switched && has_data && facts.obstacle.is_none();
            assert_eq!(leave(&facts) == Ok(Leave::Export), can_export, "{facts:?}");
            if leave(&facts) == Ok(Leave::Finish) {
                assert!(
                    facts.unfinished.is_some()
                        && ![Datastore::Bramble, external()].contains(&facts.datastore),
                    "{facts:?}"
                );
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
        for (page, section) in [
            (include_str!("../../../../../docs/k3s.md"), REFUSALS),
            (include_str!("../../../../../docs/k3s.md"), "After an embedded etcd"),
            (include_str!("../../../../../docs/k3s-servers.md"), "Without ssh"),
            (include_str!("../../../../../docs/k3s-servers.md"), "A board dies meanwhile"),
            (include_str!("../../../../../docs/migration.md"), "Other datastores"),
        ] {
            assert!(page.contains(&format!("# {section}\n")), "{section}");
        }
    }
}
