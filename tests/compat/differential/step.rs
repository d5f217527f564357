//! Client operations, and the one-line text form in which cases are stored.

use std::fmt;

use bramble::pb::etcdserverpb::PutRequest;
use bytes::Bytes;
use prost::Message;

use super::method::{Method, hex, method, unhex};
use crate::support::grpc::gateway::Route;

/// One client operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Sends these messages to a method and half-closes: `KV/Range key: "a"`, or each message in
    /// hexadecimal.
    Call(&'static Method, Vec<Bytes>),
    /// Sends a request through the JSON gateway: `json KV/Range key: "a"`.
    Json(&'static Method, Bytes),
    /// Sets the caller of the following requests: `as anonymous`, `as user ann` or `as token x.1`.
    As(Caller),
    /// Sends the put request with a generated value of this length: `put-of 900000 key: "a"`.
    PutOf(usize, Bytes),
    /// Sends a raw body, which need not be valid gRPC: `body /etcdserverpb.KV/Put 0x01
    /// grpc-encoding=gzip`.
    Body {
        /// `:path`
        path: String,
        /// The request body.
        body: Bytes,
        /// Headers in addition to the standard gRPC ones.
        fields: Vec<(String, String)>,
    },
    /// Sends a request on the watch stream, opening it if needed: `watch create_request { key: "a"
    /// }`.
    Watch(Bytes),
    /// Closes the watch stream and compares everything that it received: `end-watches`.
    EndWatches,
    /// Sends an HTTP request: `http GET /health?serializable=true`.
    Http {
        /// The HTTP method, in upper case.
        method: String,
        /// Path and query.
        target: String,
    },
    /// Grants a short lease and revokes it before it can expire: `lease-and-revoke TTL: 1 ID: 3`.
    LeaseAndRevoke(Bytes),
    /// Grants a lease with this many keys and waits for it to expire: `lease-and-expiry 2 TTL: 1
    /// ID: 3`.
    LeaseAndExpiry(usize, Bytes),
    /// Restarts the server: `restart kill` or `restart terminate`.
    Restart(End),
}

/// The credentials that a request carries.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Caller {
    /// No token.
    #[default]
    Anonymous,
    /// The latest token that this user received.
    User(String),
    /// This text as the token.
    Token(String),
}

/// The signal that stops a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// SIGKILL
    Kill,
    /// SIGTERM
    Terminate,
}

impl Step {
    /// A call with one message.
    pub fn call(name: &str, request: &impl Message) -> Step {
        Step::Call(method(name), vec![request.encode_to_vec().into()])
    }

    /// Whether the step may change the membership or the leader.
    pub fn changes_membership_or_leader(&self) -> bool {
        let path = match self {
            Step::Call(method, _) | Step::Json(method, _) => method.path,
            Step::Body { path, .. } => path,
            _ => return false,
        };
        path.contains("Cluster/Member") && !path.ends_with("MemberList")
            || path.ends_with("MoveLeader")
    }

    /// The same call through the JSON gateway, if it is a well-formed unary call that has a route.
    pub fn through_gateway(self) -> Step {
        let is_unary =
            |method: &Method| !["Watch/Watch", "Lease/LeaseKeepAlive"].contains(&method.name);
        match &self {
            Step::Call(method, messages)
                if is_unary(method) && Route::of(method.path).is_some() =>
            {
                match &messages[..] {
                    [message] if !method.text(message).starts_with("0x") => {
                        Step::Json(method, message.clone())
                    }
                    _ => self,
                }
            }
            _ => self,
        }
    }

    /// Builds the request of a [`Step::PutOf`].
    pub fn put_of(length: usize, request: &Bytes) -> PutRequest {
        let put = PutRequest::decode(request.clone()).expect("a put");
        PutRequest { value: vec![b'x'; length].into(), ..put }
    }

    /// Parses the text form of a step.
    ///
    /// # Panics
    /// If the line is not a valid step.
    pub fn parse(line: &str) -> Step {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let number = |rest: &str| -> (usize, String) {
            let (number, rest) = rest.split_once(' ').unwrap_or((rest, ""));
            (number.parse().unwrap_or_else(|_| panic!("no number: {line}")), rest.to_owned())
        };
        match word {
            "json" => {
                let (name, request) = rest.split_once(' ').unwrap_or((rest, ""));
                Step::Json(method(name), method(name).parse(request))
            }
            "as" => Step::As(match rest.split_once(' ') {
                None if rest == "anonymous" => Caller::Anonymous,
                Some(("user", name)) => Caller::User(name.to_owned()),
                Some(("token", token)) => Caller::Token(token.to_owned()),
                _ => panic!("no caller: {line}"),
            }),
            "put-of" => {
                let (length, put) = number(rest);
                Step::PutOf(length, method("KV/Put").parse(&put))
            }
            "body" => {
                let mut words = rest.split(' ');
                let path = words.next().unwrap_or_default().to_owned();
                let body = unhex(words.next().unwrap_or_default());
                let field = |field: &str| {
                    field.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
                };
                Step::Body { path, body, fields: words.filter_map(field).collect() }
            }
            "watch" => Step::Watch(method("Watch/Watch").parse(rest)),
            "end-watches" => Step::EndWatches,
            "http" => {
                let (method, target) =
                    rest.split_once(' ').unwrap_or_else(|| panic!("no target: {line}"));
                Step::Http { method: method.to_owned(), target: target.to_owned() }
            }
            "lease-and-revoke" => Step::LeaseAndRevoke(method("Lease/LeaseGrant").parse(rest)),
            "lease-and-expiry" => {
                let (keys, grant) = number(rest);
                Step::LeaseAndExpiry(keys, method("Lease/LeaseGrant").parse(&grant))
            }
            "restart" if rest == "kill" => Step::Restart(End::Kill),
            "restart" if rest == "terminate" => Step::Restart(End::Terminate),
            name if rest.starts_with("0x") => {
                Step::Call(method(name), rest.split(' ').map(unhex).collect())
            }
            name if rest == "nothing" => Step::Call(method(name), Vec::new()),
            name => Step::Call(method(name), vec![method(name).parse(rest)]),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let grant = |request| method("Lease/LeaseGrant").text(request);
        match self {
            Step::Call(method, messages) => match &messages[..] {
                [] => write!(f, "{} nothing", method.name),
                [one] => write!(f, "{} {}", method.name, method.text(one)),
                all => write!(
                    f,
                    "{} {}",
                    method.name,
                    all.iter().map(|one| hex(one)).collect::<Vec<_>>().join(" ")
                ),
            },
            Step::Json(method, request) => {
                write!(f, "json {} {}", method.name, method.text(request))
            }
            Step::As(Caller::Anonymous) => f.write_str("as anonymous"),
            Step::As(Caller::User(name)) => write!(f, "as user {name}"),
            Step::As(Caller::Token(token)) => write!(f, "as token {token}"),
            Step::PutOf(length, put) => write!(f, "put-of {length} {}", method("KV/Put").text(put)),
            Step::Body { path, body, fields } => {
                let fields: String =
                    fields.iter().map(|(name, value)| format!(" {name}={value}")).collect();
                write!(f, "body {path} {}{fields}", hex(body))
            }
            Step::Watch(request) => write!(f, "watch {}", method("Watch/Watch").text(request)),
            Step::EndWatches => f.write_str("end-watches"),
            Step::Http { method, target } => write!(f, "http {method} {target}"),
            Step::LeaseAndRevoke(request) => write!(f, "lease-and-revoke {}", grant(request)),
            Step::LeaseAndExpiry(keys, request) => {
                write!(f, "lease-and-expiry {keys} {}", grant(request))
            }
            Step::Restart(End::Kill) => f.write_str("restart kill"),
            Step::Restart(End::Terminate) => f.write_str("restart terminate"),
        }
    }
}

/// Parses a case, skipping empty lines and `#` comments.
pub fn parse(text: &str) -> Vec<Step> {
    let lines =
        text.lines().map(str::trim_end).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(Step::parse).collect()
}

#[test]
fn text_form_round_trips() {
    for line in [
        r#"KV/Range key:"a",limit:-1,sort_order:DESCEND"#,
        r#"KV/Range sort_order:7"#,
        r#"KV/Put key:"\000\377",value:"1""#,
        "KV/Txn 0x1201",
        "KV/Put nothing",
        "KV/Range ",
        "Lease/LeaseKeepAlive 0x0801 0x0802",
        r#"put-of 900000 key:"a""#,
        "body /etcdserverpb.KV/Put 0x01 grpc-encoding=gzip te=none",
        r#"watch create_request{key:"a"}"#,
        r#"json KV/Range key:"a""#,
        "as anonymous",
        "as user ann",
        "as token Bearer x",
        "end-watches",
        "http GET /health?serializable=true",
        "lease-and-revoke TTL:1,ID:3",
        "lease-and-expiry 2 TTL:1,ID:3",
        "restart kill",
        "restart terminate",
    ] {
        assert_eq!(Step::parse(line).to_string(), line);
    }
}
