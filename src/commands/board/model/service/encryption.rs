//! The encryption of the store's backups. Each board has a copy of the recipients, and one without
//! them takes those of its store: from the other members, or from the backup that it restores.

use std::collections::BTreeSet;
use std::path::Path;

use bramble_core::backup::{Destination, Identities};
use bramble_core::config::server_config::server_config;
use bramble_core::status::Status;

use super::{Service, reload_units};
use crate::board::machine::folder;
use crate::board::machine::paths::{
    BACKUP_DROP_IN, BACKUP_VARIABLES, OWNERS_VARIABLES, TRIAL_VARIABLES,
};
use crate::board::model::remote::probe;
use crate::terminal::{Result, failure};

/// The variable with the public keys, which commas separate.
pub const RECIPIENTS: &str = "ETCD_BACKUP_RECIPIENT";

/// The variable that records `--no-encryption` for a destination off the board.
pub const NO_ENCRYPTION: &str = "ETCD_BACKUP_NO_ENCRYPTION";
/// The remedy for [`KeyPolicy::is_undecided`], without a terminal.
pub const CHOICES: &str = "To encrypt the backups, run `sudo bramble backup` on a terminal, where it creates a key, or give it \
                           --recipient with your own public key. To send the keys unencrypted, give it --no-encryption";

/// The owner's choice about the keys that a board's backups carry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPolicy {
    /// The backups are unencrypted, and the server decides whether keys may go to the destination.
    Unset,
    /// The owner has given `--no-encryption` for this destination.
    SendPlain,
    /// Has the value of [`RECIPIENTS`].
    Encrypt(String),
}

impl KeyPolicy {
    /// Interprets a value of [`RECIPIENTS`], which takes precedence over `no_encryption`.
    pub fn new(recipients: &str, no_encryption: bool) -> KeyPolicy {
        match recipients {
            "" if no_encryption => KeyPolicy::SendPlain,
            "" => KeyPolicy::Unset,
            recipients => KeyPolicy::Encrypt(recipients.to_owned()),
        }
    }

    /// The value of [`RECIPIENTS`].
    pub fn recipients(&self) -> &str {
        match self {
            KeyPolicy::Unset | KeyPolicy::SendPlain => "",
            KeyPolicy::Encrypt(recipients) => recipients,
        }
    }

    /// Whether `destination` needs a choice that the owner has not made. It blocks on a share that
    /// does not respond.
    pub fn is_undecided(&self, destination: &Destination) -> bool {
        *self == KeyPolicy::Unset && destination.leaves_board()
    }
}

/// Whether backups are encrypted. A greater variant tells more.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Encryption {
    #[default]
    Off,
    /// They are, but the recipients cannot be read.
    UnknownRecipients,
    /// Has the value of [`RECIPIENTS`].
    To(String),
}

impl Encryption {
    /// Interprets a value of [`RECIPIENTS`].
    pub fn of(recipients: &str) -> Encryption {
        if recipients.is_empty() { Encryption::Off } else { Encryption::To(recipients.to_owned()) }
    }

    /// The encryption of a store whose members have these. If their keys differ, the owner may have
    /// replaced any of them.
    pub fn agreed(members: impl IntoIterator<Item = Encryption>) -> Encryption {
        let members = Vec::from_iter(members);
        let sets = BTreeSet::from_iter(
            members.iter().map(Encryption::keys).filter(|keys| !keys.is_empty()),
        );
        if sets.len() > 1 {
            Encryption::UnknownRecipients
        } else {
            members.iter().max().cloned().unwrap_or_default()
        }
    }

    /// Whether one of the `identities` opens such backups.
    pub fn is_opened_by(&self, identities: &Identities) -> bool {
        identities
            .recipients()
            .iter()
            .any(|recipient| self.keys().contains(recipient.to_string().as_str()))
    }

    fn keys(&self) -> BTreeSet<&str> {
        self.recipients().unwrap_or_default().split_terminator(',').map(str::trim).collect()
    }

    /// The value of [`RECIPIENTS`] for further backups.
    pub fn recipients(&self) -> Result<&str> {
        match self {
            Encryption::Off => Ok(""),
            Encryption::To(recipients) => Ok(recipients),
            Encryption::UnknownRecipients => Err(failure(
                "this store's backups are encrypted, but their public keys are unknown here, or differ between the boards",
            )
            .hint("give `sudo bramble backup` either --recipient or --no-encryption")),
        }
    }

    fn of_status_page(page: Status) -> Encryption {
        let backups = page.backups.unwrap_or_default();
        if backups.is_encrypted && backups.recipients.is_empty() {
            return Encryption::UnknownRecipients;
        }
        Encryption::of(&backups.recipients.join(","))
    }
}

impl Service {
    /// This board's value of [`RECIPIENTS`].
    pub fn recipients(&self) -> &str {
        self.variable(RECIPIENTS).unwrap_or_default()
    }

    /// The choice for this board's present destination.
    pub fn key_policy(&self) -> KeyPolicy {
        let backups = self.config.backups.as_ref();
        KeyPolicy::new(self.recipients(), backups.is_some_and(|backups| backups.no_encryption))
    }

    /// This board's encryption, or else that of the other members.
    pub fn encryption(&self) -> Encryption {
        match Encryption::of(self.recipients()) {
            Encryption::Off => Encryption::agreed(
                self.encryption_of_others().into_iter().filter_map(|(_, found)| found),
            ),
            own => own,
        }
    }

    /// The name of each other board, with its encryption if it responds.
    pub fn encryption_of_others(&self) -> Vec<(String, Option<Encryption>)> {
        let boards = self.other_boards();
        let found = probe::status_pages(&boards, &self.tls)
            .into_iter()
            .map(|page| page.map(Encryption::of_status_page));
        boards.into_iter().map(|board| board.name).zip(found).collect()
    }
}

/// Fails if the service could not start with these `recipients`.
pub fn check_recipients(service: &Service, recipients: &str) -> Result<()> {
    // The caller may be replacing other variables that are invalid.
    let is_related = |name: &str| {
        ["ETCD_BACKUP_", "ETCD_RESTORE_", "AWS_"].iter().any(|start| name.starts_with(start))
    };
    let mut variables =
        Vec::from_iter(service.environment.iter().filter(|(name, _)| is_related(name)).cloned());
    variables.push((RECIPIENTS.into(), recipients.into()));
    server_config(&[], &variables).map(drop).map_err(|why| {
        failure(format!("cannot keep the backups encrypted: {why}")).remedy(format!(
            "Correct {OWNERS_VARIABLES}, or first run `sudo bramble backup` with --recipient"
        ))
    })
}

/// Sets [`RECIPIENTS`] or [`NO_ENCRYPTION`] to a checked `value` for the next start, and keeps the
/// destination.
pub fn write_variable(name: &str, value: &str) -> Result<()> {
    let value = String::from_iter(value.split_whitespace());
    let assignment = format!("{name}='{value}'");
    // The trial of an interrupted command overrides the kept settings.
    let trial = Some(Path::new(TRIAL_VARIABLES)).filter(|path| path.exists());
    for path in [Path::new(BACKUP_VARIABLES)].into_iter().chain(trial) {
        let text = folder::read_if_exists(path)?.unwrap_or_default();
        let mut lines = Vec::from_iter(text.lines());
        // In its usual place, the line does not make `backup` restart the service.
        match lines.iter_mut().rfind(|line| line.starts_with(name)) {
            Some(line) => *line = &assignment,
            None => lines.push(&assignment),
        }
        folder::write_private(path, &(lines.join("\n") + "\n"))?;
    }
    if !Path::new(BACKUP_DROP_IN).exists() {
        folder::write(
            BACKUP_DROP_IN,
            &format!("[Service]\nEnvironmentFile=-{BACKUP_VARIABLES}\n"),
        )?;
    }
    reload_units()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_keys_are_not_inherited() {
        let agreed = |members: [&str; 3]| Encryption::agreed(members.map(Encryption::of));
        assert_eq!(agreed(["", "", ""]), Encryption::Off);
        assert_eq!(agreed(["a,b", "", "b,a"]), Encryption::of("b,a"));
        assert_eq!(agreed(["a", "b", "b"]), Encryption::UnknownRecipients);
    }

    #[test]
    fn hidden_recipients_are_not_taken_for_plain_backups() {
        for (backups, expected) in [
            ("null", Encryption::Off),
            ("{}", Encryption::Off),
            (r#"{"isEncrypted":true,"recipients":[]}"#, Encryption::UnknownRecipients),
            (r#"{"isEncrypted":true,"recipients":["a","b"]}"#, Encryption::To("a,b".into())),
        ] {
            let page = Status::parse(format!(r#"{{"backups":{backups}}}"#).as_bytes()).unwrap();
            assert_eq!(Encryption::of_status_page(page), expected);
        }
    }
}
