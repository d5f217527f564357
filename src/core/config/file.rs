//! `--config-file`: YAML whose keys are the flag names, with nested blocks for TLS, socket options
//! and discovery, as in the files of kubeadm, k3s and etcd's sample.
//!
//! A file yields the same [`Setting`]s as a command line. Unknown keys are ignored, as in etcd, but
//! with a warning. So is an unusable value under a key that etcd does not read. Errors name the
//! file and line. Booleans and numbers must have their YAML type. A duration is integer nanoseconds
//! (the only form that etcd accepts) or a string such as `5s`.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use crate::text_file;

use super::flags::{Setting, setting};
use super::table::{Lookup, lookup};
use super::value::Form;
use super::yaml::{self, Entry, Node};
use super::{Notice, lossless};

/// Maximum file size, so that a wrong path cannot exhaust memory.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The nested blocks, each with the prefix that turns its keys into flag names.
const BLOCKS: [(&str, &str); 4] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", "discovery-"),
];

/// The blocks inside other blocks. [`KEYS`] lists their keys.
const INNER_BLOCKS: [&str; 3] =
    ["discovery-config.client", "discovery-config.client.secure", "discovery-config.client.auth"];

/// Keys in blocks that do not follow the prefix rule, each with its flag.
const KEYS: [(&str, &str); 29] = [
    ("client-transport-security.allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security.allowed-cns", "client-cert-allowed-cn"),
    ("client-transport-security.allowed-hostname", "client-cert-allowed-hostname"),
    ("client-transport-security.allowed-hostnames", "client-cert-allowed-hostname"),
    ("client-transport-security.crl-file", "client-crl-file"),
    ("client-transport-security.client-crl-file", "client-crl-file"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-cns", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security.allowed-hostnames", "peer-cert-allowed-hostname"),
    ("peer-transport-security.client-crl-file", "peer-crl-file"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.endpoints", "discovery-endpoints"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    (
        "discovery-config.client.secure.insecure-skip-tls-verify",
        "discovery-insecure-skip-tls-verify",
    ),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
    ("discovery-config.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.request-timeout", "discovery-request-timeout"),
    ("discovery-config.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.keepalive-timeout", "discovery-keepalive-timeout"),
];

/// Flags that etcd does not recognize at the top level of a file.
const NOT_AT_TOP_LEVEL: [&str; 4] =
    ["config-file", "version", "socket-reuse-port", "socket-reuse-address"];

/// Top-level keys that etcd no longer reads. As flags they would prevent startup, or start
/// discovery.
const RETIRED: [&str; 3] = ["discovery", "discovery-endpoints", "discovery-token"];

/// Reads and parses the file. An error names the path and, where known, the line.
pub fn read(path: &str, notices: &mut Vec<Notice>) -> Result<Vec<Setting>, String> {
    let text = read_text(&lossless::path(path))
        .map_err(|(operation, error)| format!("{operation} {path}: {}", go_error_text(&error)))?;
    parse(path, &text, notices)
}

fn read_text(path: &Path) -> Result<String, (&'static str, io::Error)> {
    let file = File::open(path).map_err(|e| ("open", e))?;
    let mut bytes = Vec::new();
    let read = file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(|e| ("read", e))?;
    if read as u64 > MAX_FILE_BYTES {
        return Err((
            "read",
            io::Error::other("the file is larger than 1 MiB, the limit for a configuration file"),
        ));
    }
    let text = text_file::decode(&bytes);
    if text.contains(char::REPLACEMENT_CHARACTER) && str::from_utf8(&bytes).is_err() {
        let cause = "the file is neither UTF-8 nor UTF-16: save it as UTF-8";
        return Err(("read", io::Error::other(cause)));
    }
    Ok(text)
}

fn go_error_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".into(),
        io::ErrorKind::PermissionDenied => "permission denied".into(),
        io::ErrorKind::IsADirectory => "is a directory".into(),
        _ => error.to_string(),
    }
}

/// Parses the contents of a file. `path` is used only in error messages.
pub fn parse(path: &str, text: &str, notices: &mut Vec<Notice>) -> Result<Vec<Setting>, String> {
    let (document, has_more) = yaml::parse(text).map_err(|(line, why)| {
        format!("{path}:{}: not valid YAML: {}", line.max(1), why.replace('\n', " "))
    })?;
    if has_more {
        notices.push(Notice::warn(
            "the configuration file has more than one document - ignoring all but the first",
        ));
    }
    let mut settings = Settings { path, notices, settings: Vec::new() };
    match &document {
        Node::Null => {}
        Node::Map(entries) => settings.entries("", entries)?,
        _ => return Err(settings.error(1, "expected keys with values, such as name: node1")),
    }
    Ok(settings.settings)
}

struct Settings<'a> {
    path: &'a str,
    notices: &'a mut Vec<Notice>,
    settings: Vec<Setting>,
}

impl Settings<'_> {
    fn error(&self, line: usize, what: &str) -> String {
        format!("{}:{line}: {what}", self.path)
    }

    fn entries(&mut self, block: &str, entries: &[Entry]) -> Result<(), String> {
        for Entry { key, line, value } in entries {
            // Go's decoder matches keys case-insensitively.
            let key = format!("{block}{}", key.to_ascii_lowercase());
            let is_block = INNER_BLOCKS.contains(&key.as_str())
                || BLOCKS.iter().any(|(block, _)| *block == key);
            match value {
                Node::Null => {}
                Node::Map(inner) if is_block => self.entries(&format!("{key}."), inner)?,
                _ if is_block => {
                    return Err(self.error(*line, &format!("{key}: expected a block of keys")));
                }
                _ => self.entry(&key, *line, value)?,
            }
        }
        Ok(())
    }

    fn entry(&mut self, key: &str, line: usize, node: &Node) -> Result<(), String> {
        let Some((name, found)) = flag_of(key) else {
            self.notices.push(
                Notice::warn("unknown key in the configuration file - ignoring").with("key", key),
            );
            if is_tls_key(key) {
                let text = "TLS setting is not in force: move it into client-transport-security or peer-transport-security";
                self.notices.push(Notice::warn(text).with("key", key));
            }
            return Ok(());
        };
        let found = if RETIRED.contains(&key) && *node != Node::Text(String::new()) {
            Lookup::Removed { takes_value: true }
        } else {
            found
        };
        match self.setting(&name, found, node) {
            Ok(setting) => self.settings.extend(setting),
            Err(why) if matches!(found, Lookup::Deprecated(_)) || is_unchecked_by_etcd(key) => {
                let notice = Notice::warn(
                    "unusable value of an obsolete key in the configuration file - ignoring",
                );
                self.notices.push(notice.with("key", key).with("error", &self.error(line, &why)));
            }
            Err(why) => return Err(self.error(line, &format!("{key}: {why}"))),
        }
        Ok(())
    }

    /// Converts the value of the flag `name`. Returns `None` if it leaves the default in place.
    fn setting(
        &mut self,
        name: &str,
        found: Lookup,
        node: &Node,
    ) -> Result<Option<Setting>, String> {
        let (Lookup::Flag(flag) | Lookup::Deprecated(flag)) = found else {
            return setting(found, name, "", self.notices);
        };
        let value = match node {
            // Tools that follow YAML 1.1 rewrite `proxy: off` like this.
            Node::Bool(false) if name == "proxy" => "off".to_owned(),
            Node::Text(text) if flag.is_size() => text.clone(),
            _ => text_as(flag.form, node).map_err(|expected| format!("expected {expected}"))?,
        };
        // In Go, an empty value leaves the field's default in place.
        let has_items = matches!(node, Node::List(items) if !items.is_empty());
        if value.is_empty() && !has_items && name != "auto-compaction-mode" {
            return Ok(None);
        }
        // Files generated from etcd 3.5's structure hold this zero, which the current key rejects.
        if name == "experimental-compact-hash-check-time" && value == "0ns" {
            return Ok(None);
        }
        setting(found, name, &value, self.notices)
    }
}

/// Whether etcd starts whatever the value of this key is. Bramble's own keys are checked.
fn is_unchecked_by_etcd(key: &str) -> bool {
    const TOP_LEVEL: [&str; 7] = [
        "compact-hash-check-enabled",
        "initial-corrupt-check",
        "peer-skip-client-san-verification",
        "proxy",
        "raft-read-timeout",
        "raft-write-timeout",
        "v2-deprecation",
    ];
    const IN_TLS_BLOCKS: [&str; 3] =
        ["allowed-cn", "allowed-hostname", "skip-client-san-verification"];
    match key.split_once('.') {
        None => {
            TOP_LEVEL.contains(&key)
                || key.ends_with("-crl-file")
                || (key.starts_with("discovery-") && key != "discovery-srv")
        }
        Some(("discovery-config", key)) => key != "token" && !key.ends_with("endpoints"),
        Some(("socket-options", _)) => false,
        Some((_, key)) => !is_tls_key(key) && !IN_TLS_BLOCKS.contains(&key),
    }
}

/// The flag name that corresponds to a dotted key, and its lookup result.
fn flag_of(key: &str) -> Option<(String, Lookup)> {
    let name = match (KEYS.iter().find(|(full, _)| *full == key), key.split_once('.')) {
        (Some((_, flag)), _) => (*flag).to_owned(),
        (None, Some((block, key))) => {
            format!("{}{key}", BLOCKS.iter().find(|(name, _)| *name == block)?.1)
        }
        (None, None) if NOT_AT_TOP_LEVEL.contains(&key) || is_tls_key(key) => return None,
        (None, None) => key.to_owned(),
    };
    lookup(&name).map(|found| (name, found))
}

/// Whether etcd reads this key only inside `client-transport-security` or
/// `peer-transport-security`.
fn is_tls_key(key: &str) -> bool {
    let key = key.trim_prefix("peer-");
    const SECURITY: [&str; 11] = [
        "auto-tls",
        "cert-allowed-cn",
        "cert-allowed-hostname",
        "cert-file",
        "client-cert-allowed-cn",
        "client-cert-allowed-hostname",
        "client-cert-auth",
        "client-cert-file",
        "client-key-file",
        "key-file",
        "trusted-ca-file",
    ];
    SECURITY.contains(&key)
}

/// Converts a node to a flag value. The error describes the expected type.
fn text_as(form: Form, node: &Node) -> Result<String, &'static str> {
    match (form, node) {
        (Form::Bool, Node::Bool(on)) => Ok(on.to_string()),
        (Form::Bool, Node::Text(word)) => yaml::boolean(word).ok_or("true or false"),
        (Form::Bool, _) => Err("true or false"),
        (Form::Number, Node::Integer(n)) => Ok(n.to_string()),
        (Form::Number, _) => Err("an integer"),
        (Form::Duration, Node::Integer(n)) => Ok(format!("{n}ns")),
        (Form::Duration, Node::Text(text)) => Ok(text.clone()),
        (Form::Duration, _) => Err("an integer of nanoseconds or a duration such as 5s"),
        (Form::Text | Form::List, Node::Text(text)) => Ok(text.clone()),
        (Form::Text, _) => Err("a string; put it in quotes"),
        (Form::List, Node::List(items)) => items
            .iter()
            .map(|item| match item {
                Node::Text(text) => Ok(text.replace(',', lossless::COMMA)),
                // Without another item, an allow list would admit everyone, whereas etcd admits no
                // one.
                Node::Null
                    if items
                        .iter()
                        .any(|item| matches!(item, Node::Text(text) if !text.is_empty())) =>
                {
                    Ok(String::new())
                }
                _ => Err("a list of strings"),
            })
            .collect::<Result<Vec<_>, _>>()
            .map(|items| items.join(",")),
        (Form::List, _) => Err("a list of strings"),
    }
}
