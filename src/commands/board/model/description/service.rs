//! The record of the service's settings, beyond those that `k3s switch` has made.

use std::collections::BTreeMap;
use std::path::Path;

use bramble_core::backup::{Attachment, Destination, SERVICE_RECORD};
use serde::{Deserialize, Serialize};

use super::variables;
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::model::pki::roster::RosterEntry;
use crate::board::model::service::Service;
use crate::board::model::service::encryption::KeyPolicy;
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::timer::Choice;
use crate::terminal::Result;

/// The record, which backups carry as [`SERVICE_RECORD`]. It must hold no secret, because even a
/// backup without keys has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    /// The owner's variables that suit a new card.
    pub variables: BTreeMap<String, String>,
    /// The names of the others.
    pub left_out: Vec<String>,
    pub backups: BackupTarget,
    /// The cluster's boards, as `NAME=ADDRESS`.
    pub boards: Vec<String>,
    /// The name of the described one among them.
    pub board: Option<String>,
    /// Whether that board's volumes still await their files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_volumes: bool,
    /// The name under which an agent saves its volumes. A server's follows from its record of k3s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes_node: Option<String>,
    /// Whether the owner has turned the volumes' timer off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub declines_volumes: bool,
    /// Whether the board is a k3s server whose backups may lack k3s's files, because the owner has
    /// chosen no [`KeyPolicy`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_k3s_server: bool,
}

/// Where backups go, and who can read them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTarget {
    /// A directory other than the default one, or a bucket's URL without its options and keys.
    pub destination: Option<String>,
    /// Public keys, separated by commas.
    pub recipients: String,
    /// Whether the owner has given `--no-encryption` for this destination.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_encryption: bool,
}

impl BackupTarget {
    pub fn new(destination: Option<&Destination>, policy: &KeyPolicy) -> BackupTarget {
        let destination =
            destination.map(ToString::to_string).filter(|place| place != DEFAULT_BACKUP_DIR);
        BackupTarget {
            destination,
            recipients: policy.recipients().to_owned(),
            no_encryption: *policy == KeyPolicy::SendPlain,
        }
    }
}

impl ServiceRecord {
    /// Describes the service, with `target` in place of its present one.
    pub fn of(service: &Service, target: Option<&BackupTarget>) -> Result<ServiceRecord> {
        let (portable, others): (BTreeMap<_, _>, _) = variables::of_owner(service)?
            .into_iter()
            .partition(|(name, value)| variables::is_portable(name, value));
        let destination = service.config.backups.as_ref().map(Destination::of);
        let present = BackupTarget::new(destination.as_ref(), &service.key_policy());
        Ok(ServiceRecord {
            variables: portable,
            left_out: others.into_keys().collect(),
            backups: target.cloned().unwrap_or(present),
            boards: service
                .boards
                .iter()
                .flat_map(|(roster, _)| &roster.boards)
                .map(RosterEntry::argument)
                .collect(),
            board: service.boards.as_ref().map(|(_, this)| this.name.clone()),
            awaits_volumes: Awaited::read().is_some(),
            volumes_node: None,
            declines_volumes: Choice::read() == Choice::Declined,
            is_k3s_server: false,
        })
    }

    /// The record among `files`. Without one, the service had the package's settings, as far as
    /// anything tells.
    pub fn find(files: &[Attachment]) -> ServiceRecord {
        let file = files.iter().find(|file| file.path() == Path::new(SERVICE_RECORD));
        file.and_then(|file| serde_json::from_slice(file.contents()).ok()).unwrap_or_default()
    }

    /// The record as a carried file, unless it is empty.
    pub fn to_file(&self) -> Result<Option<Attachment>> {
        if *self == ServiceRecord::default() {
            return Ok(None);
        }
        Ok(Some(Attachment::new(
            Path::new(SERVICE_RECORD),
            0o600,
            bramble_core::json::to_string(self).into(),
        )?))
    }

    /// The valid ones among the boards.
    pub fn roster(&self) -> Vec<RosterEntry> {
        self.boards.iter().filter_map(|text| RosterEntry::parse(text).ok()).collect()
    }
}
