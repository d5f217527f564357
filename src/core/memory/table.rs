//! The table of memory budgets. Every ceiling that grows with load is a row, and the rows add up to
//! `--memory-limit`.
//!
//! The limit is divided into 64 equal shares, so a share is 1 MiB at a limit of 64 MiB. A budget
//! stops growing at its maximum, which also applies without a limit. Unit tests check the sum, and
//! this table.
//!
//! | Budget | Shares | MiB at 256 MiB | Maximum, MiB |
//! |---|--:|--:|--:|
//! | `Connections` | 16 | 64 | 4096 |
//! | `Calls` | 12 | 48 | 128 |
//! | `SmallRequests` | 5 | 20 | 64 |
//! | `LargeRequests` | 3 | 12 | 64 |
//! | `Responses` | 4 | 16 | 64 |
//! | `RowLists` | 2 | 8 | 64 |
//! | `Transactions` | 4 | 16 | 128 |
//! | `Watches` | 3 | 12 | 128 |
//! | `Events` | 2 | 8 | 128 |
//! | `Locks` | 1 | 4 | 128 |
//! | `Proposals` | 1 | 4 | 32 |
//! | `Uncommitted` | 2 | 8 | 64 |
//! | `RecentRows` | 4 | 16 | 64 |
//! | `PeerMessages` | 1 | 4 | 32 |
//! | `CatchUp` | 4 | 16 | 128 |
//! | Sum | 64 | 256 | 5,312 |
//!
//! # What each budget is charged for
//!
//! - **`Connections`:** 32 KiB per client connection, for its buffers and TLS state. When it is
//!   exhausted: clients wait in the accept queue.
//! - **`Calls`:** 5 KiB per unary call, 8 KiB per stream or 13 KiB per other HTTP/2 request, plus
//!   its headers and 128 bytes per field. The first 16 KiB of each large request that waits. When
//!   it is exhausted: `too many requests`.
//! - **`SmallRequests`:** messages of up to 16 KiB, decoded JSON, bodies for other HTTP endpoints
//!   than the gateway, unread bytes and unfinished headers. When it is exhausted:
//!   `too many requests` or HTTP 503. For unread bytes and headers, the connection is closed.
//! - **`LargeRequests`:** longer messages, while they are received or handled. When it is
//!   exhausted: they wait (`rpc/intake.rs`).
//! - **`Responses`:** unsent responses, plus 256 bytes each. Behind a full socket 32 KiB, or 96 KiB
//!   with TLS. When it is exhausted: calls and streams wait.
//! - **`RowLists`:** for each unfinished response, the list of its rows, those not yet
//!   checkpointed, or the encoded `Txn` response. When it is exhausted: ranges and reading
//!   transactions wait.
//! - **`Transactions`:** decoded `Txn` responses, `prev_kv` values, and values to sort by, beyond
//!   64 KiB each. When it is exhausted: `trying to send message larger than max`. A write is
//!   applied.
//! - **`Watches`:** 600 bytes per watch, plus its keys. When it is exhausted: canceled with
//!   `too many requests`.
//! - **`Events`:** queued events and the previous values that they hold, once per watcher. When it
//!   is exhausted: the events are read from history when the client catches up.
//! - **`Locks`:** 4 KiB per waiting `Lock` or `Campaign` call, plus eight times the key and twice
//!   the value. When it is exhausted: `too many requests`.
//! - **`Proposals`:** proposals in the event loop's inbox, at most 10,000. When it is exhausted: a
//!   write is retried for 7 s, then gets `too many requests`. `Lock` and `Campaign` get it at once.
//! - **`Uncommitted`:** the leader's uncommitted entries. When it is exhausted: as for `Proposals`.
//! - **`RecentRows`:** rows that await a checkpoint. When it is exhausted: as for `Proposals`, and
//!   a follower stops accepting entries.
//! - **`PeerMessages`:** entries from the leader in the inbox. A leader has at most this much, or
//!   8 MiB, in flight per follower. A member applies at most twice that ahead of its WAL. When it
//!   is exhausted: they are dropped, and Raft resends them.
//! - **`CatchUp`:** applied entries kept for followers; above 32 MiB only during a snapshot
//!   transfer. When it is exhausted: the follower gets a snapshot.

const MIB: u64 = 1 << 20;

/// The number of equal shares into which `--memory-limit` is divided.
const SHARES: u64 = 64;

/// The smallest `--memory-limit`, in bytes. A share is then 1 MiB.
pub(crate) const MIN_LIMIT: u64 = SHARES * MIB;

macro_rules! budgets {
    ($($(#[$doc:meta])* $kind:ident: $shares:literal shares, at most $max_mib:literal;)*) => {
        /// One use of memory that has a budget.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum BudgetKind {
            $($(#[$doc])* $kind,)*
        }

        impl BudgetKind {
            #[cfg(test)]
            const ALL: &[BudgetKind] = &[$(BudgetKind::$kind),*];

            /// The number of shares, and the largest size in MiB.
            const fn row(self) -> (u64, u64) {
                match self {
                    $(BudgetKind::$kind => ($shares, $max_mib),)*
                }
            }
        }
    };
}

budgets! {
    /// Client connections.
    Connections: 16 shares, at most 4096;
    /// Open calls, and the first bytes of the large requests that wait.
    Calls: 12 shares, at most 128;
    /// Small requests while they are received or handled, and input that no handler has read.
    SmallRequests: 5 shares, at most 64;
    /// Large requests while they are received or handled.
    LargeRequests: 3 shares, at most 64;
    /// Responses that clients have not read.
    Responses: 4 shares, at most 64;
    /// Lists of the rows that range responses have yet to send, and encoded `Txn` responses.
    RowLists: 2 shares, at most 64;
    /// Responses that are built whole: those to transactions, and previous values.
    Transactions: 4 shares, at most 128;
    /// Watches and their keys.
    Watches: 3 shares, at most 128;
    /// Events that are queued for watch streams.
    Events: 2 shares, at most 128;
    /// The claims of waiting `Lock` and `Campaign` calls.
    Locks: 1 shares, at most 128;
    /// Proposals in the event loop's inbox.
    Proposals: 1 shares, at most 32;
    /// Entries from other members in the event loop's inbox.
    PeerMessages: 1 shares, at most 32;
    /// The leader's uncommitted entries.
    Uncommitted: 2 shares, at most 64;
    /// Applied entries that are kept so that followers can catch up.
    CatchUp: 4 shares, at most 128;
    /// Rows that await a checkpoint.
    RecentRows: 4 shares, at most 64;
}

impl BudgetKind {
    /// The size of this budget in bytes, under a `--memory-limit` of `limit`. `None` is no limit.
    pub(crate) const fn bytes(self, limit: Option<u64>) -> usize {
        let (shares, max_mib) = self.row();
        let share = match limit {
            Some(limit) if limit > MIN_LIMIT => limit / SHARES,
            Some(_) => MIB,
            None => u64::MAX / SHARES,
        };
        let bytes = if shares * share < max_mib * MIB { shares * share } else { max_mib * MIB };
        if bytes > usize::MAX as u64 { usize::MAX } else { bytes as usize }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn total(limit: u64) -> u64 {
        BudgetKind::ALL.iter().map(|kind| kind.bytes(Some(limit)) as u64).sum()
    }

    #[test]
    fn budgets_add_up_to_at_most_the_limit() {
        assert_eq!(total(MIN_LIMIT), MIN_LIMIT, "every share is assigned");
        for limit in (MIN_LIMIT..1 << 35).step_by(9_999_991).chain([u64::MAX]) {
            assert!(total(limit) <= limit, "{} bytes under a limit of {limit}", total(limit));
        }
    }

    #[test]
    fn documented_table_matches() {
        let source = include_str!("table.rs");
        for kind in BudgetKind::ALL {
            let (shares, max_mib) = kind.row();
            let row = format!(
                "//! | `{kind:?}` | {shares} | {} | {max_mib} |",
                kind.bytes(Some(256 * MIB)) >> 20
            );
            assert!(source.lines().any(|line| line == row), "the module's comment lacks {row}");
        }
    }
}
