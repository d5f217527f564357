//! The table of chains, each with etcd's verdict.

use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, CodeSigning, ServerAuth};
use rcgen::KeyUsagePurpose::{DigitalSignature, KeyCertSign};
use rcgen::{BasicConstraints, CertificateParams, CustomExtension, IsCa, SanType, date_time_ymd};

use super::chain::{Chain, Shape, der, sequence};
use super::roles::Role;

/// One row of the table.
pub struct Case {
    /// Also the prefix of the chain's common names.
    pub name: &'static str,
    /// The certificates.
    pub chain: Chain,
    /// The roles in which etcd accepts the chain.
    pub valid_as: &'static [Role],
    /// Whether Bramble rejects the chain in every role, although etcd does not.
    pub is_unsupported: bool,
    /// The text that Bramble logs after `certificate "CN={name} `, if it names a certificate.
    pub logged: Option<&'static str>,
}

fn valid(name: &'static str, change: fn(&mut Chain)) -> Case {
    let mut chain = Chain::new(name);
    change(&mut chain);
    Case { name, chain, valid_as: &Role::ALL, is_unsupported: false, logged: None }
}

fn invalid(name: &'static str, change: fn(&mut Chain)) -> Case {
    valid(name, change).only_as(&[])
}

impl Case {
    fn only_as(self, valid_as: &'static [Role]) -> Case {
        Case { valid_as, ..self }
    }

    fn logs(self, text: &'static str) -> Case {
        Case { logged: Some(text), ..self }
    }

    fn unsupported(self) -> Case {
        Case { is_unsupported: true, ..self }
    }
}

const CLIENTS: &[Role] = &[Role::Client, Role::InboundPeer];
const SERVERS: &[Role] = &[Role::Server, Role::OutboundPeer];

/// All rows.
pub fn all() -> Vec<Case> {
    [shapes(), validity(), issuers(), purposes(), name_constraints(), policies(), encodings()].into_iter().flatten().collect()
}

fn shapes() -> Vec<Case> {
    vec![
        valid("plain", |_| {}),
        valid("P-384", |c| c.algorithm = &rcgen::PKCS_ECDSA_P384_SHA384),
        valid("Ed25519", |c| c.algorithm = &rcgen::PKCS_ED25519),
        valid("full chain", |c| {
            c.intermediate().key_usages = vec![KeyCertSign];
            c.shape = Shape::RootPresented;
        }),
        valid("trusted intermediate", |c| {
            c.intermediate();
            c.shape = Shape::IssuerTrusted;
        }),
        valid("trusted leaf", |c| c.shape = Shape::LeafTrusted),
        invalid("wrong signer", |c| c.shape = Shape::WrongRootKey),
        invalid("garbage after the leaf", |c| c.shape = Shape::GarbagePresented),
        valid("wrong address", |c| c.leaf.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 2].into())])
            .only_as(&[Role::Client]),
    ]
}

fn validity() -> Vec<Case> {
    vec![
        invalid("expired root", |c| expire(&mut c.root)).logs("root\" expired at 2021-01-01T00:00:00Z"),
        invalid("future root", |c| c.root.not_before = date_time_ymd(3000, 1, 1)).logs("root\" is not valid before 3000"),
        invalid("expired intermediate", |c| expire(c.intermediate())).logs("ca1\" expired"),
        invalid("expired leaf", |c| expire(&mut c.leaf)),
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
            c.shape = Shape::WrongRootKey;
        })
        .logs("root\" expired"),
    ]
}

fn issuers() -> Vec<Case> {
    vec![
        invalid("root with CA:FALSE", |c| c.root.is_ca = IsCa::ExplicitNoCa).logs("root\" is not a CA"),
        invalid("root without basic constraints", |c| c.root.is_ca = IsCa::NoCa).logs("root\" is not a CA"),
        invalid("intermediate with CA:FALSE", |c| c.intermediate().is_ca = IsCa::ExplicitNoCa).logs("ca1\" is not a CA"),
        invalid("root without keyCertSign", |c| c.root.key_usages = vec![DigitalSignature]).logs("root\" may not sign"),
        invalid("intermediate without keyCertSign", |c| c.intermediate().key_usages = vec![DigitalSignature])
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
        valid("leaf with CA:TRUE", |c| c.leaf.is_ca = c.root.is_ca).unsupported(),
    ]
}

fn purposes() -> Vec<Case> {
    vec![
        valid("root for servers", |c| c.root.extended_key_usages = vec![ServerAuth])
            .only_as(SERVERS)
            .logs("root\" is not for clientAuth"),
        valid("root for clients", |c| c.root.extended_key_usages = vec![ClientAuth]).only_as(CLIENTS),
        valid("root for anything", |c| c.root.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any]),
        invalid("intermediate for code", |c| c.intermediate().extended_key_usages = vec![CodeSigning]).logs("ca1\" is not for"),
        valid("leaf for servers", |c| c.leaf.extended_key_usages = vec![ServerAuth]).only_as(SERVERS).logs("leaf\" is not for"),
        valid("trusted leaf for servers", |c| {
            c.leaf.extended_key_usages = vec![ServerAuth];
            c.shape = Shape::LeafTrusted;
        })
        .only_as(SERVERS),
        valid("leaf for anything", |c| c.leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any]).unsupported(),
    ]
}

fn name_constraints() -> Vec<Case> {
    vec![
        valid("permitted names", |c| {
            constrain(&mut c.root, PERMITTED, &[(DNS, b"home.test"), (IP, &[127, 0, 0, 0, 255, 0, 0, 0])]);
            c.leaf.subject_alt_names.extend([dns("pi.HOME.test"), uri("spiffe://other.test/pi")]);
        }),
        invalid("address not permitted", |c| constrain(&mut c.root, PERMITTED, &[(IP, &[10, 0, 0, 0, 255, 0, 0, 0])]))
            .logs("root\" has name constraints"),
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
        invalid("URI without a host", |c| {
            constrain(&mut c.root, PERMITTED, &[(DNS, b"home.test")]);
            c.leaf.subject_alt_names.push(uri("urn:pi"));
        })
        .logs("root\" has name constraints"),
        invalid("constraint of an unsupported form", |c| constrain(&mut c.root, EXCLUDED, &[(REGISTERED_ID, &[42, 3])]))
            .logs("root\" has the unhandled critical extension 2.5.29.30"),
    ]
}

fn policies() -> Vec<Case> {
    vec![
        valid("required policy", |c| {
            require_policy(c.intermediate(), 1);
            assert_policy(&mut c.leaf, 1);
        }),
        invalid("missing policy", |c| require_policy(c.intermediate(), 1)).logs("leaf\" violates the policy constraints"),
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
        valid("root that requires a policy", |c| require_policy(&mut c.root, 1)),
    ]
}

fn encodings() -> Vec<Case> {
    vec![
        valid("root with an unknown extension", |c| extend(&mut c.root, &[1, 2, 3], false, sequence(&[]))),
        invalid("critical root extension", |c| extend(&mut c.root, &[1, 2, 3], true, sequence(&[])))
            .logs("root\" has the unhandled critical extension 1.2.3"),
        invalid("critical leaf extension", |c| extend(&mut c.leaf, &[1, 2, 3], true, sequence(&[]))).logs("leaf\" has the unh"),
        invalid("critical trusted leaf extension", |c| {
            extend(&mut c.leaf, &[1, 2, 3], true, sequence(&[]));
            c.shape = Shape::LeafTrusted;
        }),
        invalid("repeated extension", |c| (0..2).for_each(|_| extend(&mut c.leaf, &[1, 2, 3], false, sequence(&[])))),
        invalid("malformed key usage", |c| extend(&mut c.leaf, &[2, 5, 29, 15], false, sequence(&[]))),
        invalid("malformed URI", |c| c.leaf.subject_alt_names.push(uri("https://home..test/"))),
        invalid("URI with a bad port", |c| c.leaf.subject_alt_names.push(uri("https://home.test:x/"))),
        invalid("URI with a bad escape", |c| c.leaf.subject_alt_names.push(uri("https://home.test/%zz"))),
        invalid("URI with a bad scheme", |c| c.leaf.subject_alt_names.push(uri("1a://home.test/"))),
        valid("URIs", |c| {
            let uris = ["urn:uuid:1", "https://pi@home.test:1/a%20b?c=%#d", "https://[::1]:1", "file:///a", "pi"];
            c.leaf.subject_alt_names.extend(uris.map(uri));
        }),
        // The serial number follows five bytes of version and two of tag and length.
        invalid("negative serial", |c| {
            c.leaf.serial_number = Some(1.into());
            c.leaf_patch = Some(|tbs| tbs[7] = 0x81);
        })
        .logs("leaf\" has a malformed serial number"),
        valid("version 1 root", |c| {
            c.root.is_ca = IsCa::NoCa;
            c.root_patch = Some(remove_version);
        }),
        valid("version 1 leaf", |c| {
            c.leaf.subject_alt_names.clear();
            c.leaf_patch = Some(remove_version);
        })
        .only_as(CLIENTS)
        .unsupported(),
    ]
}

// Tags of RFC 5280 §4.2.1.6 and §4.2.1.10.
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const IP: u8 = 0x87;
const REGISTERED_ID: u8 = 0x88;
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;

fn expire(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2021, 1, 1);
}

fn remove_version(tbs: &mut Vec<u8>) {
    tbs.drain(..5);
}

fn dns(name: &str) -> SanType {
    SanType::DnsName(name.try_into().unwrap())
}

fn uri(uri: &str) -> SanType {
    SanType::URI(uri.try_into().unwrap())
}

fn extend(params: &mut CertificateParams, oid: &[u64], is_critical: bool, value: Vec<u8>) {
    let mut extension = CustomExtension::from_oid_content(oid, value);
    extension.set_criticality(is_critical);
    params.custom_extensions.push(extension);
}

fn constrain(ca: &mut CertificateParams, kind: u8, bases: &[(u8, &[u8])]) {
    let subtrees: Vec<u8> = bases.iter().flat_map(|(tag, base)| sequence(&[&der(*tag, &[base])])).collect();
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
