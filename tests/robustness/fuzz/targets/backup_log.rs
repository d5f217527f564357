//! A backup's lineage and the pieces of its log, with valid checksums. Whatever they hold, the
//! restore yields a member that starts, and it warns unless it has reached its goal.

use std::fs;

use bramble_core::backup::{
    At, Destination, Identities, ReadOptions, Requester, RestoreOptions, Selection, Source, restore,
};
use bramble_core::config::{self, Command, Program};
use bramble_core::host::Host;
use bramble_core::pb::mvccpb::KeyValue;
use bramble_core::server::Tuning;
use bramble_core::server::stepped::{Discovery, Stepped};
use serde_json::json;

use super::backup_pieces::{LogWriter, row};
use super::input::Input;

/// The revision of the full backup.
const BASE: i64 = 15;

pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let dir = super::memory_dir();
    let full = dir.path().join(format!("pi-000001-20270115T080000Z-rev{BASE}.db.gz"));
    let snapshot = include_bytes!("../../../compat/fixtures/etcd-3.6.db.gz");
    fs::write(&full, [&lineage_header(&mut Input::new(bytes))[..], snapshot].concat()).unwrap();
    let mut log = LogWriter::new(&full);
    let at = input.byte().checked_sub(1).map(|offset| BASE + i64::from(offset));
    // A valid piece, which shows that the others reach the reader.
    log.append(BASE + 1, -1, &[], &[]);
    for _ in 0..input.byte() % 5 {
        append(&mut log, &mut input);
    }
    let args = [format!("--data-dir={}/data", dir.path().display())];
    let Ok(Command::Serve(config)) = config::read(Program::Bramble, &args, &[]) else {
        panic!("the flags are valid")
    };
    let selection = Selection { at: at.map(At::Revision), ..Selection::default() };
    let source = Source::Scheduled(Destination::Directory(dir.path().to_owned()));
    let open = |options: ReadOptions<'_>| {
        Ok(source.open(&selection, &Requester::default(), options, &|_, _, _| {})?.0)
    };
    let options = RestoreOptions::default();
    let restored =
        restore("log", &open, &Identities::default(), &config, options, &|_, _, _| {}).unwrap();
    let goal = at.unwrap_or(log.revision);
    assert!((goal.min(BASE + 1)..=goal).contains(&restored.revision), "{restored:?}");
    assert!(restored.revision == goal || !restored.warnings.is_empty(), "{restored:?}");
    Stepped::start(&config, &Host::real(), Tuning::default(), Discovery::EMPTY)
        .expect("a restored member starts");
}

/// An empty gzip member whose header carries a lineage.
fn lineage_header(input: &mut Input<'_>) -> Vec<u8> {
    let origin = match input.byte() % 5 {
        0 => return Vec::new(),
        1 => json!("fresh"),
        2 => json!({"restored": {"from": input.number(), "to": input.number()}}),
        3 => json!({"replicated": {"revision": input.number()}}),
        _ => {
            json!({"reverted": {"revision": input.number(), "left": String::from_utf8_lossy(input.chunk())}})
        }
    };
    let lineage = json!({
        "version": 1, "store": 1, "origin": origin, "began": input.number() as u64, "follows": input.number() as u64,
        "earlier": {input.byte().to_string(): input.number()}, "continues": input.number(),
        "is_scheduled": input.bool(), "is_empty": false,
    });
    let mut record = if input.byte() == u8::MAX {
        input.chunk().to_vec()
    } else {
        lineage.to_string().into_bytes()
    };
    record.extend(crc32c::crc32c(&record).to_be_bytes());
    let subfield = [&b"Bl"[..], &(record.len() as u16).to_le_bytes(), &record].concat();
    flate2::GzBuilder::new()
        .extra(subfield)
        .write(Vec::new(), flate2::Compression::fast())
        .finish()
        .unwrap()
}

fn append(log: &mut LogWriter, input: &mut Input<'_>) {
    let mut revision = log.revision;
    let mut records = Vec::new();
    for _ in 0..input.byte() % 8 {
        revision += 1;
        let tombstone =
            KeyValue { key: input.pick(&["a", "leased", "new"]).into(), ..KeyValue::default() };
        records.extend(match input.byte() % 4 {
            0 => {
                let [create_revision, version, lease] = [(); 3].map(|()| input.byte().into());
                row(
                    revision,
                    &KeyValue {
                        create_revision,
                        mod_revision: revision,
                        version,
                        lease,
                        ..tombstone
                    },
                )
            }
            1 => row(revision, &tombstone),
            2 => [&[2][..], &i64::from(input.byte()).to_be_bytes(), &[0; 4]].concat(),
            _ => input.chunk().to_vec(),
        });
    }
    let path = log.append(revision, i64::from(input.byte()) - 1, input.chunk(), &records);
    if input.byte() == u8::MAX {
        fs::write(path, input.rest()).unwrap();
    }
}
