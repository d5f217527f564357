//! `auth enable|disable|status`

use bramble_core::auth::AuthError;
use bramble_core::pb::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};

use super::Exit;
use crate::frontend::ROOT_NAME;
use crate::frontend::flags::CommandLine;
use crate::frontend::session::{Session, call_and_show};

/// `auth enable`. If the root user lacks the root role, it creates and grants that role first.
pub fn enable(line: &CommandLine) -> Result<(), Exit> {
    line.require_no_args("auth enable command does not accept any arguments")?;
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

/// `auth disable`
pub fn disable(line: &CommandLine) -> Result<(), Exit> {
    line.require_no_args("auth disable command does not accept any arguments")?;
    let mut session = Session::open(line)?;
    session.call(&AuthDisableRequest {})?;
    session.out.line("Authentication Disabled");
    session.out.flush()
}

/// `auth status`
pub fn status(line: &CommandLine) -> Result<(), Exit> {
    line.require_no_args("auth status command does not accept any arguments")?;
    call_and_show(line, &AuthStatusRequest {})
}
