//! The commands in the Raft log, and their cost.

use crate::auth::AuthChange;
use crate::metrics::Op;
use crate::pb::etcdserverpb::{
    AlarmRequest, ClusterVersionSetRequest, CompactionRequest, DeleteRangeRequest,
    LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest, MemberAttrSetRequest,
    PutRequest, RequestOp, SkipRevisionsRequest, TxnRequest, request_op,
};
use crate::raft::MemberId;

/// A command for the state machine.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compaction(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseCheckpoint(LeaseCheckpointRequest),
    Alarm(AlarmRequest),
    ClusterVersion(ClusterVersionSetRequest),
    MemberAttributes(MemberAttrSetRequest),
    /// New peer URLs for a member. The voters do not change, so this is not a Raft configuration
    /// change.
    MemberUpdate(MemberId, Vec<String>),
    /// Skips revisions that may have been used and then lost, so that they are not reused.
    SkipRevisions(SkipRevisionsRequest),
    Auth(Box<AuthChange>),
}

impl Command {
    /// Whether the command can grow the store. The NOSPACE alarm rejects such commands.
    pub fn grows(&self) -> bool {
        self.growth().is_some()
    }

    /// Bytes that the command may add to the store, as etcd's quota counts them; `None` if it adds
    /// nothing.
    pub fn growth(&self) -> Option<u64> {
        match self {
            Command::Put(put) => Some(put_cost(put)),
            Command::Txn(txn) => txn_growth(txn),
            Command::LeaseGrant(_) => Some(LEASE_COST),
            _ => None,
        }
    }

    /// Whether the command changes keys or leases. The CORRUPT alarm rejects such commands.
    pub fn touches_data(&self) -> bool {
        match self {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compaction(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_) => true,
            Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::ClusterVersion(_)
            | Command::MemberAttributes(_)
            | Command::MemberUpdate(..)
            | Command::SkipRevisions(_)
            | Command::Auth(_) => false,
        }
    }

    /// The command's label in the metrics, if it has one.
    pub fn op(&self) -> Option<Op> {
        Some(match self {
            Command::Put(_) => Op::Put,
            Command::DeleteRange(_) => Op::DeleteRange,
            Command::Txn(_) => Op::Txn,
            Command::Compaction(_) => Op::Compaction,
            Command::LeaseGrant(_) => Op::LeaseGrant,
            Command::LeaseRevoke(_) => Op::LeaseRevoke,
            Command::LeaseCheckpoint(_) => Op::LeaseCheckpoint,
            Command::Alarm(_) => Op::Alarm,
            Command::ClusterVersion(_) => Op::ClusterVersionSet,
            Command::MemberAttributes(_) => Op::ClusterMemberAttrSet,
            Command::MemberUpdate(..) => Op::MemberUpdate,
            Command::SkipRevisions(_) => Op::SkipRevisions,
            Command::Auth(_) => return None,
        })
    }

    /// The keys whose stored values the command may write again, because of `ignore_value`.
    pub(crate) fn copied_keys(&self) -> Vec<&[u8]> {
        let mut keys = Vec::new();
        match self {
            Command::Put(put) if put.ignore_value => keys.push(&*put.key),
            Command::Txn(txn) => add_copied_keys(txn, &mut keys),
            _ => {}
        }
        keys
    }
}

fn add_copied_keys<'t>(txn: &'t TxnRequest, keys: &mut Vec<&'t [u8]>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(request_op::Request::RequestPut(put)) if put.ignore_value => keys.push(&put.key),
            Some(request_op::Request::RequestTxn(nested)) => add_copied_keys(nested, keys),
            _ => {}
        }
    }
}

/// etcd's quota cost of a lease, in bytes.
pub const LEASE_COST: u64 = 64;
/// etcd's quota cost of a put in addition to its key and value, in bytes.
const KEY_COST: u64 = 256;

/// etcd's quota cost of a put, in bytes.
pub fn put_cost(put: &PutRequest) -> u64 {
    KEY_COST + put.key.len() as u64 + put.value.len() as u64
}

/// etcd's quota cost of a transaction: that of its larger branch. `None` if neither has a put.
pub fn txn_growth(txn: &TxnRequest) -> Option<u64> {
    let branch = |ops: &[RequestOp]| {
        let growth = |op: &RequestOp| match &op.request {
            Some(request_op::Request::RequestPut(put)) => Some(put_cost(put)),
            Some(request_op::Request::RequestTxn(txn)) => txn_growth(txn),
            _ => None,
        };
        ops.iter().filter_map(growth).reduce(|a, b| a + b)
    };
    branch(&txn.success).max(branch(&txn.failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_counts_the_larger_branch() {
        let put = |n: usize| crate::pb::etcdserverpb::RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                value: vec![0; n].into(),
                ..PutRequest::default()
            })),
        };
        let txn = TxnRequest {
            success: vec![put(1), put(2)],
            failure: vec![put(1000)],
            ..TxnRequest::default()
        };
        assert_eq!(Command::Txn(txn.clone()).growth(), Some(256 + 1000));
        assert!(Command::Txn(txn).grows());
        assert!(!Command::Txn(TxnRequest::default()).grows());
    }
}
