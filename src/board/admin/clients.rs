//! `cluster client`: issues the certificates of an application.

use super::workspace::{Options, Workspace};
use crate::board::folder::{self, CLIENT_CERT};
use crate::board::pki::certificates::{CLIENT_NAME, GATEWAY_CERT};
use crate::board::pki::client_folder::{folder_name, is_name};
use crate::go::quote;
use crate::terminal::Exit;

/// Writes the folder of the client `name`. If it exists, it keeps its key and gets new certificates.
pub fn issue(options: Options, name: &str) -> Result<(), Exit> {
    if !is_name(name) {
        return Err(Exit::bad_args(format!(
            "{} is not a valid client name: use up to 64 letters, digits and the characters . _ - @",
            quote(name)
        )));
    }
    let workspace = Workspace::open(options)?;
    // A member's certificate has the board's name as its common name, so it would have the rights of this user.
    if workspace.knows_board(name)? {
        return Err(Exit::bad_args(format!("{name} is the name of a board: give the client another name")));
    }
    let dir = workspace.path(&folder_name(name));
    folder::create_dir(&dir, 0o700)?;
    workspace.save(&[folder_name(name)])?;
    println_escaped!(
        "Wrote {}, with certificates for {} days. Copy it to the application.",
        dir.display(),
        workspace.options.days
    );
    print_usage(name);
    Ok(())
}

fn print_usage(name: &str) {
    println_lossy!(
        "{CLIENT_CERT} identifies the user {name}. For the JSON gateway, use {GATEWAY_CERT} and that user's password.\n\
         While auth is disabled, every certificate has all rights."
    );
    if name == CLIENT_NAME {
        return;
    }
    println_lossy!(
        "To limit this one to the keys below /{name}/, run this on a board:\n\n  \
         sudo bramble role add {name}\n  \
         sudo bramble role grant-permission --prefix {name} readwrite /{name}/\n  \
         sudo bramble user add {name} --no-password    # for the gateway, leave the option out\n  \
         sudo bramble user grant-role {name} {name}\n\n\
         If `sudo bramble auth status` prints false, also run:\n\n  \
         sudo bramble user add root --no-password\n  \
         sudo bramble user grant-role root root\n  \
         sudo bramble auth enable"
    );
}

/// Whether `name` is a client, or was one before its folder was deleted.
pub fn exists(workspace: &Workspace, name: &str) -> Result<bool, Exit> {
    Ok(is_name(name) && !workspace.keys_of(&folder_name(name))?.0.is_empty())
}
