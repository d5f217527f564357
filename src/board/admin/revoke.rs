//! `cluster revoke`: ends the access of a card or a client.

use super::clients;
use super::places::{give_place, keep_a_founder};
use super::steps::Steps;
use super::workspace::{Options, Workspace};
use crate::board::folder::REVOKED;
use crate::board::pki::roster::Board;
use crate::board::pki::{client_folder, keys};
use crate::terminal::Exit;

/// Revokes the keys of the board or client `name`. With `keeps_card`, the board takes new keys and stays a member.
pub fn revoke(options: Options, name: &str, keeps_card: bool) -> Result<(), Exit> {
    let workspace = Workspace::open(options)?;
    match workspace.roster.get(name).cloned() {
        Some(board) if keeps_card => revoke_copy(workspace, &board),
        None if keeps_card => Err(workspace.unknown_board(name)),
        _ if workspace.knows_board(name)? => revoke_card(workspace, name),
        _ if clients::exists(&workspace, name)? => revoke_client(workspace, name),
        _ => Err(unknown_name(&workspace, name)?),
    }
}

/// Adds all keys of the folder `name` to the revocation list. The next [`Workspace::save`] gives the folder new ones.
pub fn revoke_keys(workspace: &mut Workspace, name: &str) -> Result<(), Exit> {
    let found = workspace.keys_of(name)?;
    if found.0.is_empty() {
        return Err(Exit::error(format!(
            "cannot revoke {name}, because its keys are unknown: put {} back from a backup, or rebuild the cluster with a new CA",
            workspace.path(name).display()
        )));
    }
    // The generation comes first, so that no folder with this revocation has a roster that release 0.2.0 accepts.
    workspace.raise_generation();
    workspace.save_roster()?;
    keys::extend(&workspace.path(REVOKED), &found)?;
    println_escaped!(
        "Listed the keys of {name} in {}. A member refuses them once it has its new folder.",
        workspace.path(REVOKED).display()
    );
    Ok(())
}

/// Tells the operator what a revocation cannot take back.
pub fn print_card_advice(name: &str) {
    println_lossy!(
        "The card of {name} still holds all data that it has stored, including every Kubernetes Secret. Change:\n  \
         - the Secrets, and the passwords of Bramble's users, whose hashes it has\n  \
         - the keys of the backup bucket, and any JWT key\n  \
         - the secrets in other files on it and in those that backups carry, such as k3s's token and Kubernetes' CA keys\n\
         If this directory was on that card, it also has the CA's key: rebuild the cluster with a new CA."
    );
}

/// Revokes a card that is gone, of a current or a former board.
fn revoke_card(mut workspace: Workspace, name: &str) -> Result<(), Exit> {
    let is_current = workspace.roster.get(name).is_some();
    let has_others = workspace.roster.boards.iter().any(|board| board.name != name);
    if is_current && has_others {
        give_place(&mut workspace, name, None)?;
        keep_a_founder(&mut workspace);
    }
    revoke_keys(&mut workspace, name)?;
    workspace.set_vacant(name, has_others)?;
    workspace.save(&[])?;
    print_card_advice(name);
    if !has_others {
        println_lossy!(
            "{name} is the only board. On its new card, run `sudo bramble restore`, and then `bramble cluster renew` here. If it \
             still has its card, run this again with --keep."
        );
        return Ok(());
    }
    let others = workspace.roster.boards.iter().filter(|board| board.name != name);
    Steps::new(&workspace).revoke_on(others, &format!("--remove {name}")).take()?;
    if is_current {
        println_lossy!(
            "\nWhen {name} has a new card, run `bramble cluster replace {name}`. To go on without it, run `bramble cluster remove {name}`."
        );
    }
    Ok(())
}

/// Revokes the keys of a board that keeps its card.
fn revoke_copy(mut workspace: Workspace, board: &Board) -> Result<(), Exit> {
    let name = &board.name;
    revoke_keys(&mut workspace, name)?;
    workspace.set_vacant(name, false)?;
    workspace.save(&[])?;
    print_card_advice(name);
    println_lossy!("Afterwards, restart k3s or the API server on {name}, so that it loads its new key.");
    // The others accept both keys until they have their folders, so this board goes first and is never cut off.
    let others = workspace.roster.boards.iter().filter(|other| other.name != *name);
    Steps::new(&workspace).install(board, "").revoke_on(others, "").take()
}

fn revoke_client(mut workspace: Workspace, name: &str) -> Result<(), Exit> {
    let folder = client_folder::folder_name(name);
    revoke_keys(&mut workspace, &folder)?;
    workspace.save(&[])?;
    let dir = workspace.path(&folder);
    if dir.exists() {
        println_escaped!("{} has a new key. Give it to the application, or delete it.", dir.display());
    }
    println_lossy!("If the user {name} has a password, change it: it works with any other certificate.");
    Steps::new(&workspace).revoke_on(&workspace.roster.boards, "").take()
}

fn unknown_name(workspace: &Workspace, name: &str) -> Result<Exit, Exit> {
    let mut known: Vec<String> = workspace.roster.boards.iter().map(|board| board.name.clone()).collect();
    known.extend(client_folder::list(&workspace.options.dir)?);
    Ok(Exit::bad_args(format!("there is no board or client named {}: choose one of {}", name.escape_debug(), known.join(", "))))
}
