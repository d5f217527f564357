//! Records a [`Verdict`] for the next start, and gives its remedy.

use crate::data_dir::{DataDir, Marker};
use crate::error::{Fault, FaultKind, Remedy, Verdict};
use crate::host::check_claim;

/// If `fault` is a verdict, makes it durable and adds its remedy. Blocks on the disk.
pub(super) fn record(dirs: &DataDir, fault: Fault) -> Fault {
    let FaultKind::Verdict(verdict) = fault.kind() else { return fault };
    if check_claim(&dirs.member).is_ok()
        && let Err(error) = dirs.set(Marker::Verdict(verdict))
    {
        log::error!(error:% = error; "cannot record why this member stops");
    }
    fault.with_remedy(remedy(dirs, verdict))
}

/// The fault for `verdict`, without the evidence that led to it.
pub(super) fn fault(verdict: Verdict) -> Fault {
    Fault::of(
        FaultKind::Verdict(verdict),
        format!("this member does not serve, because {}", verdict.reason()),
    )
}

pub(super) fn remedy(dirs: &DataDir, verdict: Verdict) -> Remedy {
    match verdict {
        Verdict::Rival | Verdict::SecondCluster => {
            Remedy::LiftVerdict(dirs.marker(Marker::Verdict(verdict)))
        }
        Verdict::Conflict => Remedy::ChooseHistory,
        Verdict::Clone => Remedy::Text(format!(
            "To use this machine as a new member, move {} away",
            dirs.member.display()
        )),
        Verdict::Diverged | Verdict::Outdated => Remedy::Rejoin,
    }
}
