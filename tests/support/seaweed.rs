//! SeaweedFS as a real S3 server on loopback. `WEED` names its binary, which is otherwise `weed` in
//! `PATH`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use tempfile::TempDir;

use super::command::Running;
use super::server::free_port;
use super::wait::{DEADLINE, until_within};
use super::{Certs, skipped};

/// The bucket that [`Seaweed::start`] creates.
pub const BUCKET: &str = "backups";
/// The variables with the only keys that the server accepts.
pub const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test-key-id"), ("AWS_SECRET_ACCESS_KEY", "hush/secret+key")];

/// A running server. It is killed when dropped.
pub struct Seaweed {
    _process: Running,
    host: &'static str,
    port: u16,
    tls_port: u16,
    /// Its CA has signed the certificate of [`Seaweed::tls_endpoint`].
    pub certs: Certs,
    _dir: TempDir,
}

/// The path of the binary. Without one, the test is reported as skipped.
pub fn binary() -> Option<PathBuf> {
    let in_path = || {
        std::env::split_paths(&std::env::var_os("PATH")?)
            .map(|dir| dir.join("weed"))
            .find(|path| path.is_file())
    };
    let found = std::env::var_os("WEED").map(PathBuf::from).or_else(in_path);
    if found.is_none() {
        skipped(
            "SeaweedFS is missing: install conda-forge's seaweedfs, and set WEED to its bin/weed",
        );
    }
    found
}

/// Writes the configuration to `dir`, and returns the arguments of a server that keeps its data
/// there and serves S3 on `port`.
pub fn arguments(dir: &Path, port: u16) -> Vec<String> {
    let [(_, id), (_, secret)] = CREDENTIALS;
    let credentials = serde_json::json!([{"accessKey": id, "secretKey": secret}]);
    let identity = serde_json::json!({"name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]});
    fs::write(dir.join("s3.json"), serde_json::json!({"identities": [identity]}).to_string())
        .unwrap();
    let dir = dir.display();
    let fixed = format!(
        "server -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=256 -volume.max=32 \
         -volume.minFreeSpace=64MiB -dir={dir} -filer.localSocket={dir}/filer.sock -s3 -s3.config={dir}/s3.json \
         -s3.localSocket={dir}/s3.sock -s3.port.iceberg=0 -s3.port={port}"
    );
    let others = [
        "master.port",
        "master.port.grpc",
        "volume.port",
        "volume.port.grpc",
        "filer.port",
        "filer.port.grpc",
        "s3.port.grpc",
    ];
    fixed
        .split(' ')
        .map(str::to_owned)
        .chain(others.map(|flag| format!("-{flag}={}", free_port())))
        .collect()
}

impl Seaweed {
    /// Starts the server, and waits until [`BUCKET`] accepts objects.
    pub fn start() -> Option<Seaweed> {
        Seaweed::start_at("127.0.0.1")
    }

    /// The same, with S3 at the address `host` of a test's own network.
    pub fn start_at(host: &'static str) -> Option<Seaweed> {
        let mut command = Command::new(binary()?);
        let dir = TempDir::new().unwrap();
        let port = free_port();
        let tls_port = free_port();
        let certs = Certs::create(&dir.path().join("certs"));
        let (cert, key) = certs.pair("server");
        command.args(arguments(dir.path(), port)).arg(format!("-s3.port.https={tls_port}"));
        command
            .arg(format!("-s3.ip.bind={host}"))
            .arg("-s3.cert.file")
            .arg(cert)
            .arg("-s3.key.file")
            .arg(key)
            .env_clear()
            .current_dir(dir.path());
        let seaweed = Seaweed {
            _process: Running::start(command, ""),
            host,
            port,
            tls_port,
            certs,
            _dir: dir,
        };
        until_within("SeaweedFS to accept an object", DEADLINE, Duration::from_millis(200), || {
            seaweed.send(&seaweed.bucket().create_bucket(&keys()), b"");
            seaweed.put("ready", b"ready").then_some(())
        });
        Some(seaweed)
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}:{}", self.host, self.port)
    }

    pub fn tls_endpoint(&self) -> String {
        format!("https://localhost:{}", self.tls_port)
    }

    /// The `s3://` URL of `prefix`, with the endpoint as its option.
    pub fn url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}?endpoint={}", self.endpoint())
    }

    /// Stores an object, and returns whether that succeeded.
    pub fn put(&self, key: &str, contents: &[u8]) -> bool {
        self.send(&self.bucket().put_object(Some(&keys()), key), contents)
    }

    /// Downloads an object.
    pub fn get(&self, key: &str) -> Vec<u8> {
        let url = self.bucket().get_object(Some(&keys()), key).sign(DEADLINE);
        agent()
            .get(url.as_str())
            .call()
            .unwrap()
            .body_mut()
            .with_config()
            .limit(1 << 30)
            .read_to_vec()
            .unwrap()
    }

    fn send<'a>(&self, action: &impl S3Action<'a>, body: &[u8]) -> bool {
        agent().put(action.sign(DEADLINE).as_str()).send(body).is_ok()
    }

    fn bucket(&self) -> Bucket {
        Bucket::new(self.endpoint().parse().unwrap(), UrlStyle::Path, BUCKET, "us-east-1").unwrap()
    }
}

fn keys() -> Credentials {
    Credentials::new(CREDENTIALS[0].1, CREDENTIALS[1].1)
}

fn agent() -> ureq::Agent {
    ureq::Agent::config_builder().proxy(None).timeout_global(Some(DEADLINE)).build().new_agent()
}
