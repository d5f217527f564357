//! Makes gRPC calls through the JSON gateway, so that a test can send the same request both ways.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::sync::LazyLock;

use bytes::Bytes;
use http::HeaderMap;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::Value;

use super::{Code, RawResponse, Status};
use crate::support::http::connect;
use crate::support::server::Target;

/// etcd's routes: the method, its path below `/v3/`, and the stem of its message names.
const ROUTES: &[(&str, &str, &str)] = &[
    ("KV/Range", "kv/range", "Range"),
    ("KV/Put", "kv/put", "Put"),
    ("KV/DeleteRange", "kv/deleterange", "DeleteRange"),
    ("KV/Txn", "kv/txn", "Txn"),
    ("KV/Compact", "kv/compaction", "Compaction"),
    ("Watch/Watch", "watch", "Watch"),
    ("Lease/LeaseGrant", "lease/grant", "LeaseGrant"),
    ("Lease/LeaseRevoke", "lease/revoke", "LeaseRevoke"),
    ("Lease/LeaseKeepAlive", "lease/keepalive", "LeaseKeepAlive"),
    ("Lease/LeaseTimeToLive", "lease/timetolive", "LeaseTimeToLive"),
    ("Lease/LeaseLeases", "lease/leases", "LeaseLeases"),
    ("Cluster/MemberAdd", "cluster/member/add", "MemberAdd"),
    ("Cluster/MemberRemove", "cluster/member/remove", "MemberRemove"),
    ("Cluster/MemberUpdate", "cluster/member/update", "MemberUpdate"),
    ("Cluster/MemberList", "cluster/member/list", "MemberList"),
    ("Cluster/MemberPromote", "cluster/member/promote", "MemberPromote"),
    ("Maintenance/Alarm", "maintenance/alarm", "Alarm"),
    ("Maintenance/Status", "maintenance/status", "Status"),
    ("Maintenance/Defragment", "maintenance/defragment", "Defragment"),
    ("Maintenance/Hash", "maintenance/hash", "Hash"),
    ("Maintenance/HashKV", "maintenance/hashkv", "HashKV"),
    ("Maintenance/Snapshot", "maintenance/snapshot", "Snapshot"),
    ("Maintenance/MoveLeader", "maintenance/transfer-leadership", "MoveLeader"),
    ("Maintenance/Downgrade", "maintenance/downgrade", "Downgrade"),
    ("Auth/AuthEnable", "auth/enable", "AuthEnable"),
    ("Auth/AuthDisable", "auth/disable", "AuthDisable"),
    ("Auth/AuthStatus", "auth/status", "AuthStatus"),
    ("Auth/Authenticate", "auth/authenticate", "Authenticate"),
    ("Auth/UserAdd", "auth/user/add", "AuthUserAdd"),
    ("Auth/UserGet", "auth/user/get", "AuthUserGet"),
    ("Auth/UserList", "auth/user/list", "AuthUserList"),
    ("Auth/UserDelete", "auth/user/delete", "AuthUserDelete"),
    ("Auth/UserChangePassword", "auth/user/changepw", "AuthUserChangePassword"),
    ("Auth/UserGrantRole", "auth/user/grant", "AuthUserGrantRole"),
    ("Auth/UserRevokeRole", "auth/user/revoke", "AuthUserRevokeRole"),
    ("Auth/RoleAdd", "auth/role/add", "AuthRoleAdd"),
    ("Auth/RoleGet", "auth/role/get", "AuthRoleGet"),
    ("Auth/RoleList", "auth/role/list", "AuthRoleList"),
    ("Auth/RoleDelete", "auth/role/delete", "AuthRoleDelete"),
    ("Auth/RoleGrantPermission", "auth/role/grant", "AuthRoleGrantPermission"),
    ("Auth/RoleRevokePermission", "auth/role/revoke", "AuthRoleRevokePermission"),
    ("Lock/Lock", "lock/lock", "Lock"),
    ("Lock/Unlock", "lock/unlock", "Unlock"),
    ("Election/Campaign", "election/campaign", "Campaign"),
    ("Election/Proclaim", "election/proclaim", "Proclaim"),
    ("Election/Leader", "election/leader", "Leader"),
    ("Election/Observe", "election/observe", "Leader"),
    ("Election/Resign", "election/resign", "Resign"),
];

/// The descriptor of the message with this full name. Case is ignored, because prost spells
/// `HashKVRequest` as `HashKvRequest`.
pub fn descriptor(name: &str) -> MessageDescriptor {
    static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
        let descriptors = include_bytes!("../../../src/core/pb/generated/descriptors.bin");
        DescriptorPool::decode(descriptors.as_slice()).expect("the descriptor set is complete")
    });
    let found = POOL.all_messages().find(|message| message.full_name().eq_ignore_ascii_case(name));
    found.unwrap_or_else(|| panic!("{name} is in no .proto file"))
}

/// The gateway's route for one gRPC method.
pub struct Route {
    path: &'static str,
    request: MessageDescriptor,
    response: MessageDescriptor,
}

impl Route {
    /// The route of the method at the gRPC path `method`, if the gateway serves it.
    pub fn of(method: &str) -> Option<Route> {
        let (package, name) = method.strip_prefix('/')?.rsplit_once('.')?;
        let (_, path, stem) = ROUTES.iter().find(|(known, ..)| *known == name)?;
        let [request, response] =
            ["Request", "Response"].map(|kind| descriptor(&format!("{package}.{stem}{kind}")));
        Some(Route { path, request, response })
    }

    /// Posts a protobuf-encoded request as JSON over HTTP/1.1. Returns the first response message,
    /// in protobuf's encoding, or the error.
    ///
    /// # Panics
    /// If the response is not in the canonical proto3 JSON form with the fields' original names.
    #[track_caller]
    pub fn call(&self, to: &Target, token: Option<&str>, request: &Bytes) -> RawResponse {
        let authorization =
            token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        let (http_status, line) =
            exchange(to, &self.http_request(to.addr, &authorization, request));
        let (messages, status) = match self.parse(&line) {
            Ok(message) => (Vec::from_iter(message), Status::new(Code::Ok, "")),
            Err(status) => (Vec::new(), status),
        };
        RawResponse {
            http_status,
            headers: HeaderMap::new(),
            messages,
            trailers: HeaderMap::new(),
            status,
        }
    }

    /// The HTTP/1.1 request for a protobuf-encoded request. Each line of `headers` ends with CRLF.
    pub fn http_request(&self, to: SocketAddr, headers: &str, request: &Bytes) -> String {
        let request = DynamicMessage::decode(self.request.clone(), request.clone())
            .expect("a decodable request");
        let body = json(&request).to_string();
        format!(
            "POST /v3/{} HTTP/1.1\r\nHost: {to}\r\nContent-Length: {}\r\n{headers}\r\n{body}",
            self.path,
            body.len()
        )
    }

    fn parse(&self, line: &str) -> Result<Option<Bytes>, Status> {
        if line.is_empty() {
            return Ok(None);
        }
        let body: Value = serde_json::from_str(line)
            .unwrap_or_else(|error| panic!("{}: {error}: {line}", self.path));
        // A stream wraps its messages in `result` and its error in `error`.
        let error = body.get("error").filter(|error| error.is_object()).unwrap_or(&body);
        if let Some(code) = error["code"].as_u64() {
            return Err(Status::new(
                Code::ALL[code as usize],
                error["message"].as_str().unwrap_or_default(),
            ));
        }
        let result = body.get("result").unwrap_or(&body);
        let message = DynamicMessage::deserialize(self.response.clone(), result)
            .unwrap_or_else(|error| panic!("{}: {error}: {line}", self.path));
        assert!(
            json(&message) == *result,
            "{}: the response is not canonical: {line:.2000}",
            self.path
        );
        Ok(Some(message.encode_to_vec().into()))
    }
}

fn json(message: &DynamicMessage) -> Value {
    let options = SerializeOptions::new().use_proto_field_name(true);
    message
        .serialize_with_options(serde_json::value::Serializer, &options)
        .expect("every message has a JSON form")
}

/// Returns the HTTP status and the first line of the body, without waiting for a stream to end.
#[track_caller]
fn exchange(to: &Target, request: &str) -> (u16, String) {
    let mut socket = connect(to);
    socket.write_all(request.as_bytes()).unwrap();
    let mut reader = BufReader::new(socket);
    let head: Vec<String> =
        std::iter::repeat_with(|| line(&mut reader)).take_while(|line| !line.is_empty()).collect();
    let status = head
        .first()
        .and_then(|line| line.split(' ').nth(1)?.parse().ok())
        .expect("an HTTP status line");
    let length = head
        .iter()
        .find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    match length {
        Some(length) => (status, line(&mut reader.take(length))),
        None => (status, chunked_line(&mut reader)),
    }
}

fn line(reader: &mut impl BufRead) -> String {
    let mut line = String::new();
    reader.read_line(&mut line).expect("a response before the deadline");
    line.trim_end().to_owned()
}

fn chunked_line(reader: &mut impl BufRead) -> String {
    let mut body = Vec::new();
    while !body.contains(&b'\n') {
        let size = u64::from_str_radix(&line(reader), 16).expect("a chunk size");
        if size == 0 {
            break;
        }
        reader.by_ref().take(size).read_to_end(&mut body).expect("a chunk");
        line(reader);
    }
    line(&mut &body[..])
}
