//! Reads passwords from the terminal without echo, or from a piped stdin.

use std::io::{self, IsTerminal, Write, stdin, stdout};

use crate::terminal::{CommandError, misuse};

/// Prints `prompt` and reads one line. Like etcdctl, it drops the surrounding white space.
pub fn ask(prompt: &str) -> Result<String, String> {
    let line = if stdin().is_terminal() {
        rpassword::prompt_password(prompt)
    } else {
        ask_on_pipe(prompt)
    };
    line.map(|line| line.trim().to_owned())
        .map_err(|error| format!("cannot read the password: {error}"))
}

/// The prompt goes to stdout, where scripts written for etcdctl expect it.
fn ask_on_pipe(prompt: &str) -> io::Result<String> {
    write!(stdout(), "{prompt}")?;
    stdout().flush()?;
    let line = read_line()?;
    writeln!(stdout())?;
    Ok(line)
}

fn read_line() -> io::Result<String> {
    let mut line = String::new();
    stdin().read_line(&mut line)?;
    Ok(line)
}

/// Reads a new password for `user`: twice with a prompt if `is_interactive`, and otherwise as the
/// first word on stdin.
pub fn choose(user: &str, is_interactive: bool) -> Result<String, CommandError> {
    if !is_interactive {
        let line = read_line().map_err(|error| {
            CommandError::invalid_input(format!("cannot read the password from stdin: {error}"))
        })?;
        return Ok(line.split_whitespace().next().unwrap_or_default().to_owned());
    }
    let password = ask(&format!("Password of {user}: ")).map_err(misuse)?;
    if password.is_empty() {
        return Err(misuse("empty password"));
    }
    if password
        != ask(&format!("Type password of {user} again for confirmation: ")).map_err(misuse)?
    {
        return Err(misuse("given passwords are different"));
    }
    Ok(password)
}
