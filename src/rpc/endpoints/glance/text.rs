//! For terminals.

use std::fmt::Write as _;

use super::{Glance, milliseconds, pace, span};
use crate::config::value::show_bytes;

/// Prefixes that are shown.
const PREFIXES: usize = 10;

pub fn write(glance: &Glance) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: String| _ = writeln!(text, "{name:<10}{value}");
    line("member", format!("{} ({:x})", glance.name(), glance.member));
    line("health", if glance.errors.is_empty() { "good".to_owned() } else { glance.errors.join("; ") });
    for row in &glance.members {
        let role = match row.id {
            id if id == glance.leader => "leader",
            _ if row.is_learner => "learner",
            _ => "follower",
        };
        line("", format!("{role:<9}{} ({:x}) {}", row.name, row.id, row.urls.join(",")));
    }
    line("store", format!("{} keys at revision {}", glance.keys, glance.revision));
    let quota = if glance.quota_bytes == 0 { "no quota".to_owned() } else { format!("quota {}", show_bytes(glance.quota_bytes)) };
    let (all, in_use) = (show_bytes(glance.db_bytes), show_bytes(glance.db_in_use_bytes));
    line("disk", format!("{all} checkpoint ({in_use} in use, {quota}), {} log", show_bytes(glance.wal_bytes)));
    if let Some(summary) = glance.backup_summary() {
        line("backups", summary);
    }
    let (written, time) = (show_bytes(glance.written_bytes()), span(glance.written.time));
    line("flash", format!("{written} written in {time}; {}", pace(glance)));
    let syncs = glance.sync_within(50).zip(glance.sync_within(99));
    let syncs = syncs.map(|(half, most)| format!("half within {}, 99% within {}", milliseconds(half), milliseconds(most)));
    line("syncs", syncs.unwrap_or_else(|| "none yet".into()));
    for (at, (prefix, count)) in glance.written.writes.iter().take(PREFIXES).enumerate() {
        let prefix = if prefix.is_empty() { "other keys" } else { prefix };
        line(if at == 0 { "writes" } else { "" }, format!("{:>8.1} a minute  {prefix}", glance.a_minute(*count)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::tests::busy;
    use super::*;

    #[test]
    fn a_terminal_is_told_all_of_it() {
        let expected = "\
member    pi1 (1)
health    good
          follower pi1 (1) http://pi1:2379
          leader   pi2 (2) http://pi2:2379
          learner  <pi3> (3) http://<pi3>:2379
store     789 keys at revision 123456
disk      4.2 MB checkpoint (2.1 MB in use, quota 2.1 GB), 8.4 MB log
flash     50 MB written in 2 h; 219 GB a year at this pace
syncs     half within 2 ms, 99% within 4 ms
writes        60.0 a minute  /registry/leases/
               0.1 a minute  /registry/pods/
               0.0 a minute  other keys
";
        assert_eq!(write(&busy()), expected);
        let ill = Glance { errors: vec!["etcdserver: no leader".into()], ..Glance::default() };
        assert!(write(&ill).contains("health    etcdserver: no leader\n"));
    }
}
