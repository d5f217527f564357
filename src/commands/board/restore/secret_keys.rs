//! Gives a restored state the encryption configuration that opens its Secrets.
//!
//! This concerns the owner's own configuration. k3s's key returns with the token, and k3s prefers
//! the copy in its bootstrap data, which cannot be read here.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use bramble_core::backup::{Attachment, Backup};
use bramble_core::kube_value::PROTOBUF;
use bramble_core::plural::counted;
use bramble_core::text_file;
use prost::Message;
use serde::Deserialize;

use crate::board::model::board::Board;
use crate::board::model::description::Description;
use crate::board::model::k3s::Tokens;
use crate::board::model::k3s::files::is_restorable;
use crate::board::model::k3s::keyring::{Keyring, named_by};
use crate::board::model::k3s::names::{Name, PREFIX};
use crate::terminal::progress::with_progress;
use crate::terminal::{CommandError, Result, failure};

/// The directories whose values the configuration covers under another name, or under several.
const IRREGULAR: [&str; 4] = ["events", "masterleases", "peerserverleases", "ranges"];

/// The encryption configuration for a restored state.
#[derive(Default)]
pub struct KeyChoice {
    /// The file to put back, unless its path is not trusted.
    file: Option<Attachment>,
    /// The keys of the values that it does not open.
    unreadable_keys: BTreeSet<String>,
    /// Its path, if it replaces a file that other k3s servers have too.
    shared_path: Option<PathBuf>,
}

impl KeyChoice {
    /// Makes the restore put the chosen file back.
    pub fn add_to(&self, description: &mut Description) {
        if let Some(chosen) = &self.file {
            description.files.retain(|file| file.path() != chosen.path());
            description.files.push(chosen.clone());
            description.key_path = Some(chosen.path().to_owned());
        }
    }

    /// The error with which the restore must end, if an API server would be unable to read a value.
    pub fn error(&self) -> Option<CommandError> {
        let for_others = |path: &PathBuf| {
            failure(format!("the other k3s servers need the restored {}", path.display()))
                .remedy("Copy it to each of them, and restart k3s there")
        };
        describe(&self.unreadable_keys).or(self.shared_path.as_ref().map(for_others))
    }
}

/// Chooses the configuration that opens the most values of `backup`: the board's own or, if the
/// restore `has_files`, the one in its `description`.
pub fn choose_key_file(
    board: &Board,
    backup: &Backup,
    description: &Description,
    has_files: bool,
) -> Result<KeyChoice> {
    let described = description.settings();
    let carried = described.as_ref().and_then(named_by).and_then(|path| description.file(path));
    // A restore replaces none of the settings of an installed k3s.
    let installed = board.k3s().ok().filter(|k3s| {
        let Tokens { file, carried, .. } = k3s.tokens(&description.files);
        k3s.unit.is_some()
            && (named_by(&k3s.settings).is_some() || file.is_some() && file == carried)
    });
    let Some(settings) = installed.map(|k3s| &k3s.settings).or(described.as_ref()) else {
        return Ok(KeyChoice::default());
    };
    let Some(path) = named_by(settings) else {
        let is_turned_off = carried.is_some() && !settings.is_on("secrets-encryption");
        let unreadable_keys =
            if is_turned_off { find_unreadable(backup, b"")? } else { BTreeSet::new() };
        return Ok(KeyChoice { unreadable_keys, ..KeyChoice::default() });
    };
    // A path from the backup is not trusted.
    let is_writable = installed.is_some() || is_restorable(&path, &settings.server_dir());
    let own = if is_writable { fs::read(&path).ok() } else { None };
    let mut candidates = Vec::from_iter(own.as_deref());
    if let Some(file) = carried
        && has_files
        && own.as_deref() != Some(file.contents())
    {
        candidates.push(file.contents());
    }
    let mut tried = Vec::new();
    for contents in candidates {
        tried.push((find_unreadable(backup, contents)?, contents));
    }
    let Some((unreadable_keys, best)) = tried.into_iter().min_by_key(|(keys, _)| keys.len()) else {
        return Ok(KeyChoice::default());
    };
    let is_shared = description.k3s.as_ref().is_some_and(|record| !record.is_single);
    let replaces_own = own.as_ref().is_some_and(|own| own != best);
    Ok(KeyChoice {
        file: if is_writable { Attachment::new(&path, 0o600, best.to_vec()).ok() } else { None },
        unreadable_keys,
        shared_path: (is_shared && replaces_own).then_some(path),
    })
}

/// The keys of the values that an API server with this `configuration` cannot read.
fn find_unreadable(backup: &Backup, configuration: &[u8]) -> Result<BTreeSet<String>> {
    let keyring = Keyring::parse(&text_file::decode(configuration)).unwrap_or_default();
    let is_unreadable = |key: &str, value: &[u8]| {
        let name = Name::parse(key.as_bytes(), PREFIX);
        let name = name.filter(|name| !IRREGULAR.contains(&name.resource.as_str()));
        match (name, keyring.unwrap(key, value)) {
            (Some(name), Ok(object)) => {
                let group = match name.resource.split_once('.') {
                    Some((_, group)) => group.to_owned(),
                    None => built_in_group(&object).unwrap_or_default(),
                };
                let own_keys = keyring.keys_for(&name.resource, &group);
                !own_keys.iter().any(|own| own.can_read(key, value))
            }
            _ => !keyring.can_read(key, value),
        }
    };
    Ok(with_progress(|progress| backup.find_keys(progress, &is_unreadable))?)
}

/// The API group of an encoded `object`. `None` stands for the core group.
fn built_in_group(object: &[u8]) -> Option<String> {
    #[derive(Message, Deserialize)]
    struct TypeMeta {
        #[prost(string, tag = "1")]
        #[serde(rename = "apiVersion")]
        api_version: String,
    }
    #[derive(Message)]
    struct Envelope {
        #[prost(message, required, tag = "1")]
        type_meta: TypeMeta,
    }
    let type_meta = match object.strip_prefix(PROTOBUF) {
        Some(envelope) => Envelope::decode(envelope).ok()?.type_meta,
        None => serde_json::from_slice(object).ok()?,
    };
    Some(type_meta.api_version.split_once('/')?.0.to_owned())
}

fn describe(unreadable: &BTreeSet<String>) -> Option<CommandError> {
    let cause = format!(
        "k3s's encryption configuration does not open {} of this state, such as {}, so the API server cannot read them",
        counted(unreadable.len(), "value"),
        unreadable.first()?
    );
    let remedy = "Add their key to the file that encryption-provider-config names, or the provider `identity` for plain values, and restart k3s";
    Some(failure(cause).remedy(remedy))
}
