//! Backup and restore in etcd's snapshot format: a bbolt database followed by its SHA-256.
//!
//! | Module | Job |
//! |---|---|
//! | [`schema`] | etcd's buckets and their encodings |
//! | [`export`], [`stream`] | Turn the replicated state into a snapshot; do so on a thread while the member serves |
//! | [`throttle`] | Slow that thread down while clients write |
//! | [`input`], [`unpack`], [`checksum`], [`open_error`] | Open a backup, remove its layers, and check it |
//! | [`encoder`], [`target`] | Add the layers; write to a file or a stream |
//! | [`encryption`], [`gzip`], [`attachments`] | The layers: age, and gzip with the attached files in its headers |
//! | [`member_state`] | The newest consistent state of a stopped member |
//! | [`roll_forward`], [`startup`] | Bring a backup up to date with the WAL; repair or fill a starting member |
//! | [`empty_start`] | Keep the packaged service from starting empty beside its backups |
//! | [`status`] | The figures of `snapshot status` |
//! | [`keyspace`] | Read a snapshot's keys and their history without restoring it |
//! | [`mod@import`], [`mod@restore`], [`staging`] | Turn a snapshot into a checkpoint; create a data directory around it |
//! | [`schedule`], [`request`], [`watchdog`] | Decide when to take a scheduled backup; take one on request; detect a hang |
//! | [`attempt`], [`survey`], [`transfer`], [`includes`] | Take one; list the existing ones; write it and read it back; read the files that it carries |
//! | [`plain_keys`] | Decide whether an unencrypted one that leaves the board carries those files |
//! | [`defects`], [`placement`] | Check that they would survive a reboot, and are private; find their disk |
//! | [`names`], [`ledger`], [`retention`] | Name the backups; record which are this store's; choose those to remove |
//! | [`lineage`], [`succession`] | The record of what a backup continues; decide whether the store still continues its backups |
//! | [`source`], [`search`], [`timeline`] | Resolve a reader's argument; find the backups on a disk; choose a state among scheduled backups |
//! | [`changes`] | The log of changes after each of them, and its replay |
//! | [`destination`], [`directory`], [`s3`], [`mod@prefetch`] | Where they are stored: a directory or a bucket; download many files at once |
//!
//! Every file and directory is built under a temporary name, synced and then renamed, so an
//! interruption leaves either the complete result or the previous state.

mod attachments;
mod attempt;
mod auth;
mod changes;
mod checksum;
mod defects;
mod destination;
mod directory;
mod early;
mod empty_start;
mod encoder;
mod encryption;
mod export;
mod gzip;
mod hash;
mod import;
mod includes;
mod input;
mod keyspace;
mod ledger;
mod lineage;
mod member_state;
mod names;
mod open_error;
mod placement;
mod plain_keys;
mod prefetch;
mod request;
mod restore;
mod retention;
mod roll_forward;
mod s3;
mod schedule;
pub(crate) mod schema;
mod search;
mod source;
mod staging;
mod startup;
mod status;
mod stream;
mod succession;
mod survey;
mod target;
mod throttle;
mod timeline;
mod transfer;
mod unpack;
mod watchdog;

pub use attachments::{Attachment, Attachments};
pub use changes::{Chain, Replayed, Stop, log_name, requests_per_month};
pub use checksum::Verifier;
pub use defects::{Defect, UNCONFIRMED, find as find_defects};
pub use destination::{Destination, SUBDIRECTORY};
pub use directory::{access as access_path, check_responds, is_missing};
pub(crate) use empty_start::check_empty_start;
pub use encoder::{Compression, Encoding};
pub use encryption::{Identities, Recipient, SecretKey, check_recipients};
pub use export::save;
pub(crate) use gzip::verify_gzip;
pub use hash::hash_kv;
pub(crate) use import::{Imported, import, import_member, read_leases};
pub use includes::read as read_includes;
pub use input::{Backup, HashCheck, OpenError, ReadOptions, is_checkpoint_file};
pub(crate) use input::{BackupOrSqlite, open_unpacked};
pub(crate) use keyspace::check_rows;
pub use keyspace::{Contents, Keyspace, Location};
pub use ledger::Ledger;
pub use lineage::Origin;
pub use member_state::MemberState;
pub use names::{
    BackupFile, PROBE_SUFFIX, format_time, is_foreign_metadata, next_sequence, parse_time,
};
pub use placement::Placement;
pub use plain_keys::{SERVICE_RECORD, VOLUMES_PASSWORD};
pub use request::{Requests, request_backup, request_log_piece};
pub use restore::{RestoreOptions, Restored, new_cluster, restore};
pub use roll_forward::salvage_with_backup;
pub(crate) use schedule::start_schedule;
pub use search::{has_moved_backups, is_present, subdirectories};
pub use source::{K3S_COPIES, K3S_NOTE, Source};
pub use staging::{Staging, chown_tree};
pub(crate) use startup::OwnBackups;
pub use status::{SnapshotStatus, scratch_dir};
pub(crate) use stream::{STALL_TIMEOUT, SnapshotStream};
pub use target::{STANDARD_STREAM, SnapshotWriter, Target};
pub use timeline::{
    Ancestry, Answer, At, Choice, Located, Opened, Requester, Selection, Timeline, follows_restore,
    is_nearly_empty, locate, read_headers,
};
pub use unpack::scratch_file;
pub(crate) use unpack::{SQLITE_MAGIC, is_checkpoint};
pub(crate) use watchdog::WORKER_THREAD;
pub use watchdog::{DIRECTORY_TIMEOUT, run_until_hung};

/// Receives progress reports: the name of the current step, the bytes done, and an upper bound on
/// the step's total.
pub type Progress<'a> = &'a dyn Fn(&'static str, u64, u64);
