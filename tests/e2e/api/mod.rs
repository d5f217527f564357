//! Tests of the v3 API's semantics over raw gRPC. They also pass against etcd 3.7.5: run them with
//! `BRAMBLE_BIN=tests/oracle/bin/etcd`.

mod cluster;
mod compaction;
mod errors;
mod grpc_layer;
mod http;
mod lease;
mod maintenance;
mod put;
mod range;
mod range_stream;
mod txn;
mod watch;
