//! Tells an intact, a corrupt and an unavailable store apart.

use super::member::{StoppedMember, Verified};
use super::salvage::Salvage;
use crate::error::Fault;

/// The state of a stopped member's files.
pub enum Condition {
    Intact(Verified),
    /// The files have `defect`, and this is their newest consistent state.
    Corrupt {
        defect: Fault,
        salvage: Salvage,
    },
    /// The files are corrupt or their disk fails, and no consistent state is left.
    Lost(Fault),
}

impl StoppedMember {
    /// Verifies the files, and salvages corrupt ones. An error, such as a denied permission, a
    /// newer format or a full scratch disk, says nothing about them, so the caller must not give
    /// them up.
    pub fn inspect(&mut self) -> Result<Condition, Fault> {
        let read = match self.verify() {
            Err(defect) if defect.is_corruption() => {
                self.newest_state(false).map(|salvage| match salvage {
                    Some(salvage) => Condition::Corrupt { defect, salvage },
                    None => Condition::Lost(defect.leading_to(format!(
                        "{}; no consistent state can be salvaged",
                        defect.cause()
                    ))),
                })
            }
            verified => verified.map(Condition::Intact),
        };
        // Only scratch files are written, and their disk may be another.
        read.or_else(|fault| {
            if fault.is_from_disk() && fault.errno() != Some(libc::EROFS) {
                Ok(Condition::Lost(fault))
            } else {
                Err(fault)
            }
        })
    }
}
