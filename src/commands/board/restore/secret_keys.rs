//! Gives a restored state the encryption configuration that opens its Secrets.
//!
//! This concerns the owner's own configuration. k3s's key returns with the token, and k3s prefers
//! the copy in its bootstrap data, which cannot be read here.

use std::collections::BTreeSet;
use std::fs;

use bramble_core::backup::{Attachment, Backup};
use bramble_core::plural::counted;
use bramble_core::text_file;

use crate::board::model::description::Description;
use crate::board::model::k3s::files::is_restorable;
use crate::board::model::k3s::keyring::{IDENTITY, Keyring, named_by};
use crate::board::model::k3s::{Installation, Tokens};
use crate::terminal::progress::with_progress;
use crate::terminal::{CommandError, Result, failure};

/// Puts the configuration that opens the most values of `backup` into its `description`: the
/// board's own or, if the restore `has_files`, the carried one. Returns the error with which the
/// restore must end if an API server would be left unable to read a value.
pub fn choose(
    backup: &Backup,
    description: &mut Description,
    has_files: bool,
) -> Result<Option<CommandError>> {
    let described = description.settings();
    let carried = described.as_ref().and_then(named_by).and_then(|path| description.file(path));
    // A restore replaces none of the settings of an installed k3s.
    let installed = Installation::read().ok().filter(|k3s| {
        let Tokens { file, carried, .. } = k3s.tokens(&description.files);
        k3s.unit.is_some()
            && (named_by(&k3s.settings).is_some() || file.is_some() && file == carried)
    });
    let is_installed = installed.is_some();
    let Some(settings) = installed.map(|k3s| k3s.settings).or(described) else { return Ok(None) };
    let Some(path) = named_by(&settings) else {
        let is_turned_off = carried.is_some() && !settings.is_on("secrets-encryption");
        return Ok(if is_turned_off { describe(&find_unreadable(backup, b"")?) } else { None });
    };
    // A path from the backup is not trusted.
    let is_writable = is_installed || is_restorable(&path, &settings.server_dir());
    let own = if is_writable { fs::read(&path).ok() } else { None };
    let carried = carried.map(|file| file.contents().to_vec());
    let mut tried = Vec::new();
    for contents in
        own.iter().chain(carried.iter().filter(|file| has_files && own.as_ref() != Some(file)))
    {
        tried.push((find_unreadable(backup, contents)?, contents));
    }
    let Some((unreadable, best)) = tried.into_iter().min_by_key(|(keys, _)| keys.len()) else {
        return Ok(None);
    };
    let is_shared = description.k3s.as_ref().is_some_and(|record| !record.is_single);
    let for_others = (is_shared && own.as_ref().is_some_and(|own| own != best)).then(|| {
        failure(format!("the other k3s servers need the restored {}", path.display()))
            .remedy("Copy it to each of them, and restart k3s there")
    });
    if is_writable && let Ok(file) = Attachment::new(&path, 0o600, best.clone()) {
        description.files.retain(|file| file.path() != path);
        description.files.push(file);
        description.key_path = Some(path);
    }
    Ok(describe(&unreadable).or(for_others))
}

/// The keys of the values that an API server with this `configuration` cannot read.
fn find_unreadable(backup: &Backup, configuration: &[u8]) -> Result<BTreeSet<String>> {
    let keyring = Keyring::parse(&text_file::decode(configuration)).unwrap_or_default();
    let reads_plain_secrets =
        keyring.keys_for("secrets", "").iter().any(|key| key.provider == IDENTITY);
    let is_unreadable = |key: &str, value: &[u8]| {
        let is_plain_secret =
            key.starts_with("/registry/secrets/") && keyring.provider_of(value).is_none();
        is_plain_secret && !reads_plain_secrets || !keyring.can_read(key, value)
    };
    Ok(with_progress(|progress| backup.find_keys(progress, &is_unreadable))?)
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
