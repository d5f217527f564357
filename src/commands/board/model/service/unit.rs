//! systemd's view of `bramble.service`. Reading it needs no privileges.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use bramble_core::unit_status::STARTING_STATUS;

use crate::board::machine::folder::Readers;
use crate::board::machine::{environment, program};
use crate::terminal::{Result, failure};

/// The properties that a [`Unit`] has.
const PROPERTIES: &str = "LoadState,SubState,ExecStart,Environment,EnvironmentFiles,StatusText,Result,ExecMainStatus,NRestarts,\
    Job,MainPID,UnitFileState,ExecMainStartTimestampMonotonic,Wants";

/// The service at one moment.
#[derive(Clone)]
pub struct Unit {
    pub state: UnitState,
    /// `NAME=VALUE` lines.
    properties: String,
}

/// The phase of the service's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitState {
    Stopped,
    /// The server has neither become ready nor exited.
    Starting,
    Running,
    Stopping,
    /// The server has exited, and systemd is going to start it again.
    Restarting,
    /// The server has exited, and systemd has given up.
    Failed,
}

/// Runs `systemctl` with the space-separated `args`, and returns its output.
pub(super) fn systemctl(args: &str) -> Result<String> {
    program::output(Command::new("systemctl").args(args.split(' ')))
        .map_err(|error| error.within(&format!("`systemctl {args}` failed:")))
}

/// Makes systemd read the files of all units again.
pub fn reload_units() -> Result<()> {
    systemctl("daemon-reload").map(drop)
}

impl Unit {
    /// Reads the service's current state and settings.
    pub fn query() -> Result<Unit> {
        let unit = Unit::query_any()?;
        match unit.property("LoadState") {
            "loaded" => Ok(unit),
            state => Err(failure(format!("bramble.service is {state}"))
                .hint("install Bramble's package, or unmask the unit")),
        }
    }

    /// Like [`Unit::query`], also if the unit is missing or masked.
    pub fn query_any() -> Result<Unit> {
        systemctl(&format!("show bramble --property={PROPERTIES}")).map(Unit::parse)
    }

    /// Reads another service, if it exists.
    pub fn query_other(name: &str) -> Option<Unit> {
        let unit = Unit::parse(systemctl(&format!("show {name} --property={PROPERTIES}")).ok()?);
        (unit.property("LoadState") == "loaded").then_some(unit)
    }

    /// Parses the output of `systemctl show`.
    pub fn parse(properties: String) -> Unit {
        let mut unit = Unit { state: UnitState::Starting, properties };
        unit.state = match unit.property("SubState") {
            "running" if !unit.property("StatusText").starts_with(STARTING_STATUS) => {
                UnitState::Running
            }
            "dead" => UnitState::Stopped,
            "failed" => UnitState::Failed,
            state if state.contains("auto-restart") => UnitState::Restarting,
            state if state.starts_with("stop") || state.starts_with("final") => UnitState::Stopping,
            _ => UnitState::Starting,
        };
        unit
    }

    /// Whether the server's process exists, but serves no clients.
    pub fn is_starting(&self) -> bool {
        matches!(self.state, UnitState::Starting | UnitState::Stopping)
    }

    /// Whether the server has reported that it serves clients.
    pub fn is_running(&self) -> bool {
        self.state == UnitState::Running
    }

    /// Whether the service is stopped and stays so.
    pub fn is_stopped(&self) -> bool {
        matches!(self.state, UnitState::Stopped | UnitState::Failed)
    }

    /// The variables with which the running process has started. The configured ones stand in if
    /// `/proc` does not show them.
    pub fn process_environment(&self) -> Result<BTreeMap<String, String>> {
        let Ok(bytes) = fs::read(self.process().join("environ")) else {
            return Ok(self.environment()?.into_iter().collect());
        };
        let text = String::from_utf8_lossy(&bytes);
        Ok(text
            .split('\0')
            .filter_map(|pair| pair.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect())
    }

    /// Whether the binary has been replaced since the running process has started.
    pub fn is_binary_outdated(&self) -> bool {
        let binary = self
            .property("ExecStart")
            .trim_start_matches("{ path=")
            .split(" ; ")
            .next()
            .unwrap_or_default();
        let inode = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        inode(&self.process().join("exe"))
            .zip(inode(Path::new(binary)))
            .is_some_and(|(old, new)| old != new)
    }

    /// The main process's directory in `/proc`.
    pub fn process(&self) -> PathBuf {
        Path::new("/proc").join(self.property("MainPID"))
    }

    /// The readers of a report that only the server may see. A dynamic user has its group only
    /// while it runs, so `bramble-files.service` publishes the reports again after each start.
    pub fn readers(&self) -> Readers {
        let status = fs::read_to_string(self.process().join("status")).unwrap_or_default();
        // The real id comes first, and then the effective one (proc_pid_status(5)).
        let ids = status.lines().find_map(|line| line.strip_prefix("Gid:")).unwrap_or_default();
        ids.split_whitespace()
            .nth(1)
            .and_then(|id| id.parse().ok())
            .map_or(Readers::Root, Readers::Group)
    }

    /// Whether the service's command line has flags, which [`Unit::variable`] does not see.
    pub(super) fn has_flags(&self) -> bool {
        self.property("ExecStart")
            .split(" ; ")
            .any(|field| field.starts_with("argv[]=") && field.contains(" -"))
    }

    /// The non-empty value of a variable in the service's environment.
    pub fn variable(&self, name: &str) -> Result<Option<String>> {
        Ok(self.environment()?.into_iter().find(|(key, _)| key == name).map(|(_, value)| value))
    }

    /// The non-empty variables of the service. As in systemd, later assignments override earlier
    /// ones, and files override `Environment=`.
    pub fn environment(&self) -> Result<Vec<(String, String)>> {
        let mut last = BTreeMap::from_iter(environment::in_words(self.property("Environment")));
        for file in values(&self.properties, "EnvironmentFiles") {
            let path = file.rsplit_once(" (").map_or(file, |(path, _)| path);
            last.extend(environment::read_file(path)?);
        }
        Ok(last.into_iter().filter(|(_, value)| !value.is_empty()).collect())
    }

    /// Whether the unit does not start at boot, as after [`turn_off`].
    pub fn is_disabled(&self) -> bool {
        self.property("UnitFileState") == "disabled"
    }

    /// The value of one of [`PROPERTIES`], or an empty string.
    pub fn property(&self, name: &str) -> &str {
        values(&self.properties, name).pop().unwrap_or_default()
    }
}

/// Stops `bramble.service`, and keeps it from starting at boot, even if its settings are invalid.
pub fn turn_off() -> Result<()> {
    systemctl("disable --now bramble").map(drop)
}

/// Turns a timer on, now and at every boot.
pub fn enable_timer(name: &str) -> Result<()> {
    systemctl(&format!("enable --now {name}.timer")).map(drop)
}

/// Starts a service of the type `oneshot`, without waiting for its end.
pub fn start_job(name: &str) -> Result<()> {
    systemctl(&format!("start --no-block {name}.service")).map(drop)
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
            Unit::parse(format!("ExecStart={{ path=/b ; argv[]={argv} ; start_time=[Mon 2026-01-05 10:00:00 -03] }}\n"))
                .has_flags()
        };
        assert!(has_flags("/b --config-file /c") && !has_flags("/b"));
    }

    #[test]
    fn files_override_the_unit() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a (b)");
        fs::write(&file, "#B=comment\r C = '/c d'\nD=\n").unwrap();
        let unit = Unit::parse(format!(
            "Environment=A=1 \"B=/x y\" C=3 D=4 A=2\nEnvironmentFiles={0} (ignore_errors=no)\n\
             EnvironmentFiles={0}.missing (ignore_errors=yes)\n",
            file.display()
        ));
        let found = ["A", "B", "C", "D", "E"].map(|name| unit.variable(name).unwrap());
        assert_eq!(
            found.each_ref().map(Option::as_deref),
            [Some("2"), Some("/x y"), Some("/c d"), None, None]
        );
    }
}
