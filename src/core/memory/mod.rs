//! Memory accounting. `docs/internals/memory.md` describes the design.
//!
//! [`BudgetKind`] is the table that divides `--memory-limit`. A [`Budget`] counts the bytes that
//! are held against one of its rows, and a [`Reservation`] returns them on drop.

mod budget;
mod table;

pub use budget::{Budget, CapacityWaiter, Reservation};
pub(crate) use table::{BudgetKind, MIN_LIMIT};
