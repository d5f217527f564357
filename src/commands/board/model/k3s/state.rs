//! The table from the facts about k3s to its state, and from that to the owner's next step. It
//! performs no I/O.

use bramble_core::finding::{Finding, FindingId};
use bramble_core::server::K3sReport;

use super::datastore::Datastore;
use super::facts::{K3sFacts, StoreKind};
use super::installation::{Activity, Role};
use super::token::Fit;
use crate::board::model::journal::Direction;

/// The commands that a finding can name.
pub const SWITCH: &str = Direction::Switch.line();
pub const CONTINUE: &str = "sudo bramble k3s switch --continue";
pub const FRESH: &str = "sudo bramble k3s switch --fresh";
pub const LEAVE: &str = Direction::Leave.line();
pub const RESTORE: &str = "sudo bramble restore";
pub const RESTART: &str = "sudo systemctl restart k3s";
/// It prints the installer's line, and what the card still lacks.
pub const SHOW_INSTALLER: &str = "sudo bramble k3s status";

/// Why a switch does not convert such an etcd, and the command that does.
pub const SEPARATE_WAL: &str = "k3s's etcd has the etcd-arg `wal-dir`, so only `bramble migrate --from-wal-dir` can convert it";

/// How k3s relates to the store. The names are part of the JSON output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The board runs kubeadm, or a k3s that the commands do not control.
    Unmanaged,
    Agent,
    /// k3s uses a datastore elsewhere.
    External,
    /// Neither k3s nor the store has a cluster, and k3s is not set to use the store.
    New,
    /// Only k3s's own datastore has a cluster.
    NotSwitched,
    /// k3s's own datastore has a cluster, and so has the store.
    Diverged,
    /// k3s has had a cluster, which is neither in its own datastore nor in the store.
    DataMissing,
    /// The store has a cluster, which k3s's token or CAs do not fit.
    LockedOut,
    /// k3s fits the store, but its settings do not lead there.
    Disconnected,
    /// k3s is set to use the store, and can.
    Switched,
}

impl State {
    /// Decides the state.
    pub fn of(facts: &K3sFacts) -> State {
        let is_founding = facts.is_serving && facts.role == Role::Server(Activity::Starting);
        let has_started = facts.tokens.has_cas && facts.tokens.file.is_some() && !is_founding;
        // Once k3s has been pointed at the copy, that may have writes which the original lacks.
        let is_copy = facts.store.kind == StoreKind::Copy && !facts.has_lost_drop_in;
        // k3s has lost its endpoint since its start, so its database is the old one.
        let is_still_connected = facts.is_running()
            && !facts.serves_sqlite
            && facts.is_local
            && facts.store.api_servers > 0
            && !is_copy;
        match (&facts.role, &facts.datastore, facts.fit()) {
            (Role::OtherUnit(_) | Role::Kubeadm, ..) => State::Unmanaged,
            (Role::Agent, ..) => State::Agent,
            (_, Datastore::External(_), _) => State::External,
            (_, Datastore::Sqlite(_) | Datastore::Etcd(_), Fit::NoCluster) => State::NotSwitched,
            (_, Datastore::Sqlite(_), Fit::Fits) if is_still_connected => State::Disconnected,
            (_, Datastore::Sqlite(_) | Datastore::Etcd(_), Fit::Fits) if is_copy => {
                State::NotSwitched
            }
            (_, Datastore::Sqlite(_) | Datastore::Etcd(_), _) => State::Diverged,
            (_, Datastore::None | Datastore::Missing, Fit::NoCluster) if facts.has_separate_wal => {
                State::NotSwitched
            }
            (_, Datastore::None, Fit::NoCluster) => State::New,
            (_, Datastore::Missing, Fit::NoCluster) => State::DataMissing,
            (_, Datastore::Bramble, Fit::NoCluster)
                if has_started && facts.store.kind == StoreKind::Empty =>
            {
                State::DataMissing
            }
            (_, _, Fit::Recoverable | Fit::Overridden | Fit::Lost) => State::LockedOut,
            (_, Datastore::Bramble, _) if !facts.is_misconnected && !facts.serves_sqlite => {
                State::Switched
            }
            (_, Datastore::None | Datastore::Missing | Datastore::Bramble, _) => {
                State::Disconnected
            }
        }
    }

    /// The name in JSON, which is stable.
    pub fn name(self) -> String {
        bramble_core::json::to_string(&self).trim_matches('"').to_owned()
    }
}

/// The state, and what the owner should do about it.
pub fn assess(facts: &K3sFacts) -> K3sReport {
    let state = State::of(facts);
    let findings = match facts.unfinished {
        Some(command) if can_resume(facts) => {
            let message =
                "A change of k3s's datastore has not finished: unless it still runs, repeat it.";
            vec![finding(FindingId::SwitchUnfinished, message, command.line())]
        }
        _ if state == State::Switched => {
            [second_server, activity, lost_snapshots, single_endpoint, all_endpoints]
                .iter()
                .filter_map(|check| check(facts))
                .collect()
        }
        _ => next_step(state, facts).into_iter().collect(),
    };
    K3sReport {
        state: state.name(),
        summary: summary(state, facts),
        findings,
        ..K3sReport::default()
    }
}

/// Whether repeating an interrupted command is the cure. In any other state, more has happened
/// since the interruption.
pub fn can_resume(facts: &K3sFacts) -> bool {
    matches!(
        (State::of(facts), facts.is_installed()),
        (State::New | State::Switched, _) | (State::NotSwitched, true)
    )
}

/// Why k3s cannot be made to fit the store, and the remedy. `None` if a command can do that.
pub fn token_obstacle(fit: Fit) -> Option<&'static str> {
    match fit {
        Fit::Overridden => Some(
            "k3s's setting `token`, `token-file` or K3S_TOKEN does not fit the cluster in the store: remove or correct that setting",
        ),
        Fit::Lost => Some(
            "k3s lacks the token of the cluster in the store: take it from another server or an older backup, and set it as `token` \
             in k3s's config.yaml",
        ),
        Fit::NoCluster | Fit::Fits | Fit::Recoverable => None,
    }
}

fn summary(state: State, facts: &K3sFacts) -> String {
    match (&facts.role, state) {
        (Role::OtherUnit(name), _) => format!("runs as {name}, which Bramble does not check"),
        (Role::Agent, _) => "is an agent".into(),
        (Role::Absent, State::Switched) => "is not installed, and will use this store".into(),
        (Role::Absent | Role::Kubeadm, _) => "is not installed".into(),
        (_, State::NotSwitched) if facts.has_separate_wal => "uses its embedded etcd".into(),
        (_, State::New) => "has no data yet".into(),
        (_, State::DataMissing) => "cannot find its data".into(),
        (_, State::LockedOut) => "does not fit this store".into(),
        (_, State::Disconnected) => "is not connected to this store".into(),
        (_, State::Switched) if facts.uses_other_members => {
            "uses the cluster's other members".into()
        }
        (_, State::Switched) => "uses this store".into(),
        _ => format!("uses {}", facts.datastore.name()),
    }
}

/// Whether this board's k3s is the store's only client, or has been. Otherwise a board needs no
/// k3s.
fn is_expected(facts: &K3sFacts) -> bool {
    facts.is_local && facts.has_record && facts.fit() != Fit::NoCluster
}

fn next_step(state: State, facts: &K3sFacts) -> Option<Finding> {
    let name = facts.datastore.name();
    Some(match state {
        State::Agent if facts.has_server_settings => {
            let message = "The k3s agent exits on the server's settings in config.yaml.d/bramble.yaml: remove them.";
            finding(FindingId::K3sDatastore, message, LEAVE)
        }
        State::Agent | State::External if is_expected(facts) && facts.store.api_servers == 0 => {
            let message = format!(
                "k3s {} now, so nothing uses the cluster in this store: if that is intended, turn Bramble off.",
                summary(state, facts)
            );
            finding(FindingId::K3sDatastore, message, "sudo systemctl disable --now bramble")
        }
        State::Unmanaged | State::Agent | State::External | State::Switched => return None,
        State::NotSwitched if facts.has_separate_wal => {
            Finding::new(FindingId::K3sAdvice, format!("{SEPARATE_WAL}."))
        }
        State::DataMissing => {
            let message = "k3s has had a cluster, but neither its own datastore nor this store holds it: mount or adopt the disk that \
                           has it, or restore a backup.";
            finding(FindingId::K3sDatastore, message, RESTORE)
        }
        State::LockedOut | State::Diverged
            if facts.store.kind == StoreKind::Shared
                && facts.has_record
                && facts.has_deserted_store() =>
        {
            let message = "No k3s server uses the cluster in this store any more, as after an uninstall: continue it, or give it up \
                           on all boards with `bramble k3s leave --ssh`.";
            finding(
                if state == State::LockedOut {
                    FindingId::K3sToken
                } else {
                    FindingId::K3sDatastore
                },
                message,
                CONTINUE,
            )
        }
        State::NotSwitched if !facts.is_installed() && is_expected(facts) => not_installed(),
        _ if !facts.is_installed() && !is_expected(facts) => return None,
        State::NotSwitched if matches!(facts.datastore, Datastore::Etcd(_)) && facts.is_serving => {
            finding(
                FindingId::K3sDatastore,
                "k3s's embedded etcd cannot start while Bramble has its ports: switch, or stop Bramble.",
                SWITCH,
            )
        }
        State::New | State::NotSwitched => finding(
            FindingId::K3sAdvice,
            format!(
                "k3s {}, and Bramble neither serves it nor backs it up.",
                summary(state, facts)
            ),
            SWITCH,
        ),
        State::Diverged => {
            let message = format!(
                "k3s is set to use {name}, without backups, although this store holds a cluster: choose whether to continue that one \
                 (--continue) or to keep k3s's (--fresh)."
            );
            finding(FindingId::K3sDatastore, message, SWITCH)
        }
        State::LockedOut => match token_obstacle(facts.fit()) {
            Some(obstacle) => finding(
                FindingId::K3sToken,
                format!("{obstacle} first, or start afresh with --fresh."),
                SWITCH,
            ),
            None => {
                let message = "k3s lacks the token or the CAs of the cluster in this store, as after an uninstall: choose whether to \
                               continue that cluster (--continue) or to start afresh (--fresh).";
                finding(FindingId::K3sToken, message, SWITCH)
            }
        },
        State::Disconnected => finding(
            FindingId::K3sDatastore,
            "k3s is not connected to its cluster in this store: point it here.",
            SWITCH,
        ),
    })
}

fn second_server(facts: &K3sFacts) -> Option<Finding> {
    let count = facts.store.api_servers;
    let cause = if count > 1 {
        format!("{count} API servers use")
    } else {
        "other servers can reach".into()
    };
    let problem = format!(
        "k3s holds no leader elections, but {cause} this store, so controllers may work against each other"
    );
    if facts.stops_elections && !facts.is_sole_server() {
        return Some(finding(FindingId::K3sElections, format!("{problem}: turn them on."), SWITCH));
    }
    let message =
        format!("{problem}: remove leader-elect=false from its settings, and restart it.");
    (facts.owner_stops_elections && count > 1)
        .then(|| finding(FindingId::K3sElections, message, RESTART))
}

fn activity(facts: &K3sFacts) -> Option<Finding> {
    match facts.role {
        // k3s's uninstaller removes the settings, so a member that has ended its time as a server
        // has none.
        Role::Absent if is_expected(facts) || facts.has_record && facts.has_server_settings => {
            Some(not_installed())
        }
        Role::Server(Activity::Stopped) => {
            Some(finding(FindingId::K3sAdvice, "k3s is stopped.", RESTART))
        }
        Role::Server(Activity::Failing) => {
            let message = format!(
                "k3s does not become ready. If it calls files newer than the datastore, run `{CONTINUE}`."
            );
            Some(finding(FindingId::K3sFailing, message, "sudo journalctl -u k3s -n 50"))
        }
        _ => None,
    }
}

fn lost_snapshots(facts: &K3sFacts) -> Option<Finding> {
    let message = "k3s sent its snapshots to a bucket or a directory, but the backups stay on this card: repeat `sudo bramble k3s \
                   switch` once that place works, or name a bucket or a disk, such as one mounted at /mnt/usb.";
    facts
        .has_lost_snapshot_place
        .then(|| finding(FindingId::OffBoardBackupsEnded, message, "sudo bramble backup /mnt/usb"))
}

fn single_endpoint(facts: &K3sFacts) -> Option<Finding> {
    let message = "k3s knows only one member, and fails while that one is out of service: list all members in datastore-endpoint, and \
                   restart k3s.";
    facts.lacks_second_endpoint.then(|| finding(FindingId::K3sAdvice, message, RESTART))
}

fn all_endpoints(facts: &K3sFacts) -> Option<Finding> {
    let message = "k3s connects to every board, so a dead one can make it restart: once all boards are upgraded, point it at this \
                   board's member. Run this where you keep the directory bramble-cluster.";
    facts
        .has_all_endpoints
        .then(|| finding(FindingId::K3sAdvice, message, "bramble cluster sync --ssh"))
}

fn not_installed() -> Finding {
    finding(
        FindingId::K3sDatastore,
        "This store holds a cluster, but k3s is not installed: install it as it was.",
        SHOW_INSTALLER,
    )
}

/// A finding about k3s.
pub fn finding(id: FindingId, message: impl Into<String>, command: &str) -> Finding {
    Finding::new(id, message).run(command.to_owned())
}
