//! Presents chains to etcd or Bramble in each role, and observes whether they are accepted.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, StreamOwned};

use super::chain::Issued;
use crate::support::command::Running;
use crate::support::wait::{DEADLINE, until, until_within};
use crate::support::{Certs, Security, Server};

/// Most peers of one member. etcd keeps dialling each of them, which slows down the others.
const MAX_PEERS: usize = 40;

/// The role in which a chain is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A client of a member.
    Client,
    /// A peer that connects to a member.
    InboundPeer,
    /// A server to which the command-line client connects.
    Server,
    /// A peer to which a member connects.
    OutboundPeer,
}

impl Role {
    /// Every role.
    pub const ALL: [Role; 4] = [Role::Client, Role::InboundPeer, Role::Server, Role::OutboundPeer];
}

/// A member and a command-line client that trust the CAs of all chains.
pub struct Verifier {
    server_binary: PathBuf,
    client_binary: PathBuf,
    /// The running member. Its CA file serves all roles.
    pub member: Server,
}

impl Verifier {
    /// Starts the member.
    pub fn start(server_binary: PathBuf, client_binary: PathBuf, chains: &[Issued]) -> Verifier {
        let mut member =
            Server::builder().binary(server_binary.clone()).security(Security::Mutual).prepare();
        let certs = member.certs().unwrap().clone();
        let trusted: String = chains.iter().map(|chain| &*chain.trusted_pem).collect();
        fs::write(certs.ca(), fs::read_to_string(certs.ca()).unwrap() + &trusted).unwrap();
        secure_peers(&mut member, &certs, &[]);
        member.restart();
        Verifier { server_binary, client_binary, member }
    }

    /// Whether each chain is accepted in `role`.
    pub fn verdicts(&self, role: Role, chains: &[&Issued]) -> Vec<bool> {
        let ports = self.member.ports();
        match role {
            Role::Client => chains.iter().map(|chain| self.responds(ports.client, chain)).collect(),
            Role::InboundPeer => {
                chains.iter().map(|chain| self.responds(ports.peer, chain)).collect()
            }
            Role::Server => chains.iter().map(|chain| self.client_accepts(chain)).collect(),
            Role::OutboundPeer => {
                chains.chunks(MAX_PEERS).flat_map(|chains| self.dialled_peers(chains)).collect()
            }
        }
    }

    /// Asserts that the client reads a key from the member while it uses `chain` as its own, and,
    /// if `is_servers_too`, while the member does. Both servers reload their files in each
    /// handshake.
    pub fn assert_loads(&self, name: &str, chain: &Issued, is_servers_too: bool) {
        let own = self.write("own.pem", &chain.identity_pem);
        let mut ca = self.certs().ca();
        if is_servers_too {
            ca = self.write("chain-ca.crt", &chain.trusted_pem);
            self.write("server.crt", &chain.identity_pem);
            self.write("server.key", &chain.identity_pem);
        }
        let mut command =
            self.get(&format!("https://127.0.0.1:{}", self.member.ports().client), &ca);
        let output =
            command.args([path_flag("cert", &own), path_flag("key", &own)]).output().unwrap();
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Writes a file beside the member's certificates.
    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.certs().ca().with_file_name(name);
        fs::write(&path, text).unwrap();
        path
    }

    /// A command of the client that reads a key.
    fn get(&self, endpoint: &str, ca: &Path) -> Command {
        let mut command = Command::new(&self.client_binary);
        command.env_clear().args([format!("--endpoints={endpoint}"), path_flag("cacert", ca)]);
        command.args(["--dial-timeout=60s", "--command-timeout=60s", "get", "a"]);
        command
    }

    fn certs(&self) -> &Certs {
        self.member.certs().unwrap()
    }

    /// Sends a request, because with TLS 1.3 a client learns of a rejection only on its first read.
    fn responds(&self, port: u16, chain: &Issued) -> bool {
        let mut config =
            ClientConfig::clone(&self.certs().client_config_of(&[chain.version], false, &[]));
        config.client_auth_cert_resolver = chain.identity.clone();
        let connection =
            ClientConnection::new(Arc::new(config), ServerName::try_from("127.0.0.1").unwrap())
                .unwrap();
        let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut stream = StreamOwned::new(connection, socket);
        let sent = stream
            .write_all(b"GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n");
        sent.and_then(|()| stream.read_exact(&mut [0])).is_ok()
    }

    fn client_accepts(&self, chain: &Issued) -> bool {
        let listener = listen();
        let command = self.get(&url(&listener), &self.write("chain-ca.crt", &chain.trusted_pem));
        let _client = Running::start(command, "");
        is_accepted_as_server(&listener, chain)
    }

    /// Starts one member whose initial cluster has a peer for each chain.
    fn dialled_peers(&self, chains: &[&Issued]) -> Vec<bool> {
        let listeners: Vec<_> = chains.iter().map(|_| listen()).collect();
        let mut member = Server::builder().binary(self.server_binary.clone()).prepare();
        secure_peers(&mut member, self.certs(), &listeners);
        member.spawn();
        thread::scope(|scope| {
            let peers = listeners.iter().zip(chains);
            let peers: Vec<_> = peers
                .map(|(listener, chain)| scope.spawn(|| is_accepted_as_server(listener, chain)))
                .collect();
            peers.into_iter().map(|peer| peer.join().unwrap()).collect()
        })
    }
}

/// Enables mutual TLS between peers, and adds `others` to the initial cluster.
fn secure_peers(member: &mut Server, certs: &Certs, others: &[TcpListener]) {
    let own = format!("https://127.0.0.1:{}", member.ports().peer);
    let others: Vec<_> = others
        .iter()
        .enumerate()
        .map(|(n, listener)| format!(",peer{n}={}", url(listener)))
        .collect();
    let (cert, key) = certs.pair("server");
    member.add_flag(format!("--listen-peer-urls={own}"));
    member.add_flag(format!("--initial-advertise-peer-urls={own}"));
    member.add_flag(format!("--initial-cluster=m1={own}{}", others.concat()));
    member.add_flag(path_flag("peer-cert-file", &cert));
    member.add_flag(path_flag("peer-key-file", &key));
    member.add_flag(path_flag("peer-trusted-ca-file", &certs.ca()));
}

fn path_flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

fn listen() -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

fn url(listener: &TcpListener) -> String {
    format!("https://{}", listener.local_addr().unwrap())
}

/// Serves handshakes until one completes or ends with an alert. A client that times out gives no
/// verdict, and connects again.
fn is_accepted_as_server(listener: &TcpListener, chain: &Issued) -> bool {
    #[allow(deprecated, reason = "the product uses ring too")]
    let builder =
        ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_protocol_versions(&[chain.version]).unwrap().with_no_client_auth();
    let mut config = builder.with_cert_resolver(chain.identity.clone());
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // Writing tickets would fail if the client has already closed the connection.
    config.send_tls13_tickets = 0;
    let config = Arc::new(config);
    until("a verdict on the server's chain", || {
        let (mut socket, _) =
            until_within("a connection", DEADLINE, Duration::from_millis(10), || {
                listener.accept().ok()
            });
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        match ServerConnection::new(config.clone()).unwrap().complete_io(&mut socket) {
            Ok(_) => Some(true),
            Err(error) => (error.kind() == ErrorKind::InvalidData).then_some(false),
        }
    })
}
