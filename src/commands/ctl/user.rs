//! `user add|delete|get|list|passwd|grant-role|revoke-role`

use argh::{ArgsInfo, FromArgs};
use bramble_core::pb::authpb::UserAddOptions;
use bramble_core::pb::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};

use crate::frontend::command::{Run, group};
use crate::frontend::flags::CommandLine;
use crate::frontend::format::{Acknowledged, RoleDetails, UserDetails};
use crate::frontend::password;
use crate::frontend::session::{Session, call_and_show};
use crate::frontend::values::{name_argument, require_no_args};
use crate::terminal::{CommandError, misuse};

group! {
    /// Manage users, their passwords and their roles
    #[argh(subcommand, name = "user")]
    struct UserArgs {
        Add(AddArgs),
        Delete(DeleteArgs),
        Get(GetArgs),
        List(ListArgs),
        Passwd(PasswdArgs),
        GrantRole(GrantRoleArgs),
        RevokeRole(RevokeRoleArgs),
    }
}

/// Create a user; asks for the password if none is given
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "add")]
struct AddArgs {
    #[argh(positional, arg_name = "NAME[:PASSWORD]")]
    args: Vec<String>,
    /// set to false to take the first word on stdin as the password, without a prompt (default:
    /// true)
    #[argh(option, arg_name = "BOOL", default = "true")]
    interactive: bool,
    /// the new user's password; NAME may then contain colons
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    new_user_password: String,
    /// create a user who can log in only with a client certificate whose common name is NAME
    #[argh(switch)]
    no_password: bool,
}

impl Run for AddArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let argument = name_argument(&self.args, "user", "add")?;
        let no_password = self.no_password;
        let (name, password) = match (self.new_user_password.as_str(), argument.split_once(':')) {
            _ if no_password => (argument, String::new()),
            ("", Some(("", _))) => return Err(misuse("empty user name is not allowed")),
            ("", Some((name, password))) => (name, password.to_owned()),
            ("", None) => (argument, password::choose(argument, self.interactive)?),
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
}

/// Delete a user
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "delete")]
struct DeleteArgs {
    #[argh(positional, arg_name = "NAME")]
    args: Vec<String>,
}

impl Run for DeleteArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let name = name_argument(&self.args, "user", "delete")?;
        let mut session = Session::open(line)?;
        let response = session.call(&AuthUserDeleteRequest { name: name.into() })?;
        session.show(&Acknowledged::new(response.header, format!("User {name} deleted")))
    }
}

/// Show a user's roles
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "get")]
struct GetArgs {
    #[argh(positional, arg_name = "NAME")]
    args: Vec<String>,
    /// show the permissions of each role
    #[argh(switch)]
    detail: bool,
}

impl Run for GetArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let name = name_argument(&self.args, "user", "get")?;
        let mut session = Session::open(line)?;
        let response = session.call(&AuthUserGetRequest { name: name.into() })?;
        if !self.detail {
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
}

/// List the names of all users
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "list")]
struct ListArgs {
    #[argh(positional, hidden_help)]
    args: Vec<String>,
}

impl Run for ListArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        require_no_args(&self.args, "user list command requires no arguments")?;
        call_and_show(line, &AuthUserListRequest {})
    }
}

/// Change a user's password
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "passwd")]
struct PasswdArgs {
    #[argh(positional, arg_name = "NAME")]
    args: Vec<String>,
    /// set to false to take the first word on stdin as the password, without a prompt (default:
    /// true)
    #[argh(option, arg_name = "BOOL", default = "true")]
    interactive: bool,
}

impl Run for PasswdArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let name = name_argument(&self.args, "user", "passwd")?;
        let password = password::choose(name, self.interactive)?;
        let mut session = Session::open(line)?;
        let response = session.call(&AuthUserChangePasswordRequest {
            name: name.into(),
            password,
            ..Default::default()
        })?;
        session.show(&Acknowledged::new(response.header, "Password updated"))
    }
}

/// Give a role to a user
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "grant-role")]
struct GrantRoleArgs {
    #[argh(positional, arg_name = "NAME ROLE")]
    args: Vec<String>,
}

impl Run for GrantRoleArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [user, role] = &self.args[..] else {
            return Err(misuse(
                "user grant command requires user name and role name as its argument",
            ));
        };
        let mut session = Session::open(line)?;
        let response =
            session.call(&AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() })?;
        session.show(&Acknowledged::new(
            response.header,
            format!("Role {role} is granted to user {user}"),
        ))
    }
}

/// Take a role from a user
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "revoke-role")]
struct RevokeRoleArgs {
    #[argh(positional, arg_name = "NAME ROLE")]
    args: Vec<String>,
}

impl Run for RevokeRoleArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [user, role] = &self.args[..] else {
            return Err(misuse(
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
}
