//! Parses YAML into a tree of [`Node`]s with line numbers, for [`file`](super::file).
//!
//! Plain scalars get the same types as in etcd's parser, except that YAML 1.1 booleans (`yes`,
//! `off`) stay strings. Memory use is at most a few hundred times the input's length plus a few
//! megabytes, regardless of aliases.

use std::collections::{BTreeMap, BTreeSet};

use granit_parser::{Event, Parser, ScalarStyle, StrInput};

/// Limit on the nodes and string bytes that anchors and aliases may copy. Without it, a few lines
/// of nested aliases exhaust memory (the "billion laughs" attack).
const MAX_ALIAS_EXPANSION: usize = 100_000;

/// A YAML value.
#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    Null,
    Bool(bool),
    Integer(i128),
    /// A number that is not an integer. No flag needs its value.
    Float,
    Text(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

/// An entry of a map. Entries keep the document's order, and the last of a repeated key wins.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub key: String,
    /// The line on which the value starts, counted from 1.
    pub line: usize,
    pub value: Node,
}

/// A line number and an error message.
pub type ParseError = (usize, String);

/// Parses the first document, which may be empty. Also returns whether more content follows, which
/// etcd ignores even if it is not valid YAML.
pub fn parse(text: &str) -> Result<(Node, bool), ParseError> {
    parse_with(text, plain)
}

/// Like [`parse`], for a reader that does not know its values' types. It takes an unquoted `yes` or
/// `off` for a boolean too.
pub fn parse_version_1_1(text: &str) -> Result<(Node, bool), ParseError> {
    parse_with(text, |word| plain(boolean(word).as_deref().unwrap_or(word)))
}

fn parse_with(text: &str, resolve: fn(&str) -> Node) -> Result<(Node, bool), ParseError> {
    let mut reader =
        Reader { events: Parser::new_from_str(text), resolve, anchors: BTreeMap::new(), copied: 0 };
    let first = reader.document()?.unwrap_or(Node::Null);
    loop {
        match reader.document() {
            Ok(None) => return Ok((first, false)),
            // Templates leave a `---` at the end.
            Ok(Some(Node::Null)) => {}
            _ => return Ok((first, true)),
        }
    }
}

/// Parses the YAML 1.1 booleans, which the parsers of etcd and k3s still accept.
pub(crate) fn boolean(word: &str) -> Option<String> {
    match word {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some("true".into()),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some("false".into()),
        _ => None,
    }
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    /// Gives an unquoted scalar its type.
    resolve: fn(&str) -> Node,
    /// The anchored nodes, by anchor id.
    anchors: BTreeMap<usize, Node>,
    copied: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, usize), ParseError> {
        match self.events.next_event() {
            Some(Ok((event, at))) => Ok((event, at.start.line())),
            Some(Err(error)) => Err((error.marker().line(), error.info())),
            None => Ok((Event::stream_end(), 1)),
        }
    }

    /// Parses the next document. Returns `None` at the end of the input.
    fn document(&mut self) -> Result<Option<Node>, ParseError> {
        let node = loop {
            match self.next()? {
                (Event::StreamStart { .. } | Event::DocumentStart { .. }, _) => {}
                (Event::StreamEnd { .. }, _) => return Ok(None),
                (event, line) => break self.node(event, line)?,
            }
        };
        // The end of the document, or an error if stray text follows the node.
        self.next()?;
        Ok(Some(node))
    }

    /// Parses the node that starts with `event`. The parser's nesting limit bounds the recursion.
    fn node(&mut self, event: Event<'a>, line: usize) -> Result<Node, ParseError> {
        let (node, anchor) = match event {
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                let is_plain = match tag {
                    Some(tag) if tag.is_yaml_core_schema() => !tag.is_yaml_core_schema_tag("str"),
                    _ => matches!(style, ScalarStyle::Plain { .. }),
                };
                (
                    if is_plain { (self.resolve)(&text) } else { Node::Text(text.into_owned()) },
                    anchor,
                )
            }
            Event::SequenceStart { anchor_id: anchor, .. } => (Node::List(self.items()?), anchor),
            Event::MappingStart { anchor_id: anchor, .. } => (Node::Map(self.entries()?), anchor),
            Event::Alias { anchor_id: anchor, .. } => {
                let node =
                    self.anchors.remove(&anchor).ok_or((line, "recursive alias".to_owned()))?;
                (node, anchor)
            }
            other => return Err((line, format!("expected a value, found {other:?}"))),
        };
        if anchor != 0 {
            self.copied += node.size();
            if self.copied > MAX_ALIAS_EXPANSION {
                return Err((line, "aliases expand to too much data".into()));
            }
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn items(&mut self) -> Result<Vec<Node>, ParseError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(items),
                (event, line) => items.push(self.node(event, line)?),
            }
        }
    }

    /// Parses a map. Entries merged with `<<` come first, so that the map's own entries override
    /// them.
    fn entries(&mut self) -> Result<Vec<Entry>, ParseError> {
        let mut merged = Vec::new();
        let mut own = Vec::new();
        loop {
            let key = match self.next()? {
                (Event::MappingEnd { .. }, _) => break,
                (event, line) => match self.node(event, line)? {
                    Node::Text(key) => key,
                    Node::Integer(n) => n.to_string(),
                    Node::Bool(on) => on.to_string(),
                    Node::Float => "(a number)".to_owned(),
                    _ => return Err((line, "a key must be a string".into())),
                },
            };
            let (event, line) = self.next()?;
            match self.node(event, line)? {
                value if key == "<<" => merged
                    .extend(to_merge(value).ok_or((line, "only maps can be merged".to_owned()))?),
                value => own.push(Entry { key, line, value }),
            }
        }
        let mut later = BTreeSet::new();
        let mut entries: Vec<Entry> = merged
            .into_iter()
            .chain(own)
            .rev()
            .filter(|entry| later.insert(entry.key.clone()))
            .collect();
        entries.reverse();
        Ok(entries)
    }
}

/// The entries that `<<` merges from a map or a list of maps. Earlier maps override later ones.
fn to_merge(node: Node) -> Option<Vec<Entry>> {
    match node {
        Node::Map(entries) => Some(entries),
        Node::List(maps) => {
            Some(maps.into_iter().rev().map(to_merge).collect::<Option<Vec<_>>>()?.concat())
        }
        _ => None,
    }
}

impl Node {
    /// The number of nodes plus the bytes of all strings in this subtree.
    fn size(&self) -> usize {
        match self {
            Node::List(items) => items.iter().map(Node::size).sum::<usize>() + 1,
            Node::Map(entries) => {
                entries.iter().map(|entry| entry.key.len() + entry.value.size()).sum::<usize>() + 1
            }
            Node::Text(text) => text.len() + 1,
            _ => 1,
        }
    }
}

/// Resolves the type of an unquoted scalar.
fn plain(text: &str) -> Node {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Node::Null,
        "true" | "True" | "TRUE" => Node::Bool(true),
        "false" | "False" | "FALSE" => Node::Bool(false),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" | "-.inf" | "-.Inf" | "-.INF"
        | ".nan" | ".NaN" | ".NAN" => Node::Float,
        _ if text.starts_with('_') => Node::Text(text.into()),
        _ => number(&text.replace('_', "")).unwrap_or_else(|| Node::Text(text.into())),
    }
}

/// Parses a Go integer literal or a float.
fn number(text: &str) -> Option<Node> {
    let digits = text.trim_prefix(['-', '+']);
    if !digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let (radix, digits) = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &digits[2..]),
        [b'0', b'o' | b'O', ..] => (8, &digits[2..]),
        [b'0', b'b' | b'B', ..] => (2, &digits[2..]),
        [b'0', _, ..] => (8, &digits[1..]),
        _ => (10, digits),
    };
    if digits.starts_with(|c: char| c.is_ascii_hexdigit())
        && let Ok(n) = i128::from_str_radix(digits, radix)
    {
        return Some(Node::Integer(if text.starts_with('-') { -n } else { n }));
    }
    // etcd's parser accepts 1e4 as an integer.
    let x: f64 = text.parse().ok()?;
    Some(if x.fract() == 0.0 && x.abs() < 1e21 { Node::Integer(x as i128) } else { Node::Float })
}
