//! Asks the name servers of `/etc/resolv.conf`, for addresses, names and SRV records alike.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use simple_dns::{Packet, PacketFlag, RCODE};

use super::exchange::{Querier, exchange, exchange_over_tcp, random_id, socket};
use super::packet::Question;
use super::resolv_conf::Settings;
use super::{Host, LookupError};

/// How long the name servers have to respond.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long IPv4 addresses wait for the response to the AAAA query, which some routers never send.
/// It covers one retransmission.
const AAAA_WAIT: Duration = Duration::from_secs(2);
/// How long a later name server's records wait for an earlier server, which may be switched off. It
/// covers one retransmission, and is shorter than a dialer's patience.
const PRECEDENCE_WAIT: Duration = Duration::from_millis(1500);
/// The same for a later name server's denial. It is the default `timeout` of resolv.conf(5).
const DENIAL_WAIT: Duration = Duration::from_secs(5);

/// A kind of DNS record.
pub(super) trait Record: Sized {
    /// Whether the records of a truncated response are of use, if the rest cannot be fetched.
    const ACCEPTS_SUBSET: bool;
    /// The questions about `subject`. The response to the first decides whether it exists.
    fn questions(subject: &Host) -> Vec<Question>;
    /// The records in the response to `question`.
    fn read(question: &Question, response: &Packet<'_>) -> Vec<Self>;
}

impl Record for Host {
    const ACCEPTS_SUBSET: bool = true;

    fn questions(subject: &Host) -> Vec<Question> {
        Question::for_host(subject, &random_id)
    }

    fn read(question: &Question, response: &Packet<'_>) -> Vec<Host> {
        question.records(response, 0)
    }
}

/// The records of `subject` in the first search domain that has any. A failure in an earlier domain
/// fails the lookup, because that domain might have other records. Blocks.
pub(super) fn lookup<R: Record>(subject: &Host) -> Result<Vec<R>, LookupError> {
    lookup_with(&Settings::load(), subject)
}

fn lookup_with<R: Record>(settings: &Settings, subject: &Host) -> Result<Vec<R>, LookupError> {
    for candidate in settings.candidates(subject) {
        let found =
            ask(&settings.servers, R::questions(&candidate)).map_err(LookupError::Unavailable)?;
        if !found.is_empty() {
            return Ok(found);
        }
    }
    Err(LookupError::NotFound)
}

/// Sends `questions` to all `servers` at once. For each, the response of the earliest server that
/// does not fail counts.
fn ask<R: Record>(servers: &[SocketAddr], questions: Vec<Question>) -> Result<Vec<R>, String> {
    if questions.is_empty() {
        return Ok(Vec::new());
    }
    let connect = |server: &SocketAddr| {
        socket(server.is_ipv6()).and_then(|socket| socket.connect(server).map(|()| socket))
    };
    let sockets: Vec<_> = servers.iter().map(connect).collect();
    let connected = sockets.iter().flatten().filter_map(|socket| socket.peer_addr().ok()).collect();
    let mut query = UnicastQuery::new(connected, questions);
    let outcome = exchange(sockets, TIMEOUT, &mut query);
    let has_failed = query.pending.iter().any(|pending| !pending.failed.is_empty());
    let mut found = Vec::new();
    let mut error = None;
    for (nth, Pending { question, mut responses, .. }) in query.pending.into_iter().enumerate() {
        let response = query.servers.iter().find_map(|server| responses.remove(server));
        let records = response.ok_or_else(|| describe_failure(servers, has_failed, &outcome));
        match records.and_then(|response| complete(&question, response)) {
            Ok(records) => found.extend(records),
            Err(why) if nth == 0 => error = Some(why),
            Err(_) => {}
        }
    }
    error.filter(|_| found.is_empty()).map_or(Ok(found), Err)
}

/// Explains an exchange without a result. `has_failed` says whether a name server reported a
/// failure.
fn describe_failure(servers: &[SocketAddr], has_failed: bool, outcome: &io::Result<()>) -> String {
    let servers =
        servers.iter().map(|server| server.ip().to_string()).collect::<Vec<_>>().join(", ");
    match outcome {
        _ if has_failed => format!("the DNS server ({servers}) reports a failure"),
        Err(error) => format!("the DNS server ({servers}) is unreachable: {error}"),
        Ok(()) => format!("the DNS server ({servers}) did not respond in {TIMEOUT:?}"),
    }
}

/// A name server's response, other than a failure.
struct Response<R> {
    records: Vec<R>,
    is_truncated: bool,
    server: SocketAddr,
}

impl<R: Record> Response<R> {
    /// Returns `None` if `packet` reports a failure.
    fn read(question: &Question, packet: &Packet<'_>, server: SocketAddr) -> Option<Response<R>> {
        let (records, is_truncated) = match packet.rcode() {
            RCODE::NoError => (R::read(question, packet), packet.has_flags(PacketFlag::TRUNCATION)),
            RCODE::NameError => (Vec::new(), false),
            _ => return None,
        };
        Some(Response { records, is_truncated, server })
    }
}

/// The records of `response`. If it is truncated, the query is repeated over TCP (RFC 7766 §5).
fn complete<R: Record>(question: &Question, response: Response<R>) -> Result<Vec<R>, String> {
    let Response { records, is_truncated, server } = response;
    if !is_truncated {
        return Ok(records);
    }
    let why = match exchange_over_tcp(server, &question.encode(true), TIMEOUT) {
        Ok(bytes) => match question
            .parse_response(&bytes)
            .and_then(|packet| Response::read(question, &packet, server))
        {
            Some(Response { records, is_truncated: false, .. }) => return Ok(records),
            _ => describe_failure(&[server], true, &Ok(())),
        },
        Err(error) => format!("the DNS server ({}) is unreachable over TCP: {error}", server.ip()),
    };
    if R::ACCEPTS_SUBSET && !records.is_empty() { Ok(records) } else { Err(why) }
}

/// A question and the responses to it so far.
struct Pending<R> {
    question: Question,
    responses: BTreeMap<SocketAddr, Response<R>>,
    /// The name servers that reported a failure.
    failed: Vec<SocketAddr>,
}

/// The questions about one fully qualified name.
struct UnicastQuery<R> {
    pending: Vec<Pending<R>>,
    /// The name servers, in order of precedence.
    servers: Vec<SocketAddr>,
    unreachable: Vec<SocketAddr>,
}

impl<R> UnicastQuery<R> {
    fn new(servers: Vec<SocketAddr>, questions: Vec<Question>) -> UnicastQuery<R> {
        let pending = questions.into_iter().map(|question| Pending {
            question,
            responses: BTreeMap::new(),
            failed: Vec::new(),
        });
        UnicastQuery { pending: pending.collect(), servers, unreachable: Vec::new() }
    }

    /// Whether no further response can change the result of `pending`.
    fn is_settled(&self, pending: &Pending<R>) -> bool {
        let mut earlier =
            self.servers.iter().take_while(|server| !pending.responses.contains_key(server));
        earlier.all(|server| pending.failed.contains(server) || self.unreachable.contains(server))
    }

    /// How much longer to wait, once the responses suffice.
    fn linger(&self) -> Option<Duration> {
        if self.pending.iter().all(|pending| self.is_settled(pending)) {
            return Some(Duration::ZERO);
        }
        let first = &self.pending[0];
        let best = self.servers.iter().find_map(|server| first.responses.get(server))?;
        let has_records = !best.records.is_empty() || best.is_truncated;
        match self.is_settled(first) {
            true => has_records.then_some(AAAA_WAIT),
            false => Some(if has_records { PRECEDENCE_WAIT } else { DENIAL_WAIT }),
        }
    }
}

impl<R: Record> Querier for UnicastQuery<R> {
    fn send(&self, socket: &UdpSocket) -> io::Result<()> {
        let mut unsettled = self.pending.iter().filter(|pending| !self.is_settled(pending));
        unsettled.try_for_each(|pending| socket.send(&pending.question.encode(true)).map(drop))
    }

    fn receive(&mut self, bytes: &[u8], from: SocketAddr) -> Option<Duration> {
        for pending in
            self.pending.iter_mut().filter(|pending| !pending.responses.contains_key(&from))
        {
            let Some(packet) = pending.question.parse_response(bytes) else { continue };
            if let Some(response) = Response::read(&pending.question, &packet, from) {
                pending.responses.insert(from, response);
            } else if !pending.failed.contains(&from) {
                pending.failed.push(from);
            }
        }
        self.linger()
    }

    fn on_unreachable(&mut self, server: SocketAddr) -> Option<Duration> {
        self.unreachable.push(server);
        self.linger()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use simple_dns::TYPE;

    use super::*;
    use crate::net::resolver::testing::{host, hosts, record, response};

    /// Looks up `name` in the search domains `a` and `b`, on a name server that fails most AAAA
    /// queries and has no TCP.
    fn lookup_on_mock_server(name: &str) -> Result<Vec<Host>, LookupError> {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let serve = || {
            let mut buffer = [0; 512];
            while let (length @ 1.., from) = server.recv_from(&mut buffer).unwrap() {
                let query = &buffer[..length];
                let asked = Packet::parse(query).unwrap().questions.remove(0);
                let (records, rcode) = match asked.qname.to_string().as_str() {
                    "silent6.a" if asked.qtype == TYPE::AAAA.into() => continue,
                    "dual.a" if asked.qtype == TYPE::AAAA.into() => {
                        (vec![record("dual.a", "fd00::4")], 0)
                    }
                    name @ ("silent6.a" | "dual.a" | "truncated.a") => {
                        (vec![record(name, "10.0.0.4")], 0)
                    }
                    _ if asked.qtype == TYPE::AAAA.into() => (Vec::new(), 2),
                    "broken.a" => (Vec::new(), 2),
                    name @ ("pi.b" | "broken.b") => (vec![record(name, "10.0.0.2")], 0),
                    "pi" => (vec![record("pi", "10.0.0.3")], 0),
                    _ => (Vec::new(), 3),
                };
                let mut bytes = response(query, records);
                bytes[2] |= u8::from(asked.qname.to_string() == "truncated.a") << 1;
                bytes[3] |= rcode;
                server.send_to(&bytes, from).unwrap();
            }
        };
        thread::scope(|scope| {
            scope.spawn(serve);
            let result = lookup_with(
                &Settings { servers: vec![address], ..Settings::parse("search a b") },
                &host(name),
            );
            server.send_to(&[], address).unwrap();
            result
        })
    }

    #[test]
    fn first_existing_candidate_wins_unless_an_earlier_one_failed() {
        assert_eq!(lookup_on_mock_server("pi"), Ok(hosts("10.0.0.2")));
        assert_eq!(lookup_on_mock_server("other"), Err(LookupError::NotFound));
        assert_eq!(
            lookup_on_mock_server("broken").unwrap_err().to_string(),
            "the DNS server (127.0.0.1) reports a failure"
        );
    }

    #[test]
    fn later_server_waits_until_the_earlier_ones_have_failed() {
        let servers = [1, 2, 3].map(|number| SocketAddr::from(([10, 0, 0, number], 53)));
        let respond = |query: &mut UnicastQuery<Host>, server: usize, rcode: u8| {
            let mut bytes =
                response(&query.pending[0].question.encode(true), vec![record("pi", "10.0.0.9")]);
            bytes[3] |= rcode;
            query.receive(&bytes, servers[server])
        };
        let new_query = || {
            UnicastQuery::new(
                servers.into(),
                Host::questions(&host("pi")).into_iter().take(1).collect(),
            )
        };
        for (rcode, wait) in [(0, PRECEDENCE_WAIT), (3, DENIAL_WAIT)] {
            assert_eq!(respond(&mut new_query(), 0, rcode), Some(Duration::ZERO));
            let mut query = new_query();
            assert_eq!(respond(&mut query, 2, rcode), Some(wait));
            assert_eq!(respond(&mut query, 0, 2), Some(wait));
            assert_eq!(query.on_unreachable(servers[1]), Some(Duration::ZERO));
        }
    }

    #[test]
    fn incomplete_responses_yield_the_addresses_that_they_have() {
        assert_eq!(lookup_on_mock_server("dual"), Ok(hosts("10.0.0.4 fd00::4")));
        assert_eq!(lookup_on_mock_server("silent6"), Ok(hosts("10.0.0.4")));
        assert_eq!(lookup_on_mock_server("truncated"), Ok(hosts("10.0.0.4")));
    }
}
