//! Finds k3s's bootstrap data in a store, and the key that a token decrypts.

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};

use super::cluster::max_under;
use crate::error::Fault;
use crate::host::crc32c::crc32c;
use crate::mvcc::Store;

/// The directory in which k3s keeps its CAs, encrypted with its token.
pub const BOOTSTRAP: &str = "/bootstrap/";
/// The hexadecimal digits of the token's hash that name the key in [`BOOTSTRAP`].
const BOOTSTRAP_DIGITS: usize = 12;

/// The key whose value k3s can decrypt with `token`, which is `K10HASH::USER:PASSWORD` or only the
/// password.
pub fn bootstrap_key(token: &[u8]) -> String {
    let token = String::from_utf8_lossy(token.trim_ascii());
    let credentials = token
        .strip_prefix("K10")
        .map(|rest| rest.split_once("::").map_or(rest, |(_, credentials)| credentials));
    let password =
        credentials.and_then(|text| text.split_once(':')).map_or(&*token, |(_, password)| password);
    let hash = digest(&SHA256, password.as_bytes());
    let digits = HEXLOWER.encode(&hash.as_ref()[..BOOTSTRAP_DIGITS / 2]);
    format!("{BOOTSTRAP}{digits}")
}

/// k3s's bootstrap data: its CAs, passwords and encryption keys. Of several, the greatest is the
/// one that was written last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bootstrap {
    pub mod_revision: i64,
    /// The [`bootstrap_key`] of the token that decrypts the data.
    pub key: String,
    /// The CRC of the encrypted value.
    pub checksum: u32,
}

impl Bootstrap {
    /// Reads a row of the store. `None` if `key` is no bootstrap key of k3s.
    pub fn parse(key: &[u8], value: &[u8], mod_revision: i64) -> Option<Bootstrap> {
        let digits = key.strip_prefix(BOOTSTRAP.as_bytes())?;
        let is_of_k3s =
            digits.len() == BOOTSTRAP_DIGITS && digits.iter().all(u8::is_ascii_hexdigit);
        is_of_k3s.then(|| Bootstrap {
            mod_revision,
            key: String::from_utf8_lossy(key).into_owned(),
            checksum: crc32c(value),
        })
    }
}

/// The bootstrap data in `store`, if k3s uses the store.
pub fn stored_bootstrap(store: &Store) -> Result<Option<Bootstrap>, Fault> {
    max_under(store, BOOTSTRAP.as_bytes(), |row| {
        Bootstrap::parse(row.key, row.value, row.mod_revision)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_key_depends_only_on_the_password() {
        for token in ["abc", "abc\r\n", "K10f00d::server:abc\n", "K10server:abc"] {
            assert_eq!(bootstrap_key(token.as_bytes()), "/bootstrap/ba7816bf8f01", "{token:?}");
        }
        assert_eq!(bootstrap_key(b"K10f00d::server:a::b:c"), bootstrap_key(b"a::b:c"));
    }
}
