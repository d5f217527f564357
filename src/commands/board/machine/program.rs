//! Runs another program to its end.

use std::process::{Command, Stdio};

use crate::terminal::{Result, failure};

/// Returns the output of `command`, which gets no input. The error has the program's own message.
pub fn output(command: &mut Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| failure(format!("cannot run {name}: {error}")))?;
    if !output.status.success() {
        return Err(failure(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}
