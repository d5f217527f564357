//! Boards on which release b71f30b1 has run `k3s switch`: its drop-in, its journal and the
//! converted store.

use super::{Board, TOKEN};
use crate::e2e::cluster::setup::boards::ERASE_CARD;
use crate::support::fixtures;

/// The switch has finished.
const SWITCHED: &str = "b71f30b1-64bit-switched";
/// The switch was killed while it started k3s on Bramble.
const INTERRUPTED: &str = "b71f30b1-64bit-switch-killed";

const DATABASE: &str = "/var/lib/rancher/k3s/server/db/state.db";
const DROP_IN: &str = "/etc/rancher/k3s/config.yaml.d/bramble.yaml";
const JOURNAL: &str = "/var/lib/bramble-journal-1.switch";
/// Prints the converted objects with their revisions.
const LIST_PODS: &str = "bramble get /registry/pods/ --prefix -w fields | grep -E \"^.(Key|CreateRevision|ModRevision|Lease)\"; \
                         bramble get /registry/pods/ --prefix | sha256sum";
/// The start of a working k3s on Bramble.
const WRITE: &str = "bramble put /registry/minions/pi1 ready";

/// Installs a k3s that runs `on_bramble` when it starts with the drop-in, and otherwise writes to
/// SQLite.
fn install_k3s(board: &Board, on_bramble: &str) {
    let write_row = "INSERT INTO kine SELECT NULL, name, 0, 0, create_revision, id, lease, value, value FROM kine ORDER BY id DESC LIMIT 1";
    board.ok(&format!(
        "touch /etc/systemd/system/k3s.service; cat >k3s <<\\END\n\
         if grep -qs http {DROP_IN}; then {on_bramble}; else command -p sqlite3 {DATABASE} \"{write_row}\"; fi\nEND"
    ));
}

fn boot_from(fixture: &str, on_bramble: &str) -> Option<Board> {
    let board = Board::boot()?;
    board.ok(ERASE_CARD);
    board
        .0
        .sh(&format!("enter pi1 tar -xzC / <'{}.tar.gz'", fixtures::path(fixture).display()))
        .success();
    install_k3s(&board, on_bramble);
    assert!(board.reboot());
    assert_eq!(board.ok(LIST_PODS), fixtures::expected(fixture));
    Some(board)
}

/// Asserts that k3s has SQLite again, with the write that only Bramble had.
fn assert_is_on_sqlite(board: &Board) {
    board.ok(&format!("test ! -e {DROP_IN}; test ! -e {JOURNAL}"));
    board.prints(
        &format!("sqlite3 {DATABASE} \"SELECT name FROM kine\""),
        &["/registry/pods/11", "/registry/minions/pi1"],
    );
}

#[test]
fn system_switched_board_is_recognised_and_can_leave() {
    let Some(board) = boot_from(SWITCHED, WRITE) else { return };
    board.prints("bramble k3s switch --yes", &["Only root can use the store"]);
    let before = board.footprint();
    board.prints("bramble k3s switch --yes", &["already set to use Bramble"]);
    assert_eq!(board.footprint(), before);
    board.ok("bramble k3s leave --yes");
    assert_is_on_sqlite(&board);
}

#[test]
fn system_kines_files_convert_and_return_without_the_sqlite3_program() {
    let kine = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/migrate/kine");
    let rows = format!(
        "sqlite3 -readonly {DATABASE} \"SELECT id, name, lease, hex(value) FROM kine WHERE NOT deleted AND \
         id IN (SELECT max(id) FROM kine GROUP BY name) AND id <= $(cat last)\" | grep /registry/"
    );
    for (files, does_k3s_fail) in
        [(&["clean.db"][..], false), (&["killed.db", "killed.db-wal"], true)]
    {
        let Some(board) = Board::boot() else { return };
        for (file, suffix) in files.iter().zip(["", "-wal"]) {
            let unpack = format!("mkdir -p $(dirname {DATABASE}); gunzip >{DATABASE}{suffix}");
            board.0.sh(&format!("enter pi1 '{unpack}' <'{kine}/{file}.gz'")).success();
        }
        // The bootstrap key is named after the token's password. The WAL file stays as it is.
        let rename = "UPDATE kine SET name = '/bootstrap/$(printf throwaway | sha256sum | cut -c-12)' WHERE name LIKE '/bootstrap/%'";
        let keep_wal = "echo .dbconfig no_ckpt_on_close on";
        board
            .0
            .sh(&format!("({keep_wal}; echo \"{rename}\") | enter pi1 sqlite3 {DATABASE}"))
            .success();
        board.ok(&format!("echo K10f00d::server:throwaway >{TOKEN}"));
        board.ok(&format!("sqlite3 -readonly {DATABASE} \"SELECT max(id) FROM kine\" >last"));
        let before = board.ok(&rows);
        assert!(before.contains("/registry/pods/11"), "{before}");
        install_k3s(&board, &format!("{WRITE}; exit {}", u8::from(does_k3s_fail)));
        board.ok("mkdir bin; IFS=:; for dir in $PATH; do ln -s $dir/* bin || :; done 2>/dev/null; rm bin/sqlite3");

        let switch = board.run("PATH=$PWD/bin bramble k3s switch --yes");
        if does_k3s_fail {
            assert!(switch.stderr.contains("on its own datastore again"), "{switch:?}");
        } else {
            switch.success();
            board.ok("PATH=$PWD/bin bramble k3s leave --yes");
        }
        assert_is_on_sqlite(&board);
        assert_eq!(board.ok(&rows), before);
    }
}

#[test]
fn system_interrupted_switch_is_finished() {
    let Some(board) = boot_from(INTERRUPTED, WRITE) else { return };
    board.prints(
        "bramble k3s switch --yes",
        &["the end of an interrupted command", "k3s runs on Bramble"],
    );
    board.ok(&format!("test ! -e {JOURNAL}"));
    assert_eq!(board.ok(LIST_PODS), fixtures::expected(INTERRUPTED));
}

/// Only the journal says that the store is a copy, and from which revision on SQLite lacks its
/// writes.
#[test]
fn system_interrupted_switch_is_rolled_back() {
    let Some(board) = boot_from(INTERRUPTED, &format!("{WRITE}; exit 1")) else { return };
    let output = board.run("bramble k3s switch --yes");
    assert!(
        output.stderr.contains("on its own datastore again, which has every write"),
        "{output:?}"
    );
    assert_is_on_sqlite(&board);
}
