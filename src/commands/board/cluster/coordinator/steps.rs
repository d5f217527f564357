//! The steps on the boards that complete a command. They are printed, or taken through `--ssh`, in
//! the same order.

use bramble_core::escape::shell_word;

use super::plan::{Install, OnFailure, Rollout};
use super::workspace::Options;
use crate::board::machine::folder::{INSTALLED, ROSTER};
use crate::board::model::pki::roster::Board;
use crate::terminal::{CommandError, Plan, Result, failure, warn};

/// Stops the service of a removed board for good. Its store stays in place.
const DISABLE: &str = "systemctl disable --now bramble";

/// A shell condition. The address of `board` may belong to another machine by now.
fn is_this_board(board: &Board) -> String {
    format!("grep -qx \"this {}\" {INSTALLED}/{ROSTER}", board.name)
}

/// The steps of a plan.
pub struct Steps<'a> {
    pub rollout: &'a Rollout,
    pub options: &'a Options,
}

impl Steps<'_> {
    /// Says what the steps would do.
    pub fn describe(&self, plan: &mut Plan) {
        let boards = self.rollout.directory.record.roster.join(" ", &Board::argument);
        plan.say(format!("The boards would be: {boards}"));
        for install in &self.rollout.installs {
            plan.say(format!("Would install: {}{}", install.board.name, self.flags(install)));
        }
        for board in &self.rollout.disabled {
            plan.say(format!("Would disable bramble.service on {}", board.name));
        }
        for gap in &self.rollout.gaps {
            plan.say(format!("Warning: {gap}."));
        }
    }

    /// Takes the steps with `--ssh`, or else prints them. If the members work, but some may lack a
    /// revocation, returns the error with which the command must end.
    pub fn take(&self) -> Result<Option<CommandError>> {
        if !self.options.ssh.is_enabled {
            if !self.rollout.installs.is_empty() {
                println_lossy!(
                    "Next, with Bramble installed on each board, run these steps in order. With --ssh, this command runs them.\n"
                );
                for board in &self.rollout.servers {
                    println_escaped!("  # Only if {} stays a Kubernetes server:", board.name);
                    println_escaped!("  {}", self.install_line(board, &self.redirect_flags()));
                }
                self.print(&self.rollout.installs);
            }
            return Ok(None);
        }
        warn(&self.rollout.gaps);
        self.redirect_servers();
        let gaps = [self.rollout.gaps.clone(), self.install()?].concat();
        for board in &self.rollout.disabled {
            let name = &board.name;
            let disable = format!("{DISABLE} --quiet");
            match self.options.ssh.run_as_root_if(
                &board.addresses[0],
                &is_this_board(board),
                &disable,
            ) {
                Ok(()) => println_lossy!("{name} is removed, and its bramble.service is off."),
                Err(why) => println_escaped!(
                    "{name} is removed, but {why}. If it still runs, run `sudo {DISABLE}` there."
                ),
            }
        }
        if self.rollout.must_reach_all && !gaps.is_empty() {
            let gaps = gaps.join("; ");
            return Ok(Some(failure(format!(
                "some members may still accept revoked keys: {gaps}"
            ))));
        }
        if self.rollout.disabled.is_empty() {
            println_lossy!(
                "The folders are installed. To check a board, run there: sudo bramble status"
            );
        }
        for name in &self.rollout.to_replace {
            println_escaped!(
                "{name} has a new card. Next, with --identity FILE if backups are encrypted: bramble cluster replace {name} --ssh{}",
                self.shared_flags()
            );
        }
        Ok(None)
    }

    /// Gives the k3s of each removed board its new key and the remaining members, before those refuse
    /// the old key.
    fn redirect_servers(&self) {
        let flags = self.redirect_flags();
        for board in &self.rollout.servers {
            let name = &board.name;
            println_lossy!("Pointing any k3s server on {name} at the other members.");
            let dir = self.options.dir.join(name);
            if let Err(why) = self.options.ssh.install(&board.addresses[0], &dir, &flags) {
                println_escaped!(
                    "Warning: {why}. If {name} stays a k3s server, upgrade its Bramble to this release, and run: {}",
                    self.install_line(board, &flags)
                );
            }
        }
    }

    /// The flags with which `cluster install` does that, each after a space.
    fn redirect_flags(&self) -> String {
        self.rollout.disabled.iter().map(|board| format!(" --remove {}", board.name)).collect()
    }

    /// Returns the failures of the installs that only warn, each as a phrase with its remedy.
    fn install(&self) -> Result<Vec<String>> {
        let mut failures = Vec::new();
        let remaining = self.rollout.run(&mut |install| {
            let name = &install.board.name;
            let host = &install.board.addresses[0];
            println_lossy!("Installing the folder of {name} on {host}.");
            let outcome =
                self.options.ssh.install(host, &self.options.dir.join(name), &self.flags(install));
            if let Err(why) = &outcome {
                failures.push(format!("cannot install the folder of {name}: {why}"));
            }
            outcome.is_ok()
        });
        if remaining.iter().all(|install| install.on_failure == OnFailure::Warn) {
            for failure in &mut failures {
                failure.push_str(". Later, run `bramble cluster sync --ssh`");
            }
            warn(&failures);
            return Ok(failures);
        }
        println_lossy!("\nThese steps remain:\n");
        self.print(remaining);
        Err(failure(failures.join("; ")).remedy(format!(
            "Correct the cause, and {}, or run the remaining steps",
            self.rollout.retry
        )))
    }

    /// The flags that a following command needs too, each after a space.
    fn shared_flags(&self) -> String {
        let user =
            self.options.ssh.user().map(|user| format!(" --ssh-user {user}")).unwrap_or_default();
        format!("{user} --out {}", shell_word(&self.options.dir))
    }

    /// The flags of `cluster install`, each after a space. They need no quoting.
    fn flags(&self, install: &Install) -> String {
        let switches = [
            (install.new_cluster, " --new-cluster"),
            (install.no_wait, " --no-wait"),
            (install.is_new && self.options.consent.yes, " --yes"),
        ];
        let switches =
            switches.into_iter().filter(|(is_on, _)| *is_on).map(|(_, flag)| flag.to_owned());
        switches.chain(install.remove.iter().map(|name| format!(" --remove {name}"))).collect()
    }

    /// The shell command that copies the folder of `board` there, and installs it with `flags`.
    fn install_line(&self, board: &Board, flags: &str) -> String {
        let ssh = &self.options.ssh;
        let name = &board.name;
        let source = shell_word(&self.options.dir.join(name));
        let target = ssh.scp_target(&board.addresses[0]);
        let login = ssh.login(&board.addresses[0]);
        format!(
            "scp -r {source} {target} && ssh -t {login} sudo bramble cluster install {name}{flags}"
        )
    }

    fn print<'b>(&self, installs: impl IntoIterator<Item = &'b Install>) {
        let ssh = &self.options.ssh;
        for install in installs {
            println_escaped!("  {}", self.install_line(&install.board, &self.flags(install)));
        }
        for board in &self.rollout.disabled {
            println_lossy!("  ssh -t {} sudo {DISABLE}", ssh.login(&board.addresses[0]));
        }
    }
}
