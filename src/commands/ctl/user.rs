//! `user add|delete|get|list|passwd|grant-role|revoke-role`

use bramble_core::config::value::Form;
use bramble_core::pb::authpb::UserAddOptions;
use bramble_core::pb::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};

use super::Exit;
use crate::frontend::flags::{CommandLine, Flag, flag, switch};
use crate::frontend::format::{Acknowledged, RoleDetails, UserDetails};
use crate::frontend::password;
use crate::frontend::session::{Session, call_and_show};

const INTERACTIVE: Flag = flag(
    "interactive",
    Form::Bool,
    "true",
    "set to false to take the first word on stdin as the password, without a prompt",
);

/// Flags of `user add`.
pub const ADD: &[Flag] = &[
    INTERACTIVE,
    flag(
        "new-user-password",
        Form::Text,
        "",
        "the new user's password; NAME may then contain colons",
    ),
    switch(
        "no-password",
        "create a user who can log in only with a client certificate whose common name is NAME",
    ),
];
/// Flags of `user get`.
pub const GET: &[Flag] = &[switch("detail", "show the permissions of each role")];
/// Flags of `user passwd`.
pub const PASSWD: &[Flag] = &[INTERACTIVE];

/// `user add NAME[:PASSWORD]`
pub fn add(line: &CommandLine) -> Result<(), Exit> {
    let argument = line.name_argument("user", "add")?;
    let no_password = line.is_on("no-password");
    let (name, password) = match (line.text("new-user-password"), argument.split_once(':')) {
        _ if no_password => (argument, String::new()),
        ("", Some(("", _))) => return Err(Exit::bad_args("empty user name is not allowed")),
        ("", Some((name, password))) => (name, password.to_owned()),
        ("", None) => (argument, password::choose(argument, line.is_on("interactive"))?),
        (password, _) => (argument, password.to_owned()),
    };
    let options = Some(UserAddOptions { no_password });
    let mut session = Session::open(line)?;
    let response = session.call(&AuthUserAddRequest {
        name: name.into(),
        password,
        options,
        ..AuthUserAddRequest::default()
    })?;
    session.show(&Acknowledged::new(response.header, format!("User {name} created")))
}

/// `user delete NAME`
pub fn delete(line: &CommandLine) -> Result<(), Exit> {
    let name = line.name_argument("user", "delete")?;
    let mut session = Session::open(line)?;
    let response = session.call(&AuthUserDeleteRequest { name: name.into() })?;
    session.show(&Acknowledged::new(response.header, format!("User {name} deleted")))
}

/// `user get NAME`
pub fn get(line: &CommandLine) -> Result<(), Exit> {
    let name = line.name_argument("user", "get")?;
    let mut session = Session::open(line)?;
    let response = session.call(&AuthUserGetRequest { name: name.into() })?;
    if !line.is_on("detail") {
        return session.show(&UserDetails(name, response));
    }
    session.out.line(format_args!("User: {name}"));
    for role in &response.roles {
        session.out.line("");
        let details = session.call(&AuthRoleGetRequest { role: role.clone() })?;
        session.show(&RoleDetails(role, details))?;
    }
    session.out.flush()
}

/// `user list`
pub fn list(line: &CommandLine) -> Result<(), Exit> {
    line.require_no_args("user list command requires no arguments")?;
    call_and_show(line, &AuthUserListRequest {})
}

/// `user passwd NAME`
pub fn passwd(line: &CommandLine) -> Result<(), Exit> {
    let name = line.name_argument("user", "passwd")?;
    let password = password::choose(name, line.is_on("interactive"))?;
    let mut session = Session::open(line)?;
    let response = session.call(&AuthUserChangePasswordRequest {
        name: name.into(),
        password,
        ..Default::default()
    })?;
    session.show(&Acknowledged::new(response.header, "Password updated"))
}

/// `user grant-role NAME ROLE`
pub fn grant_role(line: &CommandLine) -> Result<(), Exit> {
    let [user, role] = &line.args[..] else {
        return Err(Exit::bad_args(
            "user grant command requires user name and role name as its argument",
        ));
    };
    let mut session = Session::open(line)?;
    let response =
        session.call(&AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() })?;
    session
        .show(&Acknowledged::new(response.header, format!("Role {role} is granted to user {user}")))
}

/// `user revoke-role NAME ROLE`
pub fn revoke_role(line: &CommandLine) -> Result<(), Exit> {
    let [user, role] = &line.args[..] else {
        return Err(Exit::bad_args(
            "user revoke-role requires user name and role name as its argument",
        ));
    };
    let mut session = Session::open(line)?;
    let response =
        session.call(&AuthUserRevokeRoleRequest { name: user.clone(), role: role.clone() })?;
    session.show(&Acknowledged::new(
        response.header,
        format!("Role {role} is revoked from user {user}"),
    ))
}
