//! For browsers. Everything that comes from outside is escaped on its way in.

use std::fmt::Write as _;

use super::{Glance, Row, milliseconds, pace, span};
use crate::config::value::show_bytes;

/// Prefixes that are shown.
const PREFIXES: usize = 8;
const STYLE: &str = include_str!("style.css");

pub fn write(glance: &Glance) -> String {
    let name = escaped(&glance.name());
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
         <meta http-equiv=\"refresh\" content=\"15\">\n<title>{name} · Bramble</title>\n<style>\n{STYLE}</style>\n<main>\n"
    );
    head(glance, &name, &mut page);
    figures(glance, &mut page);
    if let Some(summary) = glance.backup_summary() {
        _ = writeln!(page, "<section><h2>Backups</h2><p>{summary}</p></section>");
    }
    flash(glance, &mut page);
    syncs(glance, &mut page);
    writes(glance, &mut page);
    members(glance, &mut page);
    let version = env!("CARGO_PKG_VERSION");
    _ = writeln!(page, "<footer>Bramble {version} · cluster {:x} · term {}</footer>\n</main>", glance.cluster, glance.term);
    page
}

fn escaped(text: &str) -> String {
    text.chars().fold(String::with_capacity(text.len()), |mut escaped, c| {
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

/// A number with its thousands apart: `123 456`, by thin spaces that no line breaks at.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let place = |at: usize| if at > 0 && (digits.len() - at).is_multiple_of(3) { "\u{202f}" } else { "" };
    digits.char_indices().map(|(at, digit)| format!("{}{digit}", place(at))).collect()
}

fn head(glance: &Glance, name: &str, page: &mut String) {
    let role = if glance.leader == glance.member { "leader" } else { "member" };
    let (class, health) =
        if glance.errors.is_empty() { ("good", "in good health".to_owned()) } else { ("bad", "needs attention".to_owned()) };
    _ = writeln!(
        page,
        "<header><h1>{name}</h1><p>{role} of {}</p><b class=\"{class}\">{health}</b></header>",
        members_count(glance)
    );
    for error in &glance.errors {
        _ = writeln!(page, "<p class=\"alarm\">{}</p>", escaped(error));
    }
}

fn members_count(glance: &Glance) -> String {
    match glance.members.len() {
        0 | 1 => "a cluster of one".to_owned(),
        count => format!("{count} members"),
    }
}

fn figures(glance: &Glance, page: &mut String) {
    let quota = match glance.quota_bytes {
        0 => "no quota".to_owned(),
        quota => format!("{}% of {}", glance.db_in_use_bytes * 100 / quota, show_bytes(quota)),
    };
    let revision = grouped(glance.revision.unsigned_abs());
    let figures = [
        ("Keys", grouped(glance.keys), format!("at revision {revision}")),
        ("Database", show_bytes(glance.db_in_use_bytes), quota),
        ("Log", show_bytes(glance.wal_bytes), "recycled, not growing".to_owned()),
    ];
    page.push_str("<section class=\"figures\">\n");
    for (name, value, more) in figures {
        _ = writeln!(page, "<div><h2>{name}</h2><strong>{value}</strong><small>{more}</small></div>");
    }
    page.push_str("</section>\n");
}

/// Bars side by side, the highest as high as there is room. What is not nothing can be seen.
fn bars(values: &[(String, u64)], page: &mut String) {
    let most = values.iter().map(|(_, value)| *value).max().unwrap_or(0).max(1);
    page.push_str("<div class=\"bars\">\n");
    for (name, value) in values {
        let part = if *value == 0 { 0 } else { (value * 100 / most).max(2) };
        _ = writeln!(page, "<i style=\"--part:{part}%\" title=\"{name}\"></i>");
    }
    page.push_str("</div>\n");
}

fn flash(glance: &Glance, page: &mut String) {
    let (written, time) = (show_bytes(glance.written_bytes()), span(glance.written.time));
    _ = writeln!(page, "<section><h2>Written to flash</h2>\n<p><strong>{written}</strong> in the last {time}</p>");
    _ = writeln!(page, "<small>{}</small>", pace(glance));
    let hours = glance.written.bytes.len();
    let named = glance.written.bytes.iter().enumerate().map(|(at, bytes)| {
        let ago = hours - at - 1;
        let when = if ago == 0 { "this hour".to_owned() } else { format!("{ago} h ago") };
        (format!("{when}: {}", show_bytes(*bytes)), *bytes)
    });
    // A day is always as wide, however much of it is known.
    let missing = (hours..24).map(|_| (String::new(), 0));
    bars(&missing.chain(named).collect::<Vec<_>>(), page);
    page.push_str("<div class=\"scale\"><span>24 h ago</span><span>now</span></div>\n</section>\n");
}

fn syncs(glance: &Glance, page: &mut String) {
    page.push_str("<section><h2>Syncs of the log</h2>\n");
    let Some((half, most)) = glance.sync_within(50).zip(glance.sync_within(99)) else {
        return page.push_str("<p>None yet: nothing was written since the start.</p>\n</section>\n");
    };
    _ = writeln!(page, "<p><strong>{}</strong> or less for half of them</p>", milliseconds(half));
    _ = writeln!(page, "<small>{} or less for 99%</small>", milliseconds(most));
    let named: Vec<_> =
        glance.syncs.iter().map(|(bound, count)| (format!("up to {}: {count}", milliseconds(bound)), *count)).collect();
    bars(&named, page);
    let ends = [glance.syncs.first(), glance.syncs.last()].map(|end| end.map_or(String::new(), |(bound, _)| milliseconds(bound)));
    let last = if ends[0] == ends[1] { "" } else { &ends[1] };
    _ = writeln!(page, "<div class=\"scale\"><span>{}</span><span>{last}</span></div>\n</section>", ends[0]);
}

fn writes(glance: &Glance, page: &mut String) {
    page.push_str("<section><h2>Who writes</h2>\n");
    let Some((_, most)) = glance.written.writes.first() else {
        return page.push_str("<p>Nobody yet.</p>\n</section>\n");
    };
    page.push_str("<table>\n");
    for (prefix, count) in glance.written.writes.iter().take(PREFIXES) {
        let name = if prefix.is_empty() { "other keys".to_owned() } else { escaped(prefix) };
        let (part, rate) = (count * 100 / most, glance.a_minute(*count));
        _ = writeln!(page, "<tr><td class=\"part\" style=\"--part:{part}%\">{name}<td>{rate:.1}<small> a minute</small>");
    }
    page.push_str("</table>\n</section>\n");
}

fn members(glance: &Glance, page: &mut String) {
    page.push_str("<section><h2>Members</h2>\n<table>\n");
    for Row { id, name, urls, is_learner } in &glance.members {
        let role = match *id {
            id if id == glance.leader => "leader",
            _ if *is_learner => "learner",
            _ => "follower",
        };
        let name = if name.is_empty() { "not started".to_owned() } else { escaped(name) };
        _ = writeln!(page, "<tr><td>{name} <small>{}</small><td>{role}", escaped(&urls.join(" ")));
    }
    page.push_str("</table>\n</section>\n");
}

#[cfg(test)]
mod tests {
    use super::super::tests::busy;
    use super::*;

    #[test]
    fn a_page_says_everything_and_runs_nothing() {
        let page = write(&busy());
        for part in [
            "<title>pi1 · Bramble</title>",
            "in good health",
            "123\u{202f}456",
            "<strong>50 MB</strong> in the last 2 h",
            "219 GB a year at this pace",
            "<strong>2 ms</strong> or less for half of them",
            "/registry/leases/<td>60.0",
            "pi2 <small>http://pi2:2379</small><td>leader",
            "&lt;pi3&gt;",
        ] {
            assert!(page.contains(part), "{part} is not in {page}");
        }
        assert!(!page.contains("<pi3>") && !page.contains("<script"));
        assert!(!page.contains("src=") && !page.contains("url("), "nothing from elsewhere");
    }

    #[test]
    fn trouble_stands_at_the_top() {
        let page = write(&Glance { errors: vec!["etcdserver: no leader".into()], ..busy() });
        assert!(page.contains("needs attention") && page.contains("<p class=\"alarm\">etcdserver: no leader</p>"));
        let page = write(&Glance::default());
        assert!(page.contains("None yet") && page.contains("Nobody yet"));
    }

    #[test]
    fn thousands_stand_apart() {
        assert_eq!([0, 999, 1000, 1_234_567].map(grouped), ["0", "999", "1\u{202f}000", "1\u{202f}234\u{202f}567"]);
    }
}
