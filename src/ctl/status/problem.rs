//! The problems that `status` prints: the findings of a status page, and the reasons why there is no page.

use std::fmt;

use serde::Serialize;
use serde_json::Value;

use crate::escape;

/// A problem, with the fields of a finding on the status page.
#[derive(Serialize)]
pub struct Problem {
    id: String,
    severity: String,
    message: String,
    /// The command to run next.
    command: Option<String>,
}

impl Problem {
    pub fn critical(id: &str, message: impl Into<String>, command: Option<&str>) -> Problem {
        Problem { id: id.into(), severity: "critical".into(), message: message.into(), command: command.map(str::to_owned) }
    }

    pub fn note(id: &str, message: String, command: Option<&str>) -> Problem {
        Problem { severity: "note".into(), ..Problem::critical(id, message, command) }
    }

    fn of_finding(finding: &Value) -> Problem {
        let text = |name: &str| finding[name].as_str().map(str::to_owned);
        Problem {
            id: text("id").unwrap_or_default(),
            severity: text("severity").unwrap_or_default(),
            message: text("message").unwrap_or_default(),
            command: text("command"),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<9} {}", escape::text(&self.severity), escape::text(&self.message))?;
        self.command.iter().try_for_each(|command| write!(f, "\n{:<9} run: {}", "", escape::text(command)))
    }
}

/// The problems on a status page in JSON, worst first.
pub fn on_page(page: &[u8]) -> Vec<Problem> {
    let page: Value = serde_json::from_slice(page).unwrap_or_default();
    if let Some(findings) = page["findings"].as_array() {
        return findings.iter().map(Problem::of_finding).filter(|problem| problem.severity != "note").collect();
    }
    // Earlier releases have no findings.
    let Some(errors) = page["errors"].as_array() else {
        return vec![Problem::critical("no-status", "The response is not a status page of Bramble.", None)];
    };
    let errors = errors.iter().filter_map(Value::as_str).map(|error| Problem::critical("error", error, None));
    let warnings = page["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    errors
        .chain(warnings.map(|text| Problem { severity: "warning".into(), ..Problem::critical("warning", text, None) }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(page: &str) -> Vec<String> {
        on_page(page.as_bytes()).iter().map(Problem::to_string).collect()
    }

    #[test]
    fn notes_are_no_problems_and_text_is_escaped() {
        let page = r#"{"errors":["old"],"findings":[
            {"severity":"warning","message":"a\u001b\nb","command":"c\rd"},{"severity":"note","message":"e","command":null}]}"#;
        assert_eq!(printed(page), ["warning   a\\u{1b}\\nb\n          run: c\\rd"]);
    }

    #[test]
    fn pages_without_findings_are_understood() {
        assert_eq!(printed(r#"{"errors":[]}"#), [""; 0]);
        assert_eq!(printed(r#"{"errors":["a"],"warnings":["b"]}"#), ["critical  a", "warning   b"]);
        for page in ["", "<html>", "{}", "[1]"] {
            assert_eq!(printed(page), ["critical  The response is not a status page of Bramble."]);
        }
    }
}
