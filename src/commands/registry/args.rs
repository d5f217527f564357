//! The arguments of the `registry` commands. argh turns the doc comments into their help.

use std::time::Duration;

use argh::{ArgsInfo, FromArgs};
use bramble_core::backup::{At, Destination, Selection, is_missing};
use bramble_core::config::lossless;
use bramble_core::config::units::Interval;
use bramble_core::config::value::Value;

use super::{View, names};
use crate::frontend::values::integer;

/// Inspect the objects that Kubernetes stores, and its writes.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "{command_name} ls pods -n default\n{command_name} get node pi-1 -o yaml\n{command_name} history pod default/web --backup backup.db\n{command_name} top --time 1m"
)]
pub struct Registry {
    #[argh(subcommand)]
    pub(super) command: Subcommand,
}

#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand)]
pub(super) enum Subcommand {
    Ls(Ls),
    Get(Get),
    History(History),
    Diff(Diff),
    Watch(Watch),
    Top(Top),
    Deleted(Deleted),
    Export(Export),
}

/// One side of `registry diff`.
pub(super) enum Point {
    Revision(i64),
    Time(At),
    Backup(String),
}

/// The value of `--output`.
#[derive(Clone, Copy)]
pub(super) enum Notation {
    Yaml,
    Json,
}

/// Declares subcommands with the flags that all of them share, because argh cannot flatten structs.
macro_rules! subcommands {
    ($($(#[$($attribute:tt)*])* struct $name:ident { $($fields:tt)* })*) => {$(
        #[derive(ArgsInfo, FromArgs)]
        $(#[$($attribute)*])*
        pub(super) struct $name {
            $($fields)*
            /// only include the objects in this namespace
            #[argh(option, short = 'n', default = "String::new()")]
            namespace: String,
            /// the key prefix that kube-apiserver uses (default: /registry)
            #[argh(option, arg_name = "prefix", default = "names::PREFIX.to_owned()")]
            etcd_prefix: String,
            /// reveal the contents of Secrets
            #[argh(switch)]
            show_secrets: bool,
            /// read this backup, directory or s3:// URL of backups, or stopped member, instead of a
            /// server
            #[argh(option, arg_name = "file|dir|url")]
            backup: Option<String>,
            /// read the state at a revision, a time (14:30) or an age (10m), from the key history
            /// or the backups
            #[argh(option, arg_name = "moment")]
            at: Option<At>,
            /// use the backups of this member, if there are those of several
            #[argh(option, arg_name = "name")]
            member: Option<String>,
            /// use this history of the member, as `snapshot list` numbers them
            #[argh(option, arg_name = "number")]
            history: Option<u64>,
            /// file with the age secret key of an encrypted backup; may be repeated
            #[argh(option, arg_name = "file")]
            identity: Vec<String>,
        }

        impl $name {
            /// The objects that the shared flags select.
            pub(super) fn view(&self) -> View {
                View {
                    namespace: self.namespace.clone(),
                    show_secrets: self.show_secrets,
                    backup: self.backup.clone(),
                    selection: Selection { member: self.member.clone(), history: self.history, at: self.at },
                    identity_files: self.identity.clone(),
                    ..View::under(&self.etcd_prefix)
                }
            }
        }
    )*};
}

subcommands! {
    /// Count the objects of each resource, or list those of one.
    #[argh(subcommand, name = "ls")]
    struct Ls {
        /// the resource to list, such as pods or backups.example.com
        #[argh(positional)]
        pub resource: Option<String>,
    }

    /// Decode and print one object.
    #[argh(subcommand, name = "get", example = "{command_name} pod default/web -o yaml\n{command_name} nodes/pi-1 --rev 1200\n{command_name} deploy web --deleted --export | kubectl apply -f -")]
    struct Get {
        /// a resource, then NAME or NAMESPACE/NAME
        #[argh(positional, arg_name = "resource name")]
        pub object: Vec<String>,
        /// read the object as it was at this revision (default: latest)
        #[argh(option, default = "0", from_str_fn(number))]
        pub rev: i64,
        /// if the object is deleted, print its last retained revision
        #[argh(switch)]
        pub deleted: bool,
        /// print the object as kubectl does: yaml or json
        #[argh(option, short = 'o', arg_name = "format", from_str_fn(notation))]
        pub output: Option<Notation>,
        /// omit what the cluster has set, so that kubectl apply accepts the object (default format:
        /// yaml)
        #[argh(switch)]
        pub export: bool,
    }

    /// Print the changes in each retained revision of one object, and its Events.
    #[argh(subcommand, name = "history", example = "{command_name} pod default/web")]
    struct History {
        /// a resource, then NAME or NAMESPACE/NAME
        #[argh(positional, arg_name = "resource name")]
        pub object: Vec<String>,
    }

    /// List the objects that changed between two moments or backups.
    #[argh(subcommand, name = "diff", example = "{command_name} 4711\n{command_name} monday.db tuesday.db --values")]
    struct Diff {
        /// the revision, time (14:30), age (10m) or backup file to compare from; its own changes
        /// are excluded
        #[argh(positional, from_str_fn(point))]
        pub from: Point,
        /// the revision, time (14:30), age (10m) or backup file to compare to (default: the latest
        /// revision)
        #[argh(positional, from_str_fn(point))]
        pub to: Option<Point>,
        /// also print the fields that changed in each object
        #[argh(switch)]
        pub values: bool,
    }

    /// Print writes as they happen.
    #[argh(subcommand, name = "watch")]
    struct Watch {
        /// the resource to watch (default: all)
        #[argh(positional)]
        pub resource: Option<String>,
        /// also print the fields that changed in each object
        #[argh(switch)]
        pub values: bool,
    }

    /// Rank objects by how often they are written.
    #[argh(subcommand, name = "top")]
    struct Top {
        /// the resource to rank (default: all)
        #[argh(positional)]
        pub resource: Option<String>,
        /// count new writes for this long, such as 30s, instead of counting the retained history
        #[argh(option, arg_name = "duration", default = "Duration::ZERO", from_str_fn(interval))]
        pub time: Duration,
        /// print at most this many rows (default: 20)
        #[argh(option, arg_name = "n", default = "20", from_str_fn(number))]
        pub limit: i64,
        /// rank resources instead of single objects
        #[argh(switch)]
        pub resources: bool,
    }

    /// List the objects that have vanished, from the key history and the backups.
    #[argh(subcommand, name = "deleted", example = "sudo {command_name} --since 2h -n shop", note = "`bramble undo` brings them back. For YAML, pass a row's last column to `registry export --at`, or to `registry get --export --at`.")]
    struct Deleted {
        /// look back to this revision, time (14:30) or age (default: 1d)
        #[argh(option, arg_name = "moment")]
        pub since: Option<At>,
    }

    /// Print a namespace and its objects for kubectl apply.
    #[argh(subcommand, name = "export", example = "sudo {command_name} -n shop --at 2h --show-secrets | kubectl apply -f -", note = "The files in volumes are not in an export.")]
    struct Export {}
}

fn number(text: &str) -> Result<i64, String> {
    i64::parse(text).map_err(|_| "expected a 64-bit integer".to_owned())
}

fn point(text: &str) -> Result<Point, String> {
    match (integer(text, 10, "ParseInt"), lossless::path(text)) {
        (Ok(revision), _) => Ok(Point::Revision(revision)),
        // Any other failure, such as a denied permission, is reported when the file is opened.
        (Err(why), path) if !Destination::is_url(text) && is_missing(&path) => {
            text.parse().map(Point::Time).map_err(|_| format!("{why}, and no file has this name"))
        }
        (Err(_), _) => Ok(Point::Backup(text.to_owned())),
    }
}

fn notation(text: &str) -> Result<Notation, String> {
    match text {
        "yaml" => Ok(Notation::Yaml),
        "json" => Ok(Notation::Json),
        _ => Err("expected yaml or json".to_owned()),
    }
}

fn interval(text: &str) -> Result<Duration, String> {
    Ok(Interval::parse(text)?.0.to_duration())
}
