//! `snapshot list`: the scheduled backups in a directory or bucket, as their names describe them.

use serde::Serialize;

use super::Exit;
use super::flags::CommandLine;
use super::format::{Listing, Printable};
use super::output::{Format, Output, Table};
use super::session::show;
use crate::backup::{BackupFile, Chain, Destination, Stop, format_time};
use crate::escape;
use crate::go::format_bytes;

/// `snapshot list DIR|URL`
pub fn list(line: &CommandLine) -> Result<(), Exit> {
    if line.args.len() > 1 {
        return Err(Exit::bad_args("snapshot list expects one argument: a directory or an s3:// URL"));
    }
    let format = Format::requested(line)?;
    let destination = super::snapshot::destination(line.args.first().map(String::as_str), line)?;
    let backups = destination.chains()?;
    let gap = |chain: &Chain| {
        Some(format!(
            "the log of {} lacks piece {}, so its later pieces cannot be restored",
            chain.full.name,
            chain.missing_piece()?
        ))
    };
    super::snapshot::print_warnings(&Vec::from_iter(backups.iter().filter_map(gap)));
    if backups.is_empty() {
        eprintln_lossy!("{} has no scheduled backups", escape::text(&destination.to_string()));
    }
    show(&Backups { destination, backups }, format, &mut Output::new(false))
}

struct Backups {
    destination: Destination,
    backups: Vec<Chain>,
}

#[derive(Serialize)]
struct JsonRow<'a> {
    member: &'a str,
    history: u64,
    sequence: u64,
    time: Option<String>,
    revision: i64,
    bytes: u64,
    encrypted: bool,
    name: &'a str,
    location: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    log: Option<JsonLog>,
}

/// The end of the span that can be restored, and the files that it takes.
#[derive(Serialize)]
struct JsonLog {
    time: Option<String>,
    revision: i64,
    pieces: usize,
    bytes: u64,
    missing: Option<u32>,
}

impl JsonLog {
    fn of(chain: &Chain) -> JsonLog {
        let end = chain.end(Stop::End);
        JsonLog {
            time: time(&end),
            revision: end.revision,
            pieces: chain.piece_count(),
            bytes: chain.log_bytes(),
            missing: chain.missing_piece(),
        }
    }
}

impl Backups {
    fn listing(&self) -> Listing {
        let mut columns = vec!["member", "history", "time", "revision", "size", "name"];
        if self.backups.iter().any(|chain| chain.piece_count() > 0) {
            columns.extend(["log until", "log revision", "log size"]);
        }
        let row = |chain: &Chain| {
            let backup = &chain.full;
            let log = JsonLog::of(chain);
            let cells = [
                backup.member.clone(),
                backup.history().to_string(),
                time(backup).unwrap_or_else(|| "unknown".into()),
                backup.revision.to_string(),
                format_bytes(backup.bytes),
                backup.name.clone(),
                log.time.unwrap_or_else(|| "unknown".into()),
                log.revision.to_string(),
                format_bytes(log.bytes),
            ];
            cells[..columns.len()].to_vec()
        };
        Listing(Table { rows: self.backups.iter().map(row).collect(), columns })
    }
}

/// The time in RFC 3339, without a fraction.
fn time(backup: &BackupFile) -> Option<String> {
    backup.time.map(format_time)
}

impl Printable for Backups {
    fn simple(&self, out: &mut Output) {
        self.listing().simple(out);
    }

    fn fields(&self, _: &mut Output) -> bool {
        false
    }

    fn json(&self, _: bool) -> String {
        let rows = self.backups.iter().map(|chain @ Chain { full: backup, .. }| JsonRow {
            member: &backup.member,
            history: backup.history(),
            sequence: backup.sequence,
            time: time(backup),
            revision: backup.revision,
            bytes: backup.bytes,
            encrypted: backup.is_encrypted,
            name: &backup.name,
            location: self.destination.locate(&backup.name),
            log: (chain.piece_count() > 0).then(|| JsonLog::of(chain)),
        });
        escape::json(&crate::json::to_string(&rows.collect::<Vec<_>>()))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<Table> {
        self.listing().table()
    }
}
