//! `registry ls|get|history|diff|watch|top|deleted|export`: inspects the objects that Kubernetes
//! stores, and its writes.
//!
//! | Module | Job |
//! |---|---|
//! | [`args`] | Arguments and help |
//! | [`get`], [`history`], [`diff`] | Those commands, and `watch`; `ls` and `top` are in this file |
//! | [`deleted`], [`undo`] | List the objects that have vanished; bring them back |
//! | [`past`] | Merge the server's key history with the backups; open the state that `--at` names |
//! | [`lifecycle`] | Facts about how Kubernetes and Helm create and delete objects |
//! | [`namespace`] | `export`: collect and order the objects of a namespace |
//! | [`source`], [`server`], [`replay`] | Read keys and their history from a server or a backup |
//! | [`changes`] | Sum the writes of each object, or compare two stores |
//! | [`lookup`] | Map kubectl's names to keys |
//! | [`schema`], [`decode`], [`render`] | Decode a value by the Kubernetes schemas, and print it as JSON or YAML |
//! | [`unwrap`] | Decrypt and inflate a value |
//! | [`contents`], [`fields`] | Hide Secrets; list and compare fields |
//! | [`export`] | Prepare an object for `kubectl apply` |

mod args;
mod changes;
mod contents;
pub mod decode;
mod deleted;
mod diff;
mod export;
mod fields;
mod get;
mod history;
mod lifecycle;
mod lookup;
mod namespace;
mod past;
pub mod render;
mod replay;
mod schema;
mod server;
mod source;
mod undo;
mod unwrap;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bramble_core::backup::{Destination, Identities, Selection};

use crate::board::model::k3s::keyring::Keyring;
use crate::board::model::k3s::names::{self, Name};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::format::Listing;
use crate::frontend::output::Output;
use crate::frontend::saved_state::{Named, print_warnings, read_identities};
use crate::frontend::session;
use crate::terminal::{CommandError, failure};
pub use args::Registry;
use args::{Ls, Subcommand, Top};
use replay::Until;
use source::{KeySource, Keys};
pub use undo::Undo;

impl Run for Registry {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        match self.command {
            Subcommand::Ls(args) => ls(&args, line),
            Subcommand::Get(args) => get::run(&args, line),
            Subcommand::History(args) => history::run(&args, line),
            Subcommand::Diff(args) => diff::diff(&args, line),
            Subcommand::Watch(args) => diff::watch(&args, line),
            Subcommand::Top(args) => top(&args, line),
            Subcommand::Deleted(args) => deleted::run(&args, line),
            Subcommand::Export(args) => namespace::run(&args, line),
        }
    }
}

/// The objects that a command covers, and how they are decoded.
#[derive(Default)]
struct View {
    prefix: String,
    /// The key prefix of the selected resource, or of all resources.
    path: String,
    namespace: String,
    show_secrets: bool,
    /// `--yes` rules questions out.
    is_unattended: bool,
    /// The file, directory or URL to read instead of a server.
    backup: Option<String>,
    /// Without `backup`, any selection refers to the backups of this board's service.
    selection: Selection,
    /// The values of `--identity`.
    identity_files: Vec<String>,
    /// Their keys, once read. A pipe can be read only once, and `diff` opens two backups.
    identities: OnceCell<Identities>,
    /// The keys of this machine's API server. `None` if its configuration is unknown.
    keyring: RefCell<Option<Keyring>>,
    /// The store's endpoints, while those keys have yet to be read.
    key_endpoints: Cell<Option<Vec<String>>>,
    /// The keys that the opened backups carry.
    carried_keys: RefCell<Keyring>,
    /// The scheduled backups whose keys have yet to be added to those.
    key_backups: Cell<Option<Destination>>,
}

impl View {
    /// All objects that a server has under `prefix`.
    fn under(prefix: &str) -> View {
        let prefix = prefix.trim_end_matches('/');
        View { prefix: prefix.to_owned(), path: format!("{prefix}/"), ..View::default() }
    }

    /// Opens the store, and narrows the view to `resource`.
    fn open(
        &mut self,
        line: &CommandLine,
        resource: Option<&str>,
    ) -> Result<KeySource, CommandError> {
        self.locate_keys(line);
        let mut source = self.open_source(line)?;
        if let Some(resource) = resource {
            self.path = lookup::resource_path(&mut source, resource, self)?;
        }
        Ok(source)
    }

    /// Whether the flags name a saved state instead of a server.
    fn is_saved(&self) -> bool {
        self.backup.is_some() || self.selection != Selection::default()
    }

    /// Whether the flags say which backups to read.
    fn names_backups(&self) -> bool {
        self.backup.is_some() || self.selection.member.is_some() || self.selection.history.is_some()
    }

    /// Turns a failure to read this board's backups into a warning, unless the flags have asked for
    /// them.
    fn tolerate_missing_backups<T>(
        &self,
        read: Result<T, CommandError>,
    ) -> Result<Option<T>, CommandError> {
        match read {
            Err(exit) if !self.names_backups() => {
                print_warnings(&[format!("only the server's key history is searched: {}", exit)]);
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Opens the saved state or the server that the flags name.
    fn open_source(&self, line: &CommandLine) -> Result<KeySource, CommandError> {
        if let Some(at) = self.selection.at {
            return past::open(self, at, line);
        }
        match self.is_saved() {
            true => KeySource::of_backup(
                &Named::new(self.backup.as_deref(), self.selection.clone(), line)?,
                self,
            ),
            false => KeySource::of_server(line),
        }
    }

    /// The server to compare a saved state with. A named backup may be another cluster's, so it
    /// needs named endpoints.
    fn present(&self, line: &CommandLine) -> Result<Option<KeySource>, CommandError> {
        if self.backup.is_some() && !session::names_endpoints(line) {
            return Ok(None);
        }
        let connected = KeySource::of_server(line)
            .and_then(|mut server| server.revision(&self.path).map(|_| Some(server)));
        connected.map_err(|exit| {
            failure(format!(
                "cannot compare the backups with the running store: {}. To read them alone, name only --backup",
                exit
            ))
        })
    }

    fn identities(&self) -> Result<&Identities, CommandError> {
        match self.identities.get() {
            Some(identities) => Ok(identities),
            None => read_identities(&self.identity_files)
                .map(|read| self.identities.get_or_init(|| read)),
        }
    }

    /// Parses a key. Returns `None` if it names no object in the selected namespace.
    fn name(&self, key: &[u8]) -> Option<Name> {
        let name = Name::parse(key, &self.prefix)?;
        (self.namespace.is_empty() || self.namespace == name.namespace).then_some(name)
    }
}

/// For each name, a number of key-values and their size in bytes.
type Totals = BTreeMap<String, (u64, u64)>;

fn count(totals: &mut Totals, name: String, write: &source::Write) {
    let (number, bytes) = totals.entry(name).or_default();
    *number += 1;
    *bytes += (write.kv.key.len() + write.kv.value.len()) as u64;
}

/// `registry ls [RESOURCE]`: lists all resources, or the objects of one.
fn ls(args: &Ls, line: &CommandLine) -> Result<(), CommandError> {
    let mut out = Output::new(line)?;
    let mut view = args.view();
    let mut source = view.open(line, args.resource.as_deref())?;
    let listing = if args.resource.is_some() {
        objects(&view, &mut source)?
    } else {
        resources(&view, &mut source)?
    };
    listing.show(&mut out)
}

fn resources(view: &View, source: &mut KeySource) -> Result<Listing, CommandError> {
    let mut found = Totals::new();
    source.list(&Keys::under(&view.path), 0, &mut |write| {
        if let Some(name) = view.name(&write.kv.key) {
            count(&mut found, name.resource, &write);
        }
        Ok(())
    })?;
    let mut listing = Listing::new(&["resource", "objects", "bytes"]);
    for (resource, (count, bytes)) in found {
        listing.push(vec![resource, count.to_string(), bytes.to_string()]);
    }
    Ok(listing)
}

fn objects(view: &View, source: &mut KeySource) -> Result<Listing, CommandError> {
    let mut listing = Listing::new(&["namespace", "name", "kind", "revision", "writes", "bytes"]);
    source.list(&Keys::under(&view.path), 0, &mut |write| {
        let kv = write.kv;
        if let Some(name) = view.name(&kv.key) {
            let kind = contents::kind(&name, &kv.value, view);
            let numbers = [kv.mod_revision, kv.version, kv.value.len() as i64]
                .map(|number| number.to_string());
            listing.push([name.namespace, name.name, kind].into_iter().chain(numbers).collect());
        }
        Ok(())
    })?;
    Ok(listing)
}

/// `registry top [RESOURCE]`: ranks keys by writes, over the retained history or for `--time`.
fn top(args: &Top, line: &CommandLine) -> Result<(), CommandError> {
    let mut out = Output::new(line)?;
    let mut view = args.view();
    let mut source = view.open(line, args.resource.as_deref())?;
    // This request also fails fast if the server is down, whereas a watch would wait indefinitely.
    let current = source.revision(&view.path)?;
    let (from, until) = match args.time {
        Duration::ZERO => (1, Until::Revision(current)),
        time => (0, Until::Time(time)),
    };
    let mut counts = Totals::new();
    source.replay(&Keys::under(&view.path), from, until, false, &mut |write| {
        if let Some(name) = view.name(&write.kv.key) {
            count(
                &mut counts,
                if args.resources { name.resource } else { name.to_string() },
                &write,
            );
        }
        Ok(())
    })?;
    let all: u64 = counts.values().map(|(writes, _)| writes).sum();
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, (writes, bytes))| std::cmp::Reverse((*writes, *bytes)));
    counts.truncate(usize::try_from(args.limit).unwrap_or(usize::MAX));
    let mut listing = Listing::new(&["writes", "share", "bytes", "name"]);
    for (name, (writes, bytes)) in counts {
        let share = format!("{}%", writes * 100 / all.max(1));
        listing.push(vec![writes.to_string(), share, bytes.to_string(), name]);
    }
    listing.show(&mut out)
}
