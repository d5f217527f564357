//! The steps on the boards that complete a command. They are printed, or taken through `--ssh`, in
//! the same order.

use bramble_core::escape::shell_word;

use super::plan::{Install, OnFailure, RemovedServer, Rollout};
use super::workspace::Options;
use crate::board::cluster::agent::{ClusterRequest, InstallFlags};
use crate::board::model::pki::roster::RosterEntry;
use crate::board::steps::remote::link::{AgentLink, Privilege};
use crate::board::steps::remote::ssh::folder_files;
use crate::terminal::{CommandError, Plan, Result, failure, has_terminal, warn};

/// The command with which the owner takes the step [`ClusterRequest::Disable`].
const DISABLE: &str = "systemctl disable --now bramble";

/// The steps of a plan.
pub struct Steps<'a> {
    pub rollout: &'a Rollout,
    pub options: &'a Options,
}

impl Steps<'_> {
    /// Says what the steps would do.
    pub fn describe(&self, plan: &mut Plan) {
        let boards = self.rollout.directory.record.roster.join(" ", &RosterEntry::argument);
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
                for RemovedServer { board, .. } in &self.rollout.servers {
                    println_escaped!("  # Only if {} stays a Kubernetes server:", board.name);
                    println_escaped!("  {}", self.install_line(board, &self.redirect_flags()));
                }
                self.print(&self.rollout.installs);
            }
            return Ok(None);
        }
        warn(&self.rollout.gaps);
        self.redirect_servers()?;
        let gaps = [self.rollout.gaps.clone(), self.install()?].concat();
        for board in &self.rollout.disabled {
            let name = &board.name;
            match self.request(board, &ClusterRequest::Disable(name.clone())) {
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
    /// the old key. Afterwards, nothing would tell the board from a revoked card.
    fn redirect_servers(&self) -> Result<()> {
        for RemovedServer { board, .. } in &self.rollout.servers {
            let name = &board.name;
            println_lossy!("Pointing any k3s server on {name} at the other members.");
            self.send_folder(board, self.redirect_flags()).map_err(|why| {
                failure(why.to_string()).remedy(format!(
                    "Correct the cause, and run this command again. If no Kubernetes server stays on {name}, run `bramble \
                     cluster revoke {name} --ssh{}` first instead",
                    self.shared_flags()
                ))
            })?;
        }
        Ok(())
    }

    /// The flags with which `cluster install` does that.
    fn redirect_flags(&self) -> InstallFlags {
        let remove = self.rollout.disabled.iter().map(|board| board.name.clone()).collect();
        InstallFlags { remove, ..InstallFlags::default() }
    }

    /// Has `board` install its folder.
    fn send_folder(&self, board: &RosterEntry, flags: InstallFlags) -> Result<()> {
        let files = folder_files(&self.options.dir.join(&board.name)).map_err(failure)?;
        let request = ClusterRequest::Install { files, flags, is_attended: has_terminal() };
        let name = &board.name;
        self.request(board, &request).map_err(|error| {
            error.on_board(name).within(&format!("cannot install the folder of {name}:"))
        })
    }

    /// Has the agent on `board` carry out `request` as root.
    fn request(&self, board: &RosterEntry, request: &ClusterRequest) -> Result<()> {
        AgentLink::connect(&self.options.ssh, &board.addresses[0], Privilege::Root)?
            .call_attended(request)
    }

    /// Returns the failures of the installs that only warn, each as a phrase with its remedy.
    fn install(&self) -> Result<Vec<String>> {
        let mut failures = Vec::new();
        let remaining = self.rollout.run(&mut |install| {
            let name = &install.board.name;
            let host = &install.board.addresses[0];
            println_lossy!("Installing the folder of {name} on {host}.");
            let outcome = self.send_folder(&install.board, self.flags(install));
            if let Err(error) = &outcome {
                failures.push(error.to_string());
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
        Err(failure(failures.join(". Also, ")).remedy(format!(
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

    fn flags(&self, install: &Install) -> InstallFlags {
        InstallFlags {
            new_cluster: install.new_cluster,
            no_wait: install.no_wait,
            yes: install.is_new && self.options.consent.yes,
            remove: install.remove.clone(),
        }
    }

    /// The shell command that copies the folder of `board` there, and installs it with `flags`.
    fn install_line(&self, board: &RosterEntry, flags: &InstallFlags) -> String {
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
