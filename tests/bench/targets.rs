//! The targets and budgets for which a benchmark fails. Other comparisons are only printed.

pub const BINARY_MB: f64 = 18.0;
pub const IDLE_RSS_MB: f64 = 12.0;
pub const IDLE_KUBERNETES_RSS_MB: f64 = 17.0;
/// The peak with 1000 writers.
pub const BUSY_RSS_MB: f64 = 40.0;
pub const FRESH_DIRECTORY_MB: f64 = 20.0;
/// From a kill to the first linearizable read, with 10,000 keys.
pub const RESTART_MS: f64 = 50.0;
/// From the start of the member that completes a quorum to the first put through it.
pub const QUORUM_RETURN_MS: f64 = 1000.0;
/// Device writes under an idle Kubernetes, with default flags: in bytes, and in whole flash pages.
pub const IDLE_GB_PER_DAY: f64 = 0.4;
pub const IDLE_PAGE_GB_PER_DAY: f64 = 3.2;
/// Device writes of one member of three under an idle k3s on Linux 6.12: as the cluster commands
/// leave it, and with `commit=30`.
pub const MEMBER_GB_PER_DAY: f64 = 0.45;
pub const MEMBER_LONG_COMMIT_GB_PER_DAY: f64 = 0.3;
/// The bytes of k3s with the default settings, idle or lived in, as a share of those with SQLite.
pub const SHARE_OF_BYTES: f64 = 0.2;
/// The bytes and the flushes of an idle k3s with low wear on Linux 6.12, as shares of those with
/// SQLite.
pub const LOW_WEAR_SHARE_OF_BYTES: f64 = 0.1;
pub const LOW_WEAR_SHARE_OF_FLUSHES: f64 = 1.0;
/// The update rate with backups in the steady state, as a share of that without.
pub const SHARE_WITH_BACKUPS: f64 = 0.95;
/// The bytes per put on a new store, as a multiple of etcd's. They include the zeros of new WAL
/// segments, which the steady state lacks.
pub const NEW_STORE_BYTES_FACTOR: f64 = 1.4;
/// The rate of one client of kube-apiserver, or of 16 for their first 4,000 Deployments, as a share
/// of that when the card has nothing to write but the WAL's frames. For the 16, this only catches
/// regressions: their rate over the whole task is below it.
pub const SHARE_OF_CARD_LIMIT: f64 = 0.9;
/// The slowest request of those 16, as a multiple of that with etcd. kube-apiserver itself causes
/// most of it.
pub const SLOWEST_FACTOR: f64 = 2.0;
/// The rate of one client during an image pull, as a multiple of that with etcd.
pub const PULL_FACTOR: f64 = 2.0;
/// The time from a power cut to a ready kube-apiserver, as a multiple of that with SQLite.
pub const START_FACTOR_OF_SQLITE: f64 = 1.2;
/// The CPU time of 300 watches that resume over 30 MB of history, as a multiple of etcd's.
pub const RESUMED_WATCHES_FACTOR: f64 = 1.0;
/// The wall time of a new member's catch-up, as a multiple of etcd's.
pub const CATCH_UP_FACTOR: f64 = 1.0;
/// The CPU time of `snapshot restore`, as a multiple of etcdutl's, which only copies the file.
pub const RESTORE_FACTOR: f64 = 2.5;
/// The CPU time of `get --hex` and of `watch -w json`, as a multiple of etcdctl's.
pub const ENCODED_OUTPUT_FACTOR: f64 = 0.5;
/// The peak RSS of `get -w json`, as a multiple of a plain `get`'s. The margin is for noise.
pub const JSON_MEMORY_FACTOR: f64 = 1.1;
/// The CPU time of `registry ls`, `export` and `diff --values`, as a multiple of that of reading
/// every key from etcd with etcdctl.
pub const REGISTRY_FACTOR: f64 = 1.0;
/// The same for undo's plan.
pub const UNDO_PLAN_FACTOR: f64 = 1.3;

/// Describes the miss if `figure` was measured and exceeds `max`.
pub fn at_most(title: &str, figure: Option<f64>, max: f64) -> Option<String> {
    let figure = figure?;
    (figure > max).then(|| format!("{title}: {figure:.3}, target at most {max}"))
}

/// Describes the miss if `figure` was measured and is below `min`.
pub fn at_least(title: &str, figure: Option<f64>, min: f64) -> Option<String> {
    let figure = figure?;
    (figure < min).then(|| format!("{title}: {figure:.3}, target at least {min}"))
}

/// The ratio of two figures, if both were measured.
pub fn ratio(ours: Option<f64>, other: Option<f64>) -> Option<f64> {
    Some(ours? / other?)
}
