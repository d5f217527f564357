//! Renders the status as plain text, which `bramble status` prints.

use std::fmt::Write as _;

use super::{MemberStatus, milliseconds, span};
use crate::config::value::format_bytes;
use crate::escape;

/// Most key prefixes shown.
const PREFIXES: usize = 10;

pub fn write(status: &MemberStatus) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: String| _ = writeln!(text, "{name:<10}{}", escape::text(&value));
    line("member", format!("{} ({:x})", status.name(), status.member));
    line("health", if status.errors.is_empty() { "healthy".to_owned() } else { status.errors.join("; ") });
    for warning in &status.warnings {
        line("warning", warning.clone());
    }
    for row in &status.members {
        let role = match row.id {
            id if id == status.leader => "leader",
            _ if row.is_learner => "learner",
            _ => "follower",
        };
        line("", format!("{role:<9}{} ({:x}) {}", row.name, row.id, row.urls.join(",")));
    }
    line("store", format!("{} keys at revision {}", status.keys, status.revision));
    let quota =
        if status.quota_bytes == 0 { "no quota".to_owned() } else { format!("quota {}", format_bytes(status.quota_bytes)) };
    let (all, in_use) = (format_bytes(status.db_bytes), format_bytes(status.db_in_use_bytes));
    line("disk", format!("{all} database ({in_use} in use, {quota}), {} WAL", format_bytes(status.wal_bytes)));
    if let Some(summary) = status.backup_summary() {
        line("backups", summary);
    }
    let (written, time) = (format_bytes(status.written_bytes()), span(status.written.time));
    line("flash", format!("{written} written in {time} by Bramble itself; {}", status.own_yearly_estimate()));
    for (name, summary) in [("device", status.device_summary()), ("advice", status.advice())] {
        if let Some(summary) = summary {
            line(name, summary);
        }
    }
    let syncs = status.sync_percentile(50).zip(status.sync_percentile(99));
    let syncs = syncs.map(|(p50, p99)| format!("p50 <= {}, p99 <= {}", milliseconds(p50), milliseconds(p99)));
    line("WAL sync", syncs.unwrap_or_else(|| "none yet".into()));
    for (at, (prefix, count)) in status.written.writes.iter().take(PREFIXES).enumerate() {
        let prefix = if prefix.is_empty() { "other keys" } else { prefix };
        line(if at == 0 { "writes" } else { "" }, format!("{:>8.1} per minute  {prefix}", status.per_minute(*count)));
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
          follower pi1 (1) http://pi1:2379
          leader   pi2 (2) http://pi2:2379
          learner  <pi3> (3) http://<pi3>:2379
store     789 keys at revision 123456
disk      4.2 MB database (2.1 MB in use, quota 2.1 GB), 8.4 MB WAL
backups   last good 2 h ago at revision 1200311; every 12 h to /mnt/<usb>
flash     50 MB written in 2 h by Bramble itself; 219 GB per year at this rate
device    110 MB written to mmcblk0p2 in 2 h by all programs and the file system; 482 GB per year at this rate
advice    mount mmcblk0p2 with the lazytime option: ext4's journal writes up to 0.2 GB a day for the WAL's timestamps
WAL sync  p50 <= 2 ms, p99 <= 4 ms
writes        60.0 per minute  /registry/leases/
               0.1 per minute  /registry/pods/
               0.0 per minute  other keys
";
        assert_eq!(write(&sample()), expected);
        let unhealthy = MemberStatus { errors: vec!["etcdserver: no leader".into()], ..MemberStatus::default() };
        assert!(write(&unhealthy).contains("health    etcdserver: no leader\n"));
    }
}
