//! The blocks that quote rows of a stored [`Report`](crate::report::Report).

use std::collections::BTreeMap;

use super::{markdown, provenance};
use crate::results;
use crate::table::show;

/// The title of a row on the page, and the path to the report's row: each text is searched for in the
/// lines after the previous match.
type Quote = (&'static str, &'static [&'static str]);

pub fn cluster() -> Option<String> {
    table(
        "cluster",
        &[
            ("Puts a second at the leader, 1000 clients", &["1000 clients at the leader"]),
            ("A wiped member rejoins with 100 MB, s", &["wiped member"]),
        ],
    )
}

pub fn slow_disk() -> Option<String> {
    let title = "Linearizable read p99 in ms, while 50 clients write and each flush takes 100 ms";
    table("slow-disk", &[(title, &["| 100 ms", "linearizable GET, p99"])])
}

pub fn background() -> Option<String> {
    // The first p99 is the baseline's.
    table("background", &[("Put p99 during a defragmentation of 500 MB, ms", &["| defragmentation", "put p99", "put p99"])])
}

pub fn flash() -> Option<String> {
    table(
        "flash",
        &[
            ("kB per put of 1 KiB, 20 a second", &["20 a second: kB"]),
            ("The same with `--wal-page-size=16384`", &["with --wal-page-size: kB"]),
            ("kB per put of 1 KiB, 1000 clients", &["1000 clients: kB"]),
        ],
    )
}

/// The README's row from the `failover` benchmark.
pub fn silent_leader() -> Option<Vec<String>> {
    row(&read("failover")?, &("Writes pause when the leader goes silent (SIGSTOP), ms", &["SIGSTOP to the next put, retried"]))
}

fn read(benchmark: &str) -> Option<String> {
    std::fs::read_to_string(results::latest(&format!("{benchmark}.txt"))).ok()
}

fn row(report: &str, (title, path): &Quote) -> Option<Vec<String>> {
    let mut lines = report.lines();
    let matches = path.iter().map(|text| lines.find(|line| line.contains(text))).collect::<Option<Vec<_>>>()?;
    let figures = matches.last()?.split('|').skip(2).take(2).map(|cell| cell.trim().parse().ok().map(show));
    std::iter::once(Some((*title).to_owned())).chain(figures).collect()
}

fn table(benchmark: &str, quotes: &[Quote]) -> Option<String> {
    let report = read(benchmark)?;
    let rows = quotes.iter().map(|quote| row(&report, quote)).collect::<Option<Vec<_>>>()?;
    let header = report.lines().map_while(|line| line.split_once(": "));
    let machine: BTreeMap<String, String> = header.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let rounds = report.lines().find_map(|line| line.strip_prefix("medians of ")?.split(' ').next()?.parse().ok());
    Some(format!("{}\n{}", markdown(&["", "Bramble", "etcd"], 1, &rows), provenance(benchmark, &machine, rounds.unwrap_or(1))?))
}
