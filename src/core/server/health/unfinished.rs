//! The commands that have not finished on this board. Only root can read their records, so
//! `board::operation` reports them.

use crate::finding::Finding;

/// The report, whose name has the version of the format: a JSON array of findings.
pub const UNFINISHED_COMMANDS: &str = "/run/bramble-unfinished-1.json";

/// The findings in the last report since the boot.
pub(crate) fn unfinished_commands() -> Vec<Finding> {
    serde_json::from_slice(&std::fs::read(UNFINISHED_COMMANDS).unwrap_or_default())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::FindingId;

    #[test]
    fn format_1_is_read_and_written() {
        let text =
            r#"[{"id":"restore-unfinished","severity":"warning","message":"m","command":"c"}]"#;
        let findings = vec![Finding::new(FindingId::RestoreUnfinished, "m").run("c".to_owned())];
        assert_eq!(serde_json::from_str::<Vec<Finding>>(text).unwrap(), findings);
        assert_eq!(serde_json::to_string(&findings).unwrap(), text);
    }
}
