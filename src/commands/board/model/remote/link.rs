//! The connection to one board, on which `bramble k3s step serve` runs as root. ssh and sudo each
//! ask at most once.

use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::membership::has_address;
use super::ssh::{SSH_FAILED, Ssh};
use crate::board::model::pki::roster::Board;
use crate::terminal::{Result, failure};

/// The board's first line. Both ends must be of the same release.
pub const GREETING: &str = concat!("bramble-ready ", env!("CARGO_PKG_VERSION"));
/// Starts the line with a response. Any other line is for the owner.
pub const RESPONSE: &str = "bramble-response ";
/// sudo's prompt, which ends a line. sudo-rs puts words of its own before it.
const PASSWORD_PROMPT: &str = "bramble-password";
const MAX_LINE_BYTES: u64 = 1 << 20;

/// A connection. Dropping it ends the board's process, once that has finished its step.
pub struct AgentLink {
    pub name: String,
    child: Child,
    output: BufReader<ChildStdout>,
}

impl AgentLink {
    /// Connects to `board`, without ssh if it is this machine.
    pub fn open(ssh: &Ssh, board: &Board) -> Result<AgentLink> {
        let serve = "bramble k3s step serve";
        let script = format!(
            r#"exec 2>&1; [ $(id -u) = 0 ] && exec {serve}; exec sudo -S -p "$(printf "{PASSWORD_PROMPT}\n ")" {serve}"#
        );
        let mut command = ssh.session(&board.addresses[0], &script);
        if board.addresses.iter().any(|address| has_address(address)) {
            command = Command::new("sh");
            command.args(["-c", &script]);
        }
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|error| failure(format!("cannot run ssh: {error}")))?;
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut session = AgentLink { name: board.name.clone(), child, output };
        let Err(mut why) = session.log_in() else { return Ok(session) };
        if session.child.wait().is_ok_and(|status| status.code() == Some(SSH_FAILED)) {
            if let Err(cause) = ssh.output_of(&board.addresses[0], "")
                && ssh.has_refused_key(&board.addresses[0])
            {
                why = cause;
            } else if ssh.try_name(board) {
                return AgentLink::open(ssh, board);
            }
        }
        Err(failure(format!("cannot use {}: {why}", board.name)))
    }

    fn log_in(&mut self) -> Result<(), String> {
        let needed =
            concat!("it needs ssh, sudo, and the package of Bramble ", env!("CARGO_PKG_VERSION"));
        let mut last = "there is no connection".to_owned();
        while let Some(line) = self.read_line() {
            match line.trim() {
                GREETING => return Ok(()),
                other if other.split(' ').next() == GREETING.split(' ').next() => {
                    return Err(format!("it has another release, and {needed}"));
                }
                prompt if prompt.ends_with(PASSWORD_PROMPT) && !io::stdin().is_terminal() => {
                    return Err("sudo needs a password: run this on a terminal".into());
                }
                prompt if prompt.ends_with(PASSWORD_PROMPT) => {
                    let password =
                        rpassword::prompt_password(format!("[sudo] password on {}: ", self.name));
                    self.write_line(
                        &password.map_err(|error| format!("cannot read the password: {error}"))?,
                    );
                }
                "" => {}
                other => other.clone_into(&mut last),
            }
        }
        Err(format!("{needed} ({last})"))
    }

    /// Sends a request. A failure shows in [`AgentLink::receive`].
    pub fn send(&mut self, request: &impl Serialize) {
        self.write_line(&bramble_core::json::to_string(request));
    }

    /// Waits for the response, and prints the board's messages meanwhile.
    pub fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        while let Some(line) = self.read_line() {
            match line.strip_prefix(RESPONSE).map(serde_json::from_str::<Result<T>>) {
                Some(Ok(response)) => {
                    return response.map_err(|error| error.within(&format!("on {},", self.name)));
                }
                Some(Err(_)) => break,
                None if line.is_empty() => {}
                None => println_escaped!("  {}: {line}", self.name),
            }
        }
        Err(failure(format!("the connection to {} is lost", self.name)))
    }

    /// Sends a request, and waits for its result.
    pub fn call<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> Result<T> {
        self.send(request);
        self.receive()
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
