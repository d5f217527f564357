//! Checks that a peer's certificate matches the address from which it connects, by etcd's rules.
//!
//! A certificate without subject alternative names (SANs) matches any address. Otherwise an IP SAN
//! must equal the address, or a DNS SAN must resolve to it or match its reverse lookup, where `*.`
//! matches any prefix.
//!
//! While DNS is down or slow, its last answers count instead. An answer that DNS has since replaced
//! or withdrawn never does.

use std::net::IpAddr;
use std::time::Duration;

use futures_lite::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::net::resolver::{Answer, Host, LookupError, NameService, Resolver};

/// How long a connection waits for lookups. It is shorter than the peer's time limit for the
/// handshake, and slower lookups serve the peer's next attempt.
const LOOKUP_WAIT: Duration = Duration::from_secs(4);

/// The subject alternative names of a certificate.
#[derive(Debug, Default, PartialEq, Eq)]
struct Names {
    addresses: Vec<IpAddr>,
    hosts: Vec<String>,
}

/// Checks `certificate` against the source address `from`. The error is a log message.
pub async fn check(certificate: &CertificateDer<'_>, from: IpAddr) -> Result<(), String> {
    check_names(Resolver::global(), &names(certificate)?, from).await
}

async fn check_names(resolver: &Resolver, names: &Names, from: IpAddr) -> Result<(), String> {
    if *names == Names::default() || names.addresses.contains(&from) {
        return Ok(());
    }
    // Look up concurrently, so that one unanswered lookup does not delay the others.
    let run = |(host, reverse): (Host, Option<NameService>)| async move {
        let answer = match reverse {
            Some(source) => resolver.query(source, &host, LOOKUP_WAIT).await,
            None => resolver.addresses(&host, LOOKUP_WAIT).await,
        };
        (host, answer)
    };
    let mut lookups: FuturesUnordered<_> = names.lookups(from).into_iter().map(run).collect();
    let mut answers = Vec::new();
    while let Some((host, answer)) = lookups.next().await {
        if answer.valid().iter().any(|found| names.is_confirmed_by(found, from)) {
            resolver.mark_as_peer(&host);
            return Ok(());
        }
        answers.push((host, answer));
    }
    Err(names.explain_mismatch(from, &answers))
}

impl Names {
    /// The lookups that can show a match: each name, and `from` with the source of its reverse
    /// lookup.
    fn lookups(&self, from: IpAddr) -> Vec<(Host, Option<NameService>)> {
        let hosts = || self.hosts.iter().filter_map(|host| Some((host, Host::parse(host)?)));
        let mut lookups: Vec<_> =
            hosts().filter(|(text, _)| !is_wildcard(text)).map(|(_, host)| (host, None)).collect();
        if !self.hosts.is_empty() {
            lookups.push((Host::Address(from, 0), Some(NameService::Dns)));
        }
        if hosts().any(|(_, host)| host.local_name().is_some_and(|name| !name.contains('.'))) {
            lookups.push((Host::Address(from, 0), Some(NameService::Mdns)));
        }
        lookups
    }

    /// Whether `found`, a result of one of the lookups, ties these names to `from`.
    fn is_confirmed_by(&self, found: &Host, from: IpAddr) -> bool {
        match found {
            Host::Address(address, _) => address.to_canonical() == from,
            Host::Name(name) => self.hosts.iter().any(|host| matches_san(name, host)),
        }
    }

    /// The reason for refusing the peer. It blames the certificate only if no lookup that matters
    /// has failed.
    fn explain_mismatch(&self, from: IpAddr, answers: &[(Host, Answer)]) -> String {
        // Most networks have no reverse records, so those matter only for wildcards.
        let has_wildcard = self.hosts.iter().any(|host| is_wildcard(host));
        let relevant =
            || answers.iter().filter(|(host, _)| has_wildcard || matches!(host, Host::Name(_)));
        let failed = |is_missing: bool| {
            let errors =
                relevant().filter_map(|(host, answer)| Some((host, answer.error.as_ref()?)));
            let first = errors
                .filter(|(_, error)| (**error == LookupError::NotFound) == is_missing)
                .min_by_key(|(host, _)| *host);
            first.map(|(host, error)| {
                format!("cannot look up {}: {error}", host.to_string().escape_debug())
            })
        };
        let has_no_records =
            self.addresses.is_empty() && relevant().all(|(_, answer)| answer.error.is_some());
        if let Some(why) = failed(false).or_else(|| failed(true).filter(|_| has_no_records)) {
            return format!(
                "cannot verify the peer's address {from}: {why}. Repair DNS, or name the peer by its IP address"
            );
        }
        let addresses: Vec<String> = self.addresses.iter().map(IpAddr::to_string).collect();
        let hosts: Vec<String> = self.hosts.iter().map(|host| format!("{host:?}")).collect();
        let mismatch = match (addresses.join(", "), hosts.join(" ")) {
            (addresses, hosts) if hosts.is_empty() => {
                format!("x509: certificate is valid for {addresses}, not {from}")
            }
            (_, hosts) => format!("tls: \"{from}\" does not match any of DNSNames [{hosts}]"),
        };
        let missing = failed(true).map(|why| format!(" ({why})")).unwrap_or_default();
        format!(
            "{mismatch}{missing}: the peer connects from {from}; add that address to its certificate's subject alternative \
             names, or set --peer-skip-client-san-verification"
        )
    }
}

fn is_wildcard(host: &str) -> bool {
    host.starts_with("*.")
}

/// Whether the DNS SAN `host`, which may be a wildcard, matches `name`.
fn matches_san(name: &str, host: &str) -> bool {
    let name = name.trim_suffix('.');
    if is_wildcard(host) { name.ends_with(&host[1..]) } else { name == host }
}

fn names(certificate: &CertificateDer<'_>) -> Result<Names, String> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
    let mut names = Names::default();
    let Some(extension) = parsed.subject_alternative_name().map_err(|error| error.to_string())?
    else {
        return Ok(names);
    };
    for name in &extension.value.general_names {
        match name {
            GeneralName::DNSName(host) => names.hosts.push((*host).to_owned()),
            GeneralName::IPAddress(bytes) => names.addresses.extend(address(bytes)),
            _ => {}
        }
    }
    Ok(names)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(four) = <[u8; 4]>::try_from(bytes) {
        return Some(four.into());
    }
    <[u8; 16]>::try_from(bytes).ok().map(|sixteen| IpAddr::from(sixteen).to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::resolver::testing::{MockResolver, down};

    #[test]
    fn wildcard_matches_any_prefix() {
        for (name, host, expected) in [
            ("pi1.home.lan", "pi1.home.lan", true),
            ("pi1.home.lan.", "*.home.lan", true),
            ("a.pi1.home.lan", "*.home.lan", true),
            ("home.lan", "*.home.lan", false),
            ("pi1-home.lan", "*.home.lan", false),
            ("pi2.home.lan", "pi1.home.lan", false),
            ("pi1.home.lan", "*", false),
        ] {
            assert_eq!(matches_san(name, host), expected, "{name} by {host}");
        }
    }

    /// Checks a certificate for `host` against 10.0.0.2, with fresh lookups.
    fn check_host(mock: &MockResolver, host: &str) -> Result<(), String> {
        mock.expire();
        let names = Names { addresses: Vec::new(), hosts: vec![host.into()] };
        smol::block_on(check_names(&mock.resolver, &names, [10, 0, 0, 2].into()))
    }

    #[test]
    fn last_answer_decides_while_dns_is_down() {
        for (san, asked, right, wrong) in [
            ("pi2.lan", "pi2.lan", "10.0.0.2", "10.0.0.9"),
            ("*.lan", "10.0.0.2", "pi2.lan", "pi2.example"),
        ] {
            let mock = MockResolver::new();
            for (result, expected) in [
                (Ok(right), true),
                (Ok(wrong), false),
                (Ok(right), true),
                (Err(LookupError::NotFound), false),
            ] {
                for result in [result, Err(down())] {
                    mock.set(NameService::Dns, asked, result.clone());
                    assert_eq!(check_host(&mock, san).is_ok(), expected, "{san} with {result:?}");
                }
            }
        }
    }

    #[test]
    fn local_names_match_through_mdns() {
        let mock = MockResolver::new();
        mock.set(NameService::Mdns, "pi2.local", Ok("10.0.0.2"));
        assert_eq!(check_host(&mock, "pi2.local"), Ok(()));
        assert!(check_host(&mock, "*.local").is_err());
        mock.set(NameService::Mdns, "10.0.0.2", Ok("pi2.local"));
        assert_eq!(check_host(&mock, "*.local"), Ok(()));
    }

    #[test]
    fn certificate_is_blamed_only_when_dns_works() {
        let mock = MockResolver::new();
        for error in [down(), LookupError::NotFound] {
            mock.set(NameService::Dns, "pi2.lan", Err(error.clone()));
            let why = check_host(&mock, "pi2.lan").unwrap_err();
            assert!(
                why.contains(&format!("cannot look up pi2.lan: {error}"))
                    && !why.contains("certificate"),
                "{why}"
            );
        }
        mock.set(NameService::Dns, "pi2.lan", Ok("10.0.0.9"));
        mock.set(NameService::Dns, "10.0.0.2", Err(down()));
        let why = check_host(&mock, "pi2.lan").unwrap_err();
        assert!(
            why.starts_with(r#"tls: "10.0.0.2" does not match any of DNSNames ["pi2.lan"]"#),
            "{why}"
        );
        assert!(!check_host(&mock, "pi\n\x1b").unwrap_err().contains(['\n', '\x1b']));
    }
}
