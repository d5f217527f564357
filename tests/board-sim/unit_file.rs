//! Reads a service's unit file and its drop-ins, as systemd.unit(5) describes them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The unit search path, in order of precedence.
const DIRS: [&str; 3] =
    ["/etc/systemd/system", "/run/systemd/system", "/usr/local/lib/systemd/system"];

/// The directives of all sections.
#[derive(Clone, Default)]
pub struct UnitFile(BTreeMap<String, Vec<String>>);

impl UnitFile {
    /// `None` if the service `name` has no unit file.
    pub fn read(name: &str, host_name: &str) -> Option<UnitFile> {
        let read = |dir| fs::read_to_string(format!("{dir}/{name}.service")).ok();
        let mut text = DIRS.iter().find_map(read)?;
        let dirs =
            DIRS.iter().rev().flat_map(|dir| fs::read_dir(format!("{dir}/{name}.service.d")));
        let entries = dirs.flatten().flatten().map(|entry| (entry.file_name(), entry.path()));
        for path in BTreeMap::from_iter(entries).values() {
            if path.extension().is_some_and(|extension| extension == "conf") {
                text += "\n";
                text += &fs::read_to_string(path).unwrap();
            }
        }
        let mut unit = UnitFile::default();
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        for (key, value) in lines.filter_map(|line| line.split_once('=')) {
            let values = unit.0.entry(key.to_owned()).or_default();
            let value = value.replace("%H", host_name).replace("%%", "%").replace("$$", "$");
            let value = value.replace("%d", &format!("/run/credentials/{name}.service"));
            if value.is_empty() {
                values.clear();
            } else {
                values.push(value.replace("/usr/bin/bramble", "/usr/local/bin/bramble"));
            }
        }
        Some(unit)
    }

    pub fn all(&self, key: &str) -> &[String] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    /// The value of a directive that has only one, or an empty string.
    pub fn last(&self, key: &str) -> &str {
        self.all(key).last().map_or("", String::as_str)
    }

    /// The words of all values of `key`.
    pub fn words(&self, key: &str) -> Vec<String> {
        self.all(key).iter().flat_map(|value| shlex::split(value).unwrap()).collect()
    }

    /// The service's variables. Unlike the directives, their files are read at each start.
    pub fn environment(&self) -> Result<BTreeMap<String, String>, String> {
        let mut assignments = self.words("Environment");
        for file in self.all("EnvironmentFile") {
            match fs::read_to_string(Path::new(file.trim_start_matches('-'))) {
                Ok(text) => assignments.extend(shlex::split(&text).unwrap()),
                Err(_) if file.starts_with('-') => {}
                Err(error) => return Err(format!("cannot read {file}: {error}")),
            }
        }
        let pairs = assignments.iter().filter_map(|assignment| assignment.split_once('='));
        Ok(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }
}
