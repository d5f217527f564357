//! Fuzzes the TLS certificate, key, CA and CRL files, and the handshake.
//!
//! Input: how each of the four files is generated, then the bytes that the client sends.

use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;

use bramble_core::config::{Tls, TlsVersion};
use bramble_core::net::stream::Stream;
use bramble_core::net::tls::TlsAcceptor;
use futures_lite::future::block_on;
use tempfile::TempDir;

use super::input::Input;
use super::pipe::pipe;

static DIR: LazyLock<TempDir> = LazyLock::new(super::memory_dir);

/// Valid files, generated for this test and used nowhere else.
const FILES: [(&str, &[u8]); 4] = [
    ("cert.pem", include_bytes!("tls_files/cert.pem")),
    ("key.pem", include_bytes!("tls_files/key.pem")),
    ("ca.pem", include_bytes!("tls_files/ca.pem")),
    ("crl.pem", include_bytes!("tls_files/crl.pem")),
];

pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let [cert_file, key_file, trusted_ca_file, crl_file] =
        FILES.map(|(name, valid)| file(name, valid, &mut input));
    let tls = Tls {
        client_cert_auth: trusted_ca_file.is_some(),
        cert_file,
        key_file,
        trusted_ca_file,
        crl_file,
        min_version: TlsVersion::Tls12,
        max_version: TlsVersion::Tls13,
        ..Tls::default()
    };
    match TlsAcceptor::new(&tls) {
        Err(fault) => {
            let text = fault.to_string();
            let named =
                FILES.iter().any(|(name, _)| text.contains(name)) || text.contains("--cert-file");
            assert!(named, "{text:?} names no file");
        }
        Ok(acceptor) => {
            let (client, server_end) = pipe();
            client.write(input.rest());
            client.finish();
            // The fuzzer has no key with which to complete the handshake, so it must fail without
            // hanging.
            assert!(block_on(acceptor.accept(Stream::new(server_end), None)).is_err());
        }
    }
}

/// Writes the valid file, a mutated copy or arbitrary bytes, and returns the path. Returns `None`
/// to leave the option unset.
fn file(name: &str, valid: &[u8], input: &mut Input<'_>) -> Option<PathBuf> {
    let text = match input.byte() % 8 {
        0 => return None,
        1 => input.chunk().to_vec(),
        2 | 3 => {
            let mut text = valid.to_vec();
            for _ in 0..=input.byte() % 4 {
                let at = usize::from(input.u16()) % text.len();
                text[at] = input.byte();
            }
            text
        }
        _ => valid.to_vec(),
    };
    let path = DIR.path().join(format!("{:?}-{name}", std::thread::current().id()));
    fs::write(&path, text).expect("write the temporary file");
    Some(path)
}
