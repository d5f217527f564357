//! Reads k3s's settings as k3s does. A flag overrides the configuration files, of which the last one wins, and those override a
//! variable.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::board::folder;
use crate::board::service::Unit;
use crate::config::yaml::{self, Node};
use crate::terminal::Exit;

/// The setting that selects the datastore.
pub const ENDPOINT: &str = "datastore-endpoint";

const DEFAULT_FILE: &str = "/etc/rancher/k3s/config.yaml";
const DEFAULT_DATA_DIR: &str = "/var/lib/rancher/k3s";

/// Where a setting is made. A greater one overrides a lesser.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Variable,
    MainFile,
    DropIn(PathBuf),
    Flag,
}

/// The effective value of a setting.
#[derive(Debug, PartialEq, Eq)]
pub struct Setting {
    pub value: String,
    pub origin: Origin,
}

/// k3s's scalar settings, by the name of their flag.
pub struct Settings {
    /// Each list ends with the effective value.
    values: BTreeMap<String, Vec<Setting>>,
    /// Whether the unit runs `k3s agent`.
    pub is_agent: bool,
    /// The directory of the files that follow the main one.
    pub drop_in_dir: PathBuf,
}

impl Settings {
    /// Reads the settings of `unit`, or those that a new installation would have.
    pub fn read(unit: Option<&Unit>) -> Result<Settings, Exit> {
        let command =
            unit.and_then(|unit| unit.property("ExecStart").split(" ; ").find_map(|field| field.strip_prefix("argv[]=")));
        Settings::of(command.unwrap_or_default(), &unit.map(Unit::environment).transpose()?.unwrap_or_default())
    }

    /// A setting that is not empty.
    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.values.get(name)?.last().filter(|setting| !setting.value.is_empty())
    }

    /// Like [`Settings::get`], as if `ignored` did not make the setting.
    pub fn get_without(&self, name: &str, ignored: &Origin) -> Option<&Setting> {
        self.values.get(name)?.iter().rfind(|setting| setting.origin != *ignored).filter(|setting| !setting.value.is_empty())
    }

    /// The origin of a setting, which may be empty.
    pub fn origin(&self, name: &str) -> Option<&Origin> {
        Some(&self.values.get(name)?.last()?.origin)
    }

    /// Whether a setting is neither empty nor false.
    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(|setting| !["false", "f", "0", "no", "off"].contains(&&*setting.value.to_ascii_lowercase()))
    }

    /// The directory of a server's database, token and certificates.
    pub fn server_dir(&self) -> PathBuf {
        Path::new(self.get("data-dir").map_or(DEFAULT_DATA_DIR, |setting| &setting.value)).join("server")
    }

    /// Reads the settings of a unit with this command line and environment.
    pub(super) fn of(command: &str, environment: &[(String, String)]) -> Result<Settings, Exit> {
        let command = expand_variables(command, environment);
        let flags = parse_flags(&command);
        let variables: BTreeMap<String, String> = environment
            .iter()
            .filter_map(|(name, value)| Some((name.strip_prefix("K3S_")?.to_ascii_lowercase().replace('_', "-"), value.clone())))
            .map(|(name, value)| (if name == "url" { "server".to_owned() } else { name }, value))
            .collect();
        let main = PathBuf::from(variables.get("config-file").or(flags.get("config")).map_or(DEFAULT_FILE, String::as_str));
        let drop_in_dir = main.with_added_extension("d");
        let mut layers =
            BTreeMap::from([(Origin::Variable, variables), (Origin::MainFile, read_file(&main)?), (Origin::Flag, flags)]);
        for path in fs::read_dir(&drop_in_dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if path.is_file()
                && path.extension().is_some_and(|end| end.eq_ignore_ascii_case("yaml") || end.eq_ignore_ascii_case("yml"))
            {
                layers.insert(Origin::DropIn(path.clone()), read_file(&path)?);
            }
        }
        let mut values: BTreeMap<String, Vec<Setting>> = BTreeMap::new();
        for (origin, layer) in layers {
            for (name, value) in layer {
                values.entry(name).or_default().push(Setting { value, origin: origin.clone() });
            }
        }
        Ok(Settings { values, is_agent: command.split_whitespace().nth(1) == Some("agent"), drop_in_dir })
    }
}

/// Replaces the words `$NAME` and each `${NAME}`, as systemd does. Distributions' units pass k3s's flags in this way.
fn expand_variables(command: &str, environment: &[(String, String)]) -> String {
    let expand = |word: &str| {
        let whole = environment.iter().find(|(name, _)| word.strip_prefix('$') == Some(name));
        let replace = |word: String, (name, value): &(String, String)| word.replace(&format!("${{{name}}}"), value);
        whole.map_or_else(|| environment.iter().fold(word.to_owned(), replace), |(_, value)| value.clone())
    };
    command.split_whitespace().map(expand).collect::<Vec<_>>().join(" ")
}

/// The long form of a flag's name.
fn long_name(name: &str) -> String {
    match name {
        "c" => "config",
        "d" => "data-dir",
        "s" => "server",
        name => name,
    }
    .to_owned()
}

/// Parses `--name=value`, `--name value` and `--switch`, with one dash or two.
fn parse_flags(command: &str) -> BTreeMap<String, String> {
    let mut words = command.split_whitespace().peekable();
    let mut flags = BTreeMap::new();
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix('-').map(|flag| flag.trim_start_matches('-')) else { continue };
        let (name, value) =
            flag.split_once('=').unwrap_or_else(|| (flag, words.next_if(|next| !next.starts_with('-')).unwrap_or("true")));
        flags.insert(long_name(name), value.to_owned());
    }
    flags
}

fn read_file(path: &Path) -> Result<BTreeMap<String, String>, Exit> {
    let text = folder::read_if_exists(path)?.unwrap_or_default();
    let parsed = yaml::parse(text.trim_start_matches('\u{feff}'));
    let (root, _) = parsed.map_err(|(line, why)| Exit::error(format!("cannot read {}, line {line}: {why}", path.display())))?;
    let Node::Map(entries) = root else { return Ok(BTreeMap::new()) };
    let scalar = |entry: yaml::Entry| match entry.value {
        Node::Text(text) => Some((long_name(&entry.key), text)),
        Node::Bool(is_on) => Some((long_name(&entry.key), is_on.to_string())),
        Node::Null => Some((long_name(&entry.key), String::new())),
        _ => None,
    };
    Ok(entries.into_iter().filter_map(scalar).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_origins_override_earlier_ones() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("k.yaml.d")).unwrap();
        for (name, text) in [
            ("k.yaml", "\u{feff}b: main\r\ne: main\r\n"),
            ("k.yaml.d/1.yaml", "e: one\nf: one"),
            ("k.yaml.d/2.YML", "f: 'two'\ng: two"),
            ("k.yaml.d/3.bak", "f: x"),
        ] {
            fs::write(path(name), text).unwrap();
        }
        let environment = ["K3S_A_A", "K3S_B"].map(|name| (name.to_owned(), "variable".to_owned()));
        let settings =
            Settings::of(&format!("/k3s server --h -c {} --g=flag -d /d", path("k.yaml").display()), &environment).unwrap();
        let values = ["a-a", "b", "e", "f", "g", "h"].map(|name| settings.get(name).unwrap().value.as_str());
        assert_eq!(values, ["variable", "main", "one", "two", "flag", "true"]);
        assert_eq!(settings.server_dir(), Path::new("/d/server"));
    }

    #[test]
    fn variables_in_the_command_line_are_expanded() {
        let environment = [("ARGS", "agent -c /none --a 1"), ("DISK", "/ssd"), ("K3S_URL", "https://pi1:6443")];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let settings = Settings::of("/k3s $ARGS --data-dir=${DISK}/k3s $UNSET", &environment).unwrap();
        assert!(settings.is_agent && settings.is_on("a") && settings.is_on("server"));
        assert_eq!(settings.server_dir(), Path::new("/ssd/k3s/server"));
    }
}
