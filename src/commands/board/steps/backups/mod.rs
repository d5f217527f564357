//! Changes and takes the service's backups.
//!
//! ```text
//! change.rs     inspects what a change of the settings needs, and carries it out
//! directory.rs  makes a directory writable for the service
//! new_key.rs    creates the key of the backups, and hands it to the owner
//! capture.rs    describes this board
//! carried.rs    the copy of that description, which backups carry
//! discard.rs    moves the backups of a discarded store aside
//! k3s_copy.rs   the snapshot in k3s's `server/db`
//! objects.rs    tells whether an object has changed since that snapshot
//! ```
//!
//! The service takes every backup itself, so a success also proves its user, its sandbox and its
//! credentials.

pub mod capture;
pub mod carried;
pub mod change;
pub mod directory;
pub mod discard;
pub mod k3s_copy;
pub mod new_key;
mod objects;

use crate::board::model::board::Board;
use crate::board::model::service::Service;
use crate::terminal::Result;

/// Has the running service take a backup that carries Kubernetes's current files.
pub fn back_up_now(service: &Service) -> Result<()> {
    carried::refresh_or_warn(&service.config.dirs(), None);
    change::back_up(service)?;
    k3s_copy::refresh_or_warn(&Board::inspect());
    Ok(())
}
