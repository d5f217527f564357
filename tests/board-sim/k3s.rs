//! A model of a k3s server on SQLite or on Bramble, and of its installer.
//!
//! Like k3s, it selects its datastore once at each start. It founds a cluster in an empty one, and
//! exits if its token or CA belongs to another cluster. All objects pass through its process.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::systemd::Systemd;

pub const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
pub const UNIT: &str = "/etc/systemd/system/k3s.service";
const PROGRAM: &str = "/usr/local/bin/k3s";
const SOCKET: &str = "/run/k3s.sock";
const DATA_DIR: &str = "/var/lib/rancher/k3s";
pub const TOKEN: &str = "/var/lib/rancher/k3s/server/token";
const CA: &str = "/var/lib/rancher/k3s/server/tls/server-ca.crt";
const DATABASE: &str = "/var/lib/rancher/k3s/server/db/state.db";
const OBJECTS: &str = "/registry/configmaps/shop/";
const RETRY_DELAY: Duration = Duration::from_millis(50);

const SCHEMA: &str = "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL;
    CREATE TABLE IF NOT EXISTS kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER, deleted INTEGER,
        create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);
    INSERT INTO kine SELECT 1, 'compact_rev_key', 1, 0, 0, 0, 0, x'', NULL WHERE NOT EXISTS (SELECT 1 FROM kine)";
/// Appends a revision of the key ?1 with the value ?2. ?3 says whether it is a deletion.
const APPEND: &str = "WITH last AS (SELECT * FROM kine WHERE name = ?1 ORDER BY id DESC LIMIT 1),
        live AS (SELECT * FROM last WHERE deleted = 0)
    INSERT INTO kine VALUES (NULL, ?1, NOT EXISTS (SELECT 1 FROM live), ?3,
        IFNULL((SELECT IIF(created, id, create_revision) FROM live), 0), IFNULL((SELECT id FROM last), 0),
        0, CAST(?2 AS BLOB), (SELECT value FROM live))";
const LIST: &str = "SELECT name, CAST(value AS TEXT) FROM kine
    WHERE id IN (SELECT MAX(id) FROM kine WHERE name LIKE ?1 || '%' GROUP BY name) AND deleted = 0";

#[derive(Serialize, Deserialize)]
pub enum Request {
    List,
    Create(String),
    /// `k3s token rotate`
    RotateToken,
}

/// The cluster state that a running k3s returns for a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cluster {
    /// The CA certificate, which identifies the cluster.
    pub ca: String,
    pub is_on_bramble: bool,
    pub objects: BTreeSet<String>,
}

/// The cluster after `request`. `None` if k3s or its datastore is down.
pub fn ask(request: &Request) -> Option<Cluster> {
    let mut stream = UnixStream::connect(SOCKET).ok()?;
    stream.write_all(&serde_json::to_vec(request).unwrap()).ok()?;
    stream.shutdown(Shutdown::Write).ok()?;
    serde_json::from_reader(stream).ok()
}

/// Whether the next start of k3s would use Bramble.
pub fn selects_bramble() -> bool {
    settings().get("datastore-endpoint").is_some_and(|endpoint| endpoint.starts_with("http"))
}

pub fn install(systemd: &Arc<Systemd>) {
    _ = symlink("systemctl", PROGRAM);
    let unit = format!("[Service]\nType=notify\nRestart=always\nExecStart={PROGRAM} server\n");
    fs::write(UNIT, unit).unwrap();
    for line in ["daemon-reload", "enable k3s", "restart --no-block k3s"] {
        systemd.request(line).unwrap();
    }
}

pub fn uninstall(systemd: &Arc<Systemd>) {
    systemd.request("disable --now k3s").unwrap();
    [UNIT, PROGRAM].into_iter().for_each(|file| fs::remove_file(file).unwrap());
    ["/etc/rancher/k3s", DATA_DIR].into_iter().for_each(|dir| fs::remove_dir_all(dir).unwrap());
    systemd.request("daemon-reload").unwrap();
}

/// The program `k3s`.
pub fn main(arguments: &[&str]) {
    match arguments {
        ["--version"] => println!("k3s version v1.34.1+k3s1 (0)"),
        ["server"] => {
            if let Err(cause) = serve() {
                eprintln!("k3s: {cause}");
                std::process::exit(1);
            }
        }
        _ => {}
    }
}

fn serve() -> Result<(), String> {
    let datastore = Datastore::open(&settings())?;
    let ca = bootstrap(&datastore)?;
    datastore.put("/registry/masterleases/10.0.0.1", "lease")?;
    _ = fs::remove_file(SOCKET);
    let listener = UnixListener::bind(SOCKET).unwrap();
    let notify = std::env::var("NOTIFY_SOCKET").unwrap();
    UnixDatagram::unbound().unwrap().send_to(b"READY=1", notify).unwrap();
    for stream in listener.incoming().flatten() {
        match respond(&datastore, &ca, serde_json::from_reader(&stream).unwrap()) {
            Ok(cluster) => serde_json::to_writer(stream, &cluster).unwrap(),
            Err(cause) => eprintln!("k3s: {cause}"),
        }
    }
    Ok(())
}

fn respond(datastore: &Datastore, ca: &str, request: Request) -> Result<Cluster, String> {
    match request {
        Request::List => {}
        Request::Create(name) => datastore.put(&format!("{OBJECTS}{name}"), "{}")?,
        Request::RotateToken => {
            let old = bootstrap_key(&password().unwrap());
            let new = random_text();
            datastore.put(&bootstrap_key(&new), ca)?;
            datastore.delete(&old)?;
            write_token(ca, &new);
        }
    }
    let keys = datastore.list(OBJECTS)?.into_keys();
    Ok(Cluster {
        ca: ca.to_owned(),
        is_on_bramble: matches!(datastore, Datastore::Bramble(_)),
        objects: keys.map(|key| key[OBJECTS.len()..].to_owned()).collect(),
    })
}

/// Reconciles the token and the CA with the datastore, and returns the CA.
fn bootstrap(datastore: &Datastore) -> Result<String, String> {
    let password = password().unwrap_or_else(random_text);
    let key = bootstrap_key(&password);
    let stored = datastore.list("/bootstrap/")?;
    let own = fs::read_to_string(CA).ok();
    let ca = match (stored.get(&key), own) {
        (None, _) if !stored.is_empty() => return Err("the token does not fit".into()),
        (Some(stored), Some(own)) if *stored != own => return Err("the CA differs".into()),
        (Some(stored), _) => stored.clone(),
        (None, own) => {
            let ca = own.unwrap_or_else(random_text);
            datastore.put(&key, &ca)?;
            ca
        }
    };
    write(CA, &ca);
    write_token(&ca, &password);
    Ok(ca)
}

/// Later files override earlier ones.
fn settings() -> BTreeMap<String, String> {
    let drop_ins = fs::read_dir(format!("{CONFIG}.d")).into_iter().flatten().flatten();
    let drop_ins = BTreeSet::from_iter(drop_ins.map(|entry| entry.path()));
    let is_read = |path: &&Path| path.extension().is_some_and(|extension| extension == "yaml");
    let mut settings = BTreeMap::new();
    for path in
        [Path::new(CONFIG)].into_iter().chain(drop_ins.iter().map(AsRef::as_ref)).filter(is_read)
    {
        let text = fs::read_to_string(path).unwrap_or_default();
        for (name, value) in text.lines().filter_map(|line| line.split_once(": ")) {
            settings.insert(name.to_owned(), value.trim_matches('"').to_owned());
        }
    }
    settings
}

fn password() -> Option<String> {
    Some(fs::read_to_string(TOKEN).ok()?.trim().rsplit_once(':')?.1.to_owned())
}

fn write_token(ca: &str, password: &str) {
    write(TOKEN, &format!("K10{}::server:{password}\n", sha256(ca)));
}

/// Replaces a file durably, so that a power cut does not test the model instead of Bramble.
pub fn write(path: &str, text: &str) {
    if fs::read_to_string(path).is_ok_and(|old| old == text) {
        return;
    }
    fs::create_dir_all(Path::new(path).parent().unwrap()).unwrap();
    let staged = format!("{DATA_DIR}/staged");
    fs::write(&staged, text).unwrap();
    let file = fs::File::open(&staged).unwrap();
    file.sync_all().unwrap();
    fs::rename(staged, path).unwrap();
    file.sync_all().unwrap();
}

/// Independent of `bramble_core::server::bootstrap_key`, so that a fault there fails a run.
fn bootstrap_key(password: &str) -> String {
    format!("/bootstrap/{}", &sha256(password)[..12])
}

fn sha256(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn random_text() -> String {
    fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap().trim().to_owned()
}

enum Datastore {
    Sqlite(rusqlite::Connection),
    /// The client's flags.
    Bramble(Vec<String>),
}

impl Datastore {
    /// Waits for as long as nothing listens at the endpoint.
    fn open(settings: &BTreeMap<String, String>) -> Result<Datastore, String> {
        let endpoint = settings.get("datastore-endpoint").map_or("", String::as_str);
        let Some(("http" | "https", address)) = endpoint.split_once("://") else {
            fs::create_dir_all(Path::new(DATABASE).parent().unwrap()).unwrap();
            let open = || {
                let connection = rusqlite::Connection::open(DATABASE)?;
                connection.execute_batch(SCHEMA).map(|()| connection)
            };
            return open().map(Datastore::Sqlite).map_err(|error| error.to_string());
        };
        while TcpStream::connect(address).is_err() {
            sleep(RETRY_DELAY);
        }
        let mut flags = vec![format!("--endpoints={endpoint}")];
        for (flag, setting) in [("cacert", "cafile"), ("cert", "certfile"), ("key", "keyfile")] {
            let file = settings.get(&format!("datastore-{setting}"));
            flags.extend(file.map(|file| format!("--{flag}={file}")));
        }
        Ok(Datastore::Bramble(flags))
    }

    fn put(&self, key: &str, value: &str) -> Result<(), String> {
        match self {
            Datastore::Sqlite(database) => append(database, key, value, false),
            Datastore::Bramble(flags) => client(flags, &["put", key, value]).map(drop),
        }
    }

    fn delete(&self, key: &str) -> Result<(), String> {
        match self {
            Datastore::Sqlite(database) => append(database, key, "", true),
            Datastore::Bramble(flags) => client(flags, &["del", key]).map(drop),
        }
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, String>, String> {
        match self {
            Datastore::Sqlite(database) => {
                let mut statement = database.prepare(LIST).unwrap();
                let rows = statement.query_map([prefix], |row| row.try_into()).unwrap();
                rows.collect::<Result<_, _>>().map_err(|error| error.to_string())
            }
            Datastore::Bramble(flags) => {
                let text = client(flags, &["get", "--prefix", prefix])?;
                let lines = Vec::from_iter(text.lines().map(str::to_owned));
                Ok(lines.as_chunks().0.iter().cloned().map(<(_, _)>::from).collect())
            }
        }
    }
}

fn append(
    database: &rusqlite::Connection,
    key: &str,
    value: &str,
    is_deletion: bool,
) -> Result<(), String> {
    database.execute(APPEND, (key, value, is_deletion)).map(drop).map_err(|error| error.to_string())
}

fn client(flags: &[String], arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("bramble").args(flags).args(arguments).output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8_lossy_owned(output.stdout)),
        false => Err(String::from_utf8_lossy_owned(output.stderr)),
    }
}
