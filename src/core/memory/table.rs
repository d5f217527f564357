//! The table of memory budgets. Every ceiling that grows with load is a row, and the rows add up to
//! `--memory-limit`.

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
        let page = include_str!("../../../docs/internals/memory.md");
        for kind in BudgetKind::ALL {
            let (shares, max_mib) = kind.row();
            let row = format!(
                "| `{kind:?}` | {shares} | {} | {max_mib} |",
                kind.bytes(Some(256 * MIB)) >> 20
            );
            assert!(page.contains(&row), "docs/internals/memory.md lacks {row}");
        }
    }
}
