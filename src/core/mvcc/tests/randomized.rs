//! Runs random operations against the store and the reference model, and compares the results.
//!
//! `SEED=n` replays one run; `RUNS=n` sets the number of runs.

use std::assert_matches;

use super::model::{Model, Write, in_range};
use super::*;

/// A log entry with its expected response.
#[derive(Clone, Debug)]
enum Entry {
    Put(PutRequest, Result<PutResponse, Error>),
    Delete(DeleteRangeRequest, DeleteRangeResponse),
    Txn(TxnRequest, Result<TxnResponse, Error>),
    Compact(i64, Result<(), Error>),
}

/// A range result whose rows are consumed later.
struct PendingRead {
    rows: Rows,
    expected: std::vec::IntoIter<KeyValue>,
}

struct Run {
    rng: Rng,
    dir: TempDir,
    backend: Option<Arc<Backend>>,
    store: Option<Store>,
    model: Model,
    log: Vec<Entry>,
    /// The number of log entries in the durable checkpoint, and the model at that point.
    durable: (usize, Model),
    /// A captured checkpoint, the number of log entries it covers, and the model at that point.
    taken: Option<(Checkpoint, usize, Model)>,
    pending_reads: Vec<PendingRead>,
}

impl Run {
    fn new(seed: u64) -> Run {
        let dir = tempfile::tempdir().unwrap();
        let backend = backend(&dir);
        let store = Some(open(&backend));
        let model = Model::new();
        Run {
            rng: Rng::new(seed),
            dir,
            backend: Some(backend),
            store,
            durable: (0, model.clone()),
            model,
            log: Vec::new(),
            taken: None,
            pending_reads: Vec::new(),
        }
    }

    fn store(&self) -> &Store {
        self.store.as_ref().unwrap()
    }

    fn backend(&self) -> &Backend {
        self.backend.as_ref().unwrap()
    }

    fn step(&mut self) {
        match self.rng.below(40) {
            0..8 => self.put(),
            8..11 => self.delete(),
            11..17 => self.txn(),
            17..26 => self.range(),
            26 => self.compact(),
            27 => {
                self.store().prune_step();
            }
            28..30 => self.take_checkpoint(),
            30..32 => self.write_checkpoint(),
            32 => self.reopen(),
            33 => self.hash(),
            34..36 => self.history(),
            36 => self.start_read(),
            37..39 => self.continue_read(),
            _ => self.backend().defragment(&|| false, &|| false).unwrap().unwrap(),
        }
        let stats = self.store().stats();
        assert_eq!((stats.current, stats.compacted), (self.model.current, self.model.compacted));
        assert_eq!(stats.keys, self.model.at(i64::MAX).len());
    }

    fn apply(&mut self, entry: &Entry) {
        let mut written = Vec::new();
        let mut batch = self.store.as_ref().unwrap().batch();
        match entry.clone() {
            Entry::Put(request, expected) => {
                let got = batch.put(&request, &lease_exists).unwrap();
                assert_eq!(
                    got.and_then(|w| (w.response, written = w.changes).0),
                    expected,
                    "{request:?}"
                );
            }
            Entry::Delete(request, expected) => {
                let got = batch.delete_range(&request).unwrap();
                assert_eq!(
                    got.and_then(|w| (w.response, written = w.changes).0),
                    Ok(expected),
                    "{request:?}"
                );
            }
            Entry::Txn(request, expected) => {
                let got = batch.txn(&request, &lease_exists).unwrap();
                assert_eq!(
                    got.and_then(|w| (w.response, written = w.changes).0),
                    expected,
                    "{request:?}"
                );
            }
            Entry::Compact(revision, expected) => {
                assert_eq!(batch.compact(revision), expected, "compact {revision}")
            }
        }
        // The events must be the same on first apply and on replay, when the model is already
        // ahead.
        let events: Vec<_> = written.iter().map(|change| batch.event(change)).collect();
        drop(batch);
        for (event, change) in events.iter().zip(&written) {
            let write =
                self.model.history.iter().find(|write| write.revision == change.revision).unwrap();
            assert_eq!((change.lease, change.deleted), (write.kv.lease, write.is_delete()));
            check_event(self.store(), &self.model, event, write);
        }
    }

    fn log(&mut self, entry: Entry) {
        self.apply(&entry);
        self.log.push(entry);
    }

    fn key(&mut self) -> Vec<u8> {
        match self.rng.below(10) {
            0 => vec![0],
            1 => vec![0xff, 0xff],
            _ => self.rng.key().split_off(0).into_iter().take(2).collect(),
        }
    }

    fn range_end(&mut self) -> Vec<u8> {
        match self.rng.below(5) {
            0 => Vec::new(),
            1 => vec![0],
            2 => vec![0xff],
            _ => self.key(),
        }
    }

    fn revision(&mut self) -> i64 {
        self.rng.below(self.model.current as usize + 4) as i64 - 2
    }

    fn random_put(&mut self) -> PutRequest {
        let ignore_value = self.rng.one_in(6);
        let ignore_lease = self.rng.one_in(6);
        let value = vec![b'v'; self.rng.below(4)];
        PutRequest {
            key: self.key().into(),
            value: if ignore_value { Vec::new() } else { value }.into(),
            lease: if ignore_lease || self.rng.one_in(2) {
                0
            } else {
                self.rng.below(LEASES as usize + 1) as i64
            },
            prev_kv: self.rng.one_in(2),
            ignore_value,
            ignore_lease,
        }
    }

    fn random_delete(&mut self) -> DeleteRangeRequest {
        let range_end = if self.rng.one_in(2) { Vec::new() } else { self.range_end() };
        DeleteRangeRequest {
            key: self.key().into(),
            range_end: range_end.into(),
            prev_kv: self.rng.one_in(2),
        }
    }

    fn random_range(&mut self) -> RangeRequest {
        let mut bound = |chance| {
            if self.rng.one_in(chance) {
                self.rng.below(self.model.current as usize + 2) as i64
            } else {
                0
            }
        };
        let bounds = [bound(8), bound(8), bound(8), bound(8)];
        RangeRequest {
            key: self.key().into(),
            range_end: self.range_end().into(),
            limit: if self.rng.one_in(2) { 0 } else { self.rng.below(6) as i64 - 1 },
            revision: if self.rng.one_in(2) { 0 } else { self.revision() },
            sort_order: self.rng.below(3) as i32,
            sort_target: if self.rng.one_in(2) { 0 } else { self.rng.below(5) as i32 },
            keys_only: self.rng.one_in(4),
            count_only: self.rng.one_in(8),
            min_mod_revision: bounds[0],
            max_mod_revision: bounds[1],
            min_create_revision: bounds[2],
            max_create_revision: bounds[3],
            ..RangeRequest::default()
        }
    }

    fn random_compare(&mut self) -> Compare {
        let number = if self.rng.one_in(3) { 0 } else { self.revision() };
        let small = self.rng.below(4) as i64;
        let range_end = if self.rng.one_in(2) { Vec::new() } else { self.range_end() };
        let union = match self.rng.below(6) {
            0 => None,
            1 => Some(TargetUnion::Version(small)),
            2 => Some(TargetUnion::CreateRevision(number)),
            3 => Some(TargetUnion::ModRevision(number)),
            4 => Some(TargetUnion::Lease(small)),
            _ => Some(TargetUnion::Value(vec![b'v'; small as usize].into())),
        };
        let matching = match union {
            None | Some(TargetUnion::Version(_)) => 0,
            Some(TargetUnion::CreateRevision(_)) => 1,
            Some(TargetUnion::ModRevision(_)) => 2,
            Some(TargetUnion::Value(_)) => 3,
            Some(TargetUnion::Lease(_)) => 4,
        };
        Compare {
            key: self.key().into(),
            range_end: range_end.into(),
            // Include targets that do not match the operand, and unknown targets and operators.
            target: if self.rng.one_in(8) { self.rng.below(6) as i32 } else { matching },
            result: self.rng.below(9) as i32 / 2,
            target_union: union,
        }
    }

    /// `put` collects the keys put by the branch and its nested transactions, so that none is put
    /// twice.
    fn random_branch(&mut self, depth: usize, put: &mut Vec<Bytes>) -> Vec<RequestOp> {
        let mut ops = Vec::new();
        for _ in 0..self.rng.below(4) {
            let request = match self.rng.below(8) {
                0..3 => {
                    let request = self.random_put();
                    let key = request.key.clone();
                    if put.contains(&key) {
                        continue;
                    }
                    put.push(key);
                    Request::RequestPut(request)
                }
                3 => Request::RequestDeleteRange(self.random_delete()),
                4..7 => {
                    let mut range = self.random_range();
                    range.revision = if self.rng.one_in(2) { 0 } else { range.revision };
                    Request::RequestRange(range)
                }
                _ if depth == 3 => continue,
                _ => Request::RequestTxn(self.random_txn(depth + 1, put)),
            };
            ops.push(RequestOp { request: Some(request) });
        }
        ops
    }

    fn random_txn(&mut self, depth: usize, put: &mut Vec<Bytes>) -> TxnRequest {
        let compare = (0..self.rng.below(3)).map(|_| self.random_compare()).collect();
        let success = self.random_branch(depth, put);
        let failure = self.random_branch(depth, put);
        TxnRequest { compare, success, failure }
    }

    fn put(&mut self) {
        let request = self.random_put();
        let response = self.model.put(&request);
        self.log(Entry::Put(request, response));
    }

    fn delete(&mut self) {
        let request = self.random_delete();
        let response = self.model.delete_range(&request);
        self.log(Entry::Delete(request, response));
    }

    fn txn(&mut self) {
        let request = self.random_txn(0, &mut Vec::new());
        let reads = |ops: &[RequestOp]| {
            ops.iter().all(|op| matches!(op.request, Some(Request::RequestRange(_))))
        };
        let read_only = reads(&request.success) && reads(&request.failure);
        let response = self.model.txn(&request);
        if read_only {
            let result = self.store().read_txn(&request).unwrap().map(|result| result.response);
            assert_eq!(result, response, "{request:?}");
        }
        self.log(Entry::Txn(request, response));
    }

    /// Puts enough keys to fill several leaves of the key tree, between the keys of the other
    /// operations.
    fn put_many(&mut self) {
        let op = |n: usize| {
            let key = [self.key(), n.to_string().into_bytes()].concat();
            let request =
                PutRequest { lease: self.rng.below(LEASES as usize) as i64, ..put(&key, b"v") };
            RequestOp { request: Some(Request::RequestPut(request)) }
        };
        let request = TxnRequest { success: (0..150).map(op).collect(), ..TxnRequest::default() };
        let response = self.model.txn(&request);
        self.log(Entry::Txn(request, response));
    }

    fn compact(&mut self) {
        let revision = self.revision();
        let response = self.model.compact(revision);
        self.log(Entry::Compact(revision, response));
    }

    fn range(&mut self) {
        let request = self.random_range();
        let expected = self.model.range(&request, self.model.current);
        assert_eq!(run_range(self.store(), &request), expected, "{request:?}");
    }

    fn take_checkpoint(&mut self) {
        if self.taken.is_none() {
            self.taken = Some((self.store().checkpoint(), self.log.len(), self.model.clone()));
        }
    }

    /// Writes the captured checkpoint. At random the write fails, is repeated, or is not reported
    /// to the store as durable.
    fn write_checkpoint(&mut self) {
        let Some((checkpoint, entries, model)) = self.taken.take() else { return };
        if self.rng.one_in(4) {
            let failed = self.backend().write(|writer| {
                checkpoint.write(writer)?;
                Err(WriteError::Full("on purpose".into()))
            });
            assert_matches!(failed, Err(WriteError::Full(_)));
            if self.rng.one_in(2) {
                return;
            }
        }
        for _ in 0..1 + self.rng.below(2) {
            self.backend().write(|writer| checkpoint.write(writer)).unwrap();
        }
        self.durable = (entries, model.clone());
        if self.rng.one_in(4) {
            self.taken = Some((checkpoint, entries, model));
            return;
        }
        self.store().on_checkpoint_durable(&checkpoint);
    }

    /// Simulates a crash: reopens the checkpoint and replays the log entries after it.
    fn reopen(&mut self) {
        self.pending_reads.clear();
        self.taken = None;
        self.store = None;
        self.backend = None;
        let backend = backend(&self.dir);
        let mut leased = Vec::new();
        let store = Store::open(backend.clone(), &mut |_, _| {}, |key, lease| {
            leased.push((key.to_vec(), lease))
        })
        .unwrap();
        self.backend = Some(backend);
        self.store = Some(store);
        let (entries, model) = self.durable.clone();
        let expected = model.at(i64::MAX).into_iter().filter(|(_, write)| write.kv.lease != 0);
        assert_eq!(
            leased,
            expected.map(|(key, write)| (key.to_vec(), write.kv.lease)).collect::<Vec<_>>()
        );
        assert_eq!(self.store().stats().current, model.current);
        let newest = std::mem::replace(&mut self.model, model);
        for revision in self.model.compacted.max(1)..=self.model.current {
            let expected = self.model.range(&everything(revision), self.model.current);
            assert_eq!(run_range(self.store(), &everything(revision)), expected);
        }
        self.model = newest;
        // The model is already at the end of the log, so only the responses are compared.
        for entry in self.log.split_off(entries) {
            self.apply(&entry);
            self.log.push(entry);
        }
    }

    fn hash(&mut self) {
        let revision = self.revision();
        let got = self.store().hash_kv(revision).unwrap();
        if revision > self.model.current {
            assert_eq!(got, Err(Error::FutureRevision));
        } else if revision > 0 && revision < self.model.compacted {
            assert_eq!(got, Err(Error::Compacted));
        } else {
            let upto = if revision == 0 { self.model.current } else { revision };
            let hash = self.model.hash(upto);
            let compact_revision = self.model.compacted;
            let current = self.model.current;
            assert_eq!(got, Ok(HashKv { hash, compact_revision, revision: upto, current }));
        }
    }

    fn history(&mut self) {
        let from = self.revision();
        let key = self.key();
        let range_end = self.range_end();
        let max_bytes = self.rng.below(40);
        let wanted = |row_key: &[u8]| in_range(row_key, &key, &range_end);
        let ranges = Ranges(&[KeyRange::new(&key, &range_end)]);
        let mut events = Vec::new();
        let mut next = from;
        loop {
            let filter: &dyn KeyFilter = if self.rng.below(2) == 0 { &ranges } else { &wanted };
            let page = match self.store().page(next, max_bytes, filter) {
                Ok(page) => page,
                Err(HistoryError::Compacted(compacted)) => {
                    assert!(from < self.model.compacted && compacted == self.model.compacted);
                    return;
                }
                Err(HistoryError::Fault(fault)) => panic!("{fault}"),
            };
            assert_eq!(page.current, self.model.current);
            assert!(
                page.events.iter().all(|event| (next..page.next).contains(&event.revision.main)),
                "event outside the page's revisions"
            );
            assert!(page.next > next || next > page.current, "a page must make progress");
            next = page.next;
            events.extend(page.events);
            if next > page.current {
                break;
            }
        }
        assert!(from >= self.model.compacted);
        let left = self.model.left();
        let expected: Vec<_> = self
            .model
            .history
            .iter()
            .filter(|write| {
                write.revision.main >= from
                    && wanted(&write.kv.key)
                    && left.contains(&write.revision)
            })
            .collect();
        // If one transaction put and deleted a key, compaction at that revision removes the put at
        // some later time.
        events.retain(|event| left.contains(&event.revision));
        assert_eq!(
            events.iter().map(|event| event.revision).collect::<Vec<_>>(),
            expected.iter().map(|write| write.revision).collect::<Vec<_>>()
        );
        for (event, write) in events.iter().zip(expected) {
            assert!(
                event.prev.revision.is_none() || event.revision.main > self.model.compacted,
                "prev_kv refers to a compacted row"
            );
            check_event(self.store(), &self.model, event, write);
        }
    }

    fn start_read(&mut self) {
        let request = self.random_range();
        let Ok(expected) = self.model.range(&request, self.model.current) else { return };
        let mut rows = self.store().range(&request).unwrap().unwrap().rows;
        // The test has one thread, so an open reader would deadlock defragmentation.
        rows.release_reader();
        self.pending_reads.push(PendingRead {
            rows,
            expected: expected.kvs.into_iter().collect::<Vec<_>>().into_iter(),
        });
    }

    fn continue_read(&mut self) {
        if self.pending_reads.is_empty() {
            return;
        }
        let at = self.rng.below(self.pending_reads.len());
        let some = self.rng.below(3);
        let PendingRead { rows, expected } = &mut self.pending_reads[at];
        let mut lengths = Vec::new();
        rows.lengths(|length| lengths.push(length)).unwrap();
        assert_eq!(
            lengths,
            expected.as_slice().iter().map(KeyValue::encoded_len).collect::<Vec<_>>()
        );
        let mut taken = 0;
        rows.take_while(|row| {
            assert_eq!(KeyValue::decode(row).unwrap(), expected.next().unwrap());
            taken += 1;
            taken <= some
        })
        .unwrap();
        rows.release_reader();
        assert_eq!(rows.len(), expected.len());
        if rows.is_empty() {
            self.pending_reads.swap_remove(at);
        }
    }

    fn finish(mut self) {
        while !self.pending_reads.is_empty() {
            self.continue_read();
        }
        if let Some((checkpoint, ..)) = self.taken.take() {
            self.backend().write(|writer| checkpoint.write(writer)).unwrap();
            self.store().on_checkpoint_durable(&checkpoint);
        }
        checkpoint_fully(self.store(), self.backend());
        assert!(self.store().is_compaction_finished(self.model.compacted));
        assert_eq!(
            stored_revisions(self.backend()),
            self.model.left(),
            "rows left after compaction"
        );
        assert!(self.store().checkpoint().is_empty());
        self.durable = (self.log.len(), self.model.clone());
        self.reopen();
        self.hash();
    }
}

fn check_event(store: &Store, model: &Model, event: &Event, write: &Write) {
    let kind = if write.is_delete() { EventKind::Delete } else { EventKind::Put };
    assert_eq!((event.kind, &event.key[..]), (kind, &write.kv.key[..]));
    let mod_revision = write.revision.main;
    assert_eq!(
        KeyValue::decode(event.kv.clone()).unwrap(),
        KeyValue { mod_revision, ..write.kv.clone() }
    );
    let prev = store.prev_row(event).unwrap().map(|row| KeyValue::decode(row).unwrap());
    let before = model.at(mod_revision - 1);
    let creates = write.kv.create_revision == mod_revision;
    let expected = before.get(&write.kv.key[..]).filter(|_| !creates).map(|write| write.kv.clone());
    // At or below the compacted revision, the previous row may have been deleted.
    if mod_revision > model.compacted {
        assert_eq!(prev, expected, "before {:?}", write.revision);
    } else {
        assert!(prev.is_none() || prev == expected);
    }
}

#[test]
fn store_matches_model() {
    let number = |name| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let seeds = number("SEED").map_or(0..number("RUNS").unwrap_or(12), |seed| seed..seed + 1);
    for seed in seeds {
        println!("SEED={seed}");
        let mut run = Run::new(seed);
        for _ in 0..300 {
            run.step();
        }
        run.finish();
    }
}

#[test]
fn store_with_many_keys_matches_model() {
    let mut run = Run::new(1);
    for _ in 0..4 {
        run.put_many();
        (0..30).for_each(|_| run.step());
    }
    run.finish();
}
