//! Rows for versions, serial numbers, names, extensions and the details of DER.

use rcgen::{IsCa, SanType};

use super::super::chain::{Fields, Patch, Shape};
use super::super::der::{NULL, children, der, oid, sequence};
use super::super::roles::Role;
use super::{CLIENTS, Case, dns, extend, invalid, unusual, uri, valid};

/// The rows of this file. All roles share the parser, so the default suite uses two for most rows.
pub fn all() -> Vec<Case> {
    let thinned = |case: Case| {
        if case.has_faulty_variants {
            case
        } else {
            case.quick_as(&[Role::Client, Role::OutboundPeer])
        }
    };
    [versions(), fields(), extensions(), extension_values()]
        .concat()
        .into_iter()
        .map(thinned)
        .collect()
}

fn versions() -> Vec<Case> {
    vec![
        unusual("version 1 root", |c| c.root_patch = Some(to_version_1)),
        unusual("version 1 leaf", |c| c.leaf_patch = Some(to_version_1)).only_as(CLIENTS).loaded(),
        valid("version 1 throughout", |c| {
            c.root_patch = Some(to_version_1);
            c.leaf_patch = c.root_patch;
        })
        .only_as(CLIENTS),
        valid("version 1 self-signed", |c| {
            c.shape = Shape::SelfSigned;
            c.leaf_patch = Some(to_version_1);
        })
        .only_as(CLIENTS),
        // Extensions count only in version 3, so these two leaves have no name.
        patched("version 1 with extensions", |f| f.version.clear()).only_as(CLIENTS),
        patched("version 2", |f| f.version[4] = 1).only_as(CLIENTS),
        valid("version 1 root with CA:FALSE", |c| {
            c.root.is_ca = IsCa::ExplicitNoCa;
            c.root_patch = Some(|f| f.version.clear());
        }),
        invalid("version 1 intermediate", |c| {
            c.intermediate();
            c.intermediate_patch = Some(to_version_1);
        })
        .logs("ca1\" is not a CA"),
        malformed("version 4", |f| f.version[4] = 3),
    ]
}

fn fields() -> Vec<Case> {
    vec![
        patched("serial zero", |f| f.serial = der(0x02, &[&[0]])),
        patched("long serial", |f| f.serial = der(0x02, &[&[0x7f; 40]])),
        malformed("negative serial", |f| f.serial = der(0x02, &[&[0x81]]))
            .logs("leaf\" has a malformed serial number"),
        malformed("padded serial", |f| f.serial = der(0x02, &[&[0, 1]])),
        malformed("padded length", |f| f.serial = vec![0x02, 0x81, 1, 1])
            .logs("leaf\" has a malformed DER encoding"),
        unusual("unique identifiers", |c| {
            c.leaf_patch = Some(|f| f.key.extend([0x81, 2, 0, 1, 0x82, 2, 0, 2]))
        }),
        patched("empty subject", |f| f.subject = sequence(&[])),
        patched("BMPString", |f| f.subject = common_name(0x1e, b"\0p\0i")),
        patched("T61String", |f| f.subject = common_name(0x14, b"p\xef")),
        patched("PrintableString with a wildcard", |f| f.subject = common_name(0x13, b"*.home")),
        malformed("PrintableString with an underscore", |f| f.subject = common_name(0x13, b"p_i")),
        malformed("malformed UTF8String", |f| f.subject = common_name(0x0c, b"p\xef")),
        malformed("UniversalString", |f| f.subject = common_name(0x1c, b"\0\0\0p"))
            .by_oracle_as(&Role::ALL),
        // Names are compared byte by byte.
        malformed("issuer in another string type", |f| {
            f.issuer = common_name(0x13, b"issuer in another string type root")
        }),
        patched("time without seconds", |f| set_start(f, 0x17, b"2001010000Z")),
        patched("time with a zone", |f| set_start(f, 0x17, b"200101000000+0100")),
        patched("early GeneralizedTime", |f| set_start(f, 0x18, b"19600101000000Z")),
        malformed("time with a fraction", |f| set_start(f, 0x18, b"20200101000000.5Z")),
        malformed("30 February", |f| set_start(f, 0x17, b"200230000000Z")),
    ]
}

fn extensions() -> Vec<Case> {
    vec![
        valid("root with an unknown extension", |c| {
            extend(&mut c.root, &[1, 2, 3], false, sequence(&[]))
        }),
        invalid("critical root extension", |c| {
            extend(&mut c.root, &[1, 2, 3], true, sequence(&[]))
        })
        .logs("root\" has the unhandled critical extension 1.2.3"),
        invalid("critical leaf extension", |c| {
            extend(&mut c.leaf, &[1, 2, 3], true, sequence(&[]))
        })
        .logs("leaf\" has the unh"),
        invalid("critical trusted leaf extension", |c| {
            extend(&mut c.leaf, &[1, 2, 3], true, sequence(&[]));
            c.shape = Shape::LeafTrusted;
        }),
        invalid("repeated extension", |c| {
            (0..2).for_each(|_| extend(&mut c.leaf, &[1, 2, 3], false, sequence(&[])))
        }),
        invalid("malformed key usage", |c| {
            extend(&mut c.leaf, &[2, 5, 29, 15], false, sequence(&[]))
        }),
        invalid("malformed URI", |c| c.leaf.subject_alt_names.push(uri("https://home..test/"))),
        invalid("URI with a bad port", |c| {
            c.leaf.subject_alt_names.push(uri("https://home.test:x/"))
        }),
        invalid("URI with a bad escape", |c| {
            c.leaf.subject_alt_names.push(uri("https://home.test/%zz"))
        }),
        invalid("URI with a bad scheme", |c| c.leaf.subject_alt_names.push(uri("1a://home.test/"))),
        valid("URIs", |c| {
            let uris = [
                "urn:uuid:1",
                "https://pi@home.test:1/a%20b?c=%#d",
                "https://[::1]:1",
                "file:///a",
                "pi",
            ];
            c.leaf.subject_alt_names.extend(uris.map(uri));
        }),
        valid("odd DNS names", |c| {
            c.leaf.subject_alt_names.extend(["", "a..b", "pi 1", "*", "home."].map(dns))
        }),
        valid("other name", |c| {
            c.leaf.subject_alt_names.push(SanType::OtherName((vec![1, 2, 3], "pi".into())))
        }),
        invalid("extension with a large OID", |c| {
            extend(&mut c.leaf, &[2, 25, 1 << 31], false, sequence(&[]))
        }),
    ]
}

fn extension_values() -> Vec<Case> {
    let with = |name: &str, last_arc: u64, is_critical: bool, value: Vec<u8>| {
        valid(name, move |c| extend(&mut c.leaf, &[2, 5, 29, last_arc], is_critical, value.clone()))
    };
    let point = |name: &[u8]| sequence(&[&sequence(&[&der(0xa0, &[name])])]);
    vec![
        with("empty key usage", 15, true, vec![0x03, 1, 0]),
        with("key usage with set padding", 15, true, vec![0x03, 2, 7, 0x81]).only_as(&[]),
        with("explicit CA:FALSE", 19, true, sequence(&[&[0x01, 1, 0]])),
        with("BER boolean", 19, true, sequence(&[&[0x01, 1, 1]])).only_as(&[]),
        with("negative path length", 19, true, sequence(&[&[0x01, 1, 0xff, 0x02, 1, 0xff]]))
            .only_as(&[]),
        with("critical key identifier", 14, true, der(0x04, &[&[1]])).only_as(&[]),
        with("unknown authority key", 35, false, sequence(&[&der(0x80, &[&[1]])])),
        with(
            "policy with a large OID",
            32,
            false,
            sequence(&[&sequence(&[&oid(&[2, 25, 1 << 40])])]),
        ),
        with(
            "critical distribution point",
            31,
            true,
            point(&der(0xa0, &[&der(0x86, &[b"http://home.test/crl"])])),
        ),
        with("relative distribution point", 31, false, point(&der(0xa1, &[]))).only_as(&[]),
        with("malformed issuer alternative name", 18, false, NULL.to_vec()),
        with("critical issuer alternative name", 18, true, sequence(&[&der(0x82, &[b"pi"])]))
            .only_as(&[]),
    ]
}

/// A valid chain whose leaf has this patch.
fn patched(name: &str, patch: Patch) -> Case {
    valid(name, move |c| c.leaf_patch = Some(patch))
}

fn malformed(name: &str, patch: Patch) -> Case {
    patched(name, patch).only_as(&[])
}

fn to_version_1(fields: &mut Fields) {
    fields.version.clear();
    fields.extensions.clear();
}

/// A name with one common name, a string of the type `tag`.
fn common_name(tag: u8, text: &[u8]) -> Vec<u8> {
    sequence(&[&der(0x31, &[&sequence(&[&oid(&[2, 5, 4, 3]), &der(tag, &[text])])])])
}

/// Replaces `notBefore` with a time of the type `tag`.
fn set_start(fields: &mut Fields, tag: u8, time: &[u8]) {
    fields.validity = sequence(&[&der(tag, &[time]), children(&fields.validity)[1]]);
}
