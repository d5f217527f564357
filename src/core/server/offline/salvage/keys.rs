//! Names the keys that a salvage's losses affect.

use std::collections::BTreeSet;

use crate::go::quote_bytes;
use crate::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest, request_op};
use crate::server::state::command::Command;

/// Most keys that are named.
const LISTED_KEYS: usize = 50;
/// Longest part of a key that is shown, in bytes.
const SHOWN_KEY_BYTES: usize = 256;

/// A bounded list of keys, quoted for the terminal.
#[derive(Default)]
pub(super) struct KeyList {
    keys: BTreeSet<String>,
    is_truncated: bool,
}

/// A write that a command makes, or that a branch of its transaction would make.
pub(super) enum Write<'c> {
    Put(&'c PutRequest),
    Delete(&'c DeleteRangeRequest),
}

impl KeyList {
    pub fn add(&mut self, key: &[u8]) {
        self.insert(quote(key));
    }

    pub fn add_write(&mut self, write: Write<'_>) {
        match write {
            Write::Put(put) => self.add(&put.key),
            Write::Delete(delete) if delete.range_end.is_empty() => self.add(&delete.key),
            Write::Delete(delete) => {
                self.insert(format!("{} up to {}", quote(&delete.key), quote(&delete.range_end)))
            }
        }
    }

    fn insert(&mut self, name: String) {
        if self.keys.len() < LISTED_KEYS {
            self.keys.insert(name);
        } else {
            self.is_truncated |= !self.keys.contains(&name);
        }
    }

    /// The list as a loss, unless it is empty.
    pub fn describe(self) -> Option<String> {
        let others = if self.is_truncated { "more" } else { "possibly others" };
        let keys = Vec::from_iter(self.keys).join(", ");
        (!keys.is_empty()).then(|| format!("writes to the keys {keys}, and {others}"))
    }
}

fn quote(key: &[u8]) -> String {
    match key.split_at_checked(SHOWN_KEY_BYTES) {
        Some((start, [_, ..])) => format!("{}...", quote_bytes(start)),
        _ => quote_bytes(key),
    }
}

/// Visits the writes of `command`.
pub(super) fn for_each_write(command: &Command, each: &mut dyn FnMut(Write<'_>)) {
    match command {
        Command::Put(put) => each(Write::Put(put)),
        Command::DeleteRange(delete) => each(Write::Delete(delete)),
        Command::Txn(txn) => for_each_write_in(txn, each),
        _ => {}
    }
}

fn for_each_write_in(txn: &TxnRequest, each: &mut dyn FnMut(Write<'_>)) {
    for request in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
        match request {
            request_op::Request::RequestPut(put) => each(Write::Put(put)),
            request_op::Request::RequestDeleteRange(delete) => each(Write::Delete(delete)),
            request_op::Request::RequestTxn(nested) => for_each_write_in(nested, each),
            request_op::Request::RequestRange(_) => {}
        }
    }
}
