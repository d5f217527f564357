//! The blocks that quote rows of a stored [`Report`](crate::report::Report).

use std::collections::BTreeMap;

use super::{markdown, provenance, provenance_with};
use crate::bad_board::{self, Case};
use crate::results;
use crate::table::show;

/// The title of a row on the page, and the path to the report's row: each text is searched for in
/// the lines after the previous match.
type Quote = (&'static str, &'static [&'static str]);

const BOTH: &[&str] = &["", "Bramble", "etcd"];
const OURS: &[&str] = &["", "Bramble"];

/// Each block's benchmark, header and rows.
const TABLES: &[(&str, &[&str], &[Quote])] = &[
    (
        "cluster",
        BOTH,
        &[
            ("Puts a second at the leader, 1 client", &["1 client at the leader"]),
            ("The same at a follower", &["1 client at a follower"]),
            ("Puts a second at the leader, 1000 clients", &["1000 clients at the leader"]),
        ],
    ),
    (
        "failover",
        BOTH,
        &[
            (
                "Silent leader (SIGSTOP), client retries every 100 ms: pause, ms",
                &["SIGSTOP to the next put, retried"],
            ),
            (
                "The same, client waits for the server's response",
                &["SIGSTOP to the next put, waiting"],
            ),
            (
                "Killed leader (SIGKILL), client retries every 100 ms: pause, ms",
                &["SIGKILL to the next put, retried"],
            ),
            (
                "The same, client waits for the server's response",
                &["SIGKILL to the next put, waiting"],
            ),
            (
                "One of two followers returns after 16 s: its start to the next put, ms",
                &["dead followers starts"],
            ),
            (
                "All boards lose power, and return 20 s apart: the same for the second",
                &["after a power cut"],
            ),
            (
                "Silent leader to a new one when each sync takes 2 s, one run of at most 60 s",
                &["with 2 s syncs"],
            ),
            (
                "Elections in five minutes of 3 s disk stalls, busy CPUs and 200 ms of jitter",
                &["elections in 5 min"],
            ),
            ("Puts that one client completed meanwhile", &["puts acknowledged"]),
            ("CPU time of three idle members, ms a second", &["idle members"]),
        ],
    ),
    (
        "undo",
        OURS,
        &[
            ("From the server's key history, s", &["key history"]),
            ("Peak RSS of the command, MB", &["key history", "RSS"]),
            ("From the backups and their log, s", &["from the backups"]),
            ("Peak RSS, MB", &["from the backups", "RSS"]),
        ],
    ),
    (
        "backup",
        BOTH,
        &[
            ("Snapshot file, MB", &["500 MB of", "snapshot file"]),
            ("Save to tmpfs under 2000 puts a second, s", &["500 MB of", "to tmpfs"]),
            ("Put p99 before that save, ms", &["500 MB of", "to tmpfs", "before"]),
            ("Put p99 during it, ms", &["500 MB of", "to tmpfs", "meanwhile"]),
            (
                "Put p99 during a save to the store's disk, ms",
                &["500 MB of", "etcdctl to the store", "meanwhile"],
            ),
            (
                "The same with `bramble snapshot save`",
                &["500 MB of", "bramble to the store", "meanwhile"],
            ),
        ],
    ),
    (
        "backup-log",
        OURS,
        &[
            ("Updates a second on the simulated card, with the log", &["rate with the log"]),
            ("More heap at the peak with the log, MB", &["more heap"]),
            ("More writes to the card under an idle Kubernetes, %", &["more idle writes"]),
            ("Restore of twelve idle hours from a directory, s", &["twelve idle hours"]),
            (
                "The same from a mock bucket, with a piece a minute and a round trip of 40 ms, s",
                &["from a bucket"],
            ),
            (
                "The log's writes to an ext4 stick under an idle Kubernetes, MB a day",
                &["to a stick"],
            ),
            ("GETs and listings of three members, per day", &["bucket reads"]),
        ],
    ),
];

/// The table of the `bad-board` benchmark. Its first figure, the outage, has a chart instead.
pub fn bad_board() -> Option<String> {
    let report = read(bad_board::NAME)?;
    let mut rows = Vec::new();
    for case in Case::all() {
        let mut row = vec![case.title().to_owned()];
        for figure in &bad_board::FIGURES[1..] {
            row.extend(
                bad_board_cells(&report, case, figure)?
                    .map(|cell| cell.trim_end_matches(".00").to_owned()),
            );
        }
        rows.push(row);
    }
    let header = [
        "",
        "Slowest request, s: Bramble",
        "etcd",
        "Failed requests: Bramble",
        "etcd",
        "Lost elections: Bramble",
        "etcd",
    ];
    Some(format!("{}\n{}", markdown(&header, 1, &rows), bad_board_provenance(&report)?))
}

/// Bramble's and etcd's value of a figure.
pub fn bad_board_cells<'a>(
    report: &'a str,
    case: Case,
    figure: &str,
) -> Option<impl Iterator<Item = &'a str>> {
    let line = report.lines().find(|line| line.starts_with(&format!("| {case}: {figure}")))?;
    Some(line.split('|').skip(2).take(2).map(str::trim))
}

pub fn bad_board_provenance(report: &str) -> Option<String> {
    let rounds = report.lines().find(|line| line.starts_with(bad_board::ROUNDS_NOTE))?;
    provenance_with(bad_board::NAME, &machine(report), rounds)
}

/// The fields at the start of a report.
pub fn machine(report: &str) -> BTreeMap<String, String> {
    let fields = report.lines().map_while(|line| line.split_once(": "));
    fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub fn read(benchmark: &str) -> Option<String> {
    std::fs::read_to_string(results::latest(&format!("{benchmark}.txt"))).ok()
}

fn row(report: &str, (title, path): &Quote, header: &[&str]) -> Option<Vec<String>> {
    let mut lines = report.lines();
    let matches = path
        .iter()
        .map(|text| lines.find(|line| line.contains(text)))
        .collect::<Option<Vec<_>>>()?;
    let figure =
        |cell: &str| if cell == "-" { Some(cell.to_owned()) } else { cell.parse().ok().map(show) };
    let figures =
        matches.last()?.split('|').skip(2).take(header.len() - 1).map(str::trim).map(figure);
    std::iter::once(Some((*title).to_owned())).chain(figures).collect()
}

/// The block that has the name of `benchmark`.
pub fn table(benchmark: &str) -> Option<String> {
    let Some((_, header, quotes)) = TABLES.iter().find(|(name, ..)| *name == benchmark) else {
        panic!("unknown block {benchmark:?}")
    };
    let report = read(benchmark)?;
    let rows =
        quotes.iter().map(|quote| row(&report, quote, header)).collect::<Option<Vec<_>>>()?;
    let rounds = report
        .to_lowercase()
        .split("medians of ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next()?.parse().ok());
    Some(format!(
        "{}\n{}",
        markdown(header, 1, &rows),
        provenance(benchmark, &machine(&report), rounds.unwrap_or(1))?
    ))
}
