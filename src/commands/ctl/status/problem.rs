//! Extracts the problems that `status --check` prints from a status page.

use bramble_core::finding::{Finding, FindingId};
use bramble_core::status::Status;

/// The problems on a status page in JSON, worst first.
pub fn on_page(page: &[u8]) -> Vec<Finding> {
    match Status::parse(page).and_then(|status| status.findings) {
        Some(findings) => findings.into_iter().filter(Finding::is_problem).collect(),
        None => {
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
