//! Reads a server's configuration on behalf of a command.

use crate::config::{self, Command, Config, ConfigErrorKind, Env, Program};

/// Validates `flags` and `environment` by the server's own rules. The flags must not ask for help
/// or the version.
pub fn server_config(flags: &[String], environment: &Env) -> Result<Box<Config>, String> {
    match config::read(Program::Bramble, flags, environment) {
        Ok(Command::Serve(config)) => Ok(config),
        Ok(Command::Help | Command::Version) => unreachable!("neither flag was passed"),
        Err(error) => {
            let (ConfigErrorKind::Usage(why)
            | ConfigErrorKind::Flags(why)
            | ConfigErrorKind::Conflict(why)) = error.cause;
            Err(why)
        }
    }
}
