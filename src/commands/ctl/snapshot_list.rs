//! `snapshot list`: the scheduled backups in a directory or bucket, as their names describe them.

use argh::{ArgsInfo, FromArgs};
use bramble_core::backup::{BackupFile, Chain, Destination, Stop, format_time};
use bramble_core::escape;
use bramble_core::go::format_bytes;
use serde::Serialize;

use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::format::Listing;
use crate::frontend::output::{Format, Output};
use crate::frontend::saved_state::{destination, print_warnings};
use crate::terminal::{CommandError, misuse};

const COLUMNS: &[&str] = &[
    "member",
    "history",
    "time",
    "revision",
    "size",
    "name",
    "log until",
    "log revision",
    "log size",
];
/// The number of columns that are shown if no backup has a log.
const COLUMNS_WITHOUT_LOG: usize = 6;

/// List the scheduled backups in a directory or S3 bucket
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "list")]
pub struct ListArgs {
    #[argh(positional, arg_name = "[DIR|URL]")]
    args: Vec<String>,
}

impl Run for ListArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        if self.args.len() > 1 {
            return Err(misuse("snapshot list expects one argument: a directory or an s3:// URL"));
        }
        let mut out = Output::new(line)?;
        let destination = destination(self.args.first().map(String::as_str), line)?;
        let backups = destination.chains()?;
        let gap = |chain: &Chain| {
            Some(format!(
                "the log of {} lacks piece {}, so its later pieces cannot be restored",
                chain.full.name,
                chain.missing_piece()?
            ))
        };
        print_warnings(&Vec::from_iter(backups.iter().filter_map(gap)));
        if backups.is_empty() {
            eprintln_lossy!("{} has no scheduled backups", escape::text(&destination.to_string()));
        }
        match out.format {
            Format::Simple | Format::Table => listing(&backups).show(&mut out)?,
            Format::Json => out.line(json(&backups, &destination)),
            Format::Fields | Format::Protobuf => return Err(out.format.unsupported()),
        }
        out.flush()
    }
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

fn listing(backups: &[Chain]) -> Listing {
    let has_log = backups.iter().any(|chain| chain.piece_count() > 0);
    let columns = if has_log { COLUMNS } else { &COLUMNS[..COLUMNS_WITHOUT_LOG] };
    let mut listing = Listing::new(columns);
    for chain in backups {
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
        listing.push(cells[..columns.len()].to_vec());
    }
    listing
}

/// The time in RFC 3339, without a fraction.
fn time(backup: &BackupFile) -> Option<String> {
    backup.time.map(format_time)
}

fn json(backups: &[Chain], destination: &Destination) -> String {
    let rows = backups.iter().map(|chain @ Chain { full: backup, .. }| JsonRow {
        member: &backup.member,
        history: backup.history(),
        sequence: backup.sequence,
        time: time(backup),
        revision: backup.revision,
        bytes: backup.bytes,
        encrypted: backup.is_encrypted,
        name: &backup.name,
        location: destination.locate(&backup.name),
        log: (chain.piece_count() > 0).then(|| JsonLog::of(chain)),
    });
    escape::json(&bramble_core::json::to_string(&rows.collect::<Vec<_>>()))
}
