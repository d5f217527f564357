//! Finds the resource and the object that the user has named.

use bramble_core::pb::etcdserverpb::RangeResponse;
use serde_json::{Value, json};

use super::View;
use super::decode::Undecodable;
use super::fields::{items, text};
use super::names::{self, Name};
use super::source::{KeySource, Keys};
use crate::terminal::{CommandError, failure, misuse};

/// Returns the key prefix of the resource that kubectl would find for `word`.
pub fn resource_path(
    source: &mut KeySource,
    word: &str,
    view: &View,
) -> Result<String, CommandError> {
    let prefix = &view.prefix;
    let word = word.to_lowercase();
    if let Some(resource) = names::built_in(&word) {
        return Ok(names::path(resource, prefix));
    }
    let guess = names::path(&names::plural(&word), prefix);
    // The command itself reports a failure to read these keys.
    if source.is_empty(&Keys::under(&guess)) != Ok(true) {
        return Ok(guess);
    }
    let definitions =
        Keys::under(&names::path("customresourcedefinitions", prefix)).of_large_values();
    let mut found = Vec::new();
    let mut unreadable = None;
    // A user who may not read the definitions can still use the guess.
    _ = source.list(&definitions, 0, &mut |write| {
        let Some(name) = Name::parse(&write.kv.key, prefix) else { return Ok(()) };
        let spec = match view.decode(&name, &write.kv.value) {
            Err(Undecodable::Wrapped(cause)) => {
                unreadable = Some(format!("{name} is unreadable ({cause})"));
                let (plural, group) = name.name.split_once('.').unwrap_or_default();
                json!({"group": group, "names": {"plural": plural}})
            }
            definition => definition.unwrap_or_default()["spec"].clone(),
        };
        found.extend(defined_as(&spec, &word));
        Ok(())
    });
    match &found[..] {
        [] if let Some(problem) = &unreadable => Err(failure(format!(
            "cannot look up the resource {word}, because {problem}. Name it as PLURAL.GROUP"
        ))),
        [] => Ok(guess),
        [resource] => Ok(names::path(resource, prefix)),
        _ => Err(misuse(format!(
            "the resource name {word} is ambiguous: use one of {}",
            found.join(", ")
        ))),
    }
}

/// Returns `PLURAL.GROUP` if `word` is one of the names in the spec of a CustomResourceDefinition.
pub fn defined_as(spec: &Value, word: &str) -> Option<String> {
    let (name, qualifier) = word.split_once('.').unwrap_or((word, ""));
    let names = &spec["names"];
    let group = text(&spec["group"]);
    let is_name = |known: &Value| text(known).eq_ignore_ascii_case(name);
    let has_name = ["plural", "singular", "kind"].iter().any(|field| is_name(&names[*field]))
        || items(&names["shortNames"]).iter().any(is_name);
    let is_in_group =
        qualifier.is_empty() || qualifier == group || names::without_version(qualifier) == group;
    (has_name && is_in_group).then(|| format!("{}.{group}", text(&names["plural"])))
}

/// The positional arguments that name an object.
pub struct ObjectArgs {
    pub resource: String,
    /// `NAME` or `NAMESPACE/NAME`.
    pub name: String,
}

/// An object that exists, or whose last value is retained.
pub struct FoundObject {
    pub key: String,
    pub name: Name,
    /// Holds the object as its only key-value.
    pub response: RangeResponse,
    /// The revision that deleted the object, if it no longer exists.
    pub deleted_at: Option<i64>,
}

impl ObjectArgs {
    /// Parses `RESOURCE [NAMESPACE/]NAME`, or the single slash-separated name that the other
    /// commands print.
    pub fn parse(words: &[String], command: &str) -> Result<ObjectArgs, CommandError> {
        match words.join("/").split_once('/') {
            Some((resource, name)) => {
                Ok(ObjectArgs { resource: resource.to_owned(), name: name.to_owned() })
            }
            None => Err(misuse(format!(
                "registry {command} needs an object: RESOURCE [NAMESPACE/]NAME"
            ))),
        }
    }

    /// The keys that the object may have, the likeliest first. Nothing in the store says whether a
    /// built-in resource is namespaced.
    fn keys(&self, view: &View) -> Vec<String> {
        let path = &view.path;
        let name = &self.name;
        let mut keys = match &*view.namespace {
            "" => vec![format!("{path}{name}"), format!("{path}default/{name}")],
            namespace => vec![format!("{path}{namespace}/{name}"), format!("{path}{name}")],
        };
        if name.contains('/') {
            keys.truncate(1);
        }
        keys
    }

    /// Finds the object at `revision` (0: the latest), or else its last value before that revision.
    pub fn find(
        &self,
        source: &mut KeySource,
        view: &View,
        revision: i64,
    ) -> Result<FoundObject, CommandError> {
        let keys = self.keys(view);
        let found =
            |key: &String, response, deleted_at| match Name::parse(key.as_bytes(), &view.prefix) {
                Some(name) => Ok(FoundObject { key: key.clone(), name, response, deleted_at }),
                None => Err(failure(format!("{key} is not the key of a Kubernetes object"))),
            };
        let mut header = None;
        for key in &keys {
            match source.get(key, revision) {
                Ok(response) if !response.kvs.is_empty() => return found(key, response, None),
                Ok(response) => header = response.header,
                Err(error) if header.is_none() => return Err(error),
                // The user may be allowed to read only the first key.
                Err(_) => break,
            }
        }
        let last = if revision > 0 { revision } else { header.unwrap_or_default().revision };
        let mut remedy = format!("run `registry ls {}` to list the objects", self.resource);
        for key in &keys {
            let mut put = None;
            let mut deleted_at = 0;
            let searched = source.history(&Keys::one(key), last, &mut |write| {
                match write.kv.version {
                    0 => deleted_at = write.kv.mod_revision,
                    _ => put = Some(write.kv),
                }
                Ok(())
            });
            if let Err(error) = searched {
                remedy = format!("cannot search the history of {key}: {}", error);
            } else if let Some(kv) = put {
                return found(
                    key,
                    RangeResponse { header, kvs: vec![kv], count: 1, ..RangeResponse::default() },
                    Some(deleted_at),
                );
            }
        }
        Err(failure(format!("{} not found; {remedy}", keys[0])))
    }
}
