//! Extracts the problems that `status --check` prints from a status page.

use bramble_core::finding::{Finding, FindingId};
use serde::Deserialize as _;
use serde_json::Value;

/// The problems on a status page in JSON, worst first.
pub fn on_page(page: &[u8]) -> Vec<Finding> {
    let page: Value = serde_json::from_slice(page).unwrap_or_default();
    match Vec::<Finding>::deserialize(&page["findings"]) {
        Ok(findings) => findings.into_iter().filter(Finding::is_problem).collect(),
        Err(_) => {
            vec![Finding::new(FindingId::NoStatus, "The response is not a status page of Bramble.")]
        }
    }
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
    fn page_without_findings_is_a_problem() {
        for page in ["", "<html>", "{}", "[1]", r#"{"errors":[]}"#] {
            assert_eq!(printed(page), ["critical  The response is not a status page of Bramble."]);
        }
    }
}
