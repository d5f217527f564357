//! `cluster install --remove`: removes the members of boards that were removed from the roster, or
//! whose keys were revoked.

use bramble_core::config::Tls;

use crate::board::model::pki::roster::Roster;
use crate::board::model::remote::membership;
use crate::board::model::remote::probe;
use crate::board::steps::quorum::Quorum;
use crate::terminal::{Result, failure};

/// Removes the members with these names, running or not, through this board's member. A name
/// without a member is done.
pub fn remove_members(names: &[String], roster: &Roster, tls: &Tls) -> Result<()> {
    for name in names {
        let refusal = |why: String| {
            failure(format!("cannot remove {name}: the other members would have no quorum ({why})")).remedy(
                "Start them and run this again. If they are lost for good, run `sudo bramble cluster recover` on this board",
            )
        };
        let mut quorum = Quorum::at(membership::local_client(tls)).map_err(refusal)?;
        let Some(member) = quorum.view.members.iter().find(|member| member.name == *name).cloned()
        else {
            continue;
        };
        // `tls` refuses a board with revoked keys.
        if roster.get(name).is_some_and(|board| probe::is_at(member.id, board, tls)) {
            println_escaped!(
                "Keeping the member {name}: its board is in the folder, and serves with keys that are not revoked."
            );
            continue;
        }
        let remaining = quorum
            .view
            .members
            .iter()
            .filter(|other| !other.is_learner && other.id != member.id)
            .count();
        probe::wait_for_voters(&quorum.view.members, member.id, remaining / 2 + 1, roster, tls)
            .map_err(refusal)?;
        quorum.remove(member.id)?;
    }
    Ok(())
}
