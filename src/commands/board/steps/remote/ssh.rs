//! `--ssh`: logs in to the boards through the operator's own `ssh`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{ChildStderr, Command};
use std::sync::mpsc::{self, Receiver};
use std::{fs, thread};

use bramble_core::escape::{self, is_plain_word};
use bramble_core::go::quote;

use crate::board::machine::folder;
use crate::board::model::pki::roster::RosterEntry;
use crate::terminal::{Result, misuse};

/// The exit code with which `ssh` reports its own failure.
pub(super) const SSH_FAILED: i32 = 255;
/// No terminal, and time limits for a board that is switched off or stops responding.
const OPTIONS: [&str; 5] = ["-T", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=10"];

/// How the boards are reached.
#[derive(Default)]
pub struct Ssh {
    /// Whether the steps are taken, rather than printed.
    pub is_enabled: bool,
    /// The remote user, which needs no quoting. `None` leaves the choice to ssh's configuration.
    user: Option<String>,
    /// The name by which to reach each address at which ssh has failed.
    aliases: RefCell<BTreeMap<String, String>>,
}

impl Ssh {
    /// Validates `--ssh-user`.
    pub fn new(is_enabled: bool, user: Option<&str>) -> Result<Ssh> {
        match user {
            Some(user) if user.contains('/') || !is_plain_word(user) => {
                Err(misuse(format!("--ssh-user {} is not a user name", quote(user)))
                    .hint("use letters, digits and . _ -"))
            }
            None if is_enabled
                && rustix::process::geteuid().is_root()
                && std::env::var_os("SUDO_USER").is_some() =>
            {
                eprintln_lossy!(
                    "Note: with sudo, ssh logs in as root and with root's keys. To use your own, omit sudo."
                );
                Ok(Ssh { is_enabled, ..Ssh::default() })
            }
            _ => Ok(Ssh { is_enabled, user: user.map(str::to_owned), ..Ssh::default() }),
        }
    }

    /// Makes all later connections to the address of `board` use its name.
    pub(super) fn use_name(&self, board: &RosterEntry) {
        self.aliases.borrow_mut().insert(board.addresses[0].clone(), board.name.clone());
    }

    /// The value of `--ssh-user`.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// The destination of an `ssh` command.
    pub fn login(&self, host: &str) -> String {
        self.user.as_ref().map_or_else(|| host.to_owned(), |user| format!("{user}@{host}"))
    }

    /// The destination of an `scp` command, quoted for the shell.
    pub fn scp_target(&self, host: &str) -> String {
        if host.contains(':') {
            format!("'{}:'", self.login(&format!("[{host}]")))
        } else {
            format!("{}:", self.login(host))
        }
    }

    /// The command that runs `script`, which has no single quote, on `host`. That is a board's name
    /// or address, and so is no option.
    pub(super) fn command(&self, host: &str, script: &str) -> Command {
        let mut command = Command::new("ssh");
        command.args(OPTIONS);
        if let Some(user) = &self.user {
            command.args(["-l", user]);
        }
        command.arg(self.aliases.borrow().get(host).map_or(host, String::as_str));
        // The login shell may not be a POSIX shell.
        command.arg(format!("sh -c '{script}'"));
        command
    }
}

/// The name and the text of each file in the folder `dir`.
pub fn folder_files(dir: &Path) -> Result<Vec<(String, String)>, String> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut files = Vec::new();
    for entry in entries.map_err(|error| format!("cannot list {}: {error}", dir.display()))? {
        // The commands write only plain names. An editor's swap or backup file is left out.
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_plain_word(&name) && !name.starts_with('.') && entry.path().is_file() {
            files.push((name, folder::read(entry.path()).map_err(|error| error.cause)?));
        }
    }
    Ok(files)
}

/// Passes ssh's messages on, and sends the name in `known_hosts` whose key has changed.
pub(super) fn watch_for_changed_key(messages: ChildStderr) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        for line in BufReader::new(messages).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line);
            eprintln_lossy!("{}", escape::text(line.trim_end()));
            // OpenSSH prints "Host key for NAME has changed", in older releases after the key's
            // type.
            if let Some((name, _)) =
                line.split_once(" key for ").and_then(|(_, rest)| rest.split_once(" has changed"))
            {
                _ = sender.send(name.to_owned());
            }
        }
    });
    receiver
}
