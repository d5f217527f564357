//! Summarises the demands of a client listener, so that two members can tell whether one may stand
//! in for the other.

use ring::digest::{Context, SHA256};

use super::{files, x509};
use crate::config::Tls;

/// The names under which a client reaches its own host.
const LOOPBACK_NAMES: [&str; 3] = ["127.0.0.1", "::1", "localhost"];

/// A SHA-256 digest. Listeners with the same one admit the same clients as the same users, and
/// their certificates are valid for the same loopback names. Members exchange it, so its input is
/// part of the peer protocol.
pub(crate) type AccessPolicy = [u8; 32];

/// Reads the files of `tls`. Returns `None` if no other listener could take this one's local
/// clients.
pub(super) fn read(tls: &Tls) -> Option<AccessPolicy> {
    // The pattern is exhaustive, so that a new setting needs a decision here.
    let Tls {
        cert_file,
        trusted_ca_file,
        client_cert_auth,
        auto_tls,
        allowed_hostnames,
        allowed_cns,
        cipher_suites,
        min_version,
        max_version,
        crl_file: _,
        key_file: _,
        client_cert_file: _,
        client_key_file: _,
        self_signed_validity_years: _,
        skip_client_san_verification: _,
    } = tls;
    let chain = files::certificates("certificate", cert_file.as_ref()?).ok()?;
    let names: Vec<&str> = LOOPBACK_NAMES
        .into_iter()
        .filter(|name| x509::verify_hostname(&chain[0], name).is_ok())
        .collect();
    // A client that trusts one member's self-signed certificate does not trust another's.
    if names.is_empty() || *auto_tls {
        return None;
    }
    let cas =
        trusted_ca_file.as_ref().map(|file| files::certificates("CA", file)).transpose().ok()?;
    let mut digest = Context::new(&SHA256);
    digest.update(&[u8::from(*client_cert_auth), *min_version as u8, *max_version as u8]);
    add_set(&mut digest, &names);
    add_set(&mut digest, &cas.unwrap_or_default());
    add_set(&mut digest, &files::revocations(tls).ok()?.entries());
    for list in [allowed_hostnames, allowed_cns, cipher_suites] {
        add_set(&mut digest, list);
    }
    digest.finish().as_ref().try_into().ok()
}

/// Adds `items` regardless of their order.
fn add_set(digest: &mut Context, items: &[impl AsRef<[u8]>]) {
    let items: std::collections::BTreeSet<&[u8]> = items.iter().map(AsRef::as_ref).collect();
    digest.update(&(items.len() as u64).to_be_bytes());
    for item in items {
        digest.update(&(item.len() as u64).to_be_bytes());
        digest.update(item);
    }
}
