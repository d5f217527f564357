//! `auth enable|disable|status`

use argh::{ArgsInfo, FromArgs};
use bramble_core::auth::AuthError;
use bramble_core::pb::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};

use crate::frontend::ROOT_NAME;
use crate::frontend::command::{Run, group};
use crate::frontend::flags::CommandLine;
use crate::frontend::session::{Session, call_and_show};
use crate::frontend::values::require_no_args;
use crate::terminal::CommandError;

group! {
    /// Turn authentication on or off
    #[argh(subcommand, name = "auth")]
    struct AuthArgs {
        Enable(EnableArgs),
        Disable(DisableArgs),
        Status(StatusArgs),
    }
}

/// Require clients to log in; the user root must exist
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "enable")]
struct EnableArgs {
    #[argh(positional, hidden_help)]
    args: Vec<String>,
}

impl Run for EnableArgs {
    /// If the root user lacks the root role, it creates and grants that role first.
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        require_no_args(&self.args, "auth enable command does not accept any arguments")?;
        let mut session = Session::open(line)?;
        match session.try_call(&AuthEnableRequest {}) {
            Ok(_) => {}
            Err(failure) if failure.is(AuthError::RootRoleMissing) => {
                session.call(&AuthRoleAddRequest { name: ROOT_NAME.into() })?;
                session.call(&AuthUserGrantRoleRequest {
                    user: ROOT_NAME.into(),
                    role: ROOT_NAME.into(),
                })?;
                session.call(&AuthEnableRequest {})?;
            }
            Err(failure) => return Err(failure.into()),
        }
        session.out.line("Authentication Enabled");
        session.out.flush()
    }
}

/// Let every client do everything; users and roles are kept
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "disable")]
struct DisableArgs {
    #[argh(positional, hidden_help)]
    args: Vec<String>,
}

impl Run for DisableArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        require_no_args(&self.args, "auth disable command does not accept any arguments")?;
        let mut session = Session::open(line)?;
        session.call(&AuthDisableRequest {})?;
        session.out.line("Authentication Disabled");
        session.out.flush()
    }
}

/// Show whether authentication is enabled
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "status")]
struct StatusArgs {
    #[argh(positional, hidden_help)]
    args: Vec<String>,
}

impl Run for StatusArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        require_no_args(&self.args, "auth status command does not accept any arguments")?;
        call_and_show(line, &AuthStatusRequest {})
    }
}
