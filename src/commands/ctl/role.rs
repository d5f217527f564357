//! `role add|delete|get|list|grant-permission|revoke-permission`

use bramble_core::config::lossless;
use bramble_core::pb::authpb::{Permission, permission};
use bramble_core::pb::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};
use bytes::Bytes;

use super::Exit;
use crate::frontend::flags::{CommandLine, Flag, switch};
use crate::frontend::format::{Acknowledged, RoleDetails};
use crate::frontend::prefix::prefix_end;
use crate::frontend::session::{Session, call_and_show};

/// Flags of `role grant-permission` and `role revoke-permission`.
pub const RANGE: &[Flag] = &[
    switch("prefix", "select all keys that start with KEY"),
    switch("from-key", "select KEY and all keys that sort after it"),
];

/// `role add ROLE`
pub fn add(line: &CommandLine) -> Result<(), Exit> {
    let role = line.name_argument("role", "add")?;
    let mut session = Session::open(line)?;
    let response = session.call(&AuthRoleAddRequest { name: role.into() })?;
    session.show(&Acknowledged::new(response.header, format!("Role {role} created")))
}

/// `role delete ROLE`
pub fn delete(line: &CommandLine) -> Result<(), Exit> {
    let role = line.name_argument("role", "delete")?;
    let mut session = Session::open(line)?;
    let response = session.call(&AuthRoleDeleteRequest { role: role.into() })?;
    session.show(&Acknowledged::new(response.header, format!("Role {role} deleted")))
}

/// `role get ROLE`
pub fn get(line: &CommandLine) -> Result<(), Exit> {
    let role = line.name_argument("role", "get")?;
    let mut session = Session::open(line)?;
    let response = session.call(&AuthRoleGetRequest { role: role.into() })?;
    session.show(&RoleDetails(role, response))
}

/// `role list`
pub fn list(line: &CommandLine) -> Result<(), Exit> {
    line.require_no_args("role list command requires no arguments")?;
    call_and_show(line, &AuthRoleListRequest {})
}

/// `role grant-permission ROLE TYPE KEY [END]`
pub fn grant_permission(line: &CommandLine) -> Result<(), Exit> {
    let [role, kind, key, rest @ ..] = &line.args[..] else {
        return Err(Exit::bad_args(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ));
    };
    let kind = permission::Type::from_str_name(&kind.to_uppercase())
        .ok_or_else(|| Exit::bad_args(format!("invalid permission type: {kind}")))?;
    let (key, range_end) = range(line, key, rest.first())?;
    let perm = Some(Permission { perm_type: kind.into(), key, range_end });
    let mut session = Session::open(line)?;
    let response = session.call(&AuthRoleGrantPermissionRequest { name: role.clone(), perm })?;
    session.show(&Acknowledged::new(response.header, format!("Role {role} updated")))
}

/// `role revoke-permission ROLE KEY [END]`
pub fn revoke_permission(line: &CommandLine) -> Result<(), Exit> {
    let [role, start, rest @ ..] = &line.args[..] else {
        return Err(Exit::bad_args(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    };
    let (key, range_end) = range(line, start, rest.first())?;
    // The end of a prefix need not be UTF-8.
    let keys = match &range_end[..] {
        [] => lossless::bytes(&format!("key {start}")),
        [0] => lossless::bytes(&format!("range [{start}, <open ended>")),
        end => [&b"range ["[..], &lossless::bytes(start), b", ", end, b")"].concat(),
    };
    let mut session = Session::open(line)?;
    let response =
        session.call(&AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end })?;
    let text = [&b"Permission of "[..], &keys, b" is revoked from role ", role.as_bytes()].concat();
    session.show(&Acknowledged::new(response.header, text))
}

/// The key and the range end of a permission.
fn range(line: &CommandLine, key: &str, end: Option<&String>) -> Result<(Bytes, Bytes), Exit> {
    // A permission cannot start at the empty key, so that stands for the smallest key. etcdctl
    // ignores END in this case.
    let (start, end) = if key.is_empty() { ("\0", None) } else { (key, end) };
    let range_end = match (end, line.is_on("prefix"), line.is_on("from-key")) {
        (None, false, false) => Vec::new(),
        (None, true, false) => prefix_end(&lossless::bytes(key)),
        (None, false, true) => vec![0],
        (None, true, true) => {
            return Err(Exit::bad_args("--from-key and --prefix flags are mutually exclusive"));
        }
        (Some(end), false, false) => lossless::bytes(end),
        (Some(_), true, _) => {
            return Err(Exit::bad_args("unexpected endkey argument with --prefix flag"));
        }
        (Some(_), false, true) => {
            return Err(Exit::bad_args("unexpected endkey argument with --from-key flag"));
        }
    };
    Ok((lossless::bytes(start).into(), range_end.into()))
}
