//! Bramble's two files in k3s's configuration: one among k3s's own drop-ins, and one of
//! `k3s.service`.
//!
//! The first selects the datastore, and keeps any other settings that the operator has added to it.
//! An agent reads it too, and exits on a server's settings. Until a cluster's board is known to be
//! a server, the second file therefore selects it, through variables.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bramble_core::config::LOOPBACK_TLS_DIR;
use bramble_core::error::IoContext as _;
use bramble_core::host::crc32c::crc32c;

use super::config::{ENDPOINT, Origin, Settings};
use super::elections::{self, OwnersTimings};
use crate::board::machine::environment;
use crate::board::machine::folder::{self, CA_CERT, CLIENT_CERT, CLIENT_KEY, INSTALLED};
use crate::board::machine::paths::K3S_DROP_IN;
use crate::board::model::pki::kubernetes::{DEADLINES_COMMENT, K3S_SETTINGS};
use crate::board::model::service::{Service, reload_units};
use crate::terminal::Result;

/// The name of the file among k3s's drop-ins.
pub const NAME: &str = "bramble.yaml";
/// The first line of a file on a board without an installed folder.
const NOTICE: &str = "# Written by `bramble k3s`, which overwrites changes.";
const STAMP: &str = "# Certificate: ";
const ENDPOINT_DIRECTIVE: &str = "Environment=K3S_DATASTORE_ENDPOINT=";

/// The contents of both files. A blank one does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Texts {
    pub config: String,
    pub unit: String,
}

/// The files as they were read.
#[derive(Clone)]
pub struct DropIn {
    /// The path of the file among k3s's drop-ins.
    pub path: PathBuf,
    pub texts: Texts,
    owners_timings: OwnersTimings,
}

impl DropIn {
    /// Reads the files that k3s with these `settings` would read.
    pub fn read(settings: &Settings) -> Result<DropIn> {
        let path = settings.drop_in_dir.join(NAME);
        let read = |path: &Path| folder::read_if_exists(path).map(Option::unwrap_or_default);
        let texts = Texts { config: read(&path)?, unit: read(Path::new(K3S_DROP_IN))? };
        let owners_timings = OwnersTimings::of(
            settings,
            &Origin::DropIn(path.clone()),
            &operators_lines(&texts.config),
        );
        Ok(DropIn { path, texts, owners_timings })
    }

    /// The origin of the settings in the first file.
    pub fn origin(&self) -> Origin {
        Origin::DropIn(self.path.clone())
    }

    /// Whether the first file has settings on which an agent exits.
    pub fn has_server_settings(&self) -> bool {
        self.texts
            .config
            .lines()
            .any(|line| line.starts_with("datastore-") || elections::is_own_line(line))
    }

    /// Whether the first file turns elections off.
    pub fn stops_elections(&self) -> bool {
        self.texts.config.lines().any(elections::is_own_line)
    }

    /// Whether the endpoint in `settings` is that of the second file.
    pub fn selects_by_variable(&self, settings: &Settings) -> bool {
        let own = self.texts.unit.lines().find_map(|line| line.strip_prefix(ENDPOINT_DIRECTIVE));
        settings.get(ENDPOINT).is_some_and(|endpoint| {
            endpoint.origin == Origin::Variable && Some(&*endpoint.value) == own
        })
    }

    /// The texts that select `service`. `None` if it has certificates or a socket of the operator's
    /// own.
    pub fn with_service(
        &self,
        service: &Service,
        settings: &Settings,
        is_sole_server: bool,
    ) -> Result<Option<Texts>> {
        if service.boards.is_some() {
            return if self.selects_by_variable(settings) {
                self.with_folder_variables()
            } else {
                self.with_folder()
            }
            .map(Some);
        }
        // Kubernetes would otherwise try IPv6 too, and log each failure.
        let endpoint = service.local_target().url.replace("//localhost:", "//127.0.0.1:");
        let mut texts = self.with_endpoint(&endpoint);
        if endpoint.starts_with("https://") && service.has_loopback_tls() {
            for (setting, name) in
                [("cafile", CA_CERT), ("certfile", CLIENT_CERT), ("keyfile", CLIENT_KEY)]
            {
                texts.config += &format!("datastore-{setting}: {LOOPBACK_TLS_DIR}/{name}\n");
            }
        } else if !endpoint.starts_with("http://") {
            return Ok(None);
        }
        if is_sole_server {
            texts.config += &elections::lines_for_sole_server(settings, &self.origin());
            texts.unit =
                format!("{NOTICE}\n[Service]\n{}", elections::directives_for_sole_server(settings));
        }
        Ok(Some(texts))
    }

    /// The texts with the endpoints, certificates and election timings of the installed folder.
    pub fn with_folder(&self) -> Result<Texts> {
        let generated = folder_settings()?;
        let unit = self
            .owners_timings
            .directive(&generated)
            .map(|directive| format!("{}\n[Service]\n{directive}", folder::NOTICE));
        Ok(Texts {
            config: self.owners_timings.lines(&generated) + &self.without_datastore().config,
            unit: unit.unwrap_or_default(),
        })
    }

    /// The same as variables, which an agent ignores. Only k3s's own elections have variables.
    pub fn with_folder_variables(&self) -> Result<Texts> {
        let convert = |line: &str| match line
            .strip_prefix("datastore-")
            .and_then(|setting| setting.split_once(": "))
        {
            Some((name, value)) => {
                format!(
                    "Environment=K3S_DATASTORE_{}={}\n",
                    name.to_ascii_uppercase(),
                    value.trim_matches('"')
                )
            }
            None if line.ends_with(DEADLINES_COMMENT) => String::new(),
            None => format!("{line}\n"),
        };
        let generated = folder_settings()?;
        let directives: String = generated
            .lines()
            .map(convert)
            .chain(self.owners_timings.directive(&generated))
            .collect();
        Ok(Texts { unit: format!("[Service]\n{directives}"), ..self.without_datastore() })
    }

    /// The texts with only an `endpoint`.
    pub fn with_endpoint(&self, endpoint: &str) -> Texts {
        let config = format!(
            "{NOTICE}\n{ENDPOINT}: {}\n{}",
            bramble_core::json::to_string(&endpoint),
            self.without_datastore().config
        );
        Texts { config, unit: String::new() }
    }

    /// The present texts, without the settings of a sole server.
    pub fn with_elections(&self) -> Texts {
        let lines = self
            .texts
            .config
            .split_inclusive('\n')
            .filter(|line| !elections::is_own_line(line.trim_end()));
        Texts { config: lines.collect(), unit: String::new() }
    }

    /// The texts with only the operator's settings.
    pub fn without_datastore(&self) -> Texts {
        Texts { config: operators_lines(&self.texts.config), unit: String::new() }
    }

    /// Replaces each file atomically and durably. The first overrides the second, so its change
    /// alone selects the datastore.
    pub fn write(&self, texts: &Texts) -> Result<()> {
        if texts.unit.is_empty() && !self.texts.unit.contains(ENDPOINT_DIRECTIVE) {
            folder::remove(K3S_DROP_IN)?;
        }
        // k3s's kubectl reads this file as any user. Only the operator's settings may hold a
        // secret.
        write_file(&self.path, &texts.config, operators_lines(&texts.config).trim().is_empty())?;
        write_unit(&texts.unit)
    }
}

/// Replaces the drop-in of the unit.
pub fn write_unit(text: &str) -> Result<()> {
    write_file(Path::new(K3S_DROP_IN), text, true)?;
    reload_units()
}

/// The variables that the drop-in of the unit sets.
pub fn unit_variables() -> Result<Vec<(String, String)>> {
    Ok(environment::in_unit(&folder::read_if_exists(K3S_DROP_IN)?.unwrap_or_default()))
}

fn operators_lines(config: &str) -> String {
    let is_own = |line: &str| {
        [folder::NOTICE, NOTICE, STAMP, "datastore-", "---"].iter().any(|own| line.starts_with(own))
            || elections::is_own_line(line)
            || line.ends_with(DEADLINES_COMMENT)
    };
    config.lines().filter(|line| !is_own(line)).map(|line| format!("{line}\n")).collect()
}

fn folder_settings() -> Result<String> {
    let read = |name: &str| folder::read(Path::new(INSTALLED).join(name));
    // A new certificate has the old one's path, and needs a restart too.
    Ok(format!("{}{STAMP}{:08x}\n", read(K3S_SETTINGS)?, crc32c(read(CLIENT_CERT)?.as_bytes())))
}

fn write_file(path: &Path, text: &str, is_public: bool) -> Result<()> {
    if text.trim().is_empty() {
        return folder::remove(path);
    }
    if !is_public {
        return folder::write_private(path, text);
    }
    folder::write(path, text)?;
    // A private file that already has this text has kept its mode.
    Ok(fs::set_permissions(path, Permissions::from_mode(0o644)).at("change the mode of", path)?)
}
