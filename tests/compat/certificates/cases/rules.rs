//! Rows for the shapes of chains and the rules of path validation.

use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, CodeSigning, ServerAuth};
use rcgen::KeyUsagePurpose::{DigitalSignature, KeyAgreement, KeyCertSign};
use rcgen::{BasicConstraints, CertificateParams, IsCa, SanType, date_time_ymd};

use super::super::chain::Shape;
use super::super::der::{der, sequence};
use super::super::roles::Role;
use super::{CLIENTS, Case, SERVERS, dns, expire, extend, invalid, unusual, uri, valid};

/// The rows of this file.
pub fn all() -> Vec<Case> {
    [shapes(), validity(), issuers(), purposes(), name_constraints(), policies()].concat()
}

fn shapes() -> Vec<Case> {
    vec![
        valid("plain", |_| {}).loaded(),
        valid("full chain", |c| {
            c.intermediate().key_usages = vec![KeyCertSign];
            c.shape = Shape::RootPresented;
        }),
        valid("trusted intermediate", |c| {
            c.intermediate();
            c.shape = Shape::IssuerTrusted;
        }),
        valid("trusted leaf", |c| c.shape = Shape::LeafTrusted),
        unusual("self-signed", |c| c.shape = Shape::SelfSigned),
        unusual("self-signed CA", |c| (c.shape, c.leaf.is_ca) = (Shape::SelfSigned, c.root.is_ca))
            .loaded(),
        unusual("ten intermediates", |c| (0..10).for_each(|_| _ = c.intermediate())),
        valid("disordered chain", |c| {
            (0..3).for_each(|_| _ = c.intermediate());
            c.shape = Shape::Disordered;
        }),
        invalid("missing intermediate", |c| {
            c.intermediate();
            c.shape = Shape::Incomplete;
        }),
        // The decoys, the intermediate and the root are the candidates.
        valid("100 candidates", |c| {
            c.intermediate();
            c.shape = Shape::Decoys(98);
        })
        .quick_as(&[Role::Client]),
        invalid("101 candidates", |c| {
            c.intermediate();
            c.shape = Shape::Decoys(99);
        })
        .quick_as(&[Role::Client])
        .logs("leaf\" has more than 100 candidate issuers"),
        invalid("wrong signer", |c| c.has_wrong_signer = true),
        invalid("wrong key", |c| c.has_wrong_leaf_key = true),
        invalid("garbage after the leaf", |c| c.shape = Shape::GarbagePresented),
        valid("wrong address", |c| {
            c.leaf.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 2].into())]
        })
        .only_as(&[Role::Client]),
        valid("address as a DNS name", |c| c.leaf.subject_alt_names = vec![dns("127.0.0.1")])
            .only_as(CLIENTS),
        valid("IPv4-mapped address", |c| {
            c.leaf.subject_alt_names = vec![SanType::IpAddress("::ffff:127.0.0.1".parse().unwrap())]
        })
        .by_oracle_as(&[]),
        valid("no names", |c| c.leaf.subject_alt_names.clear()).only_as(CLIENTS),
    ]
}

fn validity() -> Vec<Case> {
    vec![
        invalid("expired root", |c| expire(&mut c.root))
            .logs("root\" expired at 2021-01-01T00:00:00Z"),
        invalid("future root", |c| c.root.not_before = date_time_ymd(3000, 1, 1))
            .logs("root\" is not valid before 3000"),
        invalid("expired intermediate", |c| expire(c.intermediate())).logs("ca1\" expired"),
        invalid("expired leaf", |c| expire(&mut c.leaf)),
        invalid("future leaf", |c| c.leaf.not_before = date_time_ymd(3000, 1, 1)),
        invalid("expired trusted leaf", |c| {
            expire(&mut c.leaf);
            c.shape = Shape::LeafTrusted;
        }),
        valid("renewal after expired root", |c| {
            c.renewals.push(c.root.clone());
            expire(&mut c.root);
            c.shape = Shape::RootPresented;
        }),
        valid("renewal before expired root", |c| {
            c.renewals.push(c.root.clone());
            expire(&mut c.renewals[0]);
        }),
        invalid("renewal with another key", |c| {
            c.renewals.push(c.root.clone());
            expire(&mut c.renewals[0]);
            c.has_wrong_signer = true;
        })
        .logs("root\" expired"),
    ]
}

fn issuers() -> Vec<Case> {
    vec![
        invalid("root with CA:FALSE", |c| c.root.is_ca = IsCa::ExplicitNoCa)
            .logs("root\" is not a CA"),
        invalid("root without basic constraints", |c| c.root.is_ca = IsCa::NoCa)
            .logs("root\" is not a CA"),
        invalid("intermediate with CA:FALSE", |c| c.intermediate().is_ca = IsCa::ExplicitNoCa)
            .logs("ca1\" is not a CA"),
        invalid("root without keyCertSign", |c| c.root.key_usages = vec![DigitalSignature])
            .logs("root\" may not sign"),
        invalid("intermediate without keyCertSign", |c| {
            c.intermediate().key_usages = vec![DigitalSignature]
        })
        .logs("ca1\" may not sign"),
        valid("path at the limit", |c| {
            c.root.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
            c.intermediate().is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        }),
        invalid("path too long for the root", |c| {
            c.root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            c.intermediate();
        })
        .logs("root\" allows at most 0"),
        invalid("path too long for an intermediate", |c| {
            c.intermediate().is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            c.intermediate();
        })
        .logs("ca1\" allows at most 0"),
        unusual("leaf with CA:TRUE", |c| c.leaf.is_ca = c.root.is_ca).loaded(),
        // Go does not look at the key usage of a leaf.
        valid("leaf without digitalSignature", |c| c.leaf.key_usages = vec![KeyAgreement]),
    ]
}

fn purposes() -> Vec<Case> {
    vec![
        valid("root for servers", |c| c.root.extended_key_usages = vec![ServerAuth])
            .only_as(SERVERS)
            .logs("root\" is not for clientAuth"),
        valid("root for clients", |c| c.root.extended_key_usages = vec![ClientAuth])
            .only_as(CLIENTS),
        valid("root for anything", |c| {
            c.root.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any]
        }),
        invalid("intermediate for code", |c| {
            c.intermediate().extended_key_usages = vec![CodeSigning]
        })
        .logs("ca1\" is not for"),
        valid("leaf for servers", |c| c.leaf.extended_key_usages = vec![ServerAuth])
            .only_as(SERVERS)
            .logs("leaf\" is not for"),
        valid("trusted leaf for servers", |c| {
            c.leaf.extended_key_usages = vec![ServerAuth];
            c.shape = Shape::LeafTrusted;
        })
        .only_as(SERVERS),
        unusual("leaf for anything", |c| {
            c.leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any]
        }),
        unusual("intermediate for anything", |c| {
            c.intermediate().extended_key_usages = vec![ExtendedKeyUsagePurpose::Any]
        }),
        unusual("empty list of usages", |c| {
            extend(&mut c.leaf, &[2, 5, 29, 37], false, sequence(&[]))
        }),
        invalid("leaf for an unknown usage", |c| {
            c.leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::Other(vec![1, 2, 3])]
        }),
        valid("nested usages", |c| {
            c.root.extended_key_usages = vec![ClientAuth, ServerAuth];
            c.intermediate().extended_key_usages = vec![ClientAuth, CodeSigning];
            c.leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
        })
        .only_as(CLIENTS),
    ]
}

fn name_constraints() -> Vec<Case> {
    vec![
        valid("permitted names", |c| {
            constrain(
                &mut c.root,
                PERMITTED,
                &[(DNS, b"home.test"), (IP, &[127, 0, 0, 0, 255, 0, 0, 0])],
            );
            c.leaf.subject_alt_names.extend([dns("pi.HOME.test"), uri("spiffe://other.test/pi")]);
        }),
        invalid("address not permitted", |c| {
            constrain(&mut c.root, PERMITTED, &[(IP, &[10, 0, 0, 0, 255, 0, 0, 0])])
        })
        .logs("root\" has name constraints"),
        valid("range with host bits", |c| {
            constrain(&mut c.root, PERMITTED, &[(IP, &[127, 0, 0, 9, 255, 0, 0, 0])])
        }),
        valid("second range with host bits", |c| {
            constrain(
                &mut c.root,
                PERMITTED,
                &[(IP, &[10, 0, 0, 0, 255, 0, 0, 0]), (IP, &[127, 0, 0, 9, 255, 0, 0, 0])],
            );
        }),
        invalid("host not permitted", |c| {
            constrain(c.intermediate(), PERMITTED, &[(DNS, b"home.test")]);
            c.leaf.subject_alt_names.push(dns("myhome.test"));
        })
        .logs("ca1\" has name constraints"),
        invalid("wildcard over an excluded host", |c| {
            constrain(&mut c.root, EXCLUDED, &[(DNS, b"pi.home.test")]);
            c.leaf.subject_alt_names.push(dns("*.home.test"));
        }),
        invalid("excluded email", |c| {
            constrain(&mut c.root, EXCLUDED, &[(EMAIL, b"home.test")]);
            c.leaf.subject_alt_names.push(SanType::Rfc822Name("pi@home.test".try_into().unwrap()));
        }),
        unusual("quoted email", |c| {
            constrain(&mut c.root, PERMITTED, &[(EMAIL, b"pi@home.test")]);
            c.leaf
                .subject_alt_names
                .push(SanType::Rfc822Name("\"p\\i\"@home.test".try_into().unwrap()));
        }),
        invalid("excluded quoted email", |c| {
            constrain(&mut c.root, EXCLUDED, &[(EMAIL, b"pi@home.test")]);
            c.leaf
                .subject_alt_names
                .push(SanType::Rfc822Name("\"pi\"@home.test".try_into().unwrap()));
        }),
        invalid("wildcard over an excluded URI", |c| {
            constrain(&mut c.root, EXCLUDED, &[(URI, b"pi.home.test")]);
            c.leaf.subject_alt_names.push(uri("spiffe://*.home.test/"));
        }),
        invalid("IPv4-mapped address in an IPv6 range", |c| {
            constrain(&mut c.root, PERMITTED, &[(IP, &[0; 8]), (IP, &[0; 32])]);
            c.leaf.subject_alt_names.push(SanType::IpAddress("::ffff:10.0.0.1".parse().unwrap()));
        }),
        invalid("URI without a host", |c| {
            constrain(&mut c.root, PERMITTED, &[(DNS, b"home.test")]);
            c.leaf.subject_alt_names.push(uri("urn:pi"));
        })
        .logs("root\" has name constraints"),
        invalid("constraint of an unsupported form", |c| {
            constrain(&mut c.root, EXCLUDED, &[(REGISTERED_ID, &[42, 3])])
        })
        .logs("root\" has the unhandled critical extension 2.5.29.30"),
    ]
}

fn policies() -> Vec<Case> {
    vec![
        valid("required policy", |c| {
            require_policy(c.intermediate(), 1);
            assert_policy(&mut c.leaf, 1);
        }),
        invalid("missing policy", |c| require_policy(c.intermediate(), 1))
            .logs("leaf\" violates the policy constraints"),
        invalid("other policy", |c| {
            require_policy(c.intermediate(), 1);
            assert_policy(&mut c.leaf, 2);
        }),
        valid("mapped policy", |c| {
            map_policy(c.intermediate(), 1, 2);
            assert_policy(&mut c.leaf, 2);
        }),
        invalid("policy mapped away", |c| {
            map_policy(c.intermediate(), 1, 2);
            assert_policy(&mut c.leaf, 1);
        }),
        unusual("critical policy", |c| {
            extend(&mut c.leaf, &[2, 5, 29, 32], true, sequence(&[&sequence(&[&policy(1)])]))
        })
        .loaded(),
        valid("root that requires a policy", |c| require_policy(&mut c.root, 1)),
    ]
}

// Tags of RFC 5280 §4.2.1.6 and §4.2.1.10.
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const IP: u8 = 0x87;
const REGISTERED_ID: u8 = 0x88;
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;

fn constrain(ca: &mut CertificateParams, kind: u8, bases: &[(u8, &[u8])]) {
    let subtrees: Vec<u8> =
        bases.iter().flat_map(|(tag, base)| sequence(&[&der(*tag, &[base])])).collect();
    extend(ca, &[2, 5, 29, 30], true, sequence(&[&der(kind, &[&subtrees])]));
}

/// The OID 1.2.`number`.
fn policy(number: u8) -> Vec<u8> {
    der(0x06, &[&[42, number]])
}

fn assert_policy(params: &mut CertificateParams, number: u8) {
    extend(params, &[2, 5, 29, 32], false, sequence(&[&sequence(&[&policy(number)])]));
}

/// Asserts a policy, and sets `requireExplicitPolicy` to 0.
fn require_policy(ca: &mut CertificateParams, number: u8) {
    assert_policy(ca, number);
    extend(ca, &[2, 5, 29, 36], false, sequence(&[&der(0x80, &[&[0]])]));
}

fn map_policy(ca: &mut CertificateParams, from: u8, to: u8) {
    require_policy(ca, from);
    extend(ca, &[2, 5, 29, 33], false, sequence(&[&sequence(&[&policy(from), &policy(to)])]));
}
