//! The steps on the boards that complete a command. They are printed, or taken through `--ssh`, in the same order.

use super::workspace::Workspace;
use crate::board::folder::{INSTALLED, ROSTER};
use crate::board::pki::roster::Board;
use crate::escape::shell_word;
use crate::terminal::Exit;

/// Stops the service of a removed board for good. Its store stays in place.
const DISABLE: &str = "systemctl disable --now bramble";

/// An ordered list of steps.
pub struct Steps<'a> {
    workspace: &'a Workspace,
    installs: Vec<Install>,
    /// The installs that are left out because their boards have no card.
    skipped: Vec<Install>,
    /// The removed boards, whose service is disabled last.
    removed: Vec<Board>,
}

/// Copies a board's folder to it, and installs it.
struct Install {
    board: Board,
    /// The flags of `cluster install`, each after a space. They need no quoting.
    flags: String,
    /// How to continue with `--ssh` after this step has failed.
    retry: &'static str,
    /// Whether this step spreads a revocation. The failure of one such step does not hold back the others.
    revokes: bool,
}

impl<'a> Steps<'a> {
    /// An empty list.
    pub fn new(workspace: &'a Workspace) -> Steps<'a> {
        Steps { workspace, installs: Vec::new(), skipped: Vec::new(), removed: Vec::new() }
    }

    /// Appends the install of a board's folder with the space-separated `flags`.
    pub fn install(&mut self, board: &Board, flags: &str) -> &mut Self {
        let flags = if flags.is_empty() { String::new() } else { format!(" {flags}") };
        let list = if self.workspace.is_vacant(&board.name) { &mut self.skipped } else { &mut self.installs };
        list.push(Install { board: board.clone(), flags, retry: "run this command again", revokes: false });
        self
    }

    /// Appends an install for each board.
    pub fn install_all<'b>(&mut self, boards: impl IntoIterator<Item = &'b Board>, flags: &str) -> &mut Self {
        boards.into_iter().fold(self, |steps, board| steps.install(board, flags))
    }

    /// Like [`Steps::install_all`], for folders with a new revocation. A board that is down leaves no other unprotected.
    pub fn revoke_on<'b>(&mut self, boards: impl IntoIterator<Item = &'b Board>, flags: &str) -> &mut Self {
        let first = self.installs.len();
        self.install_all(boards, flags).installs[first..].iter_mut().for_each(|install| install.revokes = true);
        self
    }

    /// Sets the advice for a failure of the last install.
    pub fn if_it_fails(&mut self, retry: &'static str) {
        if let Some(install) = self.installs.last_mut() {
            install.retry = retry;
        }
    }

    /// Disables the service of a removed board, unless its card is revoked or another board has its address.
    pub fn disable(&mut self, board: &Board) {
        let is_taken = self.workspace.roster.boards.iter().any(|other| other.addresses.contains(&board.addresses[0]));
        if !is_taken && !self.workspace.is_vacant(&board.name) {
            self.removed.push(board.clone());
        }
    }

    /// Takes the steps with `--ssh`, or else prints them.
    pub fn take(&self) -> Result<(), Exit> {
        for install in &self.skipped {
            let name = &install.board.name;
            println_lossy!(
                "Leaving out {name}, which has had no card since its revocation. If it has one, run `bramble cluster replace {name}`."
            );
        }
        if self.workspace.options.ssh.is_enabled {
            return self.take_through_ssh();
        }
        println_lossy!(
            "Next, with Bramble installed on each board, run these steps in order. With --ssh, this command runs them.\n"
        );
        self.print(&self.installs);
        Ok(())
    }

    fn take_through_ssh(&self) -> Result<(), Exit> {
        let ssh = &self.workspace.options.ssh;
        self.install_through_ssh()?;
        for board in &self.removed {
            println_lossy!("\nDisabling bramble.service on {}.", board.name);
            // The address may belong to another machine by now.
            let is_this_board = format!("grep -qx \"this {}\" {INSTALLED}/{ROSTER}", board.name);
            if let Err(why) = ssh.run_as_root_if(&board.addresses[0], &is_this_board, DISABLE) {
                println_escaped!("Skipping {}: {why}. If it still runs, run `sudo {DISABLE}` there.", board.name);
            }
        }
        println_lossy!("\nThe folders are installed.");
        Ok(())
    }

    fn install_through_ssh(&self) -> Result<(), Exit> {
        let mut remaining: Vec<&Install> = Vec::new();
        let mut failures = Vec::new();
        for (index, install) in self.installs.iter().enumerate() {
            if remaining.iter().any(|earlier| !earlier.revokes || !install.revokes) {
                remaining.push(install);
                continue;
            }
            let name = &install.board.name;
            let host = &install.board.addresses[0];
            println_lossy!("\nInstalling the folder of {name} on {host} ({} of {}).", index + 1, self.installs.len());
            if let Err(why) = self.workspace.options.ssh.install(host, &self.workspace.path(name), &install.flags) {
                failures.push(format!("cannot install the folder of {name}: {why}"));
                remaining.push(install);
            }
        }
        let Some(Install { retry, .. }) = remaining.first() else { return Ok(()) };
        println_lossy!("\nThese steps remain:\n");
        self.print(remaining.iter().copied());
        Err(Exit::error(format!("{}. Correct the cause, and {retry}, or run the remaining steps", failures.join("; "))))
    }

    fn print<'b>(&self, installs: impl IntoIterator<Item = &'b Install>) {
        let ssh = &self.workspace.options.ssh;
        for Install { board, flags, .. } in installs {
            let name = &board.name;
            let source = shell_word(&self.workspace.path(name));
            let target = ssh.scp_target(&board.addresses[0]);
            let login = ssh.login(&board.addresses[0]);
            println_escaped!("  scp -r {source} {target} && ssh -t {login} sudo bramble cluster install {name}{flags}");
        }
        for board in &self.removed {
            println_lossy!("  ssh -t {} sudo {DISABLE}", ssh.login(&board.addresses[0]));
        }
    }
}
