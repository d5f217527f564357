//! The rules for one certification path whose signatures are verified (RFC 5280 §6.1, as Go's
//! `Certificate.Verify` applies it).

use x509_parser::x509::X509Version;

use super::certificate::{Certificate, extension};
use super::text::printable;
use super::{Cause, Purpose, Rejection, constraints, policies};

/// The nine bits of RFC 5280 §4.2.1.3. If none is set, Go does not restrict the key.
const DEFINED_KEY_USAGES: u16 = 0x1ff;

/// Validates `path` at the Unix time `now`. It starts with the leaf and ends with the trust anchor;
/// a leaf that is itself trusted is a path of one certificate.
pub fn validate(path: &[&Certificate<'_>], purpose: Purpose, now: i64) -> Result<(), Rejection> {
    for (depth, certificate) in path.iter().enumerate() {
        let below = &path[..depth];
        check_alone(certificate, purpose, now).map_err(|cause| certificate.reject(cause))?;
        if depth > 0 {
            check_issuer(certificate, below, depth == path.len() - 1)
                .map_err(|cause| certificate.reject(cause))?;
        }
    }
    if policies::are_satisfied(&path[..path.len() - 1]) {
        Ok(())
    } else {
        Err(path[0].reject(Cause::NoValidPolicy))
    }
}

/// Checks that the Unix time `now` is within the certificate's validity period.
pub fn check_validity(certificate: &Certificate<'_>, now: i64) -> Result<(), Cause> {
    let validity = certificate.x509.validity();
    let not_before = validity.not_before.timestamp();
    let not_after = validity.not_after.timestamp();
    if now < not_before {
        return Err(Cause::NotValidYet { not_before, now });
    }
    if now > not_after {
        return Err(Cause::Expired { not_after, now });
    }
    Ok(())
}

/// The rules for a certificate at any position. An issuer's extended key usage limits that of every
/// certificate below it.
fn check_alone(certificate: &Certificate<'_>, purpose: Purpose, now: i64) -> Result<(), Cause> {
    check_validity(certificate, now)?;
    if let Some(oid) = certificate.unhandled_critical_extension() {
        return Err(Cause::UnhandledCriticalExtension(oid));
    }
    if allows(certificate, purpose) { Ok(()) } else { Err(Cause::WrongPurpose(purpose)) }
}

fn allows(certificate: &Certificate<'_>, purpose: Purpose) -> bool {
    let Some(usage) = extension!(certificate, ExtendedKeyUsage) else { return true };
    let is_listed = match purpose {
        Purpose::Client => usage.client_auth,
        Purpose::Server => usage.server_auth,
    };
    // Go treats an empty list like a missing extension.
    let known = [
        usage.client_auth,
        usage.server_auth,
        usage.code_signing,
        usage.email_protection,
        usage.time_stamping,
        usage.ocsp_signing,
    ];
    is_listed || usage.any || (!known.contains(&true) && usage.other.is_empty())
}

/// The rules for a CA. `below` holds the leaf and the intermediates up to the one that it signed.
fn check_issuer(
    issuer: &Certificate<'_>,
    below: &[&Certificate<'_>],
    is_anchor: bool,
) -> Result<(), Cause> {
    let basic_constraints = extension!(issuer, BasicConstraints);
    // Before version 3 there are no extensions, and only the CA file can declare a certificate a
    // CA.
    let is_ca = basic_constraints
        .map_or(is_anchor && issuer.x509.version() != X509Version::V3, |basic| basic.ca);
    if !is_ca {
        return Err(Cause::NotCa);
    }
    if extension!(issuer, KeyUsage)
        .is_some_and(|usage| usage.flags & DEFINED_KEY_USAGES != 0 && !usage.key_cert_sign())
    {
        return Err(Cause::NoCertSign);
    }
    // Unlike RFC 5280, Go counts self-issued intermediates too.
    if let Some(limit) = basic_constraints.and_then(|basic| basic.path_len_constraint)
        && below.len() - 1 > limit as usize
    {
        return Err(Cause::PathTooLong { limit });
    }
    if below.iter().any(|certificate| certificate.is_same_entity(issuer)) {
        return Err(Cause::RepeatedInPath);
    }
    check_name_constraints(issuer, below)
}

/// Checks the subject alternative names of the certificates `below` against the constraints of
/// `issuer`.
fn check_name_constraints(
    issuer: &Certificate<'_>,
    below: &[&Certificate<'_>],
) -> Result<(), Cause> {
    let Some(subtrees) = extension!(issuer, NameConstraints) else { return Ok(()) };
    let mut names = below.iter().flat_map(|certificate| certificate.alternative_names());
    match names
        .find(|name| constraints::is_supported(name) && !constraints::is_permitted(name, subtrees))
    {
        Some(name) => Err(Cause::NameNotPermitted(printable(&name.to_string()))),
        None => Ok(()),
    }
}
