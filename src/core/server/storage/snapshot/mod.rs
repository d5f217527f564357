//! Raft snapshots, for followers that need entries the leader has compacted (Raft paper §7).
//!
//! The leader streams a point-in-time view page by page while it keeps serving
//! ([`SnapshotReader`]). The follower writes it to a new checkpoint file, builds the key index, and
//! creates an empty WAL that continues it ([`SnapshotReceiver`], [`ReceivedSnapshot`]). The event
//! loop then switches to the new state.
//!
//! On disk, renaming the file is the commit point ([`SnapshotCommit`]), because each checkpoint
//! names its WAL. After a crash, recovery finds either the old state and WAL or the new ones.
//!
//! # Stream format
//!
//! `BRMBLCPY`, a version (4 bytes), and then the checkpoint's rows, each as: table (1 byte), key
//! length (2 bytes), value length (4 bytes), key, value. A zero byte and the CRC-32C of everything
//! before it end the stream. Integers are little-endian. The value of the row `auth` ends with the
//! leader's simple tokens, in a protobuf field that readers of the checkpoint skip.

mod chunks;
mod receive;
mod send;

pub(in crate::server) use chunks::ChunkedSnapshot;
pub use receive::SnapshotReceiver;
pub(crate) use receive::{ReceivedSnapshot, SnapshotCommit};
pub use send::SnapshotReader;

const MAGIC: &[u8; 12] = b"BRMBLCPY\x01\0\0\0";
/// Version 2 has auth state, which a receiver that knows only version 1 would ignore.
const MAGIC_WITH_AUTH: &[u8; 12] = b"BRMBLCPY\x02\0\0\0";
/// Size of a row's table and length fields.
const ROW_HEADER_BYTES: usize = 7;
