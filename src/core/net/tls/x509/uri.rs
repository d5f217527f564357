//! The syntax of URIs in subject alternative names (RFC 3986), as far as Go's `url.Parse` checks
//! it.

use std::net::Ipv6Addr;

/// Whether `uri` is an ASCII URI or relative reference.
pub fn is_valid(uri: &str) -> bool {
    let (rest, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    // Go does not look at the query.
    let rest = rest.split_once('?').map_or(rest, |(before, _query)| before);
    uri.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_control())
        && split_scheme(rest).0.is_none_or(is_valid_scheme)
        && authority(rest).is_none_or(is_valid_authority)
        && has_valid_escapes(rest)
        && has_valid_escapes(fragment)
}

/// The authority of `uri` without its user information.
pub fn host_and_port(uri: &str) -> Option<&str> {
    authority(uri)?.rsplit('@').next()
}

fn split_scheme(uri: &str) -> (Option<&str>, &str) {
    match uri.split_once(':') {
        Some((scheme, rest)) if !scheme.contains(['/', '?', '#']) => (Some(scheme), rest),
        _ => (None, uri),
    }
}

fn authority(uri: &str) -> Option<&str> {
    split_scheme(uri).1.strip_prefix("//")?.split(['/', '?', '#']).next()
}

fn is_valid_scheme(scheme: &str) -> bool {
    scheme.starts_with(|c: char| c.is_ascii_alphabetic()) && is_alphanumeric_or(scheme, b"+-.")
}

fn is_valid_authority(authority: &str) -> bool {
    let (user, rest) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (host, port) = rest.rsplit_once(':').filter(|_| !rest.ends_with(']')).unwrap_or((rest, ""));
    let is_valid_host = match host.strip_circumfix('[', ']') {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => is_alphanumeric_or(host, b"-._~!$&'()*+,;="),
    };
    is_valid_host
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && is_alphanumeric_or(user, b"-._~!$&'()*+,;=:%@")
}

fn has_valid_escapes(text: &str) -> bool {
    text.split('%').skip(1).all(|after| {
        after.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    })
}

fn is_alphanumeric_or(text: &str, others: &[u8]) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
}
