//! Gives boards their places in the roster, for the commands that add, replace and revoke them.

use super::clients;
use super::workspace::Workspace;
use crate::board::pki::roster::Board;
use crate::terminal::Exit;

/// Puts `successor`, or a board with the same name and addresses, in the place of `dead`. Returns that board.
pub fn give_place(workspace: &mut Workspace, dead: &str, successor: Option<Board>) -> Result<Board, Exit> {
    // An earlier run may already have put the successor in the roster.
    let is_successor = |board: &Board| {
        successor.as_ref().is_some_and(|new| new.name == board.name) && board.replaces.iter().any(|name| name == dead)
    };
    let Some(at) = workspace.roster.boards.iter().position(|board| board.name == dead || is_successor(board)) else {
        return Err(workspace.unknown_board(dead));
    };
    let old = workspace.roster.boards.remove(at);
    // The old board may never have removed the members that it was to replace.
    let mut board = Board { is_founder: false, replaces: old.replaces.clone(), ..successor.unwrap_or(old) };
    if !board.replaces.iter().any(|name| name == dead) {
        board.replaces.push(dead.to_owned());
    }
    if workspace.roster.boards.is_empty() {
        return Err(Exit::error(format!(
            "{dead} is the only board, so no other has its data: run `sudo bramble restore` on the new board, and install {dead}'s \
             folder there"
        )));
    }
    push(workspace, board.clone())?;
    Ok(board)
}

/// Makes the first board the founder if there is none. Only a founder can bring a restored store into the cluster.
pub fn keep_a_founder(workspace: &mut Workspace) {
    if !workspace.roster.boards.iter().any(|board| board.is_founder) {
        workspace.roster.boards[0].is_founder = true;
    }
}

/// Appends a board. Its name stands for a live member from now on, so no other board may remove that member.
pub fn push(workspace: &mut Workspace, board: Board) -> Result<(), Exit> {
    if clients::exists(workspace, &board.name)? {
        return Err(Exit::bad_args(format!("{} is the name of a client: give the board another name", board.name)));
    }
    workspace.roster.boards.iter_mut().for_each(|other| other.replaces.retain(|dead| *dead != board.name));
    workspace.roster.push(board).map_err(Exit::bad_args)
}
