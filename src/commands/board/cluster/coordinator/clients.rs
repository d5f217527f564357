//! `cluster client`: issues the certificates of an application.

use bramble_core::go::quote;

use super::workspace::{Options, Workspace};
use crate::board::machine::folder::CLIENT_CERT;
use crate::board::model::pki::certificates::{CLIENT_NAME, GATEWAY_CERT};
use crate::board::model::pki::client_folder::{folder_name, is_name};
use crate::terminal::{Plan, Result, misuse};

/// Writes the folder of the client `name`. If it exists, it keeps its key and gets new
/// certificates.
pub fn issue(options: &Options, name: &str) -> Result<()> {
    if !is_name(name) {
        return Err(misuse(format!("{} is not a valid client name", quote(name)))
            .hint("use up to 64 letters, digits and the characters . _ - @"));
    }
    let mut workspace = Workspace::open(options, false)?;
    // A member's certificate has the board's name as its common name, so it would have the rights
    // of this user.
    if workspace.directory.knows_board(name) {
        return Err(
            misuse(format!("{name} is the name of a board")).hint("give the client another name")
        );
    }
    let dir = options.dir.join(folder_name(name));
    if options.consent.dry_run {
        return options
            .consent
            .agree(&Plan::new(format!("This would write {}.", dir.display())))
            .map(drop);
    }
    let mut directory = workspace.directory.clone();
    directory.clients.retain(|client| client != name);
    directory.clients.push(name.to_owned());
    workspace.save(directory, &[folder_name(name)], &[])?;
    println_escaped!("Copy {} to the application.", dir.display());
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
        "A Kubernetes server needs every key. If this one is for Kubernetes and auth is to be enabled, run this on a board:\n\n  \
         sudo bramble user add {name} --no-password\n  \
         sudo bramble user grant-role {name} root\n\n\
         To limit any other application to the keys below /{name}/, run this instead:\n\n  \
         sudo bramble role add {name}\n  \
         sudo bramble role grant-permission --prefix {name} readwrite /{name}/\n  \
         sudo bramble user add {name} --no-password    # for the gateway, leave the option out\n  \
         sudo bramble user grant-role {name} {name}\n\n\
         In either case, if `sudo bramble auth status` prints false, also run:\n\n  \
         sudo bramble user add root --no-password\n  \
         sudo bramble user grant-role root root\n  \
         sudo bramble auth enable"
    );
}
