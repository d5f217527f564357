//! The arguments of the commands that run where the CA is.

use argh::{ArgsInfo, FromArgs};
use bramble_core::backup::Identities;
use bramble_core::config::lossless;

use crate::board::cluster::coordinator;
use crate::board::cluster::coordinator::plan::Command;
use crate::board::cluster::coordinator::workspace::Options;
use crate::board::k3s::several::{Terms, grow};
use crate::board::model::pki::roster::{RosterEntry, parse_address};
use crate::board::steps::remote::ssh::Ssh;
use crate::terminal::{CommandError, Consent, misuse};

/// The default of `--out`.
const DEFAULT_DIR: &str = "bramble-cluster";
/// The default of `--days`.
const DEFAULT_DAYS: u16 = 3650;

/// Defines a command that writes boards' folders, and adds the options that all such commands have.
/// argh cannot share fields.
macro_rules! folder_command {
    ($(#[$($attribute:tt)*])* struct $name:ident { $($fields:tt)* }) => {
        #[derive(ArgsInfo, FromArgs)]
        $(#[$($attribute)*])*
        #[argh(subcommand)]
        pub struct $name {
            $($fields)*
            /// inspect the boards and install the folders through ssh, instead of printing the
            /// steps
            #[argh(switch)]
            ssh: bool,
            /// the user on the boards (default: as ssh is configured)
            #[argh(option, arg_name = "user")]
            ssh_user: Option<String>,
            /// directory of the CA and the folders (default: bramble-cluster)
            #[argh(option, arg_name = "dir")]
            out: Option<String>,
            /// validity of the new certificates (default: 3650)
            #[argh(option)]
            days: Option<u16>,
            /// show what would happen, and change nothing
            #[argh(switch)]
            dry_run: bool,
            /// do not ask for confirmation
            #[argh(switch)]
            yes: bool,
        }

        impl $name {
            /// Runs `command` with the shared options. `identities` are the values of `--identity`.
            pub fn run(&self, command: &Command, identities: &[String]) -> Result<(), CommandError> {
                let ssh = Ssh::new(self.ssh, self.ssh_user.as_deref())?;
                let consent = Consent { dry_run: self.dry_run, yes: self.yes };
                run(command, identities, &Options { ssh, ..options(self.out.as_deref(), self.days, consent)? })
            }
        }
    };
}

folder_command! {
    /// Create a CA and a folder for each board.
    #[argh(
        name = "init",
        example = "{command_name} pi1=192.168.1.11 pi2=192.168.1.12 pi3=192.168.1.13 --ssh\n{command_name} pi1 pi2=pi2.local pi3=192.168.1.13,10.0.0.13"
    )]
    struct Init {
        /// NAME or NAME=ADDRESS[,ADDRESS...]; the one with data keeps it (without --ssh, name it
        /// first)
        #[argh(positional, arg_name = "board...")]
        pub boards: Vec<String>,
        /// file with the secret key of encrypted backups, which have a new card's own settings
        /// (repeatable)
        #[argh(option, arg_name = "file")]
        pub identity: Vec<String>,
    }
}

folder_command! {
    /// Create the folders of more boards.
    #[argh(name = "add", example = "{command_name} pi4 pi5=192.168.1.15 --ssh")]
    struct Add {
        /// NAME or NAME=ADDRESS[,ADDRESS...]
        #[argh(positional, arg_name = "board...")]
        pub boards: Vec<String>,
        /// file with the secret key of encrypted backups, which have a new card's own settings
        /// (repeatable)
        #[argh(option, arg_name = "file")]
        pub identity: Vec<String>,
    }
}

folder_command! {
    /// Put a new card in the place of a dead board, and revoke the old card's keys.
    #[argh(name = "replace", example = "{command_name} pi2 --ssh\n{command_name} pi2 pi4 --ssh")]
    struct Replace {
        /// the name of the dead board
        #[argh(positional)]
        pub dead: String,
        /// NAME or NAME=ADDRESS[,ADDRESS...] of the new board, if it differs
        #[argh(positional)]
        pub board: Option<String>,
        /// file with the secret key of encrypted backups, which have a new card's own settings
        /// (repeatable)
        #[argh(option, arg_name = "file")]
        pub identity: Vec<String>,
    }
}

folder_command! {
    /// Issue new certificates for all boards and clients.
    #[argh(name = "renew")]
    struct Renew {}
}

folder_command! {
    /// Give boards new addresses. Each keeps its store.
    #[argh(name = "move", example = "{command_name} pi3=192.168.1.23 --ssh\n{command_name} pi1=10.0.0.1 pi2=10.0.0.2 pi3=pi3.local")]
    struct Move {
        /// NAME=ADDRESS[,ADDRESS...]
        #[argh(positional, arg_name = "board...")]
        pub boards: Vec<String>,
    }
}

folder_command! {
    /// Take boards out of the cluster, and revoke their keys.
    #[argh(name = "remove", example = "{command_name} pi4 pi5 --ssh")]
    struct Remove {
        /// the name of a board
        #[argh(positional, arg_name = "board...")]
        pub boards: Vec<String>,
    }
}

folder_command! {
    /// End the access of a stolen or discarded card, or of a client.
    #[argh(name = "revoke", example = "{command_name} pi2 --ssh")]
    struct Revoke {
        /// the name of a board, also a former one, or of a client
        #[argh(positional)]
        pub name: String,
        /// the board still has its card, which was copied: give it the new keys, and keep its
        /// member
        #[argh(switch)]
        pub keep: bool,
    }
}

folder_command! {
    /// Update this directory from the boards, and give every board its current folder.
    #[argh(name = "sync", example = "{command_name} --ssh")]
    struct Sync {
        /// the address of a board, if all have moved since this copy of the directory
        #[argh(positional, arg_name = "[address...]")]
        pub addresses: Vec<String>,
        /// file with the secret key of encrypted backups, which have a new card's own settings
        /// (repeatable)
        #[argh(option, arg_name = "file")]
        pub identity: Vec<String>,
    }
}

folder_command! {
    /// Replace a lost directory and its CA. Every board keeps its store.
    #[argh(name = "new-ca", example = "{command_name} pi1 --ssh")]
    struct NewCa {
        /// the address of any board
        #[argh(positional, arg_name = "address...")]
        pub addresses: Vec<String>,
    }
}

/// Issue the certificates of an application.
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "client", example = "{command_name} app")]
pub struct Client {
    /// the name of the application's user
    #[argh(positional)]
    pub name: String,
    /// directory of the CA and the folders (default: bramble-cluster)
    #[argh(option, arg_name = "dir")]
    out: Option<String>,
    /// validity of the new certificates (default: 3650)
    #[argh(option)]
    days: Option<u16>,
    /// show what would happen, and change nothing
    #[argh(switch)]
    dry_run: bool,
}

impl Client {
    /// Validates the options.
    pub fn options(&self) -> Result<Options, CommandError> {
        options(self.out.as_deref(), self.days, Consent { dry_run: self.dry_run, yes: false })
    }
}

fn run(command: &Command, identities: &[String], options: &Options) -> Result<(), CommandError> {
    if !identities.is_empty() && !options.ssh.is_enabled {
        return Err(misuse("--identity needs --ssh"));
    }
    let identities =
        Identities::read_text(&Vec::from_iter(identities.iter().map(|file| lossless::path(file))))?;
    let outcome = coordinator::run(command, options)?;
    let terms = Terms { identities, accepts_loss: options.consent.yes };
    let invited = grow::invite(command, &outcome.reached, &terms, &options.ssh);
    CommandError::all(outcome.incomplete.into_iter().chain(invited.err()).collect())
}

/// Validates `--out` and `--days`.
pub fn options(
    out: Option<&str>,
    days: Option<u16>,
    consent: Consent,
) -> Result<Options, CommandError> {
    match (out.unwrap_or(DEFAULT_DIR), days.unwrap_or(DEFAULT_DAYS)) {
        ("", _) => Err(misuse("--out must name a directory")),
        (_, 0) => Err(misuse("--days must be at least 1")),
        (dir, days) => Ok(Options { dir: lossless::path(dir), days, ssh: Ssh::default(), consent }),
    }
}

/// Parses at least one `NAME` or `NAME=ADDRESS`.
pub fn parse_boards(texts: &[String]) -> Result<Vec<RosterEntry>, CommandError> {
    if texts.is_empty() {
        return Err(misuse("name at least one board, as NAME or NAME=ADDRESS"));
    }
    texts.iter().map(|text| RosterEntry::parse(text).map_err(misuse)).collect()
}

/// Parses addresses of boards. As in the other commands, a name may precede each.
pub fn parse_addresses(texts: &[String]) -> Result<Vec<String>, CommandError> {
    let parse =
        |text: &String| parse_address(text.split_once('=').map_or(text, |(_, address)| address));
    texts.iter().map(|text| parse(text).map_err(misuse)).collect()
}
