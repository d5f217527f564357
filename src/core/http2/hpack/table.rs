//! HPACK's static and dynamic tables (RFC 7541 §2.3).

use std::collections::VecDeque;

use bytes::Bytes;

/// A header field. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// The lowercase name. A pseudo-header's starts with a colon.
    pub name: Bytes,
    /// The value.
    pub value: Bytes,
}

impl Field {
    /// The size in bytes that counts against table and header list limits (RFC 7541 §4.1, RFC 9113
    /// §6.5.2).
    pub fn size(&self) -> usize {
        size(&self.name, &self.value)
    }
}

/// The size of a field: its name and value plus 32 bytes (RFC 7541 §4.1).
pub fn size(name: &[u8], value: &[u8]) -> usize {
    32 + name.len() + value.len()
}

/// The static table (RFC 7541, Appendix A). Indices start at 1.
const STATIC: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// Searches the static table. Returns the index of an exact match and the index of a name match.
pub fn find_static(name: &[u8], value: &[u8]) -> (Option<usize>, Option<usize>) {
    let named = STATIC.iter().position(|(known, _)| known.as_bytes() == name);
    let whole = STATIC
        .iter()
        .position(|(known, text)| known.as_bytes() == name && text.as_bytes() == value);
    (whole.map(|at| at + 1), named.map(|at| at + 1))
}

/// The dynamic table for one direction of a connection, newest entry first.
pub struct Table {
    fields: VecDeque<Field>,
    size: usize,
    max_size: usize,
}

impl Table {
    /// Creates an empty table of at most `max_size` bytes, as measured by [`Field::size`].
    pub fn new(max_size: usize) -> Table {
        Table { fields: VecDeque::new(), size: 0, max_size }
    }

    /// The field at `index` in the combined static and dynamic index space (RFC 7541 §2.3.3).
    pub fn get(&self, index: usize) -> Option<Field> {
        let at = index.checked_sub(1)?;
        match STATIC.get(at) {
            Some((name, value)) => Some(Field {
                name: Bytes::from_static(name.as_bytes()),
                value: Bytes::from_static(value.as_bytes()),
            }),
            None => self.fields.get(at - STATIC.len()).cloned(),
        }
    }

    /// The index of an exact match in the dynamic table.
    pub fn find(&self, name: &[u8], value: &[u8]) -> Option<usize> {
        let at = self.fields.iter().position(|field| field.name == name && field.value == value)?;
        Some(STATIC.len() + 1 + at)
    }

    /// Inserts a field, evicting the oldest as needed. A field larger than the table empties it
    /// (RFC 7541 §4.4).
    pub fn insert(&mut self, field: Field) {
        let size = field.size();
        self.evict(self.max_size.saturating_sub(size));
        if size <= self.max_size {
            self.size += size;
            self.fields.push_front(field);
        }
    }

    /// Whether a field would fit.
    pub fn can_hold(&self, name: &[u8], value: &[u8]) -> bool {
        size(name, value) <= self.max_size
    }

    /// Changes the maximum size, evicting as needed (RFC 7541 §4.3).
    pub fn set_max_size(&mut self, max_size: usize) {
        self.max_size = max_size;
        self.evict(max_size);
    }

    fn evict(&mut self, left: usize) {
        while self.size > left {
            let oldest = self.fields.pop_back().expect("a table with a nonzero size has entries");
            self.size -= oldest.size();
        }
    }
}
