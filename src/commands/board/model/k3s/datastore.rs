//! Finds the datastore that k3s selects at its next start. `mod.rs` lists the rules and their
//! sources.

use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::backup::Attachment;
use bramble_core::data_dir::DataDir;
use bramble_core::error::Fault;

use super::config::{ENDPOINT, Origin, Settings};
use crate::board::machine::folder::existing_part;

/// The endpoint that selects SQLite at its default path, also with `cluster-init`.
pub const SQLITE_ENDPOINT: &str = "sqlite://";
/// Settings that make this server a part of a larger control plane, or that replace its data at the
/// next start.
const UNSUPPORTED_SETTINGS: [&str; 3] = ["disable-etcd", "disable-apiserver", "cluster-reset"];

/// The text that takes the place of a converted database. SQLite rejects it, so a k3s that has lost
/// its endpoint exits. It would otherwise serve old data or none, and the kubelets would stop the
/// pods that this lacks.
const TOMBSTONE: &str = "This file is not a database, on purpose: k3s's data has moved to Bramble.\n\
    To point k3s at it again, run: sudo bramble k3s switch\nTo return to SQLite, then run: sudo bramble k3s leave\n";

/// The place of k3s's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Datastore {
    /// k3s has no data yet, and would create a datastore of its own.
    None,
    /// k3s has had data, but its settings lead to none.
    Missing,
    /// The path of kine's database.
    Sqlite(PathBuf),
    /// The data directory of the embedded etcd.
    Etcd(PathBuf),
    Bramble,
    /// An endpoint of this scheme. The rest of it may hold a password.
    External(String),
}

impl Datastore {
    /// `is_bramble` recognises an endpoint of this board's service.
    pub fn detect(settings: &Settings, is_bramble: &dyn Fn(&str) -> bool) -> Datastore {
        let etcd = settings.server_dir().join("db/etcd");
        if DataDir::at(&etcd).wal.is_dir() {
            return Datastore::Etcd(etcd);
        }
        let endpoint = settings.get(ENDPOINT).map_or(SQLITE_ENDPOINT, |setting| &setting.value);
        match sqlite_path(settings, endpoint) {
            Some(path) if is_tombstone(&path) => Datastore::Missing,
            // A link to a disk that is not mounted is not the same as no data.
            Some(path) if path.symlink_metadata().is_ok() || parent_is_dangling(&path) => {
                Datastore::Sqlite(path)
            }
            Some(_) if has_started_before(settings) => Datastore::Missing,
            Some(_) => Datastore::None,
            None if is_bramble(endpoint) => Datastore::Bramble,
            None => Datastore::External(
                endpoint.split_once("://").map_or("unknown", |(scheme, _)| scheme).to_owned(),
            ),
        }
    }

    /// Whether k3s itself keeps the data.
    pub fn is_own(&self) -> bool {
        matches!(self, Datastore::Sqlite(_) | Datastore::Etcd(_))
    }

    /// The name in a sentence.
    pub fn name(&self) -> String {
        match self {
            Datastore::None | Datastore::Missing => "no known datastore".into(),
            Datastore::Sqlite(_) => "SQLite".into(),
            Datastore::Etcd(_) => "its embedded etcd".into(),
            Datastore::Bramble => "Bramble".into(),
            Datastore::External(scheme) => format!("an external datastore ({scheme})"),
        }
    }
}

/// Whether the file at `path` is a [`TOMBSTONE`].
pub fn is_tombstone(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.len() == TOMBSTONE.len() as u64)
        && fs::read(path).is_ok_and(|text| text == TOMBSTONE.as_bytes())
}

/// Creates a [`TOMBSTONE`] at `path`. It never replaces another file.
pub fn place_tombstone(path: &Path) -> Result<(), Fault> {
    Attachment::new(Path::new("/state.db"), 0o600, TOMBSTONE.into())?.write_to(path)
}

/// A token alone may come from a restore, and CAs alone from an owner who supplies them.
fn has_started_before(settings: &Settings) -> bool {
    ["token", "tls/server-ca.crt"].iter().all(|name| settings.server_dir().join(name).exists())
}

fn parent_is_dangling(path: &Path) -> bool {
    path.ancestors().any(|dir| dir.is_symlink() && !dir.exists())
}

/// The file that `endpoint` names, if it selects SQLite. kine runs in the server's directory.
fn sqlite_path(settings: &Settings, endpoint: &str) -> Option<PathBuf> {
    let source = endpoint.strip_prefix(SQLITE_ENDPOINT)?;
    let file = source.split('?').next().unwrap_or_default();
    let file = file.trim_prefix("file:");
    Some(settings.server_dir().join(if file.is_empty() { "db/state.db" } else { file }))
}

/// The SQLite database that k3s is to use once the drop-in `own` no longer names Bramble. Also
/// returns whether the drop-in must set [`SQLITE_ENDPOINT`] for that.
pub fn sqlite_target(settings: &Settings, own: &Origin) -> (PathBuf, bool) {
    let default = sqlite_path(settings, SQLITE_ENDPOINT).expect("the endpoint selects SQLite");
    match settings.get_without(ENDPOINT, own) {
        Some(other) => {
            sqlite_path(settings, &other.value).map_or((default, true), |path| (path, false))
        }
        // With `cluster-init`, k3s would convert the database to its embedded etcd, and reset the
        // revisions. With `server`, it would join one.
        None => (default, settings.is_on("cluster-init") || settings.is_on("server")),
    }
}

/// The reason why the drop-in `own` cannot select this server's datastore, as a clause.
///
/// With an endpoint, `server` selects nothing. It shows that other servers exist, though, so it
/// needs a datastore that `is_shared`.
pub fn obstacle(settings: &Settings, own: &Origin, is_shared: bool) -> Option<String> {
    if settings.drop_in_dir.to_string_lossy().contains("://") {
        return Some("k3s reads its configuration from a URL".into());
    }
    let dir = existing_part(&settings.drop_in_dir);
    if rustix::fs::access(&dir, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ROFS) {
        return Some(format!("k3s's configuration is read-only, in {}", dir.display()));
    }
    if let Some(name) = UNSUPPORTED_SETTINGS.iter().find(|name| settings.is_on(name)) {
        return Some(format!("k3s has the setting `{name}`"));
    }
    if !is_shared && settings.is_on("server") {
        return Some("k3s has the setting `server`, and a further server first needs `bramble cluster add NAME --ssh`".into());
    }
    match settings.origin(ENDPOINT).filter(|origin| *origin > own)? {
        Origin::DropIn(path) => {
            Some(format!("{} sets {ENDPOINT}, and overrides Bramble's file", path.display()))
        }
        _ => Some(format!("k3s.service has the flag --{ENDPOINT}, which overrides every file")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server in a temporary directory, with these flags and files.
    struct Server(tempfile::TempDir, Settings);

    impl Server {
        fn new(flags: &str, files: &[(&str, &str)]) -> Server {
            let dir = tempfile::tempdir().unwrap();
            for (name, text) in files {
                let path = dir.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            let command = format!("/k3s server {flags} -c {0}/k.yaml -d {0}", dir.path().display());
            Server(dir, Settings::of(&command, &[]).unwrap())
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().join(name)
        }

        fn own(&self) -> Origin {
            Origin::DropIn(self.path("k.yaml.d/bramble.yaml"))
        }

        fn datastore(&self) -> Datastore {
            Datastore::detect(&self.1, &|endpoint| endpoint == "http://bramble")
        }
    }

    const STATE: (&str, &str) = ("server/db/state.db", "");
    const OWN: (&str, &str) = ("k.yaml.d/bramble.yaml", "datastore-endpoint: http://bramble");

    #[test]
    fn etcd_directory_precedes_the_endpoint_which_precedes_sqlite() {
        assert_eq!(Server::new("--cluster-init", &[]).datastore(), Datastore::None);
        let server = Server::new("", &[STATE, ("server/db/etcd/name", "")]);
        assert_eq!(server.datastore(), Datastore::Sqlite(server.path(STATE.0)));
        assert_eq!(Server::new("--cluster-init", &[STATE, OWN]).datastore(), Datastore::Bramble);
        let server = Server::new("", &[STATE, OWN, ("server/db/etcd/member/wal/0.wal", "")]);
        assert_eq!(server.datastore(), Datastore::Etcd(server.path("server/db/etcd")));
        let server = Server::new(
            "--datastore-endpoint=sqlite://file:x.db?cache=shared",
            &[STATE, ("server/x.db", "")],
        );
        assert_eq!(server.datastore(), Datastore::Sqlite(server.path("server/x.db")));
        let server = Server::new("--datastore-endpoint=postgres://pi:secret@nas/k3s", &[STATE]);
        assert_eq!(server.datastore(), Datastore::External("postgres".into()));
    }

    #[test]
    fn database_on_an_unmounted_disk_is_not_taken_for_none() {
        let server = Server::new("", &[("server/token", "")]);
        std::os::unix::fs::symlink(server.path("ssd/db"), server.path("server/db")).unwrap();
        assert_eq!(server.datastore(), Datastore::Sqlite(server.path(STATE.0)));
    }

    #[test]
    fn server_that_has_had_data_is_not_taken_for_a_new_one() {
        let token = ("server/token", "");
        let ca = ("server/tls/server-ca.crt", "");
        assert_eq!(
            [token, ca].map(|file| Server::new("", &[file]).datastore()),
            [Datastore::None, Datastore::None]
        );
        assert_eq!(Server::new("", &[token, ca]).datastore(), Datastore::Missing);
        assert_eq!(Server::new("", &[(STATE.0, TOMBSTONE)]).datastore(), Datastore::Missing);
        let listed = ("k.yaml", "datastore-endpoint:\n  - http://nas:2379");
        assert_eq!(Server::new("", &[listed]).datastore(), Datastore::External("http".into()));
    }

    #[test]
    fn sqlite_is_named_only_where_k3s_would_choose_something_else() {
        for (main, file, is_named) in [
            ("", STATE.0, false),
            ("cluster-init: false", STATE.0, false),
            ("cluster-init: true", STATE.0, true),
            ("datastore-endpoint: http://bramble", STATE.0, true),
            ("datastore-endpoint: sqlite://x.db\ncluster-init: true", "server/x.db", false),
        ] {
            let server = Server::new("", &[OWN, ("k.yaml", main)]);
            assert_eq!(
                sqlite_target(&server.1, &server.own()),
                (server.path(file), is_named),
                "{main}"
            );
        }
    }

    #[test]
    fn overrides_and_other_roles_are_obstacles() {
        let find = |flags: &str, files: &[(&str, &str)]| {
            let server = Server::new(flags, files);
            obstacle(&server.1, &server.own(), false).unwrap_or_default()
        };
        assert_eq!(
            find("--cluster-init --disable-etcd=false", &[OWN, ("k.yaml.d/a.yaml", OWN.1)]),
            ""
        );
        assert!(find("", &[("k.yaml.d/z.yaml", "datastore-endpoint: ''")]).contains("z.yaml"));
        assert!(find("", &[("k.yaml.d/z.yaml", "datastore-endpoint:")]).contains("z.yaml"));
        assert!(find("--datastore-endpoint sqlite://", &[]).contains("flag"));
        assert!(find("", &[("k.yaml", "s: https://pi1:6443")]).contains("`server`"));
        assert!(find("-c https://nas/k3s.yaml", &[]).contains("URL"));
    }
}
