//! Name constraints (RFC 5280 §4.2.1.10) on the four forms of name that Go supports: DNS names, IP
//! addresses, email addresses and URIs.

use std::net::{IpAddr, Ipv6Addr};

use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

use super::uri;

/// Whether constraints on this form of name are enforced.
pub fn is_supported(name: &GeneralName<'_>) -> bool {
    matches!(
        name,
        GeneralName::DNSName(_)
            | GeneralName::IPAddress(_)
            | GeneralName::RFC822Name(_)
            | GeneralName::URI(_)
    )
}

/// The bases of all permitted and excluded subtrees.
pub fn bases<'a>(
    constraints: &'a NameConstraints<'a>,
) -> impl Iterator<Item = &'a GeneralName<'a>> {
    bases_of(constraints.permitted_subtrees.as_deref())
        .chain(bases_of(constraints.excluded_subtrees.as_deref()))
}

fn bases_of<'a>(
    subtrees: Option<&'a [GeneralSubtree<'a>]>,
) -> impl Iterator<Item = &'a GeneralName<'a>> {
    subtrees.into_iter().flatten().map(|subtree| &subtree.base)
}

/// Whether a subject alternative name is well-formed.
pub fn is_valid_name(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::DNSName(text) | GeneralName::RFC822Name(text) => text.is_ascii(),
        GeneralName::URI(text) => {
            uri::is_valid(text) && uri::host_and_port(text).is_none_or(is_valid_domain)
        }
        GeneralName::IPAddress(address) => matches!(address.len(), 4 | 16),
        GeneralName::Invalid(tag, _) => !matches!(tag.0, 1 | 2 | 6),
        _ => true,
    }
}

/// Whether the base of a subtree is well-formed.
pub fn is_valid_base(base: &GeneralName<'_>) -> bool {
    let is_valid_suffix = |domain: &str| domain != "." && is_valid_domain(domain.trim_prefix('.'));
    match base {
        GeneralName::RFC822Name(address) if address.contains('@') => mailbox(address).is_some(),
        GeneralName::DNSName(domain) | GeneralName::RFC822Name(domain) => is_valid_suffix(domain),
        GeneralName::URI(domain) => is_valid_suffix(domain) && domain.parse::<IpAddr>().is_err(),
        GeneralName::IPAddress(range) => {
            matches!(range.len(), 8 | 32) && is_prefix_mask(&range[range.len() / 2..])
        }
        other => is_valid_name(other),
    }
}

pub fn is_permitted(name: &GeneralName<'_>, constraints: &NameConstraints<'_>) -> bool {
    // A name that cannot be compared is refused under any constraint, even one on another form.
    let is_comparable = match name {
        GeneralName::DNSName(domain) => is_valid_domain(domain),
        GeneralName::RFC822Name(address) => mailbox(address).is_some(),
        GeneralName::URI(uri) => uri_domain(uri).is_some(),
        GeneralName::IPAddress(address) => !<[u8; 16]>::try_from(*address)
            .is_ok_and(|address| Ipv6Addr::from(address).to_ipv4_mapped().is_some()),
        _ => true,
    };
    let permitted = bases_of(constraints.permitted_subtrees.as_deref());
    let mut permitted = permitted.filter_map(|base| is_within(name, base)).peekable();
    let mut excluded = bases_of(constraints.excluded_subtrees.as_deref());
    is_comparable
        && (permitted.peek().is_none() || permitted.any(|is_within| is_within))
        && !excluded
            .any(|base| is_within(name, base) == Some(true) || wildcard_overlaps(name, base))
}

/// Whether `name` is in the subtree at `base`, or `None` if their forms differ.
fn is_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<bool> {
    Some(match (name, base) {
        (GeneralName::DNSName(domain), GeneralName::DNSName(base)) => is_subdomain(domain, base),
        (GeneralName::URI(uri), GeneralName::URI(base)) => {
            uri_domain(uri).is_some_and(|domain| is_subdomain(domain, base))
        }
        (GeneralName::RFC822Name(address), GeneralName::RFC822Name(base)) => mailbox(address)
            .is_some_and(|(local, domain)| match mailbox(base) {
                Some((base_local, base_domain)) => {
                    local == base_local && domain.eq_ignore_ascii_case(base_domain)
                }
                None => is_subdomain(domain, base),
            }),
        (GeneralName::IPAddress(address), GeneralName::IPAddress(range)) => {
            let (network, mask) = range.split_at(range.len() / 2);
            network.len() == address.len()
                && (0..mask.len()).all(|i| (address[i] ^ network[i]) & mask[i] == 0)
        }
        _ => return None,
    })
}

/// Whether a wildcard such as `*.example` matches the host at `base`, such as `a.example`.
fn wildcard_overlaps(name: &GeneralName<'_>, base: &GeneralName<'_>) -> bool {
    let (name, base) = match (name, base) {
        (GeneralName::DNSName(name), GeneralName::DNSName(base)) => (Some(*name), base),
        (GeneralName::URI(uri), GeneralName::URI(base)) => (uri_domain(uri), base),
        (GeneralName::RFC822Name(address), GeneralName::RFC822Name(base)) => {
            (mailbox(address).map(|(_, domain)| domain), base)
        }
        _ => return false,
    };
    let name = name.unwrap_or_default();
    let parents = name.split_once('.').zip(base.split_once('.'));
    name.starts_with('*')
        && parents.is_some_and(|((_, one), (_, other))| one.eq_ignore_ascii_case(other))
}

/// Whether `domain` is `base` or below it. A base with a leading dot matches only what is below it,
/// and an empty base matches everything.
fn is_subdomain(domain: &str, base: &str) -> bool {
    let Some(start) = domain.len().checked_sub(base.len()) else { return false };
    let (prefix, suffix) = domain.as_bytes().split_at(start);
    let is_at_label =
        base.is_empty() || base.starts_with('.') || prefix.is_empty() || prefix.ends_with(b".");
    is_at_label && suffix.eq_ignore_ascii_case(base.as_bytes())
}

fn is_valid_domain(domain: &str) -> bool {
    domain.is_empty()
        || domain
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// Whether no set bit follows a clear bit.
fn is_prefix_mask(mask: &[u8]) -> bool {
    let mut rest = mask.iter().skip_while(|byte| **byte == 0xff);
    rest.next().is_none_or(|byte| byte.leading_ones() + byte.trailing_zeros() == 8)
        && rest.all(|byte| *byte == 0)
}

/// The unquoted local part and the domain of an email address (RFC 5321 §4.1.2).
fn mailbox(address: &str) -> Option<(String, &str)> {
    let (local, domain) = match address.strip_prefix('"') {
        Some(quoted) => {
            unquote(quoted).and_then(|(local, rest)| Some((local, rest.strip_prefix('@')?)))?
        }
        None => {
            let (local, domain) = address.split_once('@')?;
            let is_atom_byte =
                |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-/=?^_`{|}~".contains(&byte);
            let is_dot_string =
                local.split('.').all(|atom| !atom.is_empty() && atom.bytes().all(is_atom_byte));
            is_dot_string.then(|| (local.to_owned(), domain))?
        }
    };
    is_valid_domain(domain).then_some((local, domain))
}

/// Splits `text` at the closing quote of a quoted string, and removes the string's backslashes.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let mut unquoted = String::new();
    loop {
        let next = match chars.next()? {
            '"' => return Some((unquoted, chars.as_str())),
            '\\' => chars.next()?,
            other => other,
        };
        unquoted.push(Some(next).filter(|next| matches!(next, ' '..='~'))?);
    }
}

/// The host of a URI, if it is a domain name.
fn uri_domain(text: &str) -> Option<&str> {
    let host = uri::host_and_port(text)?.split(':').next()?;
    let is_domain = !host.is_empty() && !host.starts_with('[') && host.parse::<IpAddr>().is_err();
    (is_domain && is_valid_domain(host)).then_some(host)
}
