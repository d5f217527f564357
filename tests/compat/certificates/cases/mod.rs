//! The table of chains, each with etcd's verdict.

mod algorithms;
mod encodings;
mod rules;

use std::rc::Rc;

use rcgen::{
    CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa, SanType, date_time_ymd,
};

use super::chain::{Chain, Shape};
use super::roles::Role;

const CLIENTS: &[Role] = &[Role::Client, Role::InboundPeer];
const SERVERS: &[Role] = &[Role::Server, Role::OutboundPeer];

/// One row of the table.
#[derive(Clone)]
pub struct Case {
    /// Also the prefix of the chain's common names.
    pub name: String,
    change: Rc<dyn Fn(&mut Chain)>,
    /// The roles in which etcd accepts the chain.
    pub valid_as: &'static [Role],
    /// The oracle's verdict, if that differs. It is built with a later Go than etcd's release.
    pub oracle_valid_as: Option<&'static [Role]>,
    /// The roles in which the default suite presents the chain. The soak test uses all.
    pub quick_roles: &'static [Role],
    /// The text that Bramble logs after `certificate "CN={name} `, if it names a certificate.
    pub logged: Option<&'static str>,
    /// Whether the table also has this chain with each of [`FAULTS`].
    has_faulty_variants: bool,
    /// Whether etcd and Bramble also load the chain and its key as their own.
    pub is_loaded: bool,
}

fn valid(name: impl Into<String>, change: impl Fn(&mut Chain) + 'static) -> Case {
    let name = name.into();
    let change = Rc::new(change);
    let all = &Role::ALL;
    Case {
        name,
        change,
        valid_as: all,
        oracle_valid_as: None,
        quick_roles: all,
        logged: None,
        has_faulty_variants: false,
        is_loaded: false,
    }
}

fn invalid(name: impl Into<String>, change: impl Fn(&mut Chain) + 'static) -> Case {
    valid(name, change).only_as(&[])
}

/// A valid chain that rustls's own verifier rejects. It must still be rejected for each fault.
fn unusual(name: impl Into<String>, change: impl Fn(&mut Chain) + 'static) -> Case {
    Case { has_faulty_variants: true, ..valid(name, change) }
}

impl Case {
    /// Describes the chain.
    pub fn chain(&self) -> Chain {
        let mut chain = Chain::new(self.name.clone());
        (self.change)(&mut chain);
        chain
    }

    fn only_as(self, valid_as: &'static [Role]) -> Case {
        Case { valid_as, ..self }
    }

    fn by_oracle_as(self, valid_as: &'static [Role]) -> Case {
        Case { oracle_valid_as: Some(valid_as), ..self }
    }

    fn quick_as(self, quick_roles: &'static [Role]) -> Case {
        Case { quick_roles, ..self }
    }

    fn logs(self, text: &'static str) -> Case {
        Case { logged: Some(text), ..self }
    }

    fn loaded(self) -> Case {
        Case { is_loaded: true, ..self }
    }

    /// This case with a fault, unless the fault does not apply to it.
    fn with_fault(&self, fault: &'static Fault) -> Option<Case> {
        // A leaf that is not valid as a server has no name.
        if !fault.valid_as.is_empty() && self.valid_as == CLIENTS {
            return None;
        }
        let change = self.change.clone();
        let faulty = valid(format!("{} but {}", self.name, fault.name), move |chain| {
            change(chain);
            (fault.apply)(chain);
        });
        let is_quick = self.quick_roles == Role::ALL;
        Some(faulty.only_as(fault.valid_as).quick_as(if is_quick {
            fault.quick_roles
        } else {
            &[]
        }))
    }
}

/// A change that invalidates any chain.
struct Fault {
    name: &'static str,
    apply: fn(&mut Chain),
    valid_as: &'static [Role],
    quick_roles: &'static [Role],
}

const fn fault(name: &'static str, apply: fn(&mut Chain)) -> Fault {
    Fault { name, apply, valid_as: &[], quick_roles: &[Role::Client] }
}

static FAULTS: [Fault; 6] = [
    fault("wrong signer", |c| c.has_wrong_signer = true),
    fault("wrong key", |c| c.has_wrong_leaf_key = true),
    fault("expired", |c| expire(&mut c.leaf)),
    fault("wrong usage", |c| {
        // A leaf that the row patches or extends may have no room for another usage.
        let is_plain = c.leaf_patch.is_none()
            && c.leaf.extended_key_usages.is_empty()
            && c.leaf.custom_extensions.is_empty();
        let restricted = if is_plain { &mut c.leaf } else { &mut c.root };
        restricted.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning];
    }),
    fault("issuer no CA", |c| {
        c.intermediate().is_ca = IsCa::ExplicitNoCa;
        c.shape = Shape::Usual;
    }),
    Fault {
        name: "wrong name",
        apply: |c| c.leaf.subject_alt_names[0] = SanType::IpAddress([127, 0, 0, 2].into()),
        valid_as: &[Role::Client],
        quick_roles: &[Role::OutboundPeer],
    },
];

/// All rows.
pub fn all() -> Vec<Case> {
    let mut cases = [rules::all(), algorithms::all(), encodings::all()].concat();
    let unusual = cases.iter().filter(|case| case.has_faulty_variants);
    let faulty: Vec<_> =
        unusual.flat_map(|case| FAULTS.iter().filter_map(|fault| case.with_fault(fault))).collect();
    cases.extend(faulty);
    cases
}

fn expire(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2021, 1, 1);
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
