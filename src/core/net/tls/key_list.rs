//! A text file that lists public keys:
//!
//! ```text
//! bramble-keys 1             the format version
//! 9f86d081…b0f00a08 pi3      the SHA-256 of a key's SubjectPublicKeyInfo in DER, and the key's owner
//! ```
//!
//! As a revocation list it covers every certificate for a key. An X.509 CRL needs the serial number
//! of each.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use x509_parser::prelude::{FromDer, X509Certificate};

const MAGIC: &str = "bramble-keys";
const VERSION: &str = "1";

/// The SHA-256 of a SubjectPublicKeyInfo, in lowercase hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(String);

/// Public keys, each with the name of its owner. The name has no effect on a handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyList(pub BTreeMap<Fingerprint, String>);

impl Fingerprint {
    /// The fingerprint of a SubjectPublicKeyInfo in DER.
    pub fn of_key(der: &[u8]) -> Fingerprint {
        Fingerprint(HEXLOWER.encode(digest(&SHA256, der).as_ref()))
    }

    /// The fingerprint of the key in a DER certificate. `None` if the certificate is malformed.
    pub fn of_certificate(der: &[u8]) -> Option<Fingerprint> {
        Some(Fingerprint::of_key(X509Certificate::from_der(der).ok()?.1.public_key().raw))
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// The first 32 bits. They suffice to compare two lists, but not to identify a key.
    pub fn prefix(&self) -> u32 {
        u32::from_str_radix(&self.0[..8], 16).expect("a fingerprint is hexadecimal")
    }

    fn parse(word: &str) -> Option<Fingerprint> {
        let is_valid = word.len() == 2 * SHA256.output_len()
            && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid.then(|| Fingerprint(word.to_ascii_lowercase()))
    }
}

impl KeyList {
    /// Whether `text` claims to be a key list of any version.
    pub(crate) fn is_key_list(text: &str) -> bool {
        word_lines(text).next().is_some_and(|words| words[0] == MAGIC)
    }

    /// Parses the text of the file.
    pub fn parse(text: &str) -> Result<KeyList, String> {
        let mut lines = word_lines(text);
        if lines.next().is_none_or(|words| words != [MAGIC, VERSION]) {
            return Err(format!(
                "it does not start with \"{MAGIC} {VERSION}\": it is damaged, or a newer release wrote it"
            ));
        }
        let entry = |words: Vec<&str>| match Fingerprint::parse(words[0]) {
            Some(key) => Ok((key, words[1..].join(" "))),
            None => Err(format!("{:?} is not a SHA-256 hash in hexadecimal", words[0])),
        };
        lines.map(entry).collect::<Result<_, _>>().map(KeyList)
    }

    /// The text of the file.
    pub fn to_text(&self) -> String {
        let entries: String =
            self.0.iter().map(|(Fingerprint(hash), owner)| format!("{hash} {owner}\n")).collect();
        format!("{MAGIC} {VERSION}\n{entries}")
    }

    /// Adds the keys of `other`. A key that is already listed keeps its owner.
    pub fn merge(&mut self, other: &KeyList) {
        for (key, owner) in &other.0 {
            self.0.entry(key.clone()).or_insert_with(|| owner.clone());
        }
    }

    /// The number of keys in `other` that this list lacks.
    pub fn count_missing(&self, other: &KeyList) -> usize {
        other.0.keys().filter(|key| !self.contains(key)).count()
    }

    /// The keys of one owner.
    pub fn owned_by(&self, name: &str) -> KeyList {
        KeyList(self.0.clone().into_iter().filter(|(_, owner)| owner == name).collect())
    }

    /// Whether the list has this key.
    pub fn contains(&self, key: &Fingerprint) -> bool {
        self.0.contains_key(key)
    }
}

/// The words of each line that has any. It skips `#` comments.
pub fn word_lines(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let uncommented =
        text.lines().map(|line| line.split_once('#').map_or(line, |(content, _)| content));
    uncommented
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .filter(|words| !words.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The SHA-256 of "abc", from FIPS 180-2.
    const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn format_1_round_trips() {
        let text = format!("bramble-keys 1\n{ABC} pi3\n");
        let list = KeyList::parse(&text).unwrap();
        assert!(list.contains(&Fingerprint::of_key(b"abc")));
        assert_eq!(list.to_text(), text);
        let edited = format!(
            "\u{feff}# keys\r\nbramble-keys\t1 \r\n\r\n{} pi3 # stolen",
            ABC.to_uppercase()
        );
        assert_eq!(KeyList::parse(&crate::text_file::decode(edited.as_bytes())), Ok(list));
    }

    #[test]
    fn damaged_lists_are_rejected() {
        let no_header = "does not start with \"bramble-keys 1\"";
        let short_hash = format!("bramble-keys 1\n{}", &ABC[..63]);
        let cases = [
            ("", no_header),
            ("bramble-keys 2\n", no_header),
            (ABC, no_header),
            (&short_hash, "is not a SHA-256 hash"),
        ];
        for (text, cause) in cases {
            let error = KeyList::parse(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
