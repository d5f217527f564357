//! The rows of the client. Each client talks to its own project's server, and only the command counts.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bramble::pb::etcdserverpb::RangeRequest;
use tempfile::TempDir;

use super::fixture::{Fixture, builder, client};
use super::input::{LAST_KEY, NAMESPACE};
use super::meter::{self, file_size};
use super::{CPU, Row};
use crate::support::measure::{Figures, Side};
use crate::support::requests::{key, prefix};
use crate::targets::ENCODED_OUTPUT_FACTOR;

pub const GET: &str = "`get`";
pub const GET_JSON: &str = "`get -w json`";

pub const ROWS: &[Row] = &[
    Row::new(GET, "etcdctl", get_plain),
    Row::new("`get --hex`", "etcdctl", get_hex).at_most(CPU, ENCODED_OUTPUT_FACTOR),
    Row::new(GET_JSON, "etcdctl", get_json),
    Row::new("`watch -w json`", "etcdctl", watch_json).at_most(CPU, ENCODED_OUTPUT_FACTOR),
    Row::new("`snapshot save`", "etcdctl", save),
    Row::new("`make-mirror`", "etcdctl", mirror),
    Row::new("`status`", "etcdctl", status),
];

/// Prints every key. The output must have at least `bytes`, and `last_key` at its end.
fn get(fixture: &Fixture, side: Side, flags: &str, bytes: usize, last_key: &str) -> Figures {
    let get = meter::run(&client(side, fixture.loaded(side), &format!("get / --prefix {flags}")));
    get.assert_printed(bytes, last_key);
    get.figures()
}

fn get_plain(fixture: &Fixture, side: Side) -> Figures {
    get(fixture, side, "", fixture.input.bytes, LAST_KEY)
}

fn get_hex(fixture: &Fixture, side: Side) -> Figures {
    let last_key = String::from_iter(LAST_KEY.bytes().map(|byte| format!("\\x{byte:02x}")));
    get(fixture, side, "--hex", fixture.input.bytes * 4, &last_key)
}

fn get_json(fixture: &Fixture, side: Side) -> Figures {
    get(fixture, side, "-w json", fixture.input.bytes * 4 / 3, &BASE64_STANDARD.encode(LAST_KEY))
}

/// Prints the whole history.
fn watch_json(fixture: &Fixture, side: Side) -> Figures {
    let last_key = BASE64_STANDARD.encode(LAST_KEY);
    let command = client(side, fixture.loaded(side), "watch / --prefix --rev=1 -w json");
    let watch = meter::run_until(&command, |tail| tail.contains(&last_key));
    watch.assert_printed(fixture.input.bytes * 4 / 3, &last_key);
    watch.figures()
}

fn save(fixture: &Fixture, side: Side) -> Figures {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("snapshot.db");
    let save = meter::run(client(side, fixture.loaded(side), "snapshot save").arg(&path));
    assert!(file_size(&path) > fixture.input.bytes);
    save.figures()
}

/// Copies the ConfigMaps of one namespace, because etcdctl waits for a sync for each key.
fn mirror(fixture: &Fixture, side: Side) -> Figures {
    let mirrored = format!("/registry/configmaps/{NAMESPACE}/");
    let puts = fixture.input.matching(&mirrored);
    let last_key = key(puts.iter().map(|put| &put.key).max().unwrap());
    let destination = builder(side).start();
    let observer = destination.client();
    let words = format!("make-mirror --prefix={mirrored} {}", destination.addr());
    let command = client(side, fixture.loaded(side), &words);
    let mirror = meter::run_until(&command, |_| observer.call(&last_key).count == 1);
    let count = observer.call(&RangeRequest { count_only: true, ..prefix(&mirrored) }).count;
    assert_eq!(count as usize, puts.len());
    mirror.figures()
}

/// The peer is `endpoint status`.
fn status(fixture: &Fixture, side: Side) -> Figures {
    let words = if side == Side::Etcd { "endpoint status -w fields" } else { "status" };
    let status = meter::run(&client(side, fixture.loaded(side), words));
    let page = status.stdout();
    assert!(page.contains(&format!(" {}", fixture.input.revision())), "{page}");
    status.figures()
}
