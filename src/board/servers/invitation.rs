//! What a further k3s server needs from an existing one: the token, and the line that installs a matching k3s.

use serde::{Deserialize, Serialize};

use crate::backup::Attachment;
use crate::board::folder;
use crate::board::k3s::facts::Facts;
use crate::board::k3s::installation::{Installation, Role};
use crate::board::k3s::record::Record;
use crate::board::k3s::state::State;
use crate::board::k3s::token::{Fit, Token};
use crate::board::service::Service;
use crate::terminal::Exit;

/// Both may be secret.
#[derive(Serialize, Deserialize)]
pub struct Invitation {
    pub token: String,
    pub installer_line: String,
}

/// Fails unless this board's k3s uses the store.
pub fn issue() -> Result<Invitation, Exit> {
    let service = Service::inspect()?;
    let k3s = Installation::read()?;
    let facts = Facts::ask(&k3s, &service);
    if !facts.is_installed() || State::of(&facts) != State::Switched || facts.fit() != Fit::Fits {
        return Err(Exit::error("k3s does not run on Bramble"));
    }
    Ok(Invitation {
        token: folder::read(&k3s.token_path())?,
        installer_line: Record::for_further_server(&k3s, &service).installer_line(),
    })
}

/// Puts `token` where a new server reads it. Returns false, and changes nothing, on a board that has k3s or kubeadm.
pub fn accept(token: &str) -> Result<bool, Exit> {
    let k3s = Installation::read()?;
    let path = k3s.token_path();
    let tokens = k3s.tokens(&[]);
    let key = Token::parse(token.as_bytes()).map(|token| token.key);
    match tokens.configured.or(tokens.file) {
        _ if k3s.role != Role::Absent => Ok(false),
        Some(own) if Some(&own.key) == key.as_ref() => Ok(true),
        Some(_) => Err(Exit::error(format!("k3s's settings or {} have another cluster's token: remove it", path.display()))),
        None => Ok(Attachment::new(&path, 0o600, token.into())?.write_to(&path).map(|()| true)?),
    }
}
