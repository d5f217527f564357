//! The names for which a certificate stands: its host names and its common name.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

use super::certificate::Certificate;
use super::text::printable;
use super::{Cause, Rejection, grammar};

/// Most names of a certificate that a rejection lists.
const MAX_LISTED_NAMES: usize = 16;

/// Checks that a subject alternative name matches `host`, a DNS name or an IP address, as Go's
/// `VerifyHostname` does. The common name does not count.
pub fn verify_hostname(certificate: &CertificateDer<'_>, host: &str) -> Result<(), Rejection> {
    let certificate = Certificate::parse(certificate)?;
    let unbracketed = host.strip_circumfix('[', ']').unwrap_or(host);
    let address = unbracketed.parse().ok().map(|address: IpAddr| address.to_canonical());
    let names = certificate.alternative_names();
    let is_match = |name: &GeneralName<'_>| match (name, address) {
        (GeneralName::IPAddress(bytes), Some(_)) => ip_address(bytes) == address,
        (GeneralName::DNSName(pattern), None) => matches_host(pattern, host),
        _ => false,
    };
    if names.iter().any(is_match) {
        return Ok(());
    }
    let listed = names.iter().filter_map(|name| match name {
        GeneralName::IPAddress(bytes) => Some(ip_address(bytes)?.to_string()),
        GeneralName::DNSName(name) => Some(printable(name)),
        _ => None,
    });
    Err(certificate.reject(Cause::WrongHost {
        host: printable(host),
        valid_for: listed.take(MAX_LISTED_NAMES).collect(),
    }))
}

/// The common name of a certificate, unless it is empty. As in Go, the last of several counts.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = Certificate::parse(certificate).ok()?;
    let value = certificate.x509.subject().iter_common_name().last()?.attr_value();
    grammar::decode_text(u8::try_from(value.tag().0).ok()?, value.data)
        .filter(|name| !name.is_empty())
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let address = <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    Some(address.ok()?.to_canonical())
}

/// A wildcard stands for exactly the first label. Names that are not valid host names match only
/// literally.
fn matches_host(pattern: &str, host: &str) -> bool {
    let relative = host.trim_suffix('.');
    let parent = pattern.strip_prefix("*.");
    if !is_host_name(relative) || !is_host_name(parent.unwrap_or(pattern)) {
        return !matches!(host, "" | ".") && pattern.eq_ignore_ascii_case(host);
    }
    match parent {
        Some(parent) => {
            relative.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        None => relative.eq_ignore_ascii_case(pattern),
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    name.split('.')
        .all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed))
}

#[cfg(test)]
mod tests {
    use super::matches_host;

    #[test]
    fn host_names_match_as_in_go() {
        for (pattern, host, is_match) in [
            ("pi.home", "PI.Home", true),
            ("pi.home", "pi.home.", true),
            ("pi.home.", "pi.home", false),
            ("pi.home.", "pi.home.", true),
            ("pi_1.home", "pi_1.home", true),
            ("*.home", "pi.home", true),
            ("*.home", "home", false),
            ("*.home", ".home", false),
            ("*.home", "a.pi.home", false),
            ("*.home", "-pi.home", false),
            ("*.home", "*.home", true),
            ("p*.home", "pi.home", false),
            ("pi.*", "pi.home", false),
            ("*", "pi", false),
            ("", "", false),
            (".", ".", false),
        ] {
            assert_eq!(matches_host(pattern, host), is_match, "{pattern} for {host}");
        }
    }
}
