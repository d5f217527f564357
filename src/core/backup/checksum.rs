//! Checks the SHA-256 trailer of a snapshot.

use std::io::{self, Read};

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use crate::error::Fault;

/// The SHA-256 of a snapshot's database.
pub type Checksum = [u8; SHA256_OUTPUT_LEN];

/// Whether a file of this length ends with a checksum. This is etcd's rule: a database is a whole
/// number of sectors.
pub fn has_trailer(file_bytes: u64) -> bool {
    file_bytes % 512 == SHA256_OUTPUT_LEN as u64
}

/// Hashes a snapshot of unknown length as it streams by.
pub struct Verifier {
    context: Context,
    /// The last bytes seen, which may turn out to be the trailer.
    tail: Vec<u8>,
    length: u64,
}

impl Default for Verifier {
    fn default() -> Verifier {
        Verifier { context: Context::new(&SHA256), tail: Vec::new(), length: 0 }
    }
}

impl Verifier {
    pub fn update(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        let (body, end) = bytes.split_at(bytes.len().saturating_sub(SHA256_OUTPUT_LEN));
        let displaced = (self.tail.len() + end.len()).saturating_sub(SHA256_OUTPUT_LEN);
        self.context.update(self.tail.drain(..displaced).as_slice());
        self.context.update(body);
        self.tail.extend_from_slice(end);
    }

    /// Returns the checksum if the stream ended with the right one.
    pub fn finish(self) -> Result<Checksum, Fault> {
        if !has_trailer(self.length) {
            return Err(Fault::new(format!("sha256 checksum not found [bytes: {}]", self.length)));
        }
        if self.context.finish().as_ref() != self.tail {
            return Err(super::schema::corrupt("its contents do not match its sha256 checksum"));
        }
        Ok(self.tail.try_into().expect("the tail equals a checksum"))
    }
}

/// Reads a snapshot to its end and checks it. `progress` receives the number of bytes read so far.
pub fn verify(mut snapshot: impl Read, progress: &dyn Fn(u64)) -> Result<Checksum, Fault> {
    let mut verifier = Verifier::default();
    let mut buffer = vec![0; 128 << 10];
    loop {
        match snapshot.read(&mut buffer) {
            Ok(0) => return verifier.finish(),
            Ok(count) => verifier.update(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                return Err(Fault::new(format!(
                    "cannot read at byte {}: {error}",
                    verifier.length
                )));
            }
        }
        progress(verifier.length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailer_is_found_at_any_chunk_size() {
        let database: Vec<u8> = (0..1024).map(|n| (n % 251) as u8).collect();
        let digest = ring::digest::digest(&SHA256, &database);
        let mut file = [&database, digest.as_ref()].concat();
        for chunk_bytes in [1, 7, 31, 32, 33, 1024, 1030, 2000] {
            let mut verifier = Verifier::default();
            file.chunks(chunk_bytes).for_each(|chunk| verifier.update(chunk));
            assert_eq!(verifier.finish().unwrap(), digest.as_ref());
        }
        assert!(verify(&database[..], &|_| {}).unwrap_err().to_string().contains("not found"));
        file[1023] ^= 1;
        assert!(verify(&file[..], &|_| {}).unwrap_err().to_string().contains("do not match"));
    }
}
