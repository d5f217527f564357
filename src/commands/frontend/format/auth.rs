//! Output of the `auth`, `user` and `role` commands.

use bramble_core::go::{quote, quote_bytes};
use bramble_core::pb::authpb::Permission;
use bramble_core::pb::authpb::permission::Type;
use bramble_core::pb::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserAddResponse,
    AuthUserGetResponse, AuthUserListResponse, ResponseHeader,
};

use super::{Printable, encoded, header_lines, json};
use crate::frontend::ROOT_NAME;
use crate::frontend::output::Output;
use crate::frontend::prefix::prefix_end;

/// The response to a change of a user or a role, which holds only a header.
pub struct Acknowledged {
    header: Option<ResponseHeader>,
    text: Vec<u8>,
}

impl Acknowledged {
    /// `text` is the line that the `simple` format prints.
    pub fn new(header: Option<ResponseHeader>, text: impl Into<Vec<u8>>) -> Acknowledged {
        Acknowledged { header, text: text.into() }
    }
}

impl Printable for Acknowledged {
    fn simple(&self, out: &mut Output) {
        out.bytes(&self.text);
        out.line("");
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::header_only(&self.header));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // All of these responses have the same encoding.
        encoded(&AuthUserAddResponse { header: self.header })
    }
}

impl Printable for AuthStatusResponse {
    fn simple(&self, out: &mut Output) {
        out.line(format_args!(
            "Authentication Status: {}\nAuthRevision: {}",
            self.enabled, self.auth_revision
        ));
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::auth_status(self));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

/// The output of `user get`: the user's name and the response.
pub struct UserDetails<'a>(pub &'a str, pub AuthUserGetResponse);

impl Printable for UserDetails<'_> {
    fn simple(&self, out: &mut Output) {
        out.line(format_args!("User: {}", self.0));
        out.line(self.1.roles.iter().fold("Roles:".to_owned(), |line, role| line + " " + role));
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::names(&self.1.header, &[], &self.1.roles));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(&self.1)
    }
}

impl Printable for AuthUserListResponse {
    fn simple(&self, out: &mut Output) {
        out.lines(&self.users);
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::names(&self.header, &self.users, &[]));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

impl Printable for AuthRoleListResponse {
    fn simple(&self, out: &mut Output) {
        out.lines(&self.roles);
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        out.line(
            self.roles
                .iter()
                .fold("\"Roles\" :".to_owned(), |line, role| line + " " + &quote(role)),
        );
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::names(&self.header, &[], &self.roles));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

/// The output of `role get`: the role's name and the response.
pub struct RoleDetails<'a>(pub &'a str, pub AuthRoleGetResponse);

impl Printable for RoleDetails<'_> {
    fn simple(&self, out: &mut Output) {
        let RoleDetails(name, response) = self;
        out.line(format_args!("Role {name}"));
        for (heading, access) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
            out.line(heading);
            // Old servers list no permissions for the root role.
            if *name == ROOT_NAME && response.perm.is_empty() {
                out.line("\t[, <open ended>");
            }
            let permits = |permission: &&Permission| {
                [access, Type::Readwrite].map(i32::from).contains(&permission.perm_type)
            };
            for permission in response.perm.iter().filter(permits) {
                permission_line(permission, out);
            }
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.1.header, out);
        for permission in &self.1.perm {
            let name =
                Type::try_from(permission.perm_type).map(|kind| kind.as_str_name().to_owned());
            // etcdctl prints two spaces here.
            out.field(
                "PermType",
                format_args!(" {}", name.unwrap_or_else(|_| permission.perm_type.to_string())),
            );
            out.field("Key", quote_bytes(&permission.key));
            out.field("RangeEnd", quote_bytes(&permission.range_end));
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::role(&self.1));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(&self.1)
    }
}

fn permission_line(permission: &Permission, out: &mut Output) {
    let key = &permission.key[..];
    let end = &permission.range_end[..];
    out.bytes(&match end {
        [] => [b"\t", key].concat(),
        [0] => [b"\t[", key, b", <open ended>"].concat(),
        _ => [b"\t[", key, b", ", end, b")"].concat(),
    });
    if !key.is_empty() && prefix_end(key) == end {
        out.bytes(&[b" (prefix ", key, b")"].concat());
    }
    out.line("");
}
