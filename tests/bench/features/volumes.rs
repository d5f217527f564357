//! The row of the volumes' job: the first backup of one volume, whose files have the input's values.
//! It counts the job and its restic processes, beside one `restic backup`.
//!
//! Both run in a mount namespace with the `/etc`, `/run` and `/var/lib` of a board without k3s.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::TempDir;

use super::Row;
use super::fixture::Fixture;
use super::input::BATCH;
use super::meter::{self, command};
use crate::support::measure::{Figures, Side};
use crate::support::{Server, under_test};

pub const ROWS: &[Row] = &[Row::new("Volumes' job", "restic", back_up)];

const VOLUME: &str = "/var/lib/rancher/k3s/storage/pvc-1_shop_data";
const PASSWORD: &str = "/etc/rancher/k3s/restic-password";

/// Runs its other arguments on the board whose directory is `$0`.
const ENTER: &str = r#"
for dir in /etc /run /var/lib; do mount --no-mtab --bind "$0$dir" $dir; done
PATH=$0/bin:$PATH RESTIC_REPOSITORY=$0/repository exec "$@"
"#;

fn back_up(fixture: &Fixture, side: Side) -> Figures {
    let board = TempDir::new().unwrap();
    install(fixture, board.path());
    let mut enter = command("unshare", "--mount sh -ec");
    enter.arg(ENTER).arg(board.path());
    let confirmation = match side {
        Side::Bramble => {
            enter.arg(under_test()).args(["backup", "--volumes"]);
            "Saved 1 volume."
        }
        Side::Etcd => {
            enter.args(["restic", "--no-cache", "--password-file", PASSWORD, "backup", VOLUME]);
            " saved"
        }
    };
    let backup = meter::run(&enter);
    backup.assert_printed(0, confirmation);
    let packs = meter::run(command("du", "-sb").arg(board.path().join("repository/data"))).stdout();
    let saved: usize = packs.split_whitespace().next().unwrap().parse().unwrap();
    assert!(saved > fixture.input.bytes / 10, "the repository has only {saved} bytes");
    backup.figures()
}

/// Creates the files of a board, with an empty repository, in `root`.
fn install(fixture: &Fixture, root: &Path) {
    let write = |path: &str, contents: &[u8]| {
        let path = root.join(path.trim_start_matches('/'));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, contents).unwrap();
        path
    };
    fs::create_dir(root.join("run")).unwrap();
    for (number, batch) in fixture.input.puts.chunks(BATCH).enumerate() {
        let values = Vec::from_iter(batch.iter().map(|put| &put.value[..]));
        write(&format!("{VOLUME}/{number}"), &values.concat());
    }
    let script = write("bin/systemctl", systemctl(fixture.loaded(Side::Bramble)).as_bytes());
    fs::set_permissions(script, Permissions::from_mode(0o755)).unwrap();
    let password = write(PASSWORD, b"password\n");
    // `init` fits the cost of the key derivation to the machine's speed at that moment, so every
    // run starts from a copy of one repository.
    let empty = fixture.file("repository", |path| {
        let mut init = command("restic", "init --no-cache --password-file");
        meter::run(init.arg(password).arg("--repo").arg(path));
    });
    meter::run(command("cp", "-a").arg(empty).arg(root));
}

/// A stand-in that describes `server` as the service, and knows no other unit.
fn systemctl(server: &Server) -> String {
    format!(
        "#!/bin/sh\n\
         [ \"$1 $2\" = 'show bramble' ] || exit 1\n\
         echo LoadState=loaded; echo SubState=running; echo MainPID={pid}\n\
         echo Environment=ETCD_DATA_DIR={dir} ETCD_LISTEN_CLIENT_URLS={url} ETCD_ADVERTISE_CLIENT_URLS={url}\n",
        pid = server.pid(),
        dir = server.data_dir().display(),
        url = server.url(),
    )
}
