//! `registry history`: prints the changes in each retained revision of an object, and its Events.

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::Bytes;
use serde_json::Value;

use super::View;
use super::args::History;
use super::contents::{Contents, contains, difference};
use super::decode::decode;
use super::fields::text;
use super::lookup::ObjectArgs;
use super::names::{self, Name};
use super::source::{KeySource, Keys};
use crate::frontend::flags::CommandLine;
use crate::frontend::format::Listing;
use crate::frontend::output::{Format, Output};
use crate::terminal::{CommandError, failure};

pub fn run(args: &History, line: &CommandLine) -> Result<(), CommandError> {
    let target = ObjectArgs::parse(&args.object, "history")?;
    let rows = Listing::new(&["revision", "change", "detail"]);
    let mut timeline = Timeline { out: Output::new(line)?, events: VecDeque::new(), rows };
    let mut view = args.view();
    let mut source = view.open(line, Some(&target.resource))?;
    let found = target.find(&mut source, &view, 0)?;
    let name = &found.name;
    let last = found.response.header.unwrap_or_default().revision;
    let [_, kind] = Contents::read(name, &found.response.kvs[0].value, &view).type_names();
    if let Err(error) = timeline.read_events(&mut source, &view, name, &kind, last) {
        eprintln_lossy!(
            "Warning: cannot read the Events: {}",
            bramble_core::escape::text(&error.to_string())
        );
    }
    // This outlives a deletion, so that a new object is compared with the one that it replaces.
    let mut previous: Option<Bytes> = None;
    source.history(&Keys::one(&found.key), last, &mut |write| {
        let kv = write.kv;
        timeline.add_events_before(kv.mod_revision);
        let (change, detail) = match (kv.version, &previous) {
            (0, _) => ("deleted", String::new()),
            (1, None) => ("created", String::new()),
            (1, Some(_)) => ("created", "(again; compared with the deleted object)".to_owned()),
            (writes, None) => {
                ("changed", format!("(write {writes}; the earlier ones are compacted)"))
            }
            (_, Some(_)) => ("changed", String::new()),
        };
        timeline.add(kv.mod_revision, change, &detail);
        if kv.version > 0 {
            difference(name, [previous.as_deref(), Some(&kv.value)], &view, &mut |sign, field| {
                timeline.add(kv.mod_revision, if sign == '-' { "-" } else { "+" }, field);
            });
            previous = Some(kv.value);
        }
        timeline.out.flush()
    })?;
    timeline.finish()
}

/// Merges an object's Events into its writes.
struct Timeline {
    out: Output,
    /// The revision and the summary of each Event that is not printed yet, in order.
    events: VecDeque<(i64, String)>,
    /// The output so far, in the formats that cannot be printed line by line.
    rows: Listing,
}

impl Timeline {
    /// Finds the retained writes of the Events about an object, including those that have expired.
    fn read_events(
        &mut self,
        source: &mut KeySource,
        view: &View,
        name: &Name,
        kind: &str,
        last: i64,
    ) -> Result<(), CommandError> {
        // An Event is in its object's namespace. That of a cluster-scoped object can be in any.
        let slash = if name.namespace.is_empty() { "" } else { "/" };
        let keys = Keys::under(&format!("{}/events/{}{slash}", view.prefix, name.namespace));
        let mut unreadable = None;
        source.history(&keys, last, &mut |write| {
            let Some(event) = Name::parse(&write.kv.key, &view.prefix) else { return Ok(()) };
            let value = view.unwrap_to_show(&event, &write.kv.value).unwrap_or_else(|cause| {
                unreadable = Some(cause);
                Cow::default()
            });
            // Searching is much faster than decoding.
            if !name.name.is_empty()
                && contains(&value, name.name.as_bytes())
                && let Ok(event) = decode(&value)
                && refers_to(&event["involvedObject"], name, kind)
            {
                let at =
                    self.events.partition_point(|(revision, _)| *revision <= write.kv.mod_revision);
                self.events.insert(at, (write.kv.mod_revision, summary(&event)));
            }
            Ok(())
        })?;
        unreadable.map_or(Ok(()), |cause| Err(failure(cause.to_string())))
    }

    fn add_events_before(&mut self, end: i64) {
        while let Some((revision, summary)) =
            self.events.pop_front_if(|(revision, _)| *revision < end)
        {
            self.add(revision, "event", &summary);
        }
    }

    /// Adds a write, an Event, or a field if `change` is `-` or `+`.
    fn add(&mut self, revision: i64, change: &str, detail: &str) {
        match (self.out.format, change) {
            (Format::Simple, "-" | "+") => self.out.escaped_line(format!("  {change} {detail}")),
            (Format::Simple, _) => {
                self.out.escaped_line(format!("{revision} {change} {detail}").trim_end())
            }
            _ => self.rows.push(vec![revision.to_string(), change.to_owned(), detail.to_owned()]),
        }
    }

    fn finish(mut self) -> Result<(), CommandError> {
        self.add_events_before(i64::MAX);
        match self.out.format {
            Format::Simple => self.out.flush(),
            _ => self.rows.show(&mut self.out),
        }
    }
}

/// Whether an ObjectReference names the object. The UID is ignored, because the history spans
/// re-creations. `kind` is empty if the object is encrypted.
fn refers_to(reference: &Value, name: &Name, kind: &str) -> bool {
    let (plural, group) = name.resource.split_once('.').unwrap_or((&name.resource, ""));
    let its_kind = text(&reference["kind"]);
    let its_group = text(&reference["apiVersion"]).split_once('/').map_or("", |(group, _)| group);
    text(&reference["name"]) == name.name
        && text(&reference["namespace"]) == name.namespace
        && (its_kind == kind || names::plural(&its_kind.to_lowercase()) == plural)
        && (its_group == group || group.is_empty() && names::is_built_in_group(its_group))
}

/// Describes an Event in one line. The two Event APIs fill in different fields.
fn summary(event: &Value) -> String {
    let field = |pointers: &[&str]| {
        pointers.iter().filter_map(|at| event.pointer(at)?.as_str()).find(|text| !text.is_empty())
    };
    let time = field(&[
        "/series/lastObservedTime",
        "/lastTimestamp",
        "/eventTime",
        "/metadata/creationTimestamp",
    ])
    .unwrap_or("-");
    let reporter = field(&["/source/component", "/reportingComponent"])
        .map_or(String::new(), |name| format!(" from {name}"));
    let count =
        event["series"]["count"].as_i64().or(event["count"].as_i64()).filter(|count| *count > 1);
    let count = count.map_or(String::new(), |count| format!(" ({count} times)"));
    let [severity, reason, message] =
        ["type", "reason", "message"].map(|field| text(&event[field]));
    format!("{time} {severity} {reason}{reporter}{count}: {message}")
}
