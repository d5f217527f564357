//! This board's k3s: its role, its unit, its settings and its tokens. Reading them needs root, and
//! changes nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::backup::Attachment;
use bramble_core::config::Url;
use bramble_core::pending_file::parent;
use rustix::time::{ClockId, clock_gettime};

use super::config::Settings;
use super::datastore::{self, Datastore};
use super::drop_in::{self, DropIn};
use super::token::{Token, Tokens};
use crate::board::machine::environment;
use crate::board::model::pki::roster::{CLIENT_PORT, RosterEntry};
use crate::board::model::service::{Service, Unit, UnitState, k3s};
use crate::terminal::Result;

/// The token with which k3s encrypts its CAs in the store. Backups carry it under this path,
/// whatever k3s's `data-dir` is.
pub const TOKEN: &str = "/var/lib/rancher/k3s/server/token";
/// The directories, within the server's, that k3s extracts from the store. It exits if they differ
/// from that, and are newer.
pub const EXTRACTED_DIRS: [&str; 2] = ["tls", "cred"];
/// A k3s that is not ready after this long counts as failing. Its unit has no limit.
const MAX_START_TIME: Duration = Duration::from_secs(600);

/// k3s's role on this board.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is not installed, although its files may exist.
    Absent,
    Server(Activity),
    Agent,
    /// A server runs as this unit, which the commands do not control.
    OtherUnit(String),
    Kubeadm,
}

/// The phase of `k3s.service`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    Stopped,
    Starting,
    Running,
    Failing,
}

impl Role {
    /// Whether this is a server that runs, or that systemd tries to start.
    pub fn has_process(&self) -> bool {
        matches!(self, Role::Server(activity) if *activity != Activity::Stopped)
    }
}

/// k3s at one moment.
#[derive(Clone)]
pub struct Installation {
    pub unit: Option<Unit>,
    pub role: Role,
    /// Without a unit, these are the settings that a new server would have.
    pub settings: Settings,
    pub drop_in: DropIn,
}

impl Installation {
    /// Fails if the settings cannot be interpreted.
    pub(in crate::board::model) fn read() -> Result<Installation> {
        let unit = k3s::query();
        let settings = match &unit {
            Some(unit) => Settings::read(unit)?,
            None => Settings::of("", &drop_in::unit_variables()?)?,
        };
        let role = match &unit {
            Some(_) if settings.is_agent() => Role::Agent,
            Some(unit) => Role::Server(activity(unit)),
            None => role_without_unit(),
        };
        Ok(Installation { drop_in: DropIn::read(&settings)?, unit, role, settings })
    }

    /// The settings of an agent, with the flags and the variables of its own unit.
    pub fn agent_settings(&self) -> Option<Settings> {
        let mut units = k3s::other_units().into_iter();
        let (name, text) = units.find(|(_, text)| subcommand(text) == Some("agent"))?;
        let joined = text.replace("\\\n", " ");
        let command = joined.lines().find_map(|line| line.trim().strip_prefix("ExecStart="))?;
        let variables = environment::read_file(format!("{}/{name}.env", k3s::UNIT_DIRS[0])).ok()?;
        Settings::of(&shlex::split(command)?.join(" "), &Vec::from_iter(variables)).ok()
    }

    /// The datastore that k3s would select at its next start.
    pub fn datastore(&self, service: &Service) -> Datastore {
        let address = |url: &str| {
            Url::parse(url).ok().map(|url| url.host.replace("localhost:", "127.0.0.1:"))
        };
        let own = address(&service.local_target().url);
        let boards =
            service.boards.iter().flat_map(|(roster, _)| &roster.boards).collect::<Vec<_>>();
        let is_bramble = |url: &str| {
            service.config.listen_client_urls.iter().any(|listener| listener.url == url)
                || url.starts_with("http")
                    && own.is_some()
                    && address(url.trim_end_matches('/')) == own
                || !boards.is_empty() && names_a_board(url, &boards)
        };
        let lacks_data_dir = self.settings.get("data-dir").is_some()
            && !parent(&self.settings.server_dir()).exists();
        match (
            Datastore::detect(&self.settings, &|endpoints| endpoints.split(',').any(is_bramble)),
            &self.role,
        ) {
            // A server that is ready has data somewhere, and a missing directory may be on a disk
            // that is not mounted.
            (Datastore::None, Role::Server(activity))
                if *activity == Activity::Running || lacks_data_dir =>
            {
                Datastore::Missing
            }
            (datastore, _) => datastore,
        }
    }

    /// The SQLite database that k3s would use without Bramble's drop-in.
    pub fn sqlite_path(&self) -> PathBuf {
        datastore::sqlite_target(&self.settings, &self.drop_in.origin()).0
    }

    /// Whether that database exists.
    pub fn has_sqlite_data(&self) -> bool {
        self.sqlite_path().exists() && !datastore::is_tombstone(&self.sqlite_path())
    }

    /// Whether the running k3s has that database open.
    pub fn serves_sqlite(&self) -> bool {
        self.has_sqlite_data()
            && self.unit.as_ref().is_some_and(|unit| has_open(&unit.process(), &self.sqlite_path()))
    }

    /// Whether a switch has converted an embedded etcd here.
    pub fn has_had_etcd(&self) -> bool {
        let mut entries = fs::read_dir(self.settings.server_dir().join("db/etcd"))
            .into_iter()
            .flatten()
            .flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with("member"))
    }

    /// The file in which k3s keeps its token.
    pub fn token_path(&self) -> PathBuf {
        self.settings.server_dir().join("token")
    }

    /// k3s's tokens, and the one among the `carried` files.
    pub fn tokens(&self, carried: &[Attachment]) -> Tokens {
        let read = |path: &Path| Token::parse(&fs::read(path).ok()?);
        let configured = match self.settings.get("token-file") {
            Some(file) => read(Path::new(&file.value)),
            None => {
                self.settings.get("token").and_then(|token| Token::parse(token.value.as_bytes()))
            }
        };
        Tokens {
            configured,
            file: read(&self.token_path()),
            has_cas: self.settings.server_dir().join("tls/server-ca.crt").exists(),
            ..Tokens::of_carried(carried)
        }
    }
}

impl Tokens {
    /// Only the token among the `carried` files.
    pub fn of_carried(carried: &[Attachment]) -> Tokens {
        let file = carried.iter().find(|file| file.path() == Path::new(TOKEN));
        Tokens { carried: file.and_then(|file| Token::parse(file.contents())), ..Tokens::default() }
    }
}

/// This machine's host name, from which k3s derives the node's name.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().to_lowercase()
}

/// Whether `url` is the client URL of this board or of one of `boards`.
pub fn names_a_board(url: &str, boards: &[&RosterEntry]) -> bool {
    let Ok(url) = Url::parse(url.trim_end_matches('/')) else { return false };
    if url.scheme.unix() || url.port() != CLIENT_PORT.to_string() {
        return false;
    }
    let host = url.hostname();
    ["localhost", "127.0.0.1", "::1"].contains(&host)
        || boards.iter().any(|board| {
            board.name == host || board.addresses.iter().any(|address| address == host)
        })
}

/// Whether the process with this directory in `/proc` has `file` open.
pub fn has_open(process: &Path, file: &Path) -> bool {
    let mut descriptors = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    fs::canonicalize(file).is_ok_and(|file| {
        descriptors.any(|link| fs::read_link(link.path()).is_ok_and(|target| target == file))
    })
}

fn activity(unit: &Unit) -> Activity {
    match unit.state {
        UnitState::Running => Activity::Running,
        UnitState::Restarting | UnitState::Failed => Activity::Failing,
        UnitState::Starting
            if !matches!(unit.property("NRestarts"), "" | "0")
                || age(unit) > Some(MAX_START_TIME) =>
        {
            Activity::Failing
        }
        UnitState::Stopped if matches!(unit.property("Job"), "" | "0") => Activity::Stopped,
        UnitState::Stopped | UnitState::Starting | UnitState::Stopping => Activity::Starting,
    }
}

/// The time since the unit's process has started.
fn age(unit: &Unit) -> Option<Duration> {
    let started = unit.property("ExecMainStartTimestampMonotonic").parse().ok()?;
    let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).ok()?;
    if unit.property("MainPID") == "0" {
        None
    } else {
        now.checked_sub(Duration::from_micros(started))
    }
}

fn role_without_unit() -> Role {
    let units = k3s::other_units();
    let running = |command: &str| units.iter().find(|(_, text)| subcommand(text) == Some(command));
    if let Some((name, _)) = running("server") {
        Role::OtherUnit(name.clone())
    } else if running("agent").is_some() {
        Role::Agent
    } else if Path::new("/etc/kubernetes/manifests").exists() {
        Role::Kubeadm
    } else {
        Role::Absent
    }
}

/// The word that follows the program `k3s` in a unit file.
fn subcommand(unit: &str) -> Option<&str> {
    let mut words =
        unit.split_once("ExecStart=")?.1.split_whitespace().filter(|word| *word != "\\");
    words.next().filter(|program| program.ends_with("k3s"))?;
    Some(words.next()?.trim_matches(['\'', '"']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_of_another_unit_follows_from_its_command() {
        assert_eq!(
            subcommand(
                "ExecStartPre=-/sbin/modprobe overlay\nExecStart=/bin/k3s \\\n    server \\\n"
            ),
            Some("server")
        );
        assert_eq!(subcommand("ExecStart=/bin/k3s 'agent' --server x"), Some("agent"));
        assert_eq!(subcommand("ExecStart=/bin/backup server"), None);
    }
}
