//! Words an assessment for `k3s status`.

use bramble_core::finding::Finding;

use super::assessment::Assessment;
use crate::board::model::k3s::facts::carried_files;
use crate::board::model::k3s::installer;
use crate::board::model::k3s::record::K3sRecord;
use crate::board::model::k3s::state::{SHOW_INSTALLER, State};
use crate::board::model::prerequisites;

impl Assessment {
    /// The lines of `k3s status`, each with its label.
    pub fn lines(&self) -> Vec<(&'static str, String)> {
        let mut lines = vec![("k3s", self.report.summary.clone())];
        for Finding { severity, message, command, .. } in &self.report.findings {
            lines.push((severity.name(), message.clone()));
            let mut command = command.clone();
            if command.as_deref() == Some(SHOW_INSTALLER)
                && let Some(record) = K3sRecord::find(&carried_files(&self.service))
            {
                lines.extend(
                    prerequisites::missing(Some(&record)).into_iter().map(|line| ("", line)),
                );
                command = Some(installer::line(&record));
            }
            lines.extend(command.map(|command| ("", format!("run: {command}"))));
        }
        let Some(facts) = self.facts.as_ref().filter(|facts| State::of(facts) == State::Switched)
        else {
            return lines;
        };
        let config = &self.service.config;
        let access = match (facts.is_open, self.service.has_loopback_tls()) {
            (true, _) => "open, without a certificate",
            (false, true) => "root only, by mutual TLS",
            (false, false) => "TLS",
        };
        let is_relaxed = config.relaxed.is_some() && config.initial_cluster.len() <= 1;
        let syncs = match (is_relaxed, self.service.tuning.low_wear) {
            (false, _) => "every write",
            (true, true) => "every write, except Events and Kubernetes's heartbeats",
            (true, false) => "every write, except under the prefixes that you have chosen",
        };
        let stops_elections = facts.stops_elections || facts.owner_stops_elections;
        lines.extend([
            ("store", config.data_dir.display().to_string()),
            ("access", access.into()),
            ("syncs", syncs.into()),
            ("elections", if stops_elections { "off, except k3s's own" } else { "on" }.into()),
            (
                "requests",
                format!(
                    "up to {}",
                    bramble_core::go::format_bytes(config.max_request_bytes as u64)
                ),
            ),
        ]);
        lines
    }
}
