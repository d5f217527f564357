//! Renders the status as plain text, which `bramble status` prints.

use std::fmt::Write as _;

use super::{MemberStatus, milliseconds, span};
use crate::api::http::findings::Verdict;
use crate::escape;
use crate::go::format_bytes;
use crate::plural::counted;

/// Most key prefixes shown.
const PREFIXES: usize = 10;

pub fn write(status: &MemberStatus) -> String {
    let figures = &status.health.figures;
    let mut text = String::new();
    let mut line =
        |name: &str, value: String| _ = writeln!(text, "{name:<10}{}", escape::text(&value));
    line("member", format!("{} ({:x})", status.name(), status.health.own));
    let findings = status.findings();
    line("health", Verdict::of(&findings).name().to_owned());
    for finding in findings {
        line(finding.severity.name(), finding.message);
        if let Some(command) = finding.command {
            line("", format!("run: {command}"));
        }
    }
    if let Some(url) = &status.health.setup.page_url {
        line("page", url.clone());
    }
    for (at, member) in status.health.members.iter().enumerate() {
        let identity =
            format!("{} ({:x}) {}", member.name, member.id, member.client_urls.join(","));
        let summary =
            format!("{:<9}{identity}, {}", status.role(member), status.contact_summary(member));
        line(if at == 0 { "members" } else { "" }, summary);
    }
    if let Some(summary) = status.quorum_summary() {
        line("quorum", summary);
    }
    if let Some(k3s) = &figures.k3s {
        line("k3s", k3s.summary.clone());
    }
    line(
        "store",
        format!("{} at revision {}", counted(figures.store.keys, "key"), figures.store.current),
    );
    let quota = if figures.quota_bytes == 0 {
        "no quota".to_owned()
    } else {
        format!("quota {}", format_bytes(figures.quota_bytes))
    };
    let all = format_bytes(figures.db_bytes);
    let in_use = format_bytes(figures.db_in_use_bytes);
    line(
        "disk",
        format!(
            "{all} database ({in_use} in use, {quota}), {} WAL",
            format_bytes(figures.wal_bytes)
        ),
    );
    if let Some(summary) = status.backup_summary() {
        line("backups", summary);
    }
    for (name, summary) in
        status.unsaved_summary().into_iter().chain(status.volume_summary()).chain(status.history())
    {
        line(name, summary);
    }
    let written = format_bytes(status.written_bytes());
    let time = span(status.written().time);
    line(
        "flash",
        format!("{written} written in {time} by Bramble itself; {}", status.own_yearly_estimate()),
    );
    if let Some(summary) = status.device_summary() {
        line("device", summary);
    }
    let syncs = status.sync_percentile(50).zip(status.sync_percentile(99));
    let syncs = syncs
        .map(|(p50, p99)| format!("p50 <= {}, p99 <= {}", milliseconds(p50), milliseconds(p99)));
    line("WAL sync", syncs.unwrap_or_else(|| "none yet".into()));
    let rate = |count: u64| format!("{:.1}", status.per_minute(count));
    let width = status
        .written()
        .writes
        .iter()
        .take(PREFIXES)
        .map(|(_, count)| rate(*count).len())
        .max()
        .unwrap_or_default();
    for (at, (prefix, count)) in status.written().writes.iter().take(PREFIXES).enumerate() {
        let prefix = if prefix.is_empty() { "other keys" } else { prefix };
        line(
            if at == 0 { "writes" } else { "" },
            format!("{:>width$} per minute  {prefix}", rate(*count)),
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::tests::sample;
    use super::*;

    #[test]
    fn text_has_every_section() {
        let expected = "\
member    pi1 (1)
health    healthy
note      A cluster of two voters stops when either fails: add a third member.
members   follower pi1 (1) http://pi1:2379, this member
          leader   pi2 (2) http://pi2:2379, seen 0 s ago
          learner  <pi3> (3) http://<pi3>:2379, seen 0 s ago
quorum    2 of 2 voters working; none may fail
store     789 keys at revision 123456
disk      4.2 MB database (2.1 MB in use, quota 2.1 GB), 8.4 MB WAL
backups   last good 2 h ago at revision 1200311; not encrypted; every 12 h to /mnt/<usb>
power cut last 12 days ago; 1 in all
integrity no corruption found
self-test last passed 5 h ago
flash     50 MB written in 2 h by Bramble itself; 219 GB per year at this rate
device    110 MB written to mmcblk0p2 in 2 h by all programs and the file system; 482 GB per year at this rate
WAL sync  p50 <= 2 ms, p99 <= 4 ms
writes    60.0 per minute  /registry/leases/
           0.1 per minute  /registry/pods/
           0.0 per minute  other keys
";
        assert_eq!(write(&sample()), expected);
        assert!(
            write(&MemberStatus::default())
                .contains("health    failing\ncritical  Writes fail because there is no leader")
        );
    }
}
