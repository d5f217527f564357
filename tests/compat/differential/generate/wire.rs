//! Requests that no client library would send: malformed messages and frames, unknown paths and
//! unusual HTTP.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use super::Generator;
use crate::compat::differential::method::{METHODS, Method, method};
use crate::compat::differential::step::Step;
use crate::support::grpc::frame;

/// Unknown and malformed protobuf fields.
const ODD_FIELDS: [&[u8]; 12] = [
    &[0xba, 0x3e, 1, 0],                         // 999, of one byte
    &[0xb8, 0x3e, 7],                            // 999, a number
    &[0xbb, 0x3e, 0xbc, 0x3e],                   // 999, an empty group
    &[0xbb, 0x3e, 0x08, 0x01, 0xbc, 0x3e],       // 999, a group with a field
    &[0xbb, 0x3e],                               // an unterminated group
    &[0xbc, 0x3e],                               // a group end without a start
    &[0x00, 0x01],                               // field 0
    &[0xb9, 0x3e, 1, 2, 3, 4, 5, 6, 7, 8],       // 999, of 8 bytes
    &[0xbe, 0x3e],                               // wire type 6
    &[0xba, 0x3e, 0xff, 0xff, 0xff, 0xff, 0x0f], // 999, claims 4 GiB
    &[0xb8, 0x3e, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff], // an unterminated varint
    &[0xb8, 0x3e, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2], // a varint of more than 64 bits
];

impl Generator {
    /// A call with a malformed message or frame.
    pub(super) fn bytes(&mut self) -> Step {
        if self.chance(3) {
            return self.frames();
        }
        let method = self.random_method();
        let count = if method.name == "Watch/Watch" || method.name == "Lease/LeaseKeepAlive" {
            1 + self.random.below(3)
        } else {
            1
        };
        let valid = self.random.below(count);
        let messages = (0..count)
            .map(|at| if at < valid { self.message(method) } else { self.bad_message(method) });
        Step::Call(method, messages.collect())
    }

    /// Picks a method, rarely a slow one. Methods for which an arbitrary request would derail the
    /// case are excluded.
    fn random_method(&mut self) -> &'static Method {
        const COMMON: [&str; 10] = [
            "KV/Range",
            "KV/RangeStream",
            "KV/Put",
            "KV/DeleteRange",
            "KV/Txn",
            "KV/Compact",
            "Watch/Watch",
            "Lease/LeaseKeepAlive",
            "Lease/LeaseTimeToLive",
            "Maintenance/HashKV",
        ];
        if !self.chance(4) {
            return method(self.one_of(&COMMON));
        }
        let harmless = |method: &&Method| {
            let excluded = [
                "LeaseGrant",
                "Alarm",
                "Member",
                "Downgrade",
                "MoveLeader",
                "Auth/",
                "Lock/",
                "Election/",
            ];
            !excluded.iter().any(|name| method.name.contains(name))
        };
        let all: Vec<&Method> = METHODS.iter().filter(harmless).collect();
        all[self.random.below(all.len() as u64) as usize]
    }

    fn message(&mut self, method: &Method) -> Bytes {
        match method.name {
            "KV/Range" | "KV/RangeStream" => self.range().encode_to_vec(),
            "KV/Put" => self.put().encode_to_vec(),
            "KV/DeleteRange" => self.delete_range().encode_to_vec(),
            "KV/Txn" => self.txn(1).encode_to_vec(),
            "KV/Compact" => self.compact().encode_to_vec(),
            "Watch/Watch" => self.watch_request().encode_to_vec(),
            // Field 1 is a number: a lease id or a revision.
            "Lease/LeaseKeepAlive" | "Lease/LeaseTimeToLive" | "Lease/LeaseRevoke" => {
                vec![8, self.random.below(4) as u8]
            }
            "Maintenance/HashKV" => vec![8, self.random.below(10) as u8],
            _ => Vec::new(),
        }
        .into()
    }

    /// A message with bytes changed, added or removed. It may also be two concatenated messages,
    /// which protobuf merges, or random bytes.
    fn bad_message(&mut self, method: &Method) -> Bytes {
        let mut body = self.message(method).to_vec();
        if self.chance(5) {
            body = self.random_bytes(12).to_vec();
        }
        if self.chance(5) {
            body.extend_from_slice(&self.message(method));
        }
        for _ in 0..=self.random.below(2) {
            let at = self.random.below(body.len() as u64 + 1) as usize;
            match self.random.below(5) {
                0 => body.truncate(at),
                1 => body.insert(at, self.random.next() as u8),
                2 => body.extend_from_slice(self.one_of(&ODD_FIELDS)),
                3 => drop(body.splice(at..at, self.one_of(&ODD_FIELDS).iter().copied())),
                _ if at < body.len() => body[at] ^= 1 << self.random.below(8),
                _ => {}
            }
        }
        body.into()
    }

    /// A valid message with malformed framing or unusual headers.
    fn frames(&mut self) -> Step {
        let method = loop {
            let method = self.random_method();
            // A watch stream with a truncated frame would stay open until the client closes it.
            if method.name != "Watch/Watch" {
                break method;
            }
        };
        let message = self.message(method);
        let whole = frame(false, &message);
        let mut fields: Vec<(String, String)> = Vec::new();
        let body: Bytes = match self.random.below(9) {
            0 => Bytes::new(),
            1 => whole.slice(..self.random.below(whole.len() as u64) as usize),
            2 => [&whole[..], &whole].concat().into(),
            3 => frame(true, &message),
            4 => with_prefix(self.one_of(&[2, 3, 128, 255]), message.len() as u32, &message),
            // A length prefix that exceeds the body or the size limit.
            5 => with_prefix(
                0,
                self.one_of(&[1_000, 2_097_153, 2_097_152, u32::MAX, i32::MAX as u32]),
                &message,
            ),
            6 => [&whole[..], &self.random_bytes(9)].concat().into(),
            7 => {
                fields.push((
                    "grpc-encoding".to_owned(),
                    self.one_of(&["identity", "gzip", "snappy", "", "GZIP"]).to_owned(),
                ));
                frame(self.chance(2), &message)
            }
            _ => {
                let (name, value) = self.one_of(&ODD_HEADERS);
                fields.push((name.to_owned(), value.to_owned()));
                whole
            }
        };
        Step::Body { path: method.path.to_owned(), body, fields }
    }

    /// A call to a path that neither server serves.
    pub(super) fn unknown_method(&mut self) -> Step {
        let path = self.one_of(&[
            "/etcdserverpb.KV/Nonsense",
            "/etcdserverpb.KV/range",
            "/etcdserverpb.KV/",
            "/etcdserverpb.KV",
            "/etcdserverpb.KV/Range/",
            "/etcdserverpb.KV//Range",
            "//",
            "/",
            "/foo.Bar/Baz",
            "/Range",
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
            "/etcdserverpb.Watch/Progress",
            "/etcdserverpb.KV/Range?x=1",
            "/etcdserverpb.KV/%52ange",
            "/etcdserverpb.Auth/Status",
            "/etcdserverpb.Auth/Enable",
            "/etcdserverpb.Auth/authenticate",
            "/etcdserverpb.Auth/AuthUserAdd",
            "/etcdserverpb.Auth/",
            "/etcdserverpb.Lock/Lock",
            "/etcdserverpb.Auth/Nonsense",
            "/etcdserverpb.Maintenance/Snapshots",
            "/v3lockpb.Lock/TryLock",
            "/v3electionpb.Election/Leaders",
        ]);
        Step::Body {
            path: path.to_owned(),
            body: frame(false, &self.random_bytes(8)),
            fields: Vec::new(),
        }
    }

    /// A request to the plain HTTP endpoints.
    pub(super) fn http(&mut self) -> Step {
        let method = self.one_of(&[
            "GET", "GET", "GET", "GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "BREW",
        ]);
        let path = self.one_of(&[
            "/health",
            "/health",
            "/livez",
            "/readyz",
            "/readyz",
            "/livez/serializable_read",
            "/livez/linearizable_read",
            "/readyz/data_corruption",
            "/readyz/serializable_read",
            "/readyz/linearizable_read",
            "/readyz/non_learner",
            "/readyz/nonsense",
            "/version",
            "/version",
            "/metrics",
            "/",
            "/nope",
            "/health/",
            "//health",
            "/./health",
            "/x/../health",
            "/readyz/",
            "/version/",
            "/%68ealth",
            "/Health",
            "/debug/pprof/",
            "/v2/keys",
            "/members",
            "/config/local/log",
        ]);
        let query = self.one_of(&[
            "",
            "",
            "",
            "?",
            "?verbose",
            "?verbose=0",
            "?serializable=true",
            "?serializable=True",
            "?serializable=false&serializable=true",
            "?exclude=NOSPACE",
            "?exclude=CORRUPT",
            "?exclude=NOSPACE&exclude=CORRUPT",
            "?exclude=",
            "?exclude=serializable_read&verbose",
            "?exclude=nonsense&verbose",
            "?exclude=data_corruption&exclude=non_learner&verbose",
            "?%zz=1&verbose",
            "?exclude=NOSPACE;exclude=CORRUPT",
            "?exclude=NOSPACE,CORRUPT",
            "?VERBOSE",
        ]);
        Step::Http { method: method.to_owned(), target: format!("{path}{query}") }
    }
}

/// Valid and malformed values of the headers that gRPC or etcd interpret.
const ODD_HEADERS: [(&str, &str); 12] = [
    ("grpc-timeout", "1H"),
    ("grpc-timeout", "100000000S"),
    ("grpc-timeout", "nonsense"),
    ("grpc-timeout", "-1S"),
    ("grpc-timeout", "0S"),
    ("content-type", "application/grpc+json"),
    ("content-type", "application/grpc;x"),
    ("hasleader", "true"),
    ("hasleader", "false"),
    ("client-api-version", "3.7"),
    ("token", "nonsense"),
    ("authorization", "Bearer nonsense"),
];

fn with_prefix(flags: u8, length: u32, message: &[u8]) -> Bytes {
    let mut framed = BytesMut::new();
    framed.put_u8(flags);
    framed.put_u32(length);
    framed.put_slice(message);
    framed.freeze()
}
