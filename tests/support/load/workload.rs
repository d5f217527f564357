//! The kinds of request that the generator sends. They match the loads of etcd's `benchmark` tool.

use bramble::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    request_op,
};
use bytes::Bytes;
use prost::Message;

use crate::support::random::Random;
use crate::support::requests::{KEEP_ALIVE, Unary};

/// The key space of a workload.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    /// Key length in bytes. At least 20, because a key is a zero-padded number.
    pub size: usize,
    /// Number of distinct keys.
    pub space: u64,
    /// Whether keys are chosen at random or sequentially.
    pub random: bool,
}

impl Keys {
    /// `space` keys of 24 bytes, chosen sequentially.
    pub fn in_order(space: u64) -> Keys {
        Keys { size: 24, space, random: false }
    }

    /// `space` keys of 24 bytes, chosen at random.
    pub fn at_random(space: u64) -> Keys {
        Keys { random: true, ..Keys::in_order(space) }
    }

    /// The n-th key.
    pub fn name(&self, n: u64) -> Bytes {
        format!("{n:0size$}", size = self.size).into()
    }

    fn choose(&self, n: u64, random: &mut Random) -> Bytes {
        self.name(if self.random { random.below(self.space) } else { n % self.space })
    }
}

/// One kind of request. `value` is the value size in bytes.
#[derive(Clone, Debug)]
pub enum Workload {
    /// A put.
    Put { keys: Keys, value: usize },
    /// A transaction of one put and no compares.
    TxnPut { keys: Keys, value: usize },
    /// A transaction that puts `puts` consecutive keys. `puts` must divide the number of keys.
    TxnPuts { keys: Keys, value: usize, puts: u64 },
    /// A range of one existing key.
    Range { keys: Keys, value: usize, serializable: bool },
    /// A range of the first `rows` keys.
    Rows { keys: Keys, value: usize, rows: u64 },
    /// A lease grant. Request n grants the lease id n + 1.
    Grant { ttl_secs: i64 },
    /// A keepalive of one of `leases` leases that [`Workload::Grant`] created. With `once`, each
    /// keepalive has its own stream, as in etcd's `benchmark` tool. Otherwise each client keeps one
    /// stream open, as real clients do.
    KeepAlive { leases: u64, once: bool },
    /// An already encoded message for any method.
    Raw { path: &'static str, message: Vec<u8> },
}

/// Returns `length` incompressible bytes, which depend only on `length`.
pub fn filler(length: usize) -> Bytes {
    let mut random = Random::from_seed(length as u64);
    (0..length).map(|_| random.next() as u8).collect()
}

impl Workload {
    /// The gRPC method's path.
    pub fn path(&self) -> &'static str {
        match self {
            Workload::Put { .. } => PutRequest::PATH,
            Workload::TxnPut { .. } | Workload::TxnPuts { .. } => TxnRequest::PATH,
            Workload::Range { .. } | Workload::Rows { .. } => RangeRequest::PATH,
            Workload::Grant { .. } => LeaseGrantRequest::PATH,
            Workload::KeepAlive { .. } => KEEP_ALIVE,
            Workload::Raw { path, .. } => path,
        }
    }

    /// Whether a client keeps one stream for all its calls.
    pub fn keeps_stream(&self) -> bool {
        matches!(self, Workload::KeepAlive { once: false, .. })
    }

    /// The minimum size in bytes of a response that contains the requested data.
    pub fn min_response_len(&self) -> usize {
        match self {
            Workload::Range { keys, value, .. } => keys.size + value,
            Workload::Rows { keys, value, rows } => (keys.size + value) * *rows as usize,
            Workload::KeepAlive { .. } => 4,
            _ => 0,
        }
    }

    /// Returns the encoder of this workload's requests.
    pub fn writer(&self) -> Writer {
        let value = match self {
            Workload::Put { value, .. }
            | Workload::TxnPut { value, .. }
            | Workload::TxnPuts { value, .. } => filler(*value),
            _ => Bytes::new(),
        };
        Writer { workload: self.clone(), value, random: Random::from_seed(1) }
    }
}

/// Encodes the requests of a workload.
pub struct Writer {
    workload: Workload,
    value: Bytes,
    random: Random,
}

impl Writer {
    /// Appends request number `n`. If `stamp` is given, it replaces the first 8 bytes of a put's
    /// value, unless the value is shorter.
    pub fn write(&mut self, n: u64, stamp: Option<u64>, out: &mut Vec<u8>) {
        let Writer { workload, value, random } = self;
        let put = |keys: &Keys, random: &mut Random| {
            let value = match stamp {
                Some(stamp) if value.len() >= 8 => {
                    [&stamp.to_be_bytes(), &value[8..]].concat().into()
                }
                _ => value.clone(),
            };
            PutRequest { key: keys.choose(n, random), value, ..Default::default() }
        };
        let written = match workload {
            Workload::Put { keys, .. } => put(keys, random).encode(out),
            Workload::TxnPut { keys, .. } => {
                let op =
                    RequestOp { request: Some(request_op::Request::RequestPut(put(keys, random))) };
                TxnRequest { success: vec![op], ..Default::default() }.encode(out)
            }
            Workload::TxnPuts { keys, puts, .. } => {
                let put = |at| PutRequest {
                    key: keys.name((n * *puts + at) % keys.space),
                    value: value.clone(),
                    ..Default::default()
                };
                let op = |at| RequestOp { request: Some(request_op::Request::RequestPut(put(at))) };
                TxnRequest { success: (0..*puts).map(op).collect(), ..Default::default() }
                    .encode(out)
            }
            Workload::Range { keys, serializable, .. } => RangeRequest {
                key: keys.choose(n, random),
                serializable: *serializable,
                ..Default::default()
            }
            .encode(out),
            Workload::Rows { keys, rows, .. } => RangeRequest {
                key: keys.name(0),
                range_end: keys.name(*rows),
                ..Default::default()
            }
            .encode(out),
            Workload::Grant { ttl_secs } => {
                LeaseGrantRequest { ttl: *ttl_secs, id: n as i64 + 1 }.encode(out)
            }
            Workload::KeepAlive { leases, .. } => {
                LeaseKeepAliveRequest { id: (n % *leases) as i64 + 1 }.encode(out)
            }
            Workload::Raw { message, .. } => {
                out.extend_from_slice(message);
                Ok(())
            }
        };
        written.expect("encoding into a Vec cannot fail");
    }
}
