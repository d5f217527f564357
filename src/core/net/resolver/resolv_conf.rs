//! The name servers and search domains of resolv.conf(5).

use std::net::SocketAddr;

use super::Host;

/// Most name servers and search domains.
const MAX_SERVERS: usize = 3;
const MAX_SEARCH_DOMAINS: usize = 6;
const PORT: u16 = 53;

/// The relevant parts of `/etc/resolv.conf`.
pub(in crate::net) struct Settings {
    pub servers: Vec<SocketAddr>,
    pub search: Vec<String>,
    /// A name with at least this many dots is tried as it is before the search domains.
    pub ndots: usize,
}

impl Settings {
    pub fn load() -> Settings {
        Settings::parse(&String::from_utf8_lossy(
            &std::fs::read("/etc/resolv.conf").unwrap_or_default(),
        ))
    }

    pub fn parse(text: &str) -> Settings {
        let mut settings = Settings { servers: Vec::new(), search: Vec::new(), ndots: 1 };
        for line in text.lines() {
            let mut words =
                line.split_whitespace().take_while(|word| !word.starts_with(['#', ';']));
            match words.next() {
                Some("nameserver") => settings.servers.extend(
                    words.next().and_then(|word| Host::parse_address(word)?.with_port(PORT)),
                ),
                Some("search" | "domain") => {
                    let domains = words.filter(|domain| *domain != ".").take(MAX_SEARCH_DOMAINS);
                    settings.search = domains.map(str::to_owned).collect();
                }
                Some("options") => {
                    settings.ndots = words
                        .find_map(|word| word.strip_prefix("ndots:")?.parse().ok())
                        .unwrap_or(settings.ndots);
                }
                _ => {}
            }
        }
        settings.servers.truncate(MAX_SERVERS);
        if settings.servers.is_empty() {
            settings.servers.push(([127, 0, 0, 1], PORT).into());
        }
        settings
    }

    /// The fully qualified forms of `host`, in order of precedence.
    pub fn candidates(&self, host: &Host) -> Vec<Host> {
        let name = match host {
            Host::Name(name) if !name.ends_with('.') => name,
            _ => return vec![host.clone()],
        };
        let mut candidates: Vec<Host> =
            self.search.iter().map(|domain| Host::Name(format!("{name}.{domain}"))).collect();
        candidates.insert(
            if name.matches('.').count() >= self.ndots { 0 } else { candidates.len() },
            host.clone(),
        );
        candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::resolver::testing::{host, hosts};

    #[test]
    fn search_domains_follow_ndots() {
        let settings = Settings::parse(
            "# comment\nnameserver 10.0.0.53 # router\ndomain old\nsearch a b\noptions edns0 ndots:2\n",
        );
        assert_eq!(settings.servers, ["10.0.0.53:53".parse().unwrap()]);
        assert_eq!(settings.candidates(&host("pi.x")), hosts("pi.x.a pi.x.b pi.x"));
        assert_eq!(settings.candidates(&host("pi.x.y")), hosts("pi.x.y pi.x.y.a pi.x.y.b"));
        assert_eq!(settings.candidates(&host("pi.")), hosts("pi."));
        assert_eq!(settings.candidates(&host("10.0.0.1")), hosts("10.0.0.1"));
        assert_eq!(Settings::parse("").servers, ["127.0.0.1:53".parse().unwrap()]);
    }

    #[test]
    fn link_local_name_server_keeps_its_interface() {
        assert_eq!(
            Settings::parse("nameserver fe80::1%lo").servers,
            ["[fe80::1%1]:53".parse().unwrap()]
        );
    }
}
