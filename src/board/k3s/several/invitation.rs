//! The things that a further k3s server needs from an existing one: the token, the settings, and the line that installs a matching k3s.

use serde::{Deserialize, Serialize};

use crate::backup::Attachment;
use crate::board::k3s::model::token::Token;
use crate::board::k3s::model::{Fit, Installation, K3sFacts, K3sRecord, Role, State};
use crate::board::machine::folder;
use crate::board::machine::service::Service;
use crate::terminal::{Result, failure};

/// The configuration file of an invited server.
const SETTINGS_FILE: &str = "00-copied-settings.yaml";

/// Only the installer's line may be printed.
#[derive(Clone, Serialize, Deserialize)]
pub struct Invitation {
    token: String,
    /// The text of a configuration file.
    settings: String,
    pub installer_line: String,
}

/// Fails unless this board's k3s uses the store.
pub fn issue() -> Result<Invitation> {
    let service = Service::inspect()?;
    let k3s = Installation::read()?;
    let facts = K3sFacts::ask(&k3s, &service);
    if !facts.is_installed() || State::of(&facts) != State::Switched || facts.fit() != Fit::Fits {
        return Err(failure("k3s does not run on Bramble"));
    }
    let (record, settings) = K3sRecord::of(&k3s, &service).for_further_server(&k3s.settings);
    Ok(Invitation { token: folder::read(&k3s.token_path())?, settings, installer_line: record.installer_line() })
}

/// Puts the token and the settings where a new server reads them. Returns false, and changes nothing, on a board that has k3s or
/// kubeadm.
pub fn accept(Invitation { token, settings, .. }: Invitation) -> Result<bool> {
    let k3s = Installation::read()?;
    let path = k3s.token_path();
    let tokens = k3s.tokens(&[]);
    let key = Token::parse(token.as_bytes()).map(|token| token.key);
    match tokens.configured.or(tokens.file) {
        _ if k3s.role != Role::Absent => return Ok(false),
        Some(own) if Some(&own.key) == key.as_ref() => {}
        Some(_) => {
            return Err(failure(format!("k3s's settings or {} have another cluster's token", path.display())).remedy("remove it"));
        }
        None => Attachment::new(&path, 0o600, token.into())?.write_to(&path)?,
    }
    if !settings.is_empty() {
        let file = k3s.settings.drop_in_dir.join(SETTINGS_FILE);
        folder::write_private(&file, &settings)?;
        println_escaped!("Copied k3s's settings to {}. Copy any files that they name.", file.display());
    }
    Ok(true)
}
