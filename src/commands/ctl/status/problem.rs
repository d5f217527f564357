//! The problems that `status` prints: the findings of a status page, and the reasons why there is
//! no page.

use bramble_core::finding::{Finding, Severity};
use serde::Deserialize as _;
use serde_json::Value;

/// A reason why there is no page.
pub fn critical(id: &'static str, message: impl Into<String>, command: Option<&str>) -> Finding {
    Finding::new(id, Severity::Critical, message).run(command.map(str::to_owned))
}

/// The problems on a status page in JSON, worst first.
pub fn on_page(page: &[u8]) -> Vec<Finding> {
    let page: Value = serde_json::from_slice(page).unwrap_or_default();
    if let Ok(findings) = Vec::<Finding>::deserialize(&page["findings"]) {
        return findings.into_iter().filter(Finding::is_problem).collect();
    }
    // Earlier releases have no findings.
    let Some(errors) = page["errors"].as_array() else {
        return vec![critical("no-status", "The response is not a status page of Bramble.", None)];
    };
    let errors =
        errors.iter().filter_map(Value::as_str).map(|error| critical("error", error, None));
    let warnings = page["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    errors.chain(warnings.map(|text| Finding::new("warning", Severity::Warning, text))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(page: &str) -> Vec<String> {
        on_page(page.as_bytes()).iter().map(Finding::to_string).collect()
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
