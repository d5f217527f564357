//! The keys and leases that clients use. They are partitioned into groups. A write touches one
//! group only, so that each group can be checked separately.

use bramble::pb::etcdserverpb::TxnRequest;
use bramble::pb::etcdserverpb::request_op::Request as Op;
use bytes::Bytes;

use crate::support::random::Random;

/// Number of groups.
pub const GROUPS: usize = 6;
/// Number of keys per group.
pub const KEYS: u64 = 4;
/// The group with large values. Its writes fill WAL segments, and its revisions exceed one watch
/// fragment.
const HEAVY: usize = 0;

/// A key of a group.
pub fn key(group: usize, number: u64) -> Bytes {
    format!("g{group}/k{number}").into()
}

/// The common prefix of a group's keys.
pub fn prefix(group: usize) -> Bytes {
    format!("g{group}/").into()
}

/// The group of a key or range start, or `None` if it belongs to no group.
pub fn group_of(key: &Bytes) -> Option<usize> {
    std::str::from_utf8(key).ok()?.strip_prefix('g')?.split('/').next()?.parse().ok()
}

/// The group of a lease.
pub fn group_of_lease(id: i64) -> usize {
    id as usize % GROUPS
}

/// The first key in a transaction. All its other keys are in the same group.
pub fn of_txn(txn: &TxnRequest) -> Option<&Bytes> {
    let compared = txn.compare.iter().map(|compare| &compare.key);
    let used =
        txn.success.iter().chain(&txn.failure).filter_map(|op| match op.request.as_ref()? {
            Op::RequestRange(range) => Some(&range.key),
            Op::RequestPut(put) => Some(&put.key),
            Op::RequestDeleteRange(delete) => Some(&delete.key),
            Op::RequestTxn(txn) => of_txn(txn),
        });
    compared.chain(used).next()
}

/// A random group, rarely the heavy one.
pub fn any_group(random: &mut Random) -> usize {
    match random.below(20) {
        0 => HEAVY,
        _ => 1 + random.below(GROUPS as u64 - 1) as usize,
    }
}

/// Whether a group's values are large.
pub fn is_heavy(group: usize) -> bool {
    group == HEAVY
}

/// A random padding length in bytes, usually small.
pub fn length(random: &mut Random) -> usize {
    match random.below(50) {
        0 => 4_000 + random.below(4_000) as usize,
        _ => random.below(200) as usize,
    }
}

/// A random padding length in bytes for the heavy group, whose values together exceed one watch
/// fragment.
pub fn heavy_length(random: &mut Random) -> usize {
    250_000 + random.below(100_000) as usize
}
