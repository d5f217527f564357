//! Encrypts and decrypts backups in the format of the age tool (<https://age-encryption.org/v1>).

// The library deprecates X25519 recipients, but they are what `age-keygen` creates.
#![allow(deprecated)]

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use age::secrecy::ExposeSecret as _;
use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, IdentityFile};

use super::open_error::OpenError;
use crate::error::{Fault, IoContext as _};
use crate::text_file;

/// The first bytes of an encrypted file.
pub const MAGIC: &[u8] = b"age-encryption.org/";
/// Longest header that is read. The library's parser has no limit, and takes quadratic time.
const MAX_HEADER_BYTES: usize = 64 << 10;
/// Most words and lines of a header, which determine that time. The longest header of X25519
/// recipients has 2,700.
const MAX_HEADER_WORDS: usize = 3000;
/// Longest identity file.
const MAX_IDENTITY_BYTES: u64 = 16 << 20;
/// Most recipients of a backup. A post-quantum one takes 1.6 KiB of the header.
const MAX_RECIPIENTS: usize = 32;

/// A public key to which backups are encrypted. The text has been validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipient(String);

impl Recipient {
    fn key(&self) -> Option<Box<dyn age::Recipient>> {
        if self.is_post_quantum() {
            return Some(Box::new(self.0.parse::<age::pq::Recipient>().ok()?));
        }
        Some(Box::new(self.0.parse::<age::x25519::Recipient>().ok()?))
    }

    fn is_post_quantum(&self) -> bool {
        self.0.starts_with("age1pq1")
    }
}

impl FromStr for Recipient {
    type Err = String;

    /// The error does not repeat `text`, which may be a secret key.
    fn from_str(text: &str) -> Result<Recipient, String> {
        if text.to_ascii_uppercase().contains("AGE-SECRET-KEY-") {
            return Err(
                "this is a secret key. Give its public key, which `age-keygen -y FILE` prints"
                    .to_owned(),
            );
        }
        let recipient = Recipient(text.trim().to_owned());
        match recipient.key() {
            Some(_) => Ok(recipient),
            None => {
                Err("expected a public key of age (age1...), as `age-keygen -y FILE` prints it"
                    .to_owned())
            }
        }
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A new X25519 key, of the kind that `age-keygen` creates.
pub struct SecretKey(age::x25519::Identity);

impl SecretKey {
    /// Takes the key from the operating system's random number generator.
    pub fn generate() -> SecretKey {
        SecretKey(age::x25519::Identity::generate())
    }

    /// The key as the one line of an identity file.
    pub fn reveal(&self) -> String {
        self.0.to_string().expose_secret().to_owned()
    }

    /// The public key.
    pub fn recipient(&self) -> Recipient {
        Recipient(self.0.to_public().to_string())
    }
}

/// Fails unless one file can be encrypted to all of `recipients`.
pub fn check_recipients(recipients: &[Recipient]) -> Result<(), String> {
    if recipients.len() > MAX_RECIPIENTS {
        return Err(format!("a backup can have at most {MAX_RECIPIENTS} recipients"));
    }
    if recipients.iter().any(Recipient::is_post_quantum)
        && !recipients.iter().all(Recipient::is_post_quantum)
    {
        return Err(
            "post-quantum recipients (age1pq1...) cannot be combined with others".to_owned()
        );
    }
    Ok(())
}

/// More than the longest stanza of a header, which is that of a post-quantum key.
const HEADER_BYTES_PER_RECIPIENT: usize = 4096;

/// Writes the header for `recipients`, and returns the writer of the contents.
pub fn encrypt<W: Write>(
    output: W,
    recipients: &[Recipient],
) -> io::Result<StreamWriter<BufWriter<W>>> {
    check_recipients(recipients).map_err(io::Error::other)?;
    let keys: Vec<_> = recipients
        .iter()
        .map(|recipient| recipient.key().expect("validated when parsed"))
        .collect();
    // The library would describe a failed write of the header in Rust's debug format, and lose its
    // kind.
    let output = BufWriter::with_capacity(HEADER_BYTES_PER_RECIPIENT * (keys.len() + 1), output);
    Encryptor::with_recipients(keys.iter().map(Box::as_ref))
        .map_err(io::Error::other)?
        .wrap_output(output)
}

/// The secret keys with which backups are decrypted.
#[derive(Default)]
pub struct Identities {
    keys: Vec<Box<dyn age::Identity + Send + Sync>>,
    recipients: Vec<Recipient>,
}

impl Identities {
    /// Reads files in the format of `age-keygen`. No error repeats their contents.
    pub fn read(files: &[PathBuf]) -> Result<Identities, Fault> {
        Ok(Identities::parse(&Identities::read_text(files)?).unwrap_or_default())
    }

    /// Checks `files` as [`Identities::read`] does, and returns their keys for
    /// [`Identities::parse`] in another process.
    pub fn read_text(files: &[PathBuf]) -> Result<String, Fault> {
        files.iter().map(|path| read_identity_file(path)).collect()
    }

    /// `None` unless `text` is a valid identity file with at least one key.
    pub fn parse(text: &str) -> Option<Identities> {
        let parsed = IdentityFile::from_buffer(text.as_bytes()).ok()?;
        let mut public = Vec::new();
        parsed.write_recipients_file(&mut public).ok()?;
        let recipients =
            String::from_utf8_lossy(&public).lines().map(|key| Recipient(key.to_owned())).collect();
        Some(Identities { keys: parsed.into_identities().ok()?, recipients })
    }

    /// The public keys.
    pub fn recipients(&self) -> &[Recipient] {
        &self.recipients
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Reads the header from `input`, which starts with `head`, and returns the reader of the
    /// contents.
    pub(super) fn decrypt<R: BufRead>(
        &self,
        head: &[u8],
        input: R,
    ) -> Result<impl Read + use<R>, OpenError> {
        if !has_bounded_header(head) {
            return Err(corrupt_header(DecryptError::InvalidHeader));
        }
        let decryptor = Decryptor::new_buffered(input).map_err(corrupt_header)?;
        let needs_identity = |cause: &str| OpenError::NeedsIdentity(Fault::new(cause));
        if decryptor.is_scrypt() {
            return Err(needs_identity(
                "the file is encrypted with a passphrase. Decrypt it with `age -d` first",
            ));
        }
        decryptor.decrypt(self.keys.iter().map(|identity| identity.as_ref() as &dyn age::Identity)).map_err(|error| match error {
            DecryptError::NoMatchingKeys if self.keys.is_empty() => {
                needs_identity("the file is encrypted. Add --identity FILE, with the secret key that age-keygen wrote")
            }
            DecryptError::NoMatchingKeys => needs_identity(
                "the file is encrypted to another key. Give --identity the secret key of one of the backup's recipients",
            ),
            error => corrupt_header(error),
        })
    }
}

fn has_bounded_header(head: &[u8]) -> bool {
    let end =
        head[..head.len().min(MAX_HEADER_BYTES)].windows(4).position(|window| window == b"\n---");
    end.is_some_and(|end| head[..end].split(u8::is_ascii_whitespace).count() <= MAX_HEADER_WORDS)
}

fn corrupt_header(error: DecryptError) -> OpenError {
    OpenError::Unusable(Fault::new(format!("the encrypted file is truncated or corrupt: {error}")))
}

fn read_identity_file(path: &Path) -> Result<String, Fault> {
    if path.to_string_lossy().contains("AGE-SECRET-KEY-") {
        return Err(Fault::new(
            "--identity takes the name of a file that holds the secret key, not the key itself",
        ));
    }
    let not_identity = || {
        Fault::new(format!(
            "{path:?} is not an identity file. It must hold secret keys (AGE-SECRET-KEY-...) as age-keygen writes them, without \
             a passphrase"
        ))
    };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_IDENTITY_BYTES).read_to_end(&mut bytes))
        .at("read the identity file", path)?;
    // A password manager may have added spaces, which the library rejects.
    let trimmed: String =
        text_file::decode(&bytes).lines().flat_map(|line| [line.trim(), "\n"]).collect();
    if Identities::parse(&trimmed).is_some() { Ok(trimmed) } else { Err(not_identity()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_keeps_its_error() {
        let recipient = SecretKey::generate().recipient();
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let error = encrypt(full, &[recipient]).unwrap().finish().unwrap().flush().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn header_is_bounded_in_stanzas_and_arguments() {
        let is_bounded = |stanzas: String| {
            has_bounded_header(format!("age-encryption.org/v1\n{stanzas}--- mac\n").as_bytes())
        };
        assert!(is_bounded(format!("-> X25519 {0}\n{0}\n", "A".repeat(43)).repeat(660)));
        assert!(!is_bounded("-> a\n\n".repeat(10_000)));
        assert!(!is_bounded(format!("->{}\n\n", " a".repeat(10_000))));
    }

    #[test]
    fn identity_file_may_have_a_byte_order_mark_and_spaces() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = include_str!("../../../tests/compat/fixtures/age-identity.txt")
            .replace('\n', " \r\n\t");
        std::fs::write(&file, format!("\u{feff}{text}")).unwrap();
        assert_eq!(Identities::read(&[file.path().to_owned()]).unwrap().keys.len(), 1);
    }
}
