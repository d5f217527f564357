//! Queries and controls `bramble.service` through `systemctl`.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Instant;

use super::{CATCH_UP_TIMEOUT, CHANGE_TIMEOUT, RETRY_DELAY, SEE_LOG, folder};
use crate::terminal::Exit;

/// The start of the status text of a server that systemd counts as running, although it still waits. The phase follows.
pub const STARTING_STATUS: &str = "still starting: ";
/// The directory whose lock excludes a second command.
const UNIT_DIR: &str = "/etc/systemd/system";
/// The properties that a [`Service`] has.
const PROPERTIES: &str =
    "LoadState,SubState,ExecStart,Environment,EnvironmentFiles,StatusText,Result,ExecMainStatus,NRestarts,Job";

/// The properties of the service at one moment, as `NAME=VALUE` lines.
pub struct Service(String);

/// Runs `systemctl` with the space-separated `args`, and returns its output.
pub fn systemctl(args: &str) -> Result<String, Exit> {
    let output = Command::new("systemctl").args(args.split(' ')).stdin(Stdio::null()).output();
    let output = output.map_err(|error| Exit::error(format!("cannot run systemctl: {error}. This command needs systemd")))?;
    if !output.status.success() {
        return Err(Exit::error(format!("`systemctl {args}` failed: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Starts the service, and waits until it is ready and `ask` succeeds. Fails if the server exits.
pub fn start<T>(ask: &dyn Fn() -> Result<T, String>) -> Result<T, Exit> {
    systemctl("start --no-block bramble")?;
    println_lossy!("Starting bramble.service. For its progress, {SEE_LOG}.");
    let start = Instant::now();
    loop {
        sleep(RETRY_DELAY);
        let service = Service::query()?;
        let why = if service.is_running() {
            match ask() {
                Ok(answer) => return Ok(answer),
                Err(why) => why,
            }
        } else if service.is_restarting() {
            "it has exited".into()
        } else {
            "it has not started".into()
        };
        // A start can wait for the network or a mount, during which the service counts as stopped.
        if service.is_restarting() || start.elapsed() > if service.is_starting() { CATCH_UP_TIMEOUT } else { CHANGE_TIMEOUT } {
            return Err(Exit::error(format!("bramble.service does not serve: {why}. For the cause, {SEE_LOG}")));
        }
    }
}

impl Service {
    /// Reads the service for `command`, which is going to change it. The returned lock excludes a second command.
    pub fn lock(command: &str) -> Result<(Service, File), Exit> {
        if !rustix::process::geteuid().is_root() {
            return Err(Exit::error(format!("{command} changes the service: run it with sudo")));
        }
        let service = Service::query()?;
        let lock = folder::lock(Path::new(UNIT_DIR))?;
        if service.has_flags() {
            return Err(Exit::error(
                "bramble.service has flags in ExecStart: make them ETCD_* variables in /etc/default/bramble",
            ));
        }
        Ok((service, lock))
    }

    /// Reads the service's current state and settings.
    pub fn query() -> Result<Service, Exit> {
        let service = Service::query_any()?;
        match service.property("LoadState") {
            "loaded" => Ok(service),
            state => Err(Exit::error(format!("bramble.service is {state}: install Bramble's package, or unmask the unit"))),
        }
    }

    /// Like [`Service::query`], also if the unit is missing or masked.
    pub fn query_any() -> Result<Service, Exit> {
        systemctl(&format!("show bramble --property={PROPERTIES}")).map(Service)
    }

    /// Reads the service once it is no longer starting, or after [`CHANGE_TIMEOUT`]. A starting member responds to no client.
    pub fn query_after_start() -> Result<Service, Exit> {
        let start = Instant::now();
        loop {
            let service = Service::query()?;
            if !service.is_starting() || start.elapsed() > CHANGE_TIMEOUT {
                return Ok(service);
            }
            sleep(RETRY_DELAY);
        }
    }

    /// Whether the server has neither become ready nor exited.
    pub fn is_starting(&self) -> bool {
        !self.is_running() && !self.is_restarting() && !self.is_stopped()
    }

    /// Whether the server has reported that it serves clients.
    pub fn is_running(&self) -> bool {
        self.property("SubState") == "running" && !self.property("StatusText").starts_with(STARTING_STATUS)
    }

    /// Whether the server has exited, and systemd is going to start it again.
    pub fn is_restarting(&self) -> bool {
        self.property("SubState").contains("auto-restart")
    }

    /// Whether the service is stopped and stays so.
    pub fn is_stopped(&self) -> bool {
        matches!(self.property("SubState"), "dead" | "failed")
    }

    /// Whether the service's command line has flags, which [`Service::variable`] does not see.
    fn has_flags(&self) -> bool {
        self.property("ExecStart").split(" ; ").any(|field| field.starts_with("argv[]=") && field.contains(" -"))
    }

    /// The non-empty value of a variable in the service's environment.
    pub fn variable(&self, name: &str) -> Result<Option<String>, Exit> {
        Ok(self.environment()?.into_iter().find(|(key, _)| key == name).map(|(_, value)| value))
    }

    /// The non-empty variables of the service. As in systemd, later assignments override earlier ones, and files override
    /// `Environment=`.
    pub fn environment(&self) -> Result<Vec<(String, String)>, Exit> {
        let mut is_quoted = false;
        let words = self.property("Environment").split(|c| {
            is_quoted ^= c == '"';
            c == ' ' && !is_quoted
        });
        let mut assignments = words.map(|word| word.trim_matches('"')).collect::<Vec<_>>().join("\n");
        for file in values(&self.0, "EnvironmentFiles") {
            let path = file.rsplit_once(" (").map_or(file, |(path, _)| path);
            assignments.push('\n');
            assignments += &folder::read_if_exists(Path::new(path))?.unwrap_or_default();
        }
        let pairs = assignments.lines().filter_map(|line| line.split_once('='));
        let last: BTreeMap<&str, &str> =
            pairs.map(|(name, value)| (name.trim(), value.trim().trim_matches(['"', '\'']))).collect();
        let set = last.into_iter().filter(|(name, value)| !name.starts_with(['#', ';']) && !value.is_empty());
        Ok(set.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// The value of one of [`PROPERTIES`], or an empty string.
    pub fn property(&self, name: &str) -> &str {
        values(&self.0, name).pop().unwrap_or_default()
    }
}

/// The values of all lines of the form `name=value`.
fn values<'t>(text: &'t str, name: &str) -> Vec<&'t str> {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.filter(|(key, _)| key.trim() == name).map(|(_, value)| value.trim()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_found_in_the_command_line() {
        let has_flags = |argv: &str| {
            Service(format!("ExecStart={{ path=/b ; argv[]={argv} ; start_time=[Mon 2026-01-05 10:00:00 -03] }}\n")).has_flags()
        };
        assert!(has_flags("/b --config-file /c") && !has_flags("/b"));
    }

    #[test]
    fn files_override_the_unit() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a (b)");
        std::fs::write(&file, "#B=comment\n C = '/c d'\nD=\n").unwrap();
        let service = Service(format!(
            "Environment=A=1 \"B=/x y\" C=3 D=4 A=2\nEnvironmentFiles={0} (ignore_errors=no)\n\
             EnvironmentFiles={0}.missing (ignore_errors=yes)\n",
            file.display()
        ));
        let found = ["A", "B", "C", "D", "E"].map(|name| service.variable(name).unwrap());
        assert_eq!(found.each_ref().map(Option::as_deref), [Some("2"), Some("/x y"), Some("/c d"), None, None]);
    }
}
