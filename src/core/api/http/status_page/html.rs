//! Renders the status as HTML. Every string from outside the program is escaped.

use std::fmt::Write as _;

use super::answers::{self, Answer};
use super::{MemberStatus, milliseconds, span};
use crate::api::http::findings::Verdict;
use crate::escape;
use crate::finding::Finding;
use crate::go::format_bytes;

/// Most key prefixes shown.
const PREFIXES: usize = 8;
/// Fewest days for which the chart of syncs has room.
const MIN_DAYS: usize = 28;
const STYLE: &str = include_str!("style.css");

/// Renders the complete status page.
pub fn write(status: &MemberStatus) -> String {
    let name = escaped(&status.name());
    let findings = status.findings();
    let verdict = Verdict::of(&findings).name();
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
         <meta http-equiv=\"refresh\" content=\"15\">\n<title>{verdict} · {name} · Bramble</title>\n\
         <style>\n{STYLE}</style>\n<main>\n"
    );
    header(status, &name, verdict, &mut page);
    questions(status, &findings, &mut page);
    for finding in &findings {
        finding_card(finding, &mut page);
    }
    for section in [members, store, history, daily_syncs, flash, syncs, writes] {
        section(status, &mut page);
    }
    let version = env!("CARGO_PKG_VERSION");
    _ = writeln!(
        page,
        "<footer>Bramble {version} · cluster {:x} · term {}</footer>\n</main>",
        status.cluster, status.term
    );
    page
}

fn escaped(text: &str) -> String {
    escape::text(text).chars().fold(String::with_capacity(text.len()), |mut escaped, c| {
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            c => escaped.push(c),
        }
        escaped
    })
}

/// Formats a number with narrow no-break spaces between its thousands: `123 456`.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let separator =
        |at: usize| if at > 0 && (digits.len() - at).is_multiple_of(3) { "\u{202f}" } else { "" };
    digits.char_indices().map(|(at, digit)| format!("{}{digit}", separator(at))).collect()
}

fn header(status: &MemberStatus, name: &str, verdict: &str, page: &mut String) {
    let role = if status.health.leader == Some(status.health.own) { "leader" } else { "member" };
    let place = match status.health.members.len() {
        0 | 1 => "the only member".to_owned(),
        count => format!("{role} of a {count}-member cluster"),
    };
    let k3s = status
        .health
        .figures
        .k3s
        .as_ref()
        .map(|k3s| format!(" · k3s {}", escaped(&k3s.summary)))
        .unwrap_or_default();
    _ = writeln!(
        page,
        "<header><h1>{name}</h1><p>{place}{k3s}</p><b class=\"{verdict}\">{verdict}</b></header>"
    );
}

fn questions(status: &MemberStatus, findings: &[Finding], page: &mut String) {
    page.push_str("<div class=\"answers\">\n");
    for (question, Answer { verdict, headline, detail }) in answers::all(status, findings) {
        let class = verdict.map_or("", Verdict::name);
        let detail = escaped(&detail);
        _ = writeln!(
            page,
            "<section class=\"{class}\"><h2>{question}</h2><strong>{headline}</strong><p>{detail}</p></section>"
        );
    }
    page.push_str("</div>\n");
}

fn finding_card(finding: &Finding, page: &mut String) {
    let severity = finding.severity.name();
    _ = write!(
        page,
        "<div class=\"finding {severity}\"><h2>{} <small>{severity}</small></h2>",
        finding.title()
    );
    page.push_str("<p>");
    // A message quotes commands between backticks.
    for (index, part) in finding.message.split('`').enumerate() {
        let (open, close) = if index % 2 == 1 { ("<kbd>", "</kbd>") } else { ("", "") };
        _ = write!(page, "{open}{}{close}", escaped(part));
    }
    page.push_str("</p>");
    if let Some(command) = &finding.command {
        _ = write!(page, "<code>{}</code>", escaped(command));
    }
    page.push_str("</div>\n");
}

fn store(status: &MemberStatus, page: &mut String) {
    let figures = &status.health.figures;
    _ = write!(
        page,
        "<section><h2>Store</h2>\n<p><strong>{}</strong> ",
        format_bytes(figures.db_in_use_bytes)
    );
    if figures.quota_bytes == 0 {
        page.push_str("in use, without a quota</p>\n");
    } else {
        let percent = figures.quota_percent();
        let class = if figures.is_near_quota() { "degraded" } else { "healthy" };
        _ = writeln!(
            page,
            "of the quota of {} ({percent}%)</p>",
            format_bytes(figures.quota_bytes)
        );
        _ = writeln!(
            page,
            "<div class=\"quota {class}\" style=\"--part:{}%\"></div>",
            percent.clamp(1, 100)
        );
    }
    let keys = grouped(figures.store.keys as u64);
    let revision = grouped(figures.store.current.unsigned_abs());
    _ = writeln!(
        page,
        "<dl><dt>keys<dd>{keys}<dt>revision<dd>{revision}<dt>WAL<dd>{}</dl>\n</section>",
        format_bytes(figures.wal_bytes)
    );
}

fn daily_syncs(status: &MemberStatus, page: &mut String) {
    page.push_str("<section><h2>Sync time by day</h2>\n");
    let means = status.health.history.daily_syncs();
    let days =
        Vec::from_iter(means.map(|mean| {
            (format!("{:.1} ms", mean.as_secs_f64() * 1000.0), mean.as_micros() as u64)
        }));
    let Some(((last, _), (worst, _))) =
        days.last().zip(days.iter().max_by_key(|(_, micros)| micros))
    else {
        return page.push_str("<p>Nothing is recorded yet.</p>\n</section>\n");
    };
    _ = writeln!(
        page,
        "<p><strong>{last}</strong> on the last day</p>\n<small>{worst} on the slowest. A worn card gets slower.</small>"
    );
    let missing = (days.len()..MIN_DAYS).map(|_| (String::new(), 0));
    bars(&Vec::from_iter(missing.chain(days.iter().cloned())), page);
    _ = writeln!(
        page,
        "<div class=\"scale\"><span>{} days of running</span><span>now</span></div>\n</section>",
        days.len().max(MIN_DAYS)
    );
}

/// Draws a bar chart scaled to its largest value. Every non-zero bar is visible.
fn bars(values: &[(String, u64)], page: &mut String) {
    let most = values.iter().map(|(_, value)| *value).max().unwrap_or(0).max(1);
    page.push_str("<div class=\"bars\">\n");
    for (name, value) in values {
        let part = if *value == 0 { 0 } else { (value.saturating_mul(100) / most).max(2) };
        _ = writeln!(page, "<i style=\"--part:{part}%\" title=\"{name}\"></i>");
    }
    page.push_str("</div>\n");
}

fn flash(status: &MemberStatus, page: &mut String) {
    let written = format_bytes(status.written_bytes());
    let time = span(status.written().time);
    _ = writeln!(
        page,
        "<section><h2>Written by Bramble</h2>\n<p><strong>{written}</strong> in the last {time}</p>"
    );
    _ = writeln!(
        page,
        "<small>{}, without the file system's journal</small>",
        status.own_yearly_estimate()
    );
    let hours = status.written().bytes.len();
    let named = status.written().bytes.iter().enumerate().map(|(at, bytes)| {
        let ago = hours - at - 1;
        let when = if ago == 0 { "this hour".to_owned() } else { format!("{ago} h ago") };
        (format!("{when}: {}", format_bytes(*bytes)), *bytes)
    });
    // Pad to 24 hours, so that the bars always have the same width.
    let missing = (hours..24).map(|_| (String::new(), 0));
    bars(&missing.chain(named).collect::<Vec<_>>(), page);
    page.push_str("<div class=\"scale\"><span>24 h ago</span><span>now</span></div>\n");
    if let Some(summary) = status.device_summary() {
        _ = writeln!(page, "<p><small><b>Device:</b> {}</small></p>", escaped(&summary));
    }
    page.push_str("</section>\n");
}

fn syncs(status: &MemberStatus, page: &mut String) {
    page.push_str("<section><h2>Sync times since the start</h2>\n");
    let Some((p50, p99)) = status.sync_percentile(50).zip(status.sync_percentile(99)) else {
        return page.push_str("<p>No syncs since startup.</p>\n</section>\n");
    };
    _ = writeln!(page, "<p><strong>≤ {}</strong> median</p>", milliseconds(p50));
    _ = writeln!(page, "<small>≤ {} at the 99th percentile</small>", milliseconds(p99));
    let named: Vec<_> = status
        .syncs
        .iter()
        .map(|(bound, count)| (format!("up to {}: {count}", milliseconds(bound)), *count))
        .collect();
    bars(&named, page);
    let ends = [status.syncs.first(), status.syncs.last()]
        .map(|end| end.map_or(String::new(), |(bound, _)| milliseconds(bound)));
    let last = if ends[0] == ends[1] { "" } else { &ends[1] };
    _ = writeln!(
        page,
        "<div class=\"scale\"><span>{}</span><span>{last}</span></div>\n</section>",
        ends[0]
    );
}

fn writes(status: &MemberStatus, page: &mut String) {
    page.push_str("<section><h2>Writes by key prefix</h2>\n");
    let Some((_, most)) = status.written().writes.first() else {
        return page.push_str("<p>No writes yet.</p>\n</section>\n");
    };
    page.push_str("<table>\n");
    for (prefix, count) in status.written().writes.iter().take(PREFIXES) {
        let name = if prefix.is_empty() { "other keys".to_owned() } else { escaped(prefix) };
        let part = count * 100 / most;
        let rate = status.per_minute(*count);
        _ = writeln!(
            page,
            "<tr><td class=\"part\" style=\"--part:{part}%\">{name}<td>{rate:.1}<small> per minute</small>"
        );
    }
    page.push_str("</table>\n</section>\n");
}

fn members(status: &MemberStatus, page: &mut String) {
    if status.health.members.len() < 2 {
        return;
    }
    let quorum = status
        .quorum_summary()
        .map(|summary| format!(" <small>{summary}</small>"))
        .unwrap_or_default();
    _ = writeln!(page, "<section class=\"members\"><h2>Members{quorum}</h2>\n<table>");
    for member in &status.health.members {
        let name =
            if member.name.is_empty() { "not started".to_owned() } else { escaped(&member.name) };
        let urls = escaped(&member.client_urls.join(" "));
        let class = match (member.contact.is_reachable(), member.contact.is_working()) {
            (_, true) => "healthy",
            (true, false) => "degraded",
            (false, false) => "failing",
        };
        let contact = status.contact_summary(member);
        let role = status.role(member);
        _ = writeln!(
            page,
            "<tr><td>{name} <small>{urls}</small><td><small>{contact}</small><td><b class=\"{class}\">{role}</b>"
        );
    }
    page.push_str("</table>\n</section>\n");
}

fn history(status: &MemberStatus, page: &mut String) {
    page.push_str("<section><h2>Backups and history</h2>\n<dl>\n");
    let backups = ("backups", status.backup_summary().unwrap_or_else(|| "off".into()));
    for (name, summary) in [backups]
        .into_iter()
        .chain(status.unsaved_summary())
        .chain(status.volume_summary())
        .chain(status.history())
    {
        _ = writeln!(page, "<dt>{name}<dd>{}", escaped(&summary));
    }
    page.push_str("</dl>\n</section>\n");
}

#[cfg(test)]
mod tests {
    use super::super::tests::sample;
    use super::*;

    #[test]
    fn page_is_complete_and_has_no_scripts() {
        let page = write(&sample());
        for part in [
            "<title>healthy · pi1 · Bramble</title>",
            "class=\"quota healthy\"",
            ">healthy<",
            "123\u{202f}456",
            "<strong>50 MB</strong> in the last 2 h",
            "219 GB per year at this rate",
            "<b>Device:</b> 110 MB written to mmcblk0p2",
            "<strong>≤ 2 ms</strong> median",
            "/registry/leases/<td>60.0",
            "pi2 <small>http://pi2:2379</small><td><small>seen 0 s ago</small><td><b class=\"healthy\">leader",
            "&lt;pi3&gt;",
        ] {
            assert!(page.contains(part), "{part} is not in {page}");
        }
        assert!(!page.contains("<pi3>") && !page.contains("<script"));
        assert!(!page.contains("src=") && !page.contains("url("), "no external resources");
    }

    #[test]
    fn errors_and_empty_states_are_shown() {
        let page = write(&MemberStatus::default());
        assert!(
            page.contains(">failing<")
                && page.contains("<h2>No leader <small>critical</small></h2><p>Writes fail because there is no leader")
        );
        assert!(page.contains("No syncs since startup") && page.contains("No writes yet"));
    }

    #[test]
    fn thousands_are_grouped() {
        assert_eq!(
            [0, 999, 1000, 1_234_567].map(grouped),
            ["0", "999", "1\u{202f}000", "1\u{202f}234\u{202f}567"]
        );
    }
}
