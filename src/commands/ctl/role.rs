//! `role add|delete|get|list|grant-permission|revoke-permission`

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::lossless;
use bramble_core::pb::authpb::{Permission, permission};
use bramble_core::pb::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};
use bytes::Bytes;

use crate::frontend::command::{Run, group};
use crate::frontend::flags::CommandLine;
use crate::frontend::format::{Acknowledged, RoleDetails};
use crate::frontend::prefix::prefix_end;
use crate::frontend::session::{Session, call_and_show};
use crate::frontend::values::{name_argument, require_no_args};
use crate::terminal::{CommandError, misuse};

group! {
    /// Manage roles, which permit reading and writing ranges of keys
    #[argh(subcommand, name = "role")]
    struct RoleArgs {
        Add(AddArgs),
        Delete(DeleteArgs),
        Get(GetArgs),
        List(ListArgs),
        GrantPermission(GrantPermissionArgs),
        RevokePermission(RevokePermissionArgs),
    }
}

/// Create a role without permissions
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "add")]
struct AddArgs {
    #[argh(positional, arg_name = "ROLE")]
    args: Vec<String>,
}

impl Run for AddArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let role = name_argument(&self.args, "role", "add")?;
        let mut session = Session::open(line)?;
        let response = session.call(&AuthRoleAddRequest { name: role.into() })?;
        session.show(&Acknowledged::new(response.header, format!("Role {role} created")))
    }
}

/// Delete a role and take it from all users
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "delete")]
struct DeleteArgs {
    #[argh(positional, arg_name = "ROLE")]
    args: Vec<String>,
}

impl Run for DeleteArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let role = name_argument(&self.args, "role", "delete")?;
        let mut session = Session::open(line)?;
        let response = session.call(&AuthRoleDeleteRequest { role: role.into() })?;
        session.show(&Acknowledged::new(response.header, format!("Role {role} deleted")))
    }
}

/// Show a role's permissions
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "get")]
struct GetArgs {
    #[argh(positional, arg_name = "ROLE")]
    args: Vec<String>,
}

impl Run for GetArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let role = name_argument(&self.args, "role", "get")?;
        let mut session = Session::open(line)?;
        let response = session.call(&AuthRoleGetRequest { role: role.into() })?;
        session.show(&RoleDetails(role, response))
    }
}

/// List the names of all roles
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "list")]
struct ListArgs {
    #[argh(positional, hidden_help)]
    args: Vec<String>,
}

impl Run for ListArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        require_no_args(&self.args, "role list command requires no arguments")?;
        call_and_show(line, &AuthRoleListRequest {})
    }
}

/// Permit access to a key, or to the keys from KEY up to but excluding END
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "grant-permission")]
struct GrantPermissionArgs {
    #[argh(positional, arg_name = "ROLE read|write|readwrite KEY [END]")]
    args: Vec<String>,
    /// select all keys that start with KEY
    #[argh(switch)]
    prefix: bool,
    /// select KEY and all keys that sort after it
    #[argh(switch)]
    from_key: bool,
}

impl Run for GrantPermissionArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [role, kind, key, rest @ ..] = &self.args[..] else {
            return Err(misuse(
                "role grant command requires role name, permission type, and key [endkey] as its argument",
            ));
        };
        let kind = permission::Type::from_str_name(&kind.to_uppercase())
            .ok_or_else(|| misuse(format!("invalid permission type: {kind}")))?;
        let (key, range_end) = range(self.prefix, self.from_key, key, rest.first())?;
        let perm = Some(Permission { perm_type: kind.into(), key, range_end });
        let mut session = Session::open(line)?;
        let response =
            session.call(&AuthRoleGrantPermissionRequest { name: role.clone(), perm })?;
        session.show(&Acknowledged::new(response.header, format!("Role {role} updated")))
    }
}

/// Remove the permission that was granted for exactly this key or range
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "revoke-permission")]
struct RevokePermissionArgs {
    #[argh(positional, arg_name = "ROLE KEY [END]")]
    args: Vec<String>,
    /// select all keys that start with KEY
    #[argh(switch)]
    prefix: bool,
    /// select KEY and all keys that sort after it
    #[argh(switch)]
    from_key: bool,
}

impl Run for RevokePermissionArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [role, start, rest @ ..] = &self.args[..] else {
            return Err(misuse(
                "role revoke-permission command requires role name and key [endkey] as its argument",
            ));
        };
        let (key, range_end) = range(self.prefix, self.from_key, start, rest.first())?;
        // The end of a prefix need not be UTF-8.
        let keys = match &range_end[..] {
            [] => lossless::bytes(&format!("key {start}")),
            [0] => lossless::bytes(&format!("range [{start}, <open ended>")),
            end => [&b"range ["[..], &lossless::bytes(start), b", ", end, b")"].concat(),
        };
        let mut session = Session::open(line)?;
        let response = session.call(&AuthRoleRevokePermissionRequest {
            role: role.clone(),
            key,
            range_end,
        })?;
        let text =
            [&b"Permission of "[..], &keys, b" is revoked from role ", role.as_bytes()].concat();
        session.show(&Acknowledged::new(response.header, text))
    }
}

/// The key and the range end of a permission.
fn range(
    prefix: bool,
    from_key: bool,
    key: &str,
    end: Option<&String>,
) -> Result<(Bytes, Bytes), CommandError> {
    // A permission cannot start at the empty key, so that stands for the smallest key. etcdctl
    // ignores END in this case.
    let (start, end) = if key.is_empty() { ("\0", None) } else { (key, end) };
    let range_end = match (end, prefix, from_key) {
        (None, false, false) => Vec::new(),
        (None, true, false) => prefix_end(&lossless::bytes(key)),
        (None, false, true) => vec![0],
        (None, true, true) => {
            return Err(misuse("--from-key and --prefix flags are mutually exclusive"));
        }
        (Some(end), false, false) => lossless::bytes(end),
        (Some(_), true, _) => {
            return Err(misuse("unexpected endkey argument with --prefix flag"));
        }
        (Some(_), false, true) => {
            return Err(misuse("unexpected endkey argument with --from-key flag"));
        }
    };
    Ok((lossless::bytes(start).into(), range_end.into()))
}
