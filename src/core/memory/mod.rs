//! Memory accounting.
//!
//! [`BudgetKind`] is the table that divides `--memory-limit`. A [`Budget`] counts the bytes that
//! are held against one of its rows, and a [`Reservation`] returns them on drop.
//!
//! The client, metrics and peer listeners share the same budgets. The large requests' queue, the
//! inbox, Raft and the store know their sizes anyway, and compare them with their rows of the
//! table.
//!
//! # Outside the sum
//!
//! The default limit is half of the available memory. The other half is for:
//!
//! - **The idle process:** its measured RSS (`tests/bench/README.md`).
//! - **The key index, leases and auth state:** they grow with the data. Writes fail once the index
//!   exceeds half of the limit and the process exceeds all of it.
//! - **The last item that a budget admitted:** a row, a request or the events of a transaction
//!   other than a bulk deletion (`mvcc/bulk.rs`) are never split, so they may cross the limit. An
//!   empty watch queue always accepts one transaction.
//! - **Floors:** at most 288 KiB per connection (`budget.rs`), and only while their budgets are
//!   exhausted.
//! - **Copies:** a checkpoint takes three times its rows while it is written, but LMDB holds at
//!   most 1,023 dirty pages or large values. The queue to a peer holds entries in flight and
//!   forwarded requests, at most 16 MiB each.
//! - **Work under the concurrency limits below:** snapshot downloads, reads of history and large
//!   transactions.
//! - **The kernel:** socket buffers, with about 64 KiB of unsent data per connection
//!   (`TCP_NOTSENT_LOWAT`), and the checkpoint's pages, which it can evict.
//!
//! `robustness::hostile::capped` checks the whole: it exhausts the clients' budgets together, under
//! writes, in a leader with a limit of 64 MiB inside a cgroup of 128 MiB.
//!
//! # Concurrency limits
//!
//! Work beyond these limits, on how much runs at once, waits for its turn.
//!
//! - **Transactions over many keys, and sorted ranges:** 2 reading and 2 writing.
//! - **Disk reads for watch streams:** 8 of history and 8 of previous values.
//! - **Password hashes and token signatures; JWT verifications:** half of the cores each, and at
//!   least one.
//! - **Snapshot downloads:** two. Each has 1 MiB of buffers.
//! - **Threads for blocking reads:** 500; 32 in a 32-bit binary.
//! - **Running unary calls per connection, gRPC and gateway together:** 2,000.

mod budget;
mod table;

pub use budget::Budget;
pub(crate) use budget::{CapacityWaiter, Reservation};
pub(crate) use table::{BudgetKind, MIN_LIMIT};
