//! YAML as a tree, for [`file`](super::file). In: a text. Out: a [`Node`] that knows its lines, or what is wrong and in which line.
//!
//! A plain scalar is what etcd's reader takes it for, but that the booleans of YAML 1.1 (`yes`, `off`) stay texts. Always: no text takes
//! more memory than some hundred times its length and a few megabytes, whatever its anchors say.

use std::collections::{BTreeMap, BTreeSet};

use granit_parser::{Event, Parser, ScalarStyle, StrInput};

/// Nodes and bytes of text that aliases and anchors may copy. Without a limit, a few lines of aliases to aliases fill any memory.
const MOST_COPIED: usize = 100_000;

/// Any YAML.
#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    Null,
    Bool(bool),
    Integer(i128),
    /// A number that is no integer.
    Float,
    Text(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

/// What a map holds, in the order of the text; of keys that repeat, the last.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub key: String,
    /// Where the value begins, the first being 1.
    pub line: usize,
    pub value: Node,
}

/// A line, and what is wrong there.
pub type Wrong = (usize, String);

/// Reads a text of one document, which may be empty.
pub fn parse(text: &str) -> Result<Node, Wrong> {
    let mut reader = Reader { events: Parser::new_from_str(text), anchors: BTreeMap::new(), copied: 0 };
    let mut document = None;
    loop {
        match reader.next()? {
            (Event::StreamStart | Event::DocumentStart(..) | Event::DocumentEnd, _) => {}
            (Event::StreamEnd, _) => return Ok(document.unwrap_or(Node::Null)),
            (event, line) => match reader.node(event, line)? {
                node if document.is_none() => document = Some(node),
                // Templates leave a `---` at the end.
                Node::Null => {}
                _ => return Err((line, "a second document begins".into())),
            },
        }
    }
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    /// What aliases may name.
    anchors: BTreeMap<usize, Node>,
    copied: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, usize), Wrong> {
        match self.events.next_event() {
            Some(Ok((event, at))) => Ok((event, at.start.line())),
            Some(Err(error)) => Err((error.marker().line(), error.info())),
            None => Ok((Event::StreamEnd, 1)),
        }
    }

    /// The node that begins with this event. The parser limits how deep nodes are nested.
    fn node(&mut self, event: Event<'a>, line: usize) -> Result<Node, Wrong> {
        let (node, anchor) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                let is_plain = match tag {
                    Some(tag) if tag.is_yaml_core_schema() => !tag.is_yaml_core_schema_tag("str"),
                    _ => style == ScalarStyle::Plain,
                };
                (if is_plain { plain(&text) } else { Node::Text(text.into_owned()) }, anchor)
            }
            Event::SequenceStart(_, anchor, _) => (Node::List(self.items()?), anchor),
            Event::MappingStart(_, anchor, _) => (Node::Map(self.entries()?), anchor),
            Event::Alias(anchor) => {
                let node = self.anchors.remove(&anchor).ok_or((line, "an alias to what it is in".to_owned()))?;
                (node, anchor)
            }
            other => return Err((line, format!("{other:?} where a value should be"))),
        };
        if anchor != 0 {
            self.copied += node.size();
            if self.copied > MOST_COPIED {
                return Err((line, "too much is repeated by aliases".into()));
            }
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn items(&mut self) -> Result<Vec<Node>, Wrong> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(items),
                (event, line) => items.push(self.node(event, line)?),
            }
        }
    }

    /// What `<<` merges comes first, so that the map's own entries have the last word.
    fn entries(&mut self) -> Result<Vec<Entry>, Wrong> {
        let (mut merged, mut own) = (Vec::new(), Vec::new());
        loop {
            let key = match self.next()? {
                (Event::MappingEnd, _) => break,
                (event, line) => match self.node(event, line)? {
                    Node::Text(key) => key,
                    Node::Integer(n) => n.to_string(),
                    Node::Bool(on) => on.to_string(),
                    _ => return Err((line, "a key must be a text".into())),
                },
            };
            let (event, line) = self.next()?;
            match self.node(event, line)? {
                value if key == "<<" => merged.extend(to_merge(value).ok_or((line, "only maps can be merged".to_owned()))?),
                value => own.push(Entry { key, line, value }),
            }
        }
        let mut later = BTreeSet::new();
        let mut entries: Vec<Entry> =
            merged.into_iter().chain(own).rev().filter(|entry| later.insert(entry.key.clone())).collect();
        entries.reverse();
        Ok(entries)
    }
}

/// The entries of a map, or of a list of maps, the first of which has the last word.
fn to_merge(node: Node) -> Option<Vec<Entry>> {
    match node {
        Node::Map(entries) => Some(entries),
        Node::List(maps) => Some(maps.into_iter().rev().map(to_merge).collect::<Option<Vec<_>>>()?.concat()),
        _ => None,
    }
}

impl Node {
    /// How many nodes and bytes of text it is.
    fn size(&self) -> usize {
        match self {
            Node::List(items) => items.iter().map(Node::size).sum::<usize>() + 1,
            Node::Map(entries) => entries.iter().map(|entry| entry.key.len() + entry.value.size()).sum::<usize>() + 1,
            Node::Text(text) => text.len() + 1,
            _ => 1,
        }
    }
}

/// What a text without quotes means.
fn plain(text: &str) -> Node {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Node::Null,
        "true" | "True" | "TRUE" => Node::Bool(true),
        "false" | "False" | "FALSE" => Node::Bool(false),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" | "-.inf" | "-.Inf" | "-.INF" | ".nan" | ".NaN" | ".NAN" => {
            Node::Float
        }
        _ if text.starts_with('_') => Node::Text(text.into()),
        _ => number(&text.replace('_', "")).unwrap_or_else(|| Node::Text(text.into())),
    }
}

/// Integers as Go writes them, and floats.
fn number(text: &str) -> Option<Node> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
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
    // 1e4 is an integer to etcd's reader. Beyond 2^53 a float is none for certain.
    let x: f64 = text.parse().ok()?;
    let is_integer = x.fract() == 0.0 && x.abs() < 9_007_199_254_740_992.0;
    Some(if is_integer { Node::Integer(x as i128) } else { Node::Float })
}
