//! The anchor of release b71f30b1, which joins a member's WAL to its last backup.

use super::describe;
use crate::support::corruption::{db_path, ruin};
use crate::support::{Server, fixtures};

/// A restored member, with its backup in `backups`. Its WAL lacks the first key, and the backup
/// lacks the others.
const FIXTURE: &str = "b71f30b1-64bit-anchored";

#[test]
fn checkpoint_is_rebuilt_from_the_anchored_backup() {
    let mut server = Server::builder().prepare();
    fixtures::unpack(FIXTURE, server.data_dir());
    server.add_flag(format!("--backup-dir={}", server.data_dir().join("backups").display()));
    ruin(&db_path(server.data_dir()));
    server.restart();
    assert_eq!(describe(&server.client()), fixtures::expected(FIXTURE));
    assert!(
        server.log().contains("rebuilding the checkpoint from the last backup"),
        "{}",
        server.log()
    );
}
