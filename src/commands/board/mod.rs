//! Administers the installed service and its cluster. `ctl` parses the arguments.
//!
//! The modules form layers, from the bottom. Each may use only its own layer and those before it,
//! and no imports form a cycle. `make tidy` checks both.
//!
//! | Layer | Modules |
//! |---|---|
//! | This machine's files and disks | [`machine`] |
//! | The models of what is installed | [`model`] |
//! | The steps that report their progress | [`steps`] |
//! | What several commands share | [`report`], [`follow`], [`operation`], [`new_card`] |
//! | The commands | [`backup`], [`restore`], [`disk`], [`close`], [`cluster`], [`k3s`] |
//!
//! The first two layers print nothing. Only `model/service/` runs `systemctl`, and only
//! `machine/store/` inspects a store or moves it aside.
//!
//! # Adding a command
//!
//! [`restore`] is the example.
//!
//! 1. Declare its argh struct in its `arguments.rs`, and list that in `ctl/commands.rs`.
//! 2. Give it a [`Kind`](operation::Kind), and say in `operation/admission.rs` what may follow it if
//!    it is interrupted.
//! 3. Call [`operation::run`], which takes the lock, keeps the journal and passes the [`Board`](model::board::Board).
//! 4. Gather the facts from that, and decide in a function without I/O.
//! 5. Ask through [`Operation::agree`](operation::Operation::agree). Change nothing before that.
//! 6. Take the steps. After one that changes a unit or its settings, call `Board::reinspect`. A rerun
//!    must find its next step from the files, the service and the member list, wherever a run ends.
//! 7. List each file that it writes in `machine/paths.rs`. Write each recommended command as a string
//!    literal, which a test gives to the real parser.
//! 8. If it changes a single board, add it to the cases and the events of `tests/board-sim`.
//!
//! # Where each command decides
//!
//! - **`cluster init`, `add`, `replace`, `move`, `remove`, `revoke`, `renew`, `sync`, `new-ca`:**
//!   inspects the CA's directory; with `--ssh`, each board's public files and status page. The
//!   decision is in `cluster/coordinator/plan/`.
//! - **`cluster install`:** inspects the installed folder, the other boards' records and member
//!   list, the store. The decision is in `cluster/member/install_plan.rs`.
//! - **`cluster recover`, `rejoin`:** inspects the other members, the store. The decision is in
//!   `check_quorum_is_lost`, `rejoin::decide`.
//! - **`k3s switch`, `leave`:** inspects k3s's unit, settings and files; the store. The decision is
//!   in `k3s/single/plan.rs`.
//! - **The new card, in all of these and in `restore` and `disk`:** inspects the store's
//!   description, k3s's files, the service, the disks and the other members' recipients. The
//!   decision is in `new_card/plan.rs`.

pub mod backup;
pub mod close;
pub mod cluster;
pub mod disk;
mod follow;
pub mod k3s;
pub mod machine;
pub mod model;
mod new_card;
pub mod operation;
pub mod report;
pub mod restore;
pub mod steps;
#[cfg(test)]
mod tests;

use std::time::Duration;

/// The hint that ends a message about the service.
const SEE_LOG: &str = "see `journalctl -u bramble`";

/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a member may take to open its store, and a learner to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long an election or a refused change is waited for. A member counts as healthy five seconds
/// after it connects.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
