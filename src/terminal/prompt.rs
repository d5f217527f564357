//! Asks the operator for confirmation.

use std::io::{IsTerminal as _, stdin};

use super::Exit;

/// Asks `question` on the terminal, unless `yes` has answered it. Fails unless the answer is yes.
pub fn confirm(question: &str, yes: bool) -> Result<(), Exit> {
    if yes { Ok(()) } else { confirm_unless_flag(question, "--yes") }
}

/// Asks `question` on the terminal, and fails unless the answer is yes. Without a terminal, the error recommends `flag`.
pub fn confirm_unless_flag(question: &str, flag: &str) -> Result<(), Exit> {
    if !stdin().is_terminal() {
        return Err(Exit::error(format!(
            "there is no terminal on which to confirm this. Nothing was changed. To go ahead, add {flag}"
        )));
    }
    let prompt = format!("{question} [y/N] ");
    // Without the prompt, the answer still decides.
    _ = std::io::Write::write_all(&mut std::io::stderr(), prompt.as_bytes());
    let mut answer = String::new();
    stdin().read_line(&mut answer).map_err(|error| Exit::error(format!("cannot read the answer: {error}")))?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Exit::error("not confirmed. Nothing was changed")),
    }
}
