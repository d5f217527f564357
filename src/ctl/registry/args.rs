//! The arguments of the `registry` commands. argh turns the doc comments into their help.

use std::time::Duration;

use argh::{ArgsInfo, FromArgs};

use super::{View, names};
use crate::config::value::{Value, duration};
use crate::ctl::flags::integer;

/// Inspect the objects that Kubernetes stores, and its writes.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    help_triggers("-h", "--help"),
    example = "{command_name} ls pods -n default\n{command_name} get node pi-1\n{command_name} top --time 1m"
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
    Diff(Diff),
    Watch(Watch),
    Top(Top),
}

/// Declares subcommands with the flags that all of them share, because argh cannot flatten structs.
macro_rules! subcommands {
    ($($(#[$($attribute:tt)*])* struct $name:ident { $($fields:tt)* })*) => {$(
        #[derive(ArgsInfo, FromArgs)]
        $(#[$($attribute)*])*
        #[argh(help_triggers("-h", "--help"))]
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
        }

        impl $name {
            /// The objects that the shared flags select within `resource`, or within all resources.
            pub(super) fn view(&self, resource: Option<&str>) -> View {
                View::new(&self.etcd_prefix, resource, &self.namespace, self.show_secrets)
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
    #[argh(subcommand, name = "get", example = "{command_name} pod default/web\n{command_name} nodes/pi-1 --rev 1200")]
    struct Get {
        /// a resource, then NAME or NAMESPACE/NAME
        #[argh(positional)]
        pub object: Vec<String>,
        /// read the object as it was at this revision (default: latest)
        #[argh(option, default = "0", from_str_fn(number))]
        pub rev: i64,
    }

    /// List the objects that changed between two revisions.
    #[argh(subcommand, name = "diff")]
    struct Diff {
        /// the revision to compare from; its own changes are excluded
        #[argh(positional, from_str_fn(revision))]
        pub from: i64,
        /// the revision to compare to (default: latest)
        #[argh(positional, from_str_fn(revision))]
        pub to: Option<i64>,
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
        #[argh(option, arg_name = "duration", default = "Duration::ZERO", from_str_fn(go_duration))]
        pub time: Duration,
        /// print at most this many rows (default: 20)
        #[argh(option, arg_name = "n", default = "20", from_str_fn(number))]
        pub limit: i64,
        /// rank resources instead of single objects
        #[argh(switch)]
        pub resources: bool,
    }
}

fn number(text: &str) -> Result<i64, String> {
    i64::parse(text).map_err(|_| "expected a 64-bit integer".to_owned())
}

fn revision(text: &str) -> Result<i64, String> {
    integer(text, 10, "ParseInt")
}

fn go_duration(text: &str) -> Result<Duration, String> {
    Ok(duration(text)?.to_duration())
}
