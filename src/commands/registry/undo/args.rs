//! The arguments of `undo`.

use argh::{ArgsInfo, FromArgs};
use bramble_core::backup::{At, Selection};

use super::super::lookup::ObjectArgs;
use super::super::{View, names};
use super::mistakes::Query;
use crate::terminal::{CommandError, Consent, misuse};

/// Bring deleted or terminating Kubernetes objects back. Without a name, list the last day's
/// deletions to choose from.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "sudo {command_name}\nsudo {command_name} -n shop --dry-run\nsudo {command_name} deployment shop/web --yes\n\
               sudo {command_name} release monitoring/grafana\nsudo {command_name} -n shop --since 2h",
    note = "It writes to the store, not through the API server, and may restart the controller manager or k3s, as its plan says. Pods \
            keep running. A deleted volume gets \
            the files of its last copy. After an interruption, run the same command again."
)]
pub struct Undo {
    /// a resource, or `release` for Helm, then NAME or NAMESPACE/NAME
    #[argh(positional, arg_name = "kind name")]
    object: Vec<String>,
    /// undo the last deletion in this namespace, or look for NAME there
    #[argh(option, short = 'n')]
    namespace: Option<String>,
    /// undo the deletions since a revision, a time (14:30) or an age (10m); without a name, --yes
    /// takes them all
    #[argh(option, arg_name = "moment")]
    since: Option<At>,
    /// the same as --since
    #[argh(option, arg_name = "moment")]
    at: Option<At>,
    /// read this directory or s3:// URL of backups (default: the service's backups)
    #[argh(option, arg_name = "dir|url")]
    backup: Option<String>,
    /// use the backups of this member, if there are those of several clusters
    #[argh(option, arg_name = "name")]
    member: Option<String>,
    /// use this history of the member, as `snapshot list` numbers them
    #[argh(option, arg_name = "number")]
    history: Option<u64>,
    /// file with the age secret key of encrypted backups; may be repeated
    #[argh(option, arg_name = "file")]
    identity: Vec<String>,
    /// the key prefix that kube-apiserver uses (default: /registry)
    #[argh(option, arg_name = "prefix", default = "names::PREFIX.to_owned()")]
    etcd_prefix: String,
    /// show the plan, but change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

impl Undo {
    pub(super) fn consent(&self) -> Consent {
        Consent { dry_run: self.dry_run, yes: self.yes }
    }

    pub(super) fn view(&self) -> View {
        View {
            backup: self.backup.clone(),
            selection: Selection { member: self.member.clone(), history: self.history, at: None },
            identity_files: self.identity.clone(),
            is_unattended: self.yes,
            ..View::under(&self.etcd_prefix)
        }
    }

    pub(super) fn query(&self) -> Result<Query<'_>, CommandError> {
        let usage = || {
            misuse(
                "name what to undo: -n NAMESPACE, KIND [NAMESPACE/]NAME, or one --since MOMENT. `bramble undo` lists the deletions",
            )
        };
        // An unset variable must not select a default.
        if self.object.len() > 2 || self.object.iter().chain(&self.namespace).any(String::is_empty)
        {
            return Err(usage());
        }
        let object = if self.object.is_empty() {
            None
        } else {
            Some(ObjectArgs::parse(&self.object, "undo").map_err(|_| usage())?)
        };
        let query = Query {
            object,
            namespace: self.namespace.as_deref().unwrap_or_default(),
            since: self.since.or(self.at),
        };
        let lacks_subject = self.yes && !query.has_name() && query.since.is_none();
        if lacks_subject || self.since.is_some() && self.at.is_some() {
            Err(usage())
        } else {
            Ok(query)
        }
    }
}
