//! Certificate policies (RFC 5280 §6.1.3 to §6.1.5).
//!
//! etcd asks for no particular policy, so all that matters is whether any policy survives when a
//! certificate requires one. That needs only the deepest level of the RFC's `valid_policy_tree`.

use std::collections::HashSet;

use super::certificate::{Certificate, extension};

/// The DER content of `anyPolicy`, 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 32, 0];

/// The state variables of §6.1.2. Each counter is the number of certificates that may follow before
/// its restriction applies.
struct State<'a> {
    /// The union of the `expected_policy_set`s at the deepest level.
    expected: HashSet<&'a [u8]>,
    explicit_policy: u32,
    policy_mapping: u32,
    inhibit_any_policy: u32,
}

/// Whether a path satisfies its policy constraints. `path` starts with the leaf and excludes the
/// trust anchor.
pub fn are_satisfied(path: &[&Certificate<'_>]) -> bool {
    let Some((leaf, intermediates)) = path.split_first() else { return true };
    let mut state = State {
        expected: [ANY_POLICY].into(),
        explicit_policy: u32::MAX,
        policy_mapping: u32::MAX,
        inhibit_any_policy: u32::MAX,
    };
    for issuer in intermediates.iter().rev() {
        let is_self_issued = issuer.x509.subject().as_raw() == issuer.x509.issuer().as_raw();
        state.intersect(issuer, is_self_issued);
        if !state.map(issuer) {
            return false;
        }
        state.count_down(issuer, is_self_issued);
    }
    state.intersect(leaf, false);
    let leaf_requires = extension!(leaf, PolicyConstraints)
        .is_some_and(|limits| limits.require_explicit_policy == Some(0));
    !state.expected.is_empty() || (state.explicit_policy > 1 && !leaf_requires)
}

impl<'a> State<'a> {
    /// §6.1.3 (d) and (e): keeps the policies that `certificate` asserts too.
    fn intersect(&mut self, certificate: &'a Certificate<'_>, is_self_issued_ca: bool) {
        let asserted = extension!(certificate, CertificatePolicies).into_iter().flatten();
        let mut valid = HashSet::new();
        for policy in asserted.map(|policy| policy.policy_id.as_bytes()) {
            if policy != ANY_POLICY {
                if self.expects(policy) {
                    valid.insert(policy);
                }
            } else if self.inhibit_any_policy > 0 || is_self_issued_ca {
                valid.extend(self.expected.iter().copied());
            }
        }
        self.expected = valid;
    }

    /// §6.1.4 (a) and (b): applies the policy mappings. Returns false if one involves `anyPolicy`.
    fn map(&mut self, issuer: &'a Certificate<'_>) -> bool {
        let mappings =
            extension!(issuer, PolicyMappings).into_iter().flat_map(|mappings| &mappings.mappings);
        let pairs = mappings.map(|mapping| {
            (mapping.issuer_domain_policy.as_bytes(), mapping.subject_domain_policy.as_bytes())
        });
        let pairs: Vec<_> = pairs.collect();
        let mapped = pairs.iter().filter(|(from, _)| self.policy_mapping > 0 && self.expects(from));
        let mapped: Vec<_> = mapped.map(|(_, to)| *to).collect();
        for (from, _) in &pairs {
            self.expected.remove(from);
        }
        self.expected.extend(mapped);
        pairs.iter().all(|(from, to)| *from != ANY_POLICY && *to != ANY_POLICY)
    }

    /// §6.1.4 (h) to (j).
    fn count_down(&mut self, issuer: &Certificate<'_>, is_self_issued: bool) {
        let limits = extension!(issuer, PolicyConstraints);
        for (counter, limit) in [
            (&mut self.explicit_policy, limits.and_then(|limits| limits.require_explicit_policy)),
            (&mut self.policy_mapping, limits.and_then(|limits| limits.inhibit_policy_mapping)),
            (
                &mut self.inhibit_any_policy,
                extension!(issuer, InhibitAnyPolicy).map(|inhibit| inhibit.skip_certs),
            ),
        ] {
            *counter =
                counter.saturating_sub(u32::from(!is_self_issued)).min(limit.unwrap_or(u32::MAX));
        }
    }

    fn expects(&self, policy: &[u8]) -> bool {
        self.expected.contains(policy) || self.expected.contains(ANY_POLICY)
    }
}
