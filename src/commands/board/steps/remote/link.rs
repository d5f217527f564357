//! The connection to the agent on another board, which is `bramble k3s step serve`.
//!
//! The agent prints [`GREETING`], and then answers one request at a time. A request is one line of
//! JSON. So is its response, a `Result` with a `CommandError`, which follows [`RESPONSE`]. A line
//! that starts with [`RELAYED_QUESTION`] needs a line with the operator's answer. Any other line is
//! a message for the operator.
//!
//! ssh and sudo each ask at most once per connection. No key is on a command line.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use bramble_core::escape::{self, shell_argument};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ssh::{SSH_FAILED, Ssh, watch_for_changed_key};
use crate::board::model::pki::roster::RosterEntry;
use crate::board::model::remote::membership::has_address;
use crate::board::model::remote::version::{self, OWN_RELEASE};
use crate::terminal::{CommandError, RELAYED_QUESTION, Result, ask, failure, has_terminal};

/// Starts the agent's first line, and precedes its release. Both ends must have the same one.
const GREETING: &str = "bramble-ready ";
/// Starts the line with a response.
const RESPONSE: &str = "bramble-response ";
/// The cause if a board lacks the binary or its service.
pub const NOT_INSTALLED: &str = "Bramble's package is not installed";

/// The agent's command line. With an address after it, the agent runs only on the machine that has
/// this address.
const AGENT: &str = "bramble k3s step serve";
/// sudo's prompt, which ends a line. sudo-rs puts words of its own before it.
const PASSWORD_PROMPT: &str = "bramble-password";
/// The exit code of a shell that cannot find a command.
const COMMAND_NOT_FOUND: i32 = 127;
const MAX_LINE_BYTES: u64 = 4 << 20;
/// How long the last messages of a failed ssh are awaited. A shared connection can keep their pipe
/// open.
const STDERR_TIMEOUT: Duration = Duration::from_secs(5);

/// The user as which the agent runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Privilege {
    /// The user who logs in. Such an agent can only inspect.
    User,
    /// Root, if sudo allows that without a password.
    RootWithoutPassword,
    /// Root, through sudo if another user logs in. Only this asks the operator for a password.
    Root,
}

/// Why there is no connection to an agent. It displays as a phrase about the board.
pub enum LinkError {
    /// ssh has failed at this host, and has printed the cause.
    NoLogin(String),
    /// The host key has changed that `known_hosts` has under this name.
    ChangedKey(String),
    NotInstalled,
    /// The board is alive, and has this release of Bramble.
    OtherRelease(String),
    /// The agent has not started, for this reason.
    NoAgent(String),
}

/// A connection. Dropping it ends the agent, once that has finished its request.
pub struct AgentLink {
    /// The board's name or address, for messages.
    pub name: String,
    child: Child,
    output: BufReader<ChildStdout>,
}

impl AgentLink {
    /// Starts an agent as root on `board`, without ssh if that is this machine.
    pub fn open(ssh: &Ssh, board: &RosterEntry) -> Result<AgentLink> {
        let link = if board.addresses.iter().any(|address| has_address(address)) {
            let mut shell = Command::new("sh");
            shell.args(["-c", &launcher(Privilege::Root)]);
            AgentLink::start(shell, &board.name, Privilege::Root)
        } else {
            AgentLink::search(ssh, board, Privilege::Root)
        };
        let mut link = link.map_err(|why| failure(format!("cannot use {}: {why}", board.name)))?;
        link.name.clone_from(&board.name);
        Ok(link)
    }

    /// Starts an agent at `address` through ssh.
    pub fn connect(ssh: &Ssh, address: &str, privilege: Privilege) -> Result<AgentLink, LinkError> {
        AgentLink::start(ssh.command(address, &launcher(privilege)), address, privilege)
    }

    /// Like [`AgentLink::connect`], at the address of `board`. If ssh fails there, this tries the
    /// board's name, which may have settings in ssh's configuration or lead to another network. If
    /// the name leads to the machine with the address, all later connections use it.
    pub fn search(
        ssh: &Ssh,
        board: &RosterEntry,
        privilege: Privilege,
    ) -> Result<AgentLink, LinkError> {
        let address = &board.addresses[0];
        let at_address = AgentLink::connect(ssh, address, privilege);
        // After a changed key, ssh may not know the name yet, and would then accept that key.
        if board.name == *address || !matches!(at_address, Err(LinkError::NoLogin(_))) {
            return at_address;
        }
        let by_name = ssh.command(&board.name, &format!("{} {address}", launcher(Privilege::User)));
        match AgentLink::start(by_name, &board.name, Privilege::User).map(drop) {
            Ok(()) => {
                ssh.use_name(board);
                AgentLink::connect(ssh, address, privilege)
            }
            // No agent can compare the address, but the board must not count as switched off.
            Err(error @ (LinkError::OtherRelease(_) | LinkError::NotInstalled)) => Err(error),
            Err(LinkError::NoLogin(_) | LinkError::ChangedKey(_) | LinkError::NoAgent(_)) => {
                at_address
            }
        }
    }

    /// Runs `command`, which starts the [`launcher`] of `privilege` on `host`.
    fn start(
        mut command: Command,
        host: &str,
        privilege: Privilege,
    ) -> Result<AgentLink, LinkError> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| {
            LinkError::NoAgent(format!("cannot run {}: {error}", command.get_program().display()))
        })?;
        let changed_key = watch_for_changed_key(child.stderr.take().expect("it is piped"));
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut link = AgentLink { name: host.to_owned(), child, output };
        let why = match link.await_greeting(privilege) {
            Ok(()) => return Ok(link),
            Err(LinkError::NoAgent(why)) => why,
            Err(error) => return Err(error),
        };
        Err(match link.child.wait().ok().and_then(|status| status.code()) {
            Some(SSH_FAILED) => match changed_key.recv_timeout(STDERR_TIMEOUT) {
                Ok(name) => LinkError::ChangedKey(name),
                Err(_) => LinkError::NoLogin(host.to_owned()),
            },
            // For root, the missing command may be sudo.
            Some(COMMAND_NOT_FOUND) if privilege == Privilege::User => LinkError::NotInstalled,
            _ => LinkError::NoAgent(why),
        })
    }

    /// Skips the output of login scripts, and gives sudo its password.
    fn await_greeting(&mut self, privilege: Privilege) -> Result<(), LinkError> {
        let mut last = "there is no connection".to_owned();
        let mut has_asked = false;
        while let Some(line) = self.read_line() {
            let line = line.trim_start();
            let greeted = line.strip_prefix(GREETING);
            match greeted.or_else(|| version::in_version_line(line)) {
                Some(OWN_RELEASE) if greeted.is_some() => return Ok(()),
                Some(OWN_RELEASE) => {}
                Some(release) => return Err(LinkError::OtherRelease(release.to_owned())),
                None if privilege == Privilege::Root && line.ends_with(PASSWORD_PROMPT) => {
                    // sudo says why it asks again.
                    if has_asked {
                        println_escaped!("{last}");
                    }
                    self.send_password().map_err(LinkError::NoAgent)?;
                    has_asked = true;
                }
                None if line.is_empty() => {}
                None => line.clone_into(&mut last),
            }
        }
        Err(LinkError::NoAgent(if has_asked {
            last
        } else {
            format!("it needs ssh, sudo, and the package of Bramble {OWN_RELEASE} ({last})")
        }))
    }

    fn send_password(&mut self) -> Result<(), String> {
        if !has_terminal() {
            return Err("sudo needs a password: run this on a terminal".into());
        }
        let password = rpassword::prompt_password(format!("[sudo] password on {}: ", self.name))
            .map_err(|error| format!("cannot read the password: {error}"))?;
        self.write_line(&password);
        Ok(())
    }

    /// Sends a request. A failure shows in [`AgentLink::receive`].
    pub fn send(&mut self, request: &impl Serialize) {
        self.write_line(&bramble_core::json::to_string(request));
    }

    /// Waits for the response, and prints the board's messages meanwhile. They and the board's
    /// error get its name.
    pub fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let response =
            self.await_response(|link, line| println_escaped!("  {}: {line}", link.name))?;
        response.map_err(|error| error.within(&format!("on {},", self.name)))
    }

    /// Sends a request, and waits for its result.
    pub fn call<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> Result<T> {
        self.send(request);
        self.receive()
    }

    /// Like [`AgentLink::call`], as if the operator worked on the board: its messages and its error
    /// stay as they are, and its questions are asked here.
    pub fn call_attended(&mut self, request: &impl Serialize) -> Result<()> {
        self.send(request);
        self.await_response(|link, line| match line.strip_prefix(RELAYED_QUESTION) {
            // An answer that cannot be read declines.
            Some(prompt) => {
                link.write_line(&ask(&format!("{} ", escape::text(prompt))).unwrap_or_default());
            }
            None => println_escaped!("{line}"),
        })?
    }

    /// Passes each line before the response to `on_line`. The outer error is the connection's, and
    /// the inner one the board's.
    fn await_response<T: DeserializeOwned>(
        &mut self,
        on_line: impl Fn(&mut AgentLink, &str),
    ) -> Result<Result<T>> {
        while let Some(line) = self.read_line() {
            match line.strip_prefix(RESPONSE).map(serde_json::from_str) {
                Some(Ok(response)) => return Ok(response),
                Some(Err(error)) => {
                    return Err(failure(format!(
                        "the response of {} is invalid: {error}",
                        self.name
                    )));
                }
                None if line.is_empty() => {}
                None => on_line(self, &line),
            }
        }
        Err(failure(format!("the connection to {} is lost", self.name)))
    }

    fn write_line(&mut self, line: &str) {
        _ = writeln!(self.child.stdin.as_mut().expect("it is piped"), "{line}");
    }

    fn read_line(&mut self) -> Option<String> {
        let mut line = Vec::new();
        (&mut self.output)
            .take(MAX_LINE_BYTES)
            .read_until(b'\n', &mut line)
            .ok()
            .filter(|count| *count > 0)?;
        Some(String::from_utf8_lossy(&line).trim_end().to_owned())
    }
}

impl Drop for AgentLink {
    fn drop(&mut self) {
        // `wait` closes the input first.
        _ = self.child.wait();
    }
}

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkError::NoLogin(host) => write!(f, "ssh cannot connect or log in to {host}"),
            LinkError::ChangedKey(name) => write!(
                f,
                "its host key has changed. Only if you have given it a new card, run `ssh-keygen -R {}`",
                shell_argument(name)
            ),
            LinkError::NotInstalled => f.write_str(NOT_INSTALLED),
            LinkError::OtherRelease(release) => {
                write!(f, "it has Bramble {release}, and this machine has {OWN_RELEASE}")
            }
            LinkError::NoAgent(why) => f.write_str(why),
        }
    }
}

impl From<LinkError> for CommandError {
    fn from(error: LinkError) -> CommandError {
        failure(error.to_string())
    }
}

/// The shell script that starts the agent. It has no single quote, and ends with the agent's
/// command line.
fn launcher(privilege: Privilege) -> String {
    match privilege {
        // Not every release has an agent that greets this user, but each tells its version.
        Privilege::User => format!("exec 2>&1; echo; bramble --version; exec {AGENT}"),
        Privilege::RootWithoutPassword => format!("exec 2>&1; exec sudo -n {AGENT}"),
        Privilege::Root => format!(
            r#"exec 2>&1; [ $(id -u) = 0 ] && exec {AGENT}; exec sudo -S -p "$(printf "{PASSWORD_PROMPT}\n ")" {AGENT}"#
        ),
    }
}

/// The agent's end: prints its first line.
pub fn greet() {
    println_lossy!("\n{GREETING}{OWN_RELEASE}");
}

/// The agent's end: waits for the next request. Returns `None` when the connection has ended.
pub fn next_request<T: DeserializeOwned>() -> Option<Result<T>> {
    // The input must not stay locked, because a question reads its answer from it.
    let line = io::stdin().lines().next()?.ok()?;
    Some(serde_json::from_str(&line).map_err(|_| failure("`k3s step serve` is for `--ssh`")))
}

/// The agent's end: prints the response to a request.
pub fn respond(result: Result<impl Serialize>) {
    println_lossy!("\n{RESPONSE}{}", bramble_core::json::to_string(&result));
}
