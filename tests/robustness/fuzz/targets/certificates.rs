//! Fuzzes the parsing of certificates and the verification of chains, through a TLS handshake.
//!
//! Input: chunks with the `TBSCertificate` contents of the trusted CA, the leaf and the
//! intermediates. The target signs them, so that mutations get past the signatures to the rules of
//! path validation. The corpus uses the Ed25519 key of [`SEED`] for every certificate on a path.

use std::fs;
use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bramble_core::config::{Tls, TlsVersion};
use bramble_core::net::tls::client_config;
use ring::signature::Ed25519KeyPair;
use rustls::crypto::ring::sign;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ConnectionCommon, ServerConfig, ServerConnection};
use tempfile::TempDir;

use super::input::Input;

static DIR: LazyLock<TempDir> = LazyLock::new(super::memory_dir);

const SEED: [u8; 32] = [1; 32];
/// The seed of a key that no certificate holds.
const FORGER_SEED: [u8; 32] = [2; 32];
/// The bytes before the seed in the PKCS #8 encoding of an Ed25519 key (RFC 8410 §7).
const PKCS8_PREFIX: [u8; 16] = [0x30, 46, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 34, 4, 32];
/// Keeps a chain within the size of one handshake message.
const MAX_INPUT_BYTES: usize = 32 * 1024;
const MAX_INTERMEDIATES: usize = 16;

pub fn run(data: &[u8]) {
    is_accepted(data);
}

/// Whether Bramble's client accepts the chain for `pi.home.test`. Panics if it also accepts the
/// chain with a forged leaf.
pub fn is_accepted(data: &[u8]) -> bool {
    let mut input = Input::new(&data[..data.len().min(MAX_INPUT_BYTES)]);
    let root = input.chunk();
    let leaf = input.chunk();
    let mut chain = vec![certificate(leaf, &SEED)];
    while !input.is_empty() && chain.len() <= MAX_INTERMEDIATES {
        chain.push(certificate(input.chunk(), &SEED));
    }
    let Some(client) = trusting(&certificate(root, &SEED)) else { return false };
    if let Err(error) = handshake(client.clone(), &chain) {
        let text = error.to_string();
        assert!(!text.contains(char::is_control), "{text:?} is not safe for a terminal");
        return false;
    }
    chain[0] = certificate(leaf, &FORGER_SEED);
    assert!(handshake(client, &chain).is_err(), "a forged leaf is accepted");
    true
}

fn trusting(root: &[u8]) -> Option<Arc<ClientConfig>> {
    let path = DIR.path().join(format!("{:?}-ca.pem", std::thread::current().id()));
    let pem = format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        BASE64_STANDARD.encode(root)
    );
    fs::write(&path, pem).expect("write the temporary file");
    let version = TlsVersion::Tls13;
    client_config(&Tls {
        trusted_ca_file: Some(path),
        min_version: version,
        max_version: version,
        ..Tls::default()
    })
    .ok()
}

/// Runs a handshake in memory up to the client's verdict.
fn handshake(client: Arc<ClientConfig>, chain: &[Vec<u8>]) -> Result<(), rustls::Error> {
    let key = sign::any_eddsa_type(&[&PKCS8_PREFIX[..], &SEED].concat().into())
        .expect("the key is valid");
    let identity = CertifiedKey::new(chain.iter().cloned().map(Into::into).collect(), key);
    #[allow(deprecated, reason = "the product uses ring too")]
    let provider = rustls::crypto::ring::default_provider();
    let server = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?;
    let server =
        server.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    let mut server = ServerConnection::new(Arc::new(server))?;
    let mut client =
        ClientConnection::new(client, "pi.home.test".try_into().expect("the name is valid"))?;
    transfer(&mut client, &mut server).expect("the server accepts the client's hello");
    transfer(&mut server, &mut client)?;
    assert!(!client.is_handshaking(), "the client gave no verdict");
    Ok(())
}

fn transfer<A, B>(
    from: &mut ConnectionCommon<A>,
    to: &mut ConnectionCommon<B>,
) -> Result<(), rustls::Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).expect("write to memory");
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).expect("read from memory");
        to.process_new_packets()?;
    }
    Ok(())
}

/// Signs the content of a `TBSCertificate` with Ed25519.
fn certificate(content: &[u8], seed: &[u8; 32]) -> Vec<u8> {
    const ED25519: &[u8] = &[0x30, 5, 6, 3, 0x2b, 0x65, 0x70];
    const BIT_STRING_OF_64_BYTES: &[u8] = &[0x03, 65, 0];
    let signed = sequence(content);
    let signature =
        Ed25519KeyPair::from_seed_unchecked(seed).expect("any seed is valid").sign(&signed);
    sequence(&[&signed, ED25519, BIT_STRING_OF_64_BYTES, signature.as_ref()].concat())
}

fn sequence(content: &[u8]) -> Vec<u8> {
    let header = match u16::try_from(content.len()).expect("the input is truncated").to_be_bytes() {
        [0, low @ ..0x80] => vec![0x30, low],
        [0, low] => vec![0x30, 0x81, low],
        [high, low] => vec![0x30, 0x82, high, low],
    };
    [&header, content].concat()
}
