//! Finds the volumes' repository, and runs restic on it. Every call works with restic 0.14 and later.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bramble_core::backup::Destination;
use bramble_core::escape::{shell_word, single_quoted};
use serde::Deserialize;

use super::snapshots::{Listed, Listing, Snapshot};
use super::{PASSWORD, SETTINGS};
use crate::board::machine::mounts::Mounts;
use crate::board::machine::{folder, program};
use crate::board::model::service::Service;
use crate::terminal::{CommandError, Result, failure};

/// restic's variable for the repository. Unlike a flag, it keeps a URL's password from `ps`.
const REPOSITORY: &str = "RESTIC_REPOSITORY";
/// The command that installs restic.
pub const INSTALL: &str = "sudo apt install restic";
/// How long another board's lock is waited for. Its first backup may take hours.
const LOCK_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// The bounds of the pause between two looks at the locks, each of which derives the key again.
const MIN_LOCK_PAUSE: Duration = Duration::from_secs(2);
const MAX_LOCK_PAUSE: Duration = Duration::from_secs(300);
/// The length of a pack's name, which is a SHA-256 hash in hexadecimal.
const PACK_ID_DIGITS: usize = 64;

/// A repository, with the file of its password.
#[derive(Clone)]
pub struct Restic {
    /// The owner's variables, and the repository. They may hold secrets.
    variables: BTreeMap<String, String>,
    pub password: PathBuf,
}

/// A line of `restic ls --json`. The first describes the snapshot, and has neither field.
#[derive(Deserialize)]
struct Entry {
    #[serde(default)]
    path: PathBuf,
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    size: u64,
}

/// Whether the program can be run.
pub fn is_installed() -> bool {
    program::output(Command::new("restic").arg("version")).is_ok()
}

impl Restic {
    /// The repository that the owner's settings name, or else the directory `volumes` on the disk or
    /// share that has the service's backups. Fails if its disk is not mounted.
    pub fn of(service: &Service) -> Result<Restic> {
        let mut variables = parse_settings(&folder::read_if_exists(SETTINGS)?.unwrap_or_default())?;
        let mounts = Mounts::current()?;
        let inherited = std::env::var(REPOSITORY).ok();
        let named = variables.remove(REPOSITORY).or(inherited).filter(|named| !named.is_empty());
        let repository = named.map_or_else(|| default_repository(service, &mounts), Ok)?;
        variables.insert(REPOSITORY.into(), repository);
        let restic = Restic { variables, password: PASSWORD.into() };
        match restic.dir() {
            Some(dir) if dir.is_relative() => Err(failure(format!(
                "{REPOSITORY} in {SETTINGS} must be an absolute path, or a URL"
            ))),
            Some(dir) if mounts.lacks_disk_for(dir) => Err(failure(format!(
                "no disk is mounted for {}, which {SETTINGS} names",
                dir.display()
            ))
            .hint("mount it")),
            _ => Ok(restic),
        }
    }

    /// The repository's directory, unless it is elsewhere or cannot be found.
    pub fn local_repository(service: &Service) -> Option<PathBuf> {
        Restic::of(service).ok()?.dir().map(Path::to_owned)
    }

    /// The repository's directory, unless it is elsewhere.
    pub fn dir(&self) -> Option<&Path> {
        let repository = &self.variables[REPOSITORY];
        let is_url = !repository.starts_with('/') && repository.contains(':');
        repository.strip_prefix("local:").or((!is_url).then_some(repository)).map(Path::new)
    }

    /// The line with which the owner runs restic on this repository. It has no secret.
    pub fn line(&self, arguments: &str) -> String {
        let restic = format!("restic -p {PASSWORD} {arguments}");
        match self.dir() {
            Some(dir) => format!("sudo {restic} -r {}", shell_word(dir)),
            None => format!("sudo sh -ac {}", single_quoted(&format!(". {SETTINGS}; {restic}"))),
        }
    }

    /// A cache would wear the card.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("restic");
        command.envs(&self.variables).args(["--no-cache", "--password-file"]).arg(&self.password);
        command.args(arguments).stdin(Stdio::null());
        command
    }

    /// Returns the output of one of restic's commands.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        let failed = format!("`restic {}` has failed:", arguments[0]);
        program::output(&mut self.command(arguments)).map_err(|error| error.within(&failed))
    }

    /// All snapshots, of any program and any host.
    pub fn snapshots(&self) -> Result<Vec<Listed>> {
        let text = self.run(&["snapshots", "--json", "--no-lock"])?;
        let listed: Result<Option<_>, _> = serde_json::from_str(&text);
        Ok(listed
            .map_err(|error| failure(format!("cannot read restic's list of snapshots: {error}")))?
            .unwrap_or_default())
    }

    /// The volumes in `snapshot`. The list of its files may be too long to keep.
    pub fn list(&self, snapshot: &Snapshot) -> Result<Listing> {
        let mut child = spawn(
            self.command(&["ls", "--json", "--no-lock", &snapshot.id]).stdout(Stdio::piped()),
        )?;
        let mut volumes = Listing::new();
        let mut is_whole = true;
        for line in
            BufReader::new(child.stdout.take().expect("it is piped")).lines().map_while(Result::ok)
        {
            let Ok(Entry { path, kind, size }) = serde_json::from_str(&line) else {
                is_whole = false;
                continue;
            };
            let mut parts = path.strip_prefix(&snapshot.dir).unwrap_or(Path::new("")).iter();
            let Some(name) = parts.next().map(|name| name.to_string_lossy().into_owned()) else {
                continue;
            };
            if let Some(volume) = volumes.get_mut(&name) {
                volume.entries += 1;
                volume.bytes = volume.bytes.saturating_add(size);
            } else if kind == "dir" && parts.next().is_none() {
                volumes.entry(name).or_default();
            }
        }
        if child.wait().is_ok_and(|status| status.success()) && is_whole {
            return Ok(volumes);
        }
        Err(failure(format!("restic cannot list the snapshot {}", snapshot.id)))
    }

    /// Removes the locks of processes that have died, as in a power cut. Returns whether another
    /// process still holds one. restic 0.14 has no exit code for that.
    pub fn is_locked(&self) -> Result<bool> {
        self.run(&["unlock"])?;
        Ok(!self.run(&["list", "locks", "--no-lock", "--quiet"])?.trim().is_empty())
    }

    /// Removes the half-written packs of an interrupted restic, which `prune` overlooks. Call it
    /// only if no process has a lock. One that starts meanwhile writes its pack again.
    pub fn remove_partial_packs(&self) -> Result<()> {
        let Some(dir) = self.dir() else { return Ok(()) };
        let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
        for file in entries(dir.join("data")).flat_map(|shard| entries(shard.path())) {
            let name = file.file_name();
            let id = name.to_str().and_then(|name| Some(name.split_once("-tmp-")?.0));
            if id.is_some_and(|id| id.len() == PACK_ID_DIGITS) {
                folder::remove(file.path())?;
            }
        }
        Ok(())
    }

    /// Repeats a failed `attempt` for as long as another process has a lock, and once more.
    pub fn despite_locks<T>(&self, attempt: &dyn Fn() -> Result<T>) -> Result<T> {
        let start = Instant::now();
        let mut was_locked = true;
        loop {
            let error = match attempt() {
                Err(error) if was_locked && start.elapsed() < LOCK_TIMEOUT => error,
                result => return result,
            };
            was_locked = self.is_locked().map_err(|_| error)?;
            if was_locked {
                println_lossy!("Waiting for another process's lock on the repository.");
                sleep((start.elapsed() / 4).clamp(MIN_LOCK_PAUSE, MAX_LOCK_PAUSE));
            }
        }
    }
}

/// Starts restic.
pub fn spawn(restic: &mut Command) -> Result<Child> {
    restic.spawn().map_err(|error| {
        failure(format!("cannot run restic: {error}")).hint(format!("run `{INSTALL}`"))
    })
}

/// The pattern for `--include` or `--exclude` that matches only `path`.
pub fn pattern(path: &Path) -> String {
    let escape = |text: String, sign| text.replace(sign, &format!("\\{sign}"));
    ['\\', '*', '?', '['].into_iter().fold(path.display().to_string(), escape)
}

/// Reads lines of the form `NAME=value`, with or without the `export` of restic's manual. Unlike in
/// systemd's files, a value is literal apart from the quotes around it: it may be the password of
/// an existing repository. An error names only the variable, for the same reason.
fn parse_settings(text: &str) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        let Some((name, value)) = line.split_once('=') else { continue };
        let name = name.trim_end();
        let value = value.trim_start().trim_matches(['"', '\'']);
        let is_literal = line.ends_with('\'');
        let exported = name.strip_prefix("export ").map(str::trim);
        let name = exported.unwrap_or(name);
        // The owner would expect a shell to expand that.
        if exported.is_some() && value.contains(['$', '`']) && !is_literal {
            return Err(failure(format!(
                "{name} in {SETTINGS} has a $ or a `, which only a shell expands"
            ))
            .hint("write the value itself, between single quotes"));
        }
        variables.insert(name.to_owned(), value.to_owned());
    }
    Ok(variables)
}

fn default_repository(service: &Service, mounts: &Mounts) -> Result<String> {
    let Some(Destination::Directory(dir)) = service.config.backups.as_ref().map(Destination::of)
    else {
        return Err(no_disk());
    };
    match mounts.disk_holding(&dir) {
        _ if service.has_default_backups() => Err(no_disk()),
        Some(mount) if dir.exists() => Ok(mount.point.join("volumes").display().to_string()),
        _ => Err(failure(format!("{} is on no mounted disk", dir.display()))
            .hint("mount it, and run `sudo bramble backup`")),
    }
}

fn no_disk() -> CommandError {
    failure("the volumes' backup needs a repository, and Bramble's backups go to no disk")
        .remedy(format!("Run `sudo bramble backup /mnt/usb`, or set {REPOSITORY} in {SETTINGS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_may_be_exported_and_an_error_keeps_their_values() {
        let parsed =
            parse_settings("A=a$1\n# export B=no\n  export  C='c $1'\nexport D=\"d=\"\n").unwrap();
        assert_eq!(format!("{parsed:?}"), r#"{"A": "a$1", "C": "c $1", "D": "d="}"#);
        assert_eq!(parse_settings("P=a\\b'c\\\nQ=q").unwrap()["P"], "a\\b'c\\");
        let error = parse_settings("export KEY=$(cat hush)").unwrap_err().to_string();
        assert!(error.contains("KEY") && !error.contains("hush"), "{error}");
    }
}
