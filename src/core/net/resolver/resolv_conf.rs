//! The name servers and search domains of resolv.conf(5).

use std::net::SocketAddr;

use resolv_conf::ScopedIp;

use super::Host;
use crate::text_file;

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
        Settings::parse(&text_file::read("/etc/resolv.conf").unwrap_or_default())
    }

    /// Skips malformed lines, as the C library does.
    pub fn parse(text: &str) -> Settings {
        let text = String::from_iter(text.split_inclusive(char::is_whitespace).map(number_zone));
        let (config, _) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        let address = |server: &ScopedIp| Host::parse_address(&server.to_string())?.with_port(PORT);
        let mut servers =
            Vec::from_iter(config.nameservers.iter().filter_map(address).take(MAX_SERVERS));
        if servers.is_empty() {
            servers.push(([127, 0, 0, 1], PORT).into());
        }
        let domains = config.get_last_search_or_domain().filter(|domain| *domain != ".");
        let search = domains.take(MAX_SEARCH_DOMAINS).cloned().collect();
        Settings { servers, search, ndots: config.ndots as usize }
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

/// Replaces the interface in a word such as `fe80::1%eth0.10` by its index. The parser refuses a
/// name with punctuation.
fn number_zone(word: &str) -> String {
    let address = word.trim_end();
    Host::parse_address(address)
        .map_or(word.into(), |host| format!("{host}{}", &word[address.len()..]))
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
    fn malformed_line_does_not_discard_the_others() {
        let settings = Settings::parse(
            "nameserver\nnameserver x\nwhat\noptions new ndots:3\nnameserver 10.0.0.53\nsearch . a\n",
        );
        assert_eq!(settings.servers, ["10.0.0.53:53".parse().unwrap()]);
        assert_eq!((settings.search, settings.ndots), (vec!["a".to_owned()], 3));
    }

    #[test]
    fn link_local_name_server_keeps_its_interface() {
        assert_eq!(
            Settings::parse("nameserver fe80::1%lo").servers,
            ["[fe80::1%1]:53".parse().unwrap()]
        );
    }
}
