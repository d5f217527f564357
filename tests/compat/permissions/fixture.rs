//! A server with auth enabled, and the users, keys and leases that the cases use.
//!
//! | Keys | The owner's permission |
//! |---|---|
//! | `own/`, and `[m, n)` and `[n, o)` through two roles | Read and write |
//! | `read/`, and everything from `x` on | Read |
//! | `write/` | Write |
//! | `single`, without the keys that it is a prefix of | Read and write |
//! | `secret` | None |

use bramble::pb::authpb::permission::Type::{Read, Readwrite, Write};
use bramble::pb::etcdserverpb::{
    AlarmRequest, AuthEnableRequest, AuthStatusRequest, LeaseLeasesRequest, MemberListRequest,
    RangeRequest,
};

use rcgen::ExtendedKeyUsagePurpose::ClientAuth;

use super::Caller;
use crate::support::requests::{
    Revision, add_user_with_prefix, enable_auth, everything, grant, grant_permission, grant_role,
    put, put_leased, role_add,
};
use crate::support::server::Target;
use crate::support::{Client, Server};

/// The owner's name, password and first role.
pub const OWNER: &str = "owner";
const STRANGER: &str = "stranger";
/// The file of the certificate without a common name.
const NAMELESS: &str = "nameless";

/// A lease with a key that the owner may read and write.
pub const OWN_LEASE: i64 = 1;
/// A lease with a key that the owner may only read.
pub const READ_LEASE: i64 = 2;
/// A lease with a key that the owner may only write.
pub const WRITE_LEASE: i64 = 3;
/// A lease id that is not in use between cases.
pub const SPARE_LEASE: i64 = 4;
/// A TTL, in seconds, that no test outlasts.
pub const TTL: i64 = 3600;

/// The client certificates that the callers present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certificates {
    None,
    /// Every caller has one that is named `root`, and the users also have tokens.
    Root,
    /// Every caller has one without a name, and the users also have tokens.
    Nameless,
    /// The users have one with their name, and no token. The forger has root's.
    Own,
}

impl Certificates {
    fn target(self, server: &Server, caller: Caller, protocol: &str) -> Target {
        let file = match (self, caller) {
            (Certificates::None, _) => None,
            (Certificates::Root, _) | (Certificates::Own, Caller::Forger | Caller::Root) => {
                Some("client")
            }
            (Certificates::Nameless, _) | (Certificates::Own, Caller::Anonymous) => Some(NAMELESS),
            (Certificates::Own, Caller::Stranger) => Some(STRANGER),
            (Certificates::Own, Caller::Owner) => Some(OWNER),
        };
        Target {
            addr: server.addr(),
            tls: server
                .certs()
                .map(|certs| certs.client_config_as(rustls::ALL_VERSIONS, file, &[protocol])),
        }
    }
}

pub struct Fixture<'a> {
    server: &'a Server,
    certificates: Certificates,
    /// A client for each of [`Caller::ALL`].
    clients: [Client; 5],
}

impl<'a> Fixture<'a> {
    pub fn new(server: &'a Server, certificates: Certificates) -> Fixture<'a> {
        if let Some(certs) = server.certs() {
            for (file, name) in [(NAMELESS, ""), (STRANGER, STRANGER), (OWNER, OWNER)] {
                certs.issue(file, name, Some("tests"), &[ClientAuth]);
            }
        }
        let client = server.client();
        add_user_with_prefix(&client, STRANGER, Readwrite, "elsewhere/");
        add_user_with_prefix(&client, OWNER, Readwrite, "own/");
        client.call(&role_add("second"));
        client.call(&grant_role(OWNER, "second"));
        for (role, access, key, end) in [
            (OWNER, Readwrite, "m", "n"),
            ("second", Readwrite, "n", "o"),
            (OWNER, Read, "read/", "read0"),
            (OWNER, Read, "x", "\0"),
            (OWNER, Write, "write/", "write0"),
            (OWNER, Readwrite, "single", ""),
        ] {
            client.call(&grant_permission(role, access, key, end));
        }
        for (lease, key) in
            [(OWN_LEASE, "own/leased"), (READ_LEASE, "read/leased"), (WRITE_LEASE, "write/leased")]
        {
            client.call(&grant(TTL, lease));
            client.call(&put_leased(key, "", lease));
        }
        client.call(&put("secret", "value"));
        enable_auth(&client);
        Fixture { server, certificates, clients: log_in(server, certificates) }
    }

    /// Enables auth again, which needs new tokens.
    pub fn enable(&mut self) {
        self.client(Caller::Anonymous).call(&AuthEnableRequest {});
        self.clients = log_in(self.server, self.certificates);
    }

    /// The callers whose verdicts are checked.
    pub fn callers(&self) -> &'static [Caller] {
        // To etcd, a certificate without a name is an unknown user, who may grant leases and list
        // members.
        let has_no_name = matches!(self.certificates, Certificates::Nameless | Certificates::Own);
        &Caller::ALL[usize::from(has_no_name && self.server.is_etcd())..]
    }

    /// The address and TLS settings with which `caller` reaches the gateway.
    pub fn gateway(&self, caller: Caller) -> Target {
        self.certificates.target(self.server, caller, "http/1.1")
    }

    pub fn client(&self, caller: Caller) -> Client {
        self.clients[caller as usize].clone()
    }

    /// The peer URL of an existing member.
    pub fn peer_url(&self) -> String {
        self.client(Caller::Root).call(&MemberListRequest { linearizable: true }).members[0]
            .peer_ur_ls[0]
            .clone()
    }

    /// A summary of the state that a call can change.
    pub fn state(&self) -> String {
        let root = self.client(Caller::Root);
        let revision = root.call(&RangeRequest { count_only: true, ..everything() }).revision();
        let auth = root.call(&AuthStatusRequest {});
        let leases = root.call(&LeaseLeasesRequest {}).leases;
        let alarms = root.call(&AlarmRequest::default()).alarms;
        format!(
            "revision {revision}, auth {} at {}, {} leases, {alarms:?}",
            auth.enabled,
            auth.auth_revision,
            leases.len()
        )
    }
}

fn log_in(server: &Server, certificates: Certificates) -> [Client; 5] {
    Caller::ALL.map(|caller| {
        let client = Client::connect(&certificates.target(server, caller, "h2"))
            .expect("the server accepts a connection");
        match caller {
            Caller::Anonymous => client,
            // etcd waits until it has applied the index after the dot.
            Caller::Forger => client.with_token(Some("abcdefghijklmnop.1")),
            _ if certificates == Certificates::Own => client,
            Caller::Stranger => client.login(STRANGER, STRANGER),
            Caller::Owner => client.login(OWNER, OWNER),
            Caller::Root => client.login("root", "root"),
        }
    })
}
