//! `--ssh`: copies a folder to its board and installs it, through the operator's own `ssh`.
//!
//! An install takes two connections, because sudo's password prompt needs a terminal and the files
//! need a pipe. The first runs a shell that writes the files to a temporary directory, and deletes
//! them when its input ends. They are therefore deleted even if this process is killed. No key is
//! on a command line.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, IsTerminal as _, Read as _, Write as _, stdin};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{fs, thread};

use bramble_core::escape::{self, is_plain_word, shell_argument, shell_word, single_quoted};
use bramble_core::go::quote;

use crate::board::machine::folder;
use crate::board::model::pki::roster::Board;
use crate::terminal::{Result, misuse};

/// Starts the line with which the remote shell reports the directory. Login scripts may print other
/// lines.
const COPIED: &str = "bramble-copied ";
/// Creates the private directory `$dir`, in memory where the system offers that, and arranges for
/// its deletion.
const CREATE_DIR: &str = r#"set -e
umask 077
dir=$(mktemp -d "${XDG_RUNTIME_DIR:-${TMPDIR:-/tmp}}/bramble.XXXXXXXX")
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' HUP INT PIPE TERM
"#;
/// The exit code with which `ssh` reports its own failure.
pub const SSH_FAILED: i32 = 255;
/// The options for a board that may be switched off.
const CONNECT_TIMEOUT: [&str; 2] = ["-o", "ConnectTimeout=10"];
/// The options that leave out "Connection to HOST closed".
const ONLY_ERRORS: [&str; 2] = ["-o", "LogLevel=ERROR"];
/// How long the last messages of a failed ssh are awaited. A shared connection can keep their pipe
/// open.
const STDERR_TIMEOUT: Duration = Duration::from_secs(5);
/// The most output of a remote script that is read.
const MAX_OUTPUT_BYTES: u64 = 4 << 20;

/// How the boards are reached.
#[derive(Default)]
pub struct Ssh {
    /// Whether the steps are taken, rather than printed.
    pub is_enabled: bool,
    /// The remote user, which needs no quoting. `None` leaves the choice to ssh's configuration.
    user: Option<String>,
    /// The name by which to reach each address at which ssh has failed.
    aliases: RefCell<BTreeMap<String, String>>,
    /// The addresses whose host key ssh has refused.
    refused: RefCell<BTreeSet<String>>,
}

/// A folder on a board. Dropping this value deletes it.
struct RemoteFolder {
    /// The `ssh` process of the shell that holds the folder.
    shell: Child,
    dir: String,
    /// Whether the remote user is root, and so needs no sudo.
    is_root: bool,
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

    /// After a failure at the board's address, tries its name, which may have settings in ssh's
    /// configuration or lead to another network. If that reaches the machine with the address, all
    /// later connections use the name, and this returns true.
    pub fn try_name(&self, board: &Board) -> bool {
        let address = &board.addresses[0];
        // ssh may not know the name yet, and would then accept the changed key.
        if self.has_refused_key(address) {
            return false;
        }
        let script = format!(
            "set -- $(getent ahosts {address}) {address}; ip route get $1 | grep -q ^local"
        );
        let is_same = board.name != *address && self.output_of(&board.name, &script).is_ok();
        is_same && self.aliases.borrow_mut().insert(address.clone(), board.name.clone()).is_none()
    }

    /// Whether [`Ssh::output_of`] has found a changed host key at `address`.
    pub fn has_refused_key(&self, address: &str) -> bool {
        self.refused.borrow().contains(address)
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

    /// Installs the folder `dir` on `host`. `flags` follow the folder on the command line. The
    /// error is a phrase.
    pub fn install(&self, host: &str, dir: &Path, flags: &str) -> Result<(), String> {
        let copy = self.copy(host, &copy_script(dir)?)?;
        let sudo = if copy.is_root { "" } else { "sudo " };
        self.run(
            host,
            &[],
            &format!("{sudo}bramble cluster install {}{flags}", shell_word(Path::new(&copy.dir))),
        )
    }

    /// Runs `script` without privileges on `host`, which may be switched off. Returns the start of
    /// its output.
    pub fn output_of(&self, host: &str, script: &str) -> Result<String, String> {
        let mut ssh = self.command(host, false, &CONNECT_TIMEOUT);
        let mut shell = ssh
            .arg("sh")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(cannot_run)?;
        let changed_key = watch_for_changed_key(shell.stderr.take().expect("it is piped"));
        // The script fits in the pipe. A failure means that ssh has exited, and its status tells
        // why.
        _ = shell.stdin.take().expect("it is piped").write_all(script.as_bytes());
        let mut output = Vec::new();
        _ = shell
            .stdout
            .take()
            .expect("it is piped")
            .take(MAX_OUTPUT_BYTES)
            .read_to_end(&mut output);
        let status = shell.wait().map_err(cannot_run)?;
        if !status.success()
            && let Ok(name) = changed_key.recv_timeout(STDERR_TIMEOUT)
        {
            self.refused.borrow_mut().insert(host.to_owned());
            let name = shell_argument(&name);
            return Err(format!(
                "its host key has changed. Only if you have given it a new card, run `ssh-keygen -R {name}`"
            ));
        }
        if status.success() {
            Ok(String::from_utf8_lossy_owned(output))
        } else {
            Err(describe(status, host))
        }
    }

    /// Runs `command` as root if `condition` holds on `host`, which may be switched off. Neither
    /// may have a single quote.
    pub fn run_as_root_if(&self, host: &str, condition: &str, command: &str) -> Result<(), String> {
        // The login shell may not be a POSIX shell.
        let script = format!(
            "sh -c '{condition} && if [ $(id -u) = 0 ]; then {command}; else sudo {command}; fi'"
        );
        self.run(host, &CONNECT_TIMEOUT, &script)
    }

    /// The command that runs `script` on `host` for a long time, and fails if the board stops
    /// responding. `script` has no single quote.
    pub fn session(&self, host: &str, script: &str) -> Command {
        let mut ssh = self.command(
            host,
            false,
            &[CONNECT_TIMEOUT, ["-o", "ServerAliveInterval=10"]].concat(),
        );
        ssh.arg(format!("sh -c '{script}'"));
        ssh
    }

    /// Runs a remote command, on a terminal if this process has one.
    fn run(&self, host: &str, options: &[&str], command: &str) -> Result<(), String> {
        let mut ssh = self.command(host, stdin().is_terminal(), &[options, &ONLY_ERRORS].concat());
        if !stdin().is_terminal() {
            // ssh would consume the rest of a script that the calling shell reads from its input.
            ssh.stdin(Stdio::null());
        }
        let status = ssh.arg(command).status().map_err(cannot_run)?;
        if status.success() { Ok(()) } else { Err(describe(status, host)) }
    }

    /// Runs `script` in a remote shell, which stays open. The script must report the directory
    /// last.
    fn copy(&self, host: &str, script: &str) -> Result<RemoteFolder, String> {
        let shell = self
            .command(host, false, &[])
            .arg("sh")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut copy =
            RemoteFolder { shell: shell.map_err(cannot_run)?, dir: String::new(), is_root: false };
        let input = copy.shell.stdin.as_mut().expect("it is piped");
        let output = copy.shell.stdout.as_mut().expect("it is piped");
        let report = thread::scope(|scope| {
            // A failed write means that ssh has exited, and its status tells why.
            scope.spawn(|| _ = input.write_all(script.as_bytes()));
            let mut lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
            lines.find_map(|line| {
                Some(String::from_utf8(line).ok()?.strip_prefix(COPIED)?.to_owned())
            })
        });
        let Some((uid, dir)) = report.as_deref().and_then(|report| report.split_once(' ')) else {
            return Err(describe(copy.shell.wait().map_err(cannot_run)?, host));
        };
        copy.dir = dir.to_owned();
        copy.is_root = uid == "0";
        Ok(copy)
    }

    /// An `ssh` command that lacks only the remote command. `host` is a board's address, and so is
    /// no option.
    fn command(&self, host: &str, has_terminal: bool, options: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.arg(if has_terminal { "-t" } else { "-T" }).args(options);
        if let Some(user) = &self.user {
            command.args(["-l", user]);
        }
        command.arg(self.aliases.borrow().get(host).map_or(host, String::as_str));
        command
    }
}

impl Drop for RemoteFolder {
    fn drop(&mut self) {
        // `wait` closes the shell's input first. If the connection is lost instead, the board
        // closes it.
        _ = self.shell.wait();
    }
}

/// A script that recreates the files of the folder `dir` in a temporary directory, and reports
/// that.
fn copy_script(dir: &Path) -> Result<String, String> {
    let mut script = CREATE_DIR.to_owned();
    for (name, text) in folder_files(dir)? {
        // printf is built into the shell, so its arguments are in no process list.
        script += &format!("printf %s {} >\"$dir/{name}\"\n", single_quoted(&text));
    }
    Ok(script + &format!("printf '\\n{COPIED}%s %s\\n' \"$(id -u)\" \"$dir\"\n"))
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
fn watch_for_changed_key(messages: ChildStderr) -> Receiver<String> {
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

fn cannot_run(error: std::io::Error) -> String {
    format!("cannot run ssh: {error}")
}

/// Describes a failure whose cause `ssh` or the remote command has already printed.
fn describe(status: ExitStatus, host: &str) -> String {
    match status.code() {
        Some(SSH_FAILED) => format!("ssh cannot connect or log in to {host}"),
        Some(code) => format!("the command on {host} has exited with code {code}"),
        None => "ssh was interrupted".into(),
    }
}
