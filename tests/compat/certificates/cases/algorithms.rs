//! Rows for key types, hashes, and the signatures of handshakes.

use rustls::SignatureScheme::{self, *};

use super::super::chain::{Fields, Shape};
use super::super::der::{NULL, bit_string, der, oid, sequence};
use super::super::keys::KeyType::{self, *};
use super::super::keys::{pkcs1_oid, pss_identifier};
use super::super::roles::Role;
use super::{Case, invalid, unusual, valid};

const ECDSA_SHA256: SignatureScheme = ECDSA_NISTP256_SHA256;
const ECDSA_SHA384: SignatureScheme = ECDSA_NISTP384_SHA384;
const ECDSA_SHA512: SignatureScheme = ECDSA_NISTP521_SHA512;
const ECDSA: [(&str, SignatureScheme); 3] =
    [("SHA-256", ECDSA_SHA256), ("SHA-384", ECDSA_SHA384), ("SHA-512", ECDSA_SHA512)];
const RSA: [(&str, SignatureScheme); 6] = [
    ("SHA-256", RSA_PKCS1_SHA256),
    ("SHA-384", RSA_PKCS1_SHA384),
    ("SHA-512", RSA_PKCS1_SHA512),
    ("PSS-256", RSA_PSS_SHA256),
    ("PSS-384", RSA_PSS_SHA384),
    ("PSS-512", RSA_PSS_SHA512),
];

/// The rows of this file.
pub fn all() -> Vec<Case> {
    [certificate_signatures(), handshake_signatures(), refused(), unused_keys()].concat()
}

/// Every key type with every algorithm that it can use.
fn combinations() -> Vec<(String, KeyType, SignatureScheme)> {
    let ecdsa =
        [P256, P384, P521].into_iter().flat_map(|key| ECDSA.map(|algorithm| (key, algorithm)));
    let rsa =
        [Rsa(1024), Rsa(2048)].into_iter().flat_map(|key| RSA.map(|algorithm| (key, algorithm)));
    // A salt and a digest of 64 bytes each do not fit in 1024 bits.
    let all = ecdsa
        .chain(rsa)
        .filter(|(key, (_, scheme))| (*key, *scheme) != (Rsa(1024), RSA_PSS_SHA512));
    let mut all: Vec<_> =
        all.map(|(key, (hash, scheme))| (format!("{key:?} {hash}"), key, scheme)).collect();
    all.push(("Ed25519".into(), Ed25519, ED25519));
    all
}

/// The default suite has one combination for each verifying function in all roles and with all
/// faults, and the others as clients.
fn thinned(case: Case, key: KeyType, scheme: SignatureScheme) -> Case {
    let is_sample = matches!(
        (key, scheme),
        (P256 | P384 | P521, ECDSA_SHA512) | (Rsa(1024), RSA_PKCS1_SHA256 | RSA_PSS_SHA256)
    );
    if is_sample { case } else { case.quick_as(&[Role::Client]) }
}

fn certificate_signatures() -> Vec<Case> {
    let row = |(name, key, scheme)| {
        thinned(unusual(format!("CA {name}"), move |c| c.ca_key = (key, scheme)), key, scheme)
    };
    let mut cases: Vec<_> = combinations().into_iter().map(row).collect();
    cases.extend([
        valid("CA Rsa(4096)", |c| c.ca_key = (Rsa(4096), RSA_PKCS1_SHA256))
            .quick_as(&[Role::Client]),
        valid("CA Rsa(8192)", |c| c.ca_key = (Rsa(8192), RSA_PKCS1_SHA256)).quick_as(&[]),
        // The limit of 8192 bits applies only to what the remote side presents.
        unusual("CA Rsa(8256)", |c| c.ca_key = (Rsa(8256), RSA_PKCS1_SHA256))
            .quick_as(&[Role::Client]),
        unusual("PSS without NULL", |c| {
            c.ca_key = (Rsa(2048), RSA_PSS_SHA256);
            c.leaf_patch = Some(|f| set_algorithm(f, pss_identifier(RSA_PSS_SHA256, &[], 32)));
        })
        .quick_as(&[Role::Client]),
        valid("PKCS1 without NULL", |c| {
            c.ca_key = (Rsa(2048), RSA_PKCS1_SHA256);
            c.leaf_patch = Some(|f| set_algorithm(f, sequence(&[&pkcs1_oid(11)])));
        })
        .quick_as(&[Role::Client]),
        // The signature of a trust anchor is not verified.
        valid("root signed with SHA-1", |c| {
            c.root_patch = Some(|f| set_algorithm(f, sequence(&[&pkcs1_oid(5), NULL])))
        }),
    ]);
    cases
}

fn handshake_signatures() -> Vec<Case> {
    let row = |(name, key, scheme)| {
        thinned(unusual(format!("TLS12 {name}"), move |c| c.tls12_with(key, scheme)), key, scheme)
    };
    let mut cases: Vec<_> = combinations().into_iter().map(row).collect();
    cases.extend([
        valid("leaf P384", |c| c.leaf_with(P384)).loaded(),
        unusual("leaf P521", |c| c.leaf_with(P521)).loaded(),
        valid("leaf Ed25519", |c| c.leaf_with(Ed25519)).loaded(),
        unusual("leaf Rsa(1024)", |c| c.leaf_with(Rsa(1024))),
        valid("leaf Rsa(2048)", |c| c.leaf_with(Rsa(2048))).loaded(),
        valid("leaf Rsa(4096)", |c| c.leaf_with(Rsa(4096))).quick_as(&[]).loaded(),
        valid("leaf Rsa(8192)", |c| c.leaf_with(Rsa(8192))).quick_as(&[Role::Client]).loaded(),
        invalid("TLS13 with the hash of another curve", |c| c.leaf_key = (P256, ECDSA_SHA384))
            .quick_as(&[Role::Client]),
        invalid("TLS13 with PKCS1", |c| c.leaf_key = (Rsa(2048), RSA_PKCS1_SHA256)),
        invalid("TLS12 with SHA-1", |c| c.tls12_with(Rsa(2048), RSA_PKCS1_SHA1)),
    ]);
    cases
}

fn refused() -> Vec<Case> {
    vec![
        invalid("ECDSA with SHA-1", |c| c.ca_key = (P256, ECDSA_SHA1_Legacy))
            .logs("leaf\" is signed with an insecure or unsupported algorithm (ECDSA-SHA1)"),
        invalid("RSA with SHA-1", |c| c.ca_key = (Rsa(2048), RSA_PKCS1_SHA1))
            .quick_as(&[Role::Client]),
        invalid("PSS with another salt length", |c| {
            c.ca_key = (Rsa(2048), RSA_PSS_SHA256);
            c.leaf_patch = Some(|f| set_algorithm(f, pss_identifier(RSA_PSS_SHA256, NULL, 20)));
        })
        .quick_as(&[Role::Client]),
        invalid("Ed25519 with parameters", |c| {
            c.ca_key = (Ed25519, ED25519);
            c.leaf_patch = Some(|f| set_algorithm(f, sequence(&[&oid(&[1, 3, 101, 112]), NULL])));
        })
        .quick_as(&[Role::Client]),
        invalid("algorithm of another key type", |c| {
            c.leaf_patch = Some(|f| set_algorithm(f, sequence(&[&pkcs1_oid(11), NULL])));
        })
        .quick_as(&[Role::Client]),
        invalid("two algorithms", |c| {
            c.leaf_patch = Some(|f| f.algorithm = sequence(&[&oid(&[1, 2, 840, 10045, 4, 3, 3])]))
        })
        .logs("leaf\" has a malformed signature algorithm"),
        invalid("CA Rsa(512)", |c| c.ca_key = (Rsa(512), RSA_PKCS1_SHA256))
            .logs("root\" has an unsupported key (RSA with 512 bits)"),
        invalid("leaf Rsa(512)", |c| c.tls12_with(Rsa(512), RSA_PKCS1_SHA256)),
        invalid("leaf Rsa(8256)", |c| c.leaf_with(Rsa(8256))).quick_as(&[]),
    ]
}

/// Go parses the key of a presented certificate even if it is not on the path.
fn unused_keys() -> Vec<Case> {
    let extra = |name: &str, patch| invalid(name, move |c| c.shape = Shape::ExtraPresented(patch));
    let cases = [
        extra("unused key of an unknown type", |f| f.key = public_key(&[&oid(&[1, 2, 3])], &[1]))
            .only_as(&Role::ALL),
        extra("unused key of 8192 bits", |f| f.key = rsa_key(NULL, &[&[0x00], &[0xff; 1024]]))
            .only_as(&Role::ALL),
        extra("unused key of 8193 bits", |f| f.key = rsa_key(NULL, &[&[0x01], &[0xff; 1024]]))
            .logs("extra\" has an unsupported key (RSA with 8193 bits)"),
        extra("unused negative modulus", |f| f.key = rsa_key(NULL, &[&[0x81; 256]])),
        extra("unused RSA key without NULL", |f| f.key = rsa_key(&[], &[&[0x41; 256]])),
        extra("unused key on secp256k1", |f| {
            f.key =
                public_key(&[&oid(&[1, 2, 840, 10045, 2, 1]), &oid(&[1, 3, 132, 0, 10])], &[4; 65]);
        })
        .logs("extra\" has an unsupported key (ECDSA on secp256k1)"),
        extra("unused key off its curve", |f| *f.key.last_mut().unwrap() ^= 1)
            .logs("extra\" has a malformed public key"),
        extra("unused short Ed25519 key", |f| {
            f.key = public_key(&[&oid(&[1, 3, 101, 112])], &[1; 31])
        }),
    ];
    cases.into_iter().map(|case| case.quick_as(&[Role::Client, Role::OutboundPeer])).collect()
}

fn set_algorithm(fields: &mut Fields, identifier: Vec<u8>) {
    fields.outer_algorithm.clone_from(&identifier);
    fields.algorithm = identifier;
}

fn public_key(algorithm: &[&[u8]], key: &[u8]) -> Vec<u8> {
    sequence(&[&sequence(algorithm), &bit_string(key)])
}

fn rsa_key(parameters: &[u8], modulus: &[&[u8]]) -> Vec<u8> {
    public_key(&[&pkcs1_oid(1), parameters], &sequence(&[&der(0x02, modulus), &[0x02, 1, 3]]))
}
