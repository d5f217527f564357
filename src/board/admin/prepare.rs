//! `cluster init`, `add`, `replace`, `renew`, `move` and `remove`: they change the roster, write the boards' folders, and
//! choose the order in which those are installed.

use super::places::{give_place, keep_a_founder, push};
use super::revoke;
use super::steps::Steps;
use super::workspace::{Options, Workspace};
use crate::board::folder::CA_KEY;
use crate::board::pki::client_folder;
use crate::board::pki::roster::{Board, Roster, RosterFile};
use crate::terminal::Exit;

/// Creates the directory's contents. Given the same boards again, it writes only what is missing.
pub fn init(options: Options, boards: &[String]) -> Result<(), Exit> {
    let mut roster = Roster::default();
    for board in parse_boards(boards)? {
        roster.push(Board { is_founder: roster.boards.is_empty(), ..board }).map_err(Exit::bad_args)?;
    }
    let (workspace, is_new) = Workspace::create(options, roster)?;
    workspace.save(&[])?;
    println_escaped!("Wrote a CA and a folder for each board to {}.", workspace.options.dir.display());
    println_escaped!("Keep that directory private and backed up: the other commands need its {CA_KEY}.");
    let mut steps = Steps::new(&workspace);
    for board in &workspace.roster.boards {
        // No cluster can exist yet for a CA that is seconds old.
        let founds = is_new && board.is_founder && workspace.options.ssh.is_enabled;
        steps.install(board, if founds { "--new-cluster" } else { "" });
    }
    steps.take()
}

/// Adds boards to the roster. A board that it already lists with the same addresses gets new certificates.
pub fn add(options: Options, boards: &[String]) -> Result<(), Exit> {
    let added = parse_boards(boards)?;
    let mut workspace = Workspace::open(options)?;
    for board in &added {
        if workspace.roster.get(&board.name).is_none_or(|known| known.addresses != board.addresses) {
            push(&mut workspace, board.clone())?;
        }
    }
    added.iter().try_for_each(|board| workspace.set_vacant(&board.name, false))?;
    save(&workspace, &names(&added))?;
    Steps::new(&workspace).install_all(&added, "").take()
}

/// Gives the place of the board `dead` to `successor`, or to a board with the same name and addresses.
pub fn replace(options: Options, dead: &str, successor: Option<&str>, revokes: bool) -> Result<(), Exit> {
    let successor = successor.map(Board::parse).transpose().map_err(Exit::bad_args)?;
    let mut workspace = Workspace::open(options)?;
    let board = give_place(&mut workspace, dead, successor)?;
    let was_revoked = workspace.is_vacant(dead);
    if revokes {
        keep_a_founder(&mut workspace);
        revoke::revoke_keys(&mut workspace, dead)?;
        workspace.set_vacant(dead, true)?;
    }
    workspace.set_vacant(&board.name, false)?;
    save(&workspace, std::slice::from_ref(&board.name))?;
    let mut steps = Steps::new(&workspace);
    if revokes {
        revoke::print_card_advice(dead);
        steps.revoke_on(workspace.roster.boards.iter().filter(|other| other.name != board.name), &format!("--remove {dead}"));
        // A second revocation would hit the keys that the new card may already have.
        steps.install(&board, "").if_it_fails("run this command again without --revoke");
    } else {
        if !was_revoked {
            println_lossy!(
                "This revokes no keys. If the old card has valid ones, and may leave your hands, run this again with --revoke."
            );
        }
        steps.install(&board, "");
    }
    steps.take()
}

/// Issues new certificates for all boards and clients.
pub fn renew(options: Options) -> Result<(), Exit> {
    let workspace = Workspace::open(options)?;
    let client_folders: Vec<String> =
        client_folder::list(&workspace.options.dir)?.iter().map(|name| client_folder::folder_name(name)).collect();
    save(&workspace, &[names(&workspace.roster.boards), client_folders.clone()].concat())?;
    if !client_folders.is_empty() {
        println_lossy!("Give each application its folder again: {}.", client_folders.join(", "));
    }
    Steps::new(&workspace).install_all(&workspace.roster.boards, "").take()
}

/// Gives boards new addresses. They keep their keys.
pub fn move_boards(options: Options, boards: &[String]) -> Result<(), Exit> {
    if boards.is_empty() || boards.iter().any(|text| !text.contains('=')) {
        return Err(Exit::bad_args("name each board with its new address, as NAME=ADDRESS"));
    }
    let mut moved = Roster::default();
    parse_boards(boards)?.into_iter().try_for_each(|board| moved.push(board)).map_err(Exit::bad_args)?;
    let mut workspace = Workspace::open(options)?;
    if let Some(unknown) = moved.boards.iter().find(|board| workspace.roster.get(&board.name).is_none()) {
        return Err(workspace.unknown_board(&unknown.name));
    }
    // Only the resulting addresses must be distinct, so boards can swap theirs.
    for old in std::mem::take(&mut workspace.roster.boards) {
        let addresses = moved.get(&old.name).unwrap_or(&old).addresses.clone();
        workspace.roster.push(Board { addresses, ..old }).map_err(Exit::bad_args)?;
    }
    workspace.raise_generation();
    save(&workspace, &names(&moved.boards))?;
    println_lossy!("Afterwards, give k3s, the API servers and other clients the new endpoints.");
    // A moved board is cut off until it has its folder. The quorum may return only with the last board.
    let mut order: Vec<&Board> = workspace.roster.boards.iter().collect();
    order.sort_by_key(|board| moved.get(&board.name).is_none());
    let last = order.iter().rposition(|board| !workspace.is_vacant(&board.name)).unwrap_or_default();
    Steps::new(&workspace)
        .install_all(order[..last].iter().copied(), "--no-wait")
        .install_all(order[last..].iter().copied(), "")
        .take()
}

/// Takes boards out of the roster, and their members out of the cluster. A board that has left the roster can be named again.
pub fn remove(options: Options, boards: &[String]) -> Result<(), Exit> {
    if boards.is_empty() {
        return Err(Exit::bad_args("name at least one board"));
    }
    let mut workspace = Workspace::open(options)?;
    let mut removed = Vec::new();
    for name in boards {
        if !workspace.knows_board(name)? {
            return Err(workspace.unknown_board(name));
        }
        let former = || RosterFile::read(&workspace.path(name)).ok()?.this.filter(|board| board.name == *name);
        removed.extend(workspace.roster.get(name).cloned().or_else(former));
    }
    workspace.roster.boards.retain(|board| !boards.contains(&board.name));
    if workspace.roster.boards.iter().all(|board| workspace.is_vacant(&board.name)) {
        return Err(Exit::error("no running board would remain. To shut the cluster down, stop bramble.service on each board"));
    }
    keep_a_founder(&mut workspace);
    workspace.raise_generation();
    save(&workspace, &[])?;
    print_removal_advice(&workspace, boards);
    // A removed board may never have removed the members that it was to replace.
    let mut members: Vec<&String> = boards.iter().chain(removed.iter().flat_map(|board| &board.replaces)).collect();
    members.retain(|name| workspace.roster.get(name).is_none());
    members.sort();
    members.dedup();
    let flags: Vec<String> = members.iter().map(|name| format!("--remove {name}")).collect();
    let mut steps = Steps::new(&workspace);
    steps.install_all(&workspace.roster.boards, &flags.join(" "));
    removed.iter().for_each(|board| steps.disable(board));
    steps.take()
}

fn print_removal_advice(workspace: &Workspace, names: &[String]) {
    if workspace.roster.boards.len() == 2 {
        println_lossy!("Two boards remain, and tolerate no failure.");
    }
    for name in names.iter().filter(|name| !workspace.is_vacant(name)) {
        println_lossy!(
            "{name} keeps its store and its keys. Before its card leaves your hands, run `bramble cluster revoke {name}`."
        );
    }
}

/// Writes the folders, with new certificates in the `renewed` ones, and reports it.
fn save(workspace: &Workspace, renewed: &[String]) -> Result<(), Exit> {
    workspace.save(renewed)?;
    let Options { dir, days, .. } = &workspace.options;
    match renewed {
        [] => println_escaped!("Wrote the folders in {}.", dir.display()),
        _ => println_escaped!("Wrote the folders in {}, with certificates for {days} days.", dir.display()),
    }
    Ok(())
}

fn names(boards: &[Board]) -> Vec<String> {
    boards.iter().map(|board| board.name.clone()).collect()
}

fn parse_boards(texts: &[String]) -> Result<Vec<Board>, Exit> {
    if texts.is_empty() {
        return Err(Exit::bad_args("name at least one board, as NAME or NAME=ADDRESS"));
    }
    texts.iter().map(|text| Board::parse(text).map_err(Exit::bad_args)).collect()
}
