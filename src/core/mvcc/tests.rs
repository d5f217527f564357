//! Store tests, one module per topic, and their shared helpers.

mod checkpoint;
mod compaction;
mod gaps;
mod hash;
mod history;
mod model;
mod randomized;
mod range;
mod snapshot;
mod txn;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tempfile::TempDir;

use self::model::LEASES;
use super::watch::testing::Rng;
use super::*;
use crate::backend::{Backend, Options, Table, WriteError};
use crate::error::Error;
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcdserverpb::range_request::SortTarget;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::response_op::Response;
use crate::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use crate::pb::mvccpb::KeyValue;

const OPTIONS: Options = Options { map_bytes: 64 << 20, no_fsync: true };

fn backend(dir: &TempDir) -> Arc<Backend> {
    Arc::new(Backend::open(&dir.path().join("db"), OPTIONS).unwrap())
}

fn open(backend: &Arc<Backend>) -> Store {
    Store::open(backend.clone(), &mut |_, _| {}, |_, _| {}).unwrap()
}

fn fresh() -> (TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&backend(&dir));
    (dir, store)
}

fn lease_exists(id: i64) -> bool {
    id < LEASES
}

fn put(key: &[u8], value: &[u8]) -> PutRequest {
    PutRequest {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        ..PutRequest::default()
    }
}

fn write_put(store: &Store, key: &str, value: &str) {
    store.batch().put(&put(key.as_bytes(), value.as_bytes()), &lease_exists).unwrap().unwrap();
}

fn write_delete(store: &Store, key: &str, range_end: &str) {
    let key = key.as_bytes().to_vec().into();
    let range_end = range_end.as_bytes().to_vec().into();
    store
        .batch()
        .delete_range(&DeleteRangeRequest { key, range_end, prev_kv: false })
        .unwrap()
        .unwrap();
}

fn everything(revision: i64) -> RangeRequest {
    RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        revision,
        ..RangeRequest::default()
    }
}

fn drain(rows: &mut Rows) -> Vec<KeyValue> {
    let mut kvs = Vec::new();
    rows.take_while(|row| {
        kvs.push(KeyValue::decode(row).unwrap());
        true
    })
    .unwrap();
    kvs
}

/// Prunes the index and writes checkpoints until every compacted row is deleted.
fn checkpoint_fully(store: &Store, backend: &Backend) {
    while store.prune_step() {}
    loop {
        let checkpoint = store.checkpoint();
        backend.write(|writer| checkpoint.write(writer)).unwrap();
        store.on_checkpoint_durable(&checkpoint);
        if !checkpoint.leaves_garbage() {
            break;
        }
    }
}

fn stored_revisions(backend: &Backend) -> Vec<Revision> {
    let mut revisions = Vec::new();
    let reader = backend.reader().unwrap();
    reader
        .scan(Table::Row, b"", |key, _| {
            revisions.push(Revision::from_key(key).unwrap());
            Ok(true)
        })
        .unwrap();
    revisions
}

fn run_range(store: &Store, request: &RangeRequest) -> Result<RangeResponse, Error> {
    let mut result = store.range(request).unwrap()?;
    let kvs = drain(&mut result.rows);
    let header = Some(ResponseHeader { revision: result.revision, ..ResponseHeader::default() });
    Ok(RangeResponse {
        header,
        kvs: kvs.into_iter().collect(),
        more: result.more,
        count: result.count,
    })
}

/// The main revisions of all events starting at `from`, and the `next` of the last page.
fn page_revisions(store: &Store, from: i64) -> (Vec<i64>, i64) {
    let mut revisions = Vec::new();
    let mut next = from;
    loop {
        let page =
            store.page(next, usize::MAX, &|_: &[u8]| true).map_err(|e| format!("{e:?}")).unwrap();
        revisions.extend(page.events.iter().map(|event| event.revision.main));
        next = page.next;
        if next > page.current {
            return (revisions, next);
        }
    }
}

/// Puts many keys in one transaction.
fn write_many(store: &Store, keys: std::ops::Range<usize>, value: &str) {
    let op = |n| RequestOp {
        request: Some(Request::RequestPut(put(format!("key{n:05}").as_bytes(), value.as_bytes()))),
    };
    let request = TxnRequest { success: keys.map(op).collect(), ..TxnRequest::default() };
    store.batch().txn(&request, &lease_exists).unwrap().unwrap();
}

/// Lets a page of history search the key index.
struct Ranges<'r>(&'r [KeyRange<'r>]);

impl KeyFilter for Ranges<'_> {
    fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|range| range.contains(key))
    }

    fn ranges(&self) -> Option<Vec<KeyRange<'_>>> {
        Some(self.0.to_vec())
    }
}
