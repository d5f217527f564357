//! Tests of the Raft core: the scripts in `tests/golden/scripts/raft`, and random operations on the
//! same in-memory cluster.

mod cluster;
mod random_ops;
mod scripts;
