//! Updates the peer URLs of members whose boards have moved.
//!
//! The members find each other at the new addresses through `--dial-initial-cluster`, so the update
//! is an ordinary log entry. A URL changes only after the member has responded at the new address,
//! so a mistyped address cuts no member off.
//!
//! Two members may not have the same peer URL. If a board moves to an address with which its
//! previous owner is still listed, `install` therefore spells the port 2380 as `02380`. The next
//! `install` after that other member has moved or was removed corrects it.

use bramble_core::config::Tls;
use bramble_core::pb::etcdserverpb::Member;

use crate::board::model::pki::roster::{PEER_PORT, Roster, RosterEntry};
use crate::board::model::remote::membership::{self, MemberChange};
use crate::board::model::remote::probe;
use crate::board::steps::quorum::Quorum;
use crate::terminal::Result;

/// Gives each member that runs at its board's address the peer URL of that board.
pub fn update(quorum: &mut Quorum, roster: &Roster, tls: &Tls) -> Result<()> {
    let has_moved = |(member, board): &(&Member, &RosterEntry)| {
        !member.peer_ur_ls.contains(&board.url(PEER_PORT)) && probe::is_at(member.id, board, tls)
    };
    let listed =
        quorum.view.members.iter().filter_map(|member| Some((member, roster.get(&member.name)?)));
    let moved = Vec::from_iter(listed.filter(has_moved).map(|(member, board)| (member.id, board)));
    if moved.is_empty() {
        return Ok(());
    }
    // Another board may not know where the leader is now. This one cannot serve while it waits for
    // a snapshot at its old URL.
    if let Ok(local) = Quorum::at(membership::local_client(tls)) {
        *quorum = local;
    }
    quorum.converge(&|members| Ok(next_step(&moved, members)))
}

fn next_step(moved: &[(u64, &RosterEntry)], members: &[Member]) -> Option<MemberChange> {
    moved.iter().find_map(|&(id, board)| {
        let member = members.iter().find(|member| member.id == id)?;
        let url = board.url(PEER_PORT);
        let is_taken =
            members.iter().any(|other| other.id != id && other.peer_ur_ls.contains(&url));
        let url = if is_taken { interim_url(board) } else { url };
        (member.peer_ur_ls != [url.as_str()]).then_some(MemberChange::SetPeerUrl(id, url))
    })
}

/// Another spelling of the board's peer URL. No two members may have the same text, so a board that
/// has taken over another's address has this one until that other member has moved too.
fn interim_url(board: &RosterEntry) -> String {
    let url = board.url(PEER_PORT);
    let (host, port) = url.rsplit_once(':').expect("a board's URL has a port");
    format!("{host}:0{port}")
}
