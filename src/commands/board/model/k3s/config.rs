//! Reads k3s's settings as k3s does. A later configuration file replaces a setting, or appends to
//! it with `key+`. The files' values become flags that precede those of the command line, and a
//! variable applies only if there is no flag.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use bramble_core::backup::Attachment;
use bramble_core::config::yaml::{self, Node};
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::text_file;

use crate::board::machine::folder;
use crate::board::model::service::Unit;
use crate::terminal::{Result, failure};

/// The setting that selects the datastore.
pub const ENDPOINT: &str = "datastore-endpoint";

/// The main configuration file, unless a setting names another.
pub const DEFAULT_FILE: &str = "/etc/rancher/k3s/config.yaml";
const DEFAULT_DATA_DIR: &str = "/var/lib/rancher/k3s";
/// The settings that decide where the data is, and which token opens it. Their values must be
/// understood.
const DECISIVE: [&str; 6] = [ENDPOINT, "data-dir", "cluster-init", "server", "token", "token-file"];

/// Where a setting is made. A greater one overrides a lesser.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Variable,
    MainFile,
    DropIn(PathBuf),
    Flag,
}

/// One value of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub value: String,
    pub origin: Origin,
}

/// A variable, a flag or a key of a file.
#[derive(Clone)]
struct Assignment {
    /// The name of the flag.
    name: String,
    origin: Origin,
    values: Vec<Setting>,
    /// Whether the earlier values stay.
    appends: bool,
}

/// k3s's settings.
#[derive(Clone)]
pub struct Settings {
    /// In the order of their origins.
    assignments: Vec<Assignment>,
    /// The unit's command line, starting with the program.
    pub command: Vec<String>,
    /// The unit's variables.
    pub environment: Vec<(String, String)>,
    pub main_file: PathBuf,
    /// The directory of the files that follow the main one.
    pub drop_in_dir: PathBuf,
}

impl Assignment {
    fn new(name: &str, origin: &Origin, values: Vec<String>, appends: bool) -> Assignment {
        let values =
            values.into_iter().map(|value| Setting { value, origin: origin.clone() }).collect();
        Assignment { name: long_name(name).to_owned(), origin: origin.clone(), values, appends }
    }
}

impl Settings {
    /// Reads the settings of `unit`.
    pub fn read(unit: &Unit) -> Result<Settings> {
        let command =
            unit.property("ExecStart").split(" ; ").find_map(|field| field.strip_prefix("argv[]="));
        Settings::of(command.unwrap_or_default(), &unit.environment()?)
    }

    /// The value of a scalar setting, unless it is empty. Of a list, the last item counts.
    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.list(name, None).pop().filter(|setting| !setting.value.is_empty())
    }

    /// Like [`Settings::get`], as if `ignored` did not make the setting.
    pub fn get_without(&self, name: &str, ignored: &Origin) -> Option<&Setting> {
        self.list(name, Some(ignored)).pop().filter(|setting| !setting.value.is_empty())
    }

    /// All values of a repeatable setting, as if `ignored` did not make it.
    pub fn list(&self, name: &str, ignored: Option<&Origin>) -> Vec<&Setting> {
        let mut variable = Vec::new();
        let mut flags = Vec::new();
        for assignment in self
            .assignments
            .iter()
            .filter(|made| made.name == name && Some(&made.origin) != ignored)
        {
            let values =
                if assignment.origin == Origin::Variable { &mut variable } else { &mut flags };
            if !assignment.appends {
                values.clear();
            }
            values.extend(&assignment.values);
        }
        if flags.is_empty() { variable } else { flags }
    }

    /// The last configuration file that replaces the values of a repeatable setting, instead of
    /// appending to them.
    pub fn last_replacement(&self, name: &str) -> Option<&Origin> {
        let replacements =
            self.assignments.iter().filter(|made| made.name == name && !made.appends);
        replacements.map(|made| &made.origin).rfind(|origin| **origin != Origin::Flag)
    }

    /// The name and the values of every setting.
    pub fn values(&self) -> BTreeMap<&str, Vec<&str>> {
        let values = |name| {
            self.list(name, None).into_iter().map(|setting| setting.value.as_str()).collect()
        };
        self.assignments.iter().map(|made| (made.name.as_str(), values(&made.name))).collect()
    }

    /// Whether k3s would read settings from a file at `path`.
    pub fn is_config_file(&self, path: &Path) -> bool {
        path == self.main_file || is_drop_in(path, &self.drop_in_dir)
    }

    /// The name under which a host called `host_name` registers.
    pub fn node_name(&self, host_name: &str) -> String {
        self.get("node-name").map_or(host_name, |name| &name.value).to_lowercase()
    }

    /// The last origin of a setting, which may be empty.
    pub fn origin(&self, name: &str) -> Option<&Origin> {
        Some(&self.assignments.iter().rfind(|made| made.name == name)?.origin)
    }

    /// Whether a setting is neither empty nor false.
    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(|setting| {
            !["false", "f", "0", "no", "off"].contains(&&*setting.value.to_ascii_lowercase())
        })
    }

    /// The path of the program. A wrapper of another name might start the server, whatever its
    /// arguments.
    pub fn program(&self) -> Result<&str, &'static str> {
        self.command
            .first()
            .map(String::as_str)
            .filter(|program| program.ends_with("/k3s"))
            .ok_or("k3s.service runs a wrapper around k3s")
    }

    /// Whether the unit runs `k3s agent`.
    pub fn is_agent(&self) -> bool {
        self.command.get(1).is_some_and(|word| word == "agent")
    }

    /// The directory of a server's database, token and certificates.
    pub fn server_dir(&self) -> PathBuf {
        Path::new(self.get("data-dir").map_or(DEFAULT_DATA_DIR, |setting| &setting.value))
            .join("server")
    }

    /// Reads the settings of a unit with this command line and environment.
    pub(in crate::board) fn of(
        command: &str,
        environment: &[(String, String)],
    ) -> Result<Settings> {
        let command = split_command(&expand_variables(command, environment));
        Settings::assemble(command, environment, &|path| folder::read_if_exists(path), &|dir| {
            Ok(list_files(dir)?)
        })
    }

    /// The settings of a server with these `flags`, each in one word, on a board that has only
    /// `files`.
    pub fn of_files(
        flags: &[String],
        environment: &[(String, String)],
        files: &[Attachment],
    ) -> Result<Settings> {
        let text = |file: &Attachment| text_file::decode(file.contents());
        let read = |path: &Path| Ok(files.iter().find(|file| file.path() == path).map(text));
        Settings::assemble(flags.to_vec(), environment, &read, &|_| {
            Ok(files.iter().map(|file| file.path().to_owned()).collect())
        })
    }

    /// `list` returns at least the files in a directory.
    fn assemble(
        command: Vec<String>,
        environment: &[(String, String)],
        read: &dyn Fn(&Path) -> Result<Option<String>>,
        list: &dyn Fn(&Path) -> Result<Vec<PathBuf>>,
    ) -> Result<Settings> {
        let read_file = |path: &Path, origin: &Origin| {
            parse_file(&read(path)?.unwrap_or_default(), path, origin)
        };
        let flags = parse_flags(&command);
        let mut assignments: Vec<Assignment> =
            environment.iter().filter_map(parse_variable).collect();
        let config = assignments
            .iter()
            .find(|made| made.name == "config-file")
            .or(flags.iter().find(|made| made.name == "config"));
        let main_file = PathBuf::from(config.map_or(DEFAULT_FILE, |made| &made.values[0].value));
        let drop_in_dir = main_file.with_added_extension("d");
        assignments.extend(read_file(&main_file, &Origin::MainFile)?);
        let mut drop_ins = list(&drop_in_dir)?;
        drop_ins.retain(|path| is_drop_in(path, &drop_in_dir));
        drop_ins.sort();
        for path in drop_ins {
            assignments.extend(read_file(&path, &Origin::DropIn(path.clone()))?);
        }
        assignments.extend(flags);
        Ok(Settings {
            assignments,
            command,
            environment: environment.to_vec(),
            main_file,
            drop_in_dir,
        })
    }
}

/// Replaces the words `$NAME` and each `${NAME}`, as systemd does. Distributions' units pass k3s's
/// flags in this way.
fn expand_variables(command: &str, environment: &[(String, String)]) -> String {
    let expand =
        |word: &str| match word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
            Some(whole) => environment
                .iter()
                .find(|(name, _)| name == whole)
                .map(|(_, value)| value.clone())
                .unwrap_or_default(),
            None => environment.iter().fold(word.to_owned(), |word, (name, value)| {
                word.replace(&format!("${{{name}}}"), value)
            }),
        };
    command.split_whitespace().map(expand).collect::<Vec<_>>().join(" ")
}

/// Splits a command line, and joins each flag to its value with `=`. systemd shows no quotes, but
/// k3s has no positional arguments, so all words up to the next flag are one value.
fn split_command(command: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in command.split_whitespace() {
        // An argument for a component, and a token, may itself start with a dash.
        let is_value_of = |flag: &str| {
            !word.starts_with('-')
                || ["-arg", "-token", "-t"].iter().any(|end| flag.ends_with(end))
                    && !flag.contains('=')
        };
        match words.last_mut().filter(|last| last.starts_with('-') && is_value_of(last)) {
            Some(flag) => *flag += &format!("{}{word}", if flag.contains('=') { ' ' } else { '=' }),
            None => words.push(word.to_owned()),
        }
    }
    words
}

/// The name and the value of `--name=value` or `--switch`, with one dash or two.
pub fn split_flag(word: &str) -> (&str, &str) {
    let flag = word.trim_start_matches('-');
    let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
    (long_name(name), value)
}

/// The addresses that a board must have for this setting. An advertised one may instead be a
/// router's.
pub fn bound_addresses(name: &str, value: &str) -> Vec<IpAddr> {
    let (name, value) = if name.ends_with("-arg") { split_flag(value) } else { (name, value) };
    if !["address", "bind-address", "healthz-bind-address", "metrics-bind-address", "node-ip"]
        .contains(&name)
    {
        return Vec::new();
    }
    let parse = |text: &str| {
        text.parse().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip())).ok()
    };
    value
        .split(',')
        .filter_map(parse)
        .filter(|address| !address.is_loopback() && !address.is_unspecified())
        .collect()
}

/// The name of the setting that a variable makes.
pub fn setting_of_variable(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("K3S_")?.to_ascii_lowercase().replace('_', "-");
    Some(if name == "url" { "server".into() } else { name })
}

/// The settings in the text of a configuration file. A name ends with `+` if its values are
/// appended.
pub fn entries(text: &str) -> Option<Vec<(String, Vec<String>)>> {
    let entry = |made: Assignment| {
        (
            made.name + if made.appends { "+" } else { "" },
            made.values.into_iter().map(|setting| setting.value).collect(),
        )
    };
    Some(
        parse_file(text, Path::new(DEFAULT_FILE), &Origin::MainFile)
            .ok()?
            .into_iter()
            .map(entry)
            .collect(),
    )
}

fn long_name(name: &str) -> &str {
    match name {
        "c" => "config",
        "d" => "data-dir",
        "i" => "node-ip",
        "l" => "log",
        "o" => "write-kubeconfig",
        "s" => "server",
        "t" => "token",
        name => name,
    }
}

fn parse_flags(command: &[String]) -> Vec<Assignment> {
    let pairs = command.iter().filter(|word| word.starts_with('-')).map(|word| split_flag(word));
    pairs
        .map(|(name, value)| Assignment::new(name, &Origin::Flag, vec![value.to_owned()], true))
        .collect()
}

fn parse_variable((name, value): &(String, String)) -> Option<Assignment> {
    Some(Assignment::new(
        &setting_of_variable(name)?,
        &Origin::Variable,
        vec![value.clone()],
        false,
    ))
}

fn list_files(dir: &Path) -> Result<Vec<PathBuf>, Fault> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.at("list", dir)?,
    };
    Ok(entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file()).collect())
}

fn is_drop_in(path: &Path, dir: &Path) -> bool {
    let is_yaml = path
        .extension()
        .is_some_and(|end| end.eq_ignore_ascii_case("yaml") || end.eq_ignore_ascii_case("yml"));
    is_yaml && path.parent() == Some(dir)
}

fn parse_file(text: &str, path: &Path, origin: &Origin) -> Result<Vec<Assignment>> {
    let invalid = |line: usize, why: &str| {
        failure(format!("cannot read {}, line {line}: {why}", path.display()))
    };
    let parsed = yaml::parse_version_1_1(text);
    let entries = match parsed.map_err(|(line, why)| invalid(line, &why))?.0 {
        Node::Map(entries) => entries,
        Node::Null => Vec::new(),
        _ => return Err(invalid(1, "expected lines of the form `name: value`")),
    };
    let mut assignments = Vec::new();
    for yaml::Entry { key, line, value } in entries {
        let items = if let Node::List(items) = value { items } else { vec![value] };
        let values: Option<Vec<String>> = items.into_iter().map(scalar_text).collect();
        let is_understood = values.is_some();
        let assignment = Assignment::new(
            key.trim_end_matches('+'),
            origin,
            values.unwrap_or_default(),
            key.ends_with('+'),
        );
        if !is_understood && DECISIVE.contains(&assignment.name.as_str()) {
            return Err(invalid(
                line,
                &format!("the value of {key} is not text: put it in quotes"),
            ));
        }
        assignments.push(assignment);
    }
    Ok(assignments)
}

fn scalar_text(node: Node) -> Option<String> {
    match node {
        Node::Text(text) => Some(text),
        Node::Bool(is_on) => Some(is_on.to_string()),
        Node::Integer(number) => Some(number.to_string()),
        Node::Null => Some(String::new()),
        Node::Float | Node::List(_) | Node::Map(_) => None,
    }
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
        let settings = Settings::of(
            &format!("/k3s server --h -c {} --g=flag -d /d", path("k.yaml").display()),
            &environment,
        )
        .unwrap();
        let values =
            ["a-a", "b", "e", "f", "g", "h"].map(|name| settings.get(name).unwrap().value.as_str());
        assert_eq!(values, ["variable", "main", "one", "two", "flag", "true"]);
        assert_eq!(settings.server_dir(), Path::new("/d/server"));
    }

    fn read(main: &str, drop_in: &str, flags: &str) -> Result<Settings> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("k.d")).unwrap();
        fs::write(dir.path().join("k"), main).unwrap();
        fs::write(dir.path().join("k.d/1.yaml"), drop_in).unwrap();
        Settings::of(
            &format!("/k3s server -c {}/k {flags}", dir.path().display()),
            &[("K3S_A_ARG".into(), "variable".into())],
        )
    }

    #[test]
    fn lists_are_replaced_or_extended() {
        for (main, drop_in, flags, expected) in [
            ("a-arg: [x, 2]", "", "", "x|2"),
            ("a-arg: [x, y]", "a-arg: z", "", "z"),
            ("a-arg: x", "a-arg+: [w]", "--a-arg --z=1 --a-arg=two words", "x|w|--z=1|two words"),
            ("", "a-arg+: w", "", "w"),
            ("a-arg: [yes, Off, 'no']", "", "", "true|false|no"),
            ("a-arg: x", "a-arg: []", "", "variable"),
        ] {
            let settings = read(main, drop_in, flags).unwrap();
            let values: Vec<&str> =
                settings.list("a-arg", None).iter().map(|item| item.value.as_str()).collect();
            assert_eq!(values.join("|"), expected);
            assert_eq!(settings.get("a-arg").unwrap().value, *values.last().unwrap());
        }
    }

    #[test]
    fn settings_that_locate_the_data_must_be_understood() {
        for text in [
            "datastore-endpoint: {url: x}",
            "d+: [[x]]",
            "token: 1.5",
            "datastore-endpoint=http://x",
            "- a",
        ] {
            assert!(
                read(text, "", "").is_err_and(|error| error.cause.contains("line 1")),
                "{text}"
            );
        }
        assert_eq!(read("", "", "--token -abc").unwrap().get("token").unwrap().value, "-abc");
        assert!(read("node-label: {a: b}", "# empty", "").is_ok());
    }

    #[test]
    fn variables_in_the_command_line_are_expanded() {
        let environment =
            [("ARGS", "agent -c /none --a 1"), ("DISK", "/ssd"), ("K3S_URL", "https://pi1:6443")];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let settings =
            Settings::of("/k3s $ARGS --data-dir=${DISK}/k3s $UNSET", &environment).unwrap();
        assert!(settings.is_agent() && settings.is_on("a") && settings.is_on("server"));
        assert_eq!(settings.server_dir(), Path::new("/ssd/k3s/server"));
    }
}
