//! A server process on free loopback ports with its own data directory.

use std::ffi::OsString;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::RangeRequest;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use rustix::process::Signal;
use rustls::ClientConfig;
use tempfile::TempDir;

use super::grpc::{Client, Code, Status};
use super::requests::key;
use super::wait::{DEADLINE, until};
use super::{Certs, under_test};

/// The transport security of the client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    /// Plain HTTP.
    Plain,
    /// HTTPS.
    Tls,
    /// HTTPS with client certificates.
    Mutual,
}

/// The configuration of a [`Server`].
pub struct Builder {
    binary: PathBuf,
    security: Security,
    certs: Option<Certs>,
    peer_scheme: &'static str,
    host: Ipv4Addr,
    ports: Option<Ports>,
    data_dir: Option<PathBuf>,
    flags: Vec<String>,
    env: Vec<(String, OsString)>,
    kubeadm: bool,
    has_default_backups: bool,
    kine: Option<KineDriver>,
}

/// The storage behind kine.
#[derive(Clone, Copy)]
#[allow(dead_code, reason = "used only by the benchmarks")]
pub enum KineDriver {
    /// SQLite with this `synchronous` setting, whose default in kine is `NORMAL`.
    Sqlite(&'static str),
    /// t4 with its defaults: one node, and no bucket.
    T4,
}

/// The ports of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// `--listen-client-urls`
    pub client: u16,
    /// `--listen-peer-urls`
    pub peer: u16,
    /// `--listen-metrics-urls`, if the configuration has that flag.
    pub metrics: u16,
}

impl Ports {
    /// Picks ports that are currently free.
    pub fn free() -> Ports {
        Ports { client: free_port(), peer: free_port(), metrics: free_port() }
    }
}

/// Picks a free port below the kernel's ephemeral range, so that no outgoing connection can take it
/// before the server binds it. The pid offsets the search, which separates concurrent test
/// processes.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    const FIRST: u16 = 12_000;
    const COUNT: u16 = 20_000;
    let spread = (std::process::id().wrapping_mul(613) % u32::from(COUNT)) as u16;
    loop {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        assert!(step < COUNT, "no free port between {FIRST} and {}", FIRST + COUNT);
        let port = FIRST + ((u32::from(spread) + u32::from(step)) % u32::from(COUNT)) as u16;
        // The probe must not listen: another test's child process may hold a copy of it until its
        // exec, which would make the server's bind fail.
        let probe =
            socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)
                .unwrap();
        sockopt::set_socket_reuseaddr(&probe, true).unwrap();
        if bind(&probe, &SocketAddr::from(([127, 0, 0, 1], port))).is_ok() {
            return port;
        }
    }
}

impl Builder {
    /// Runs this binary instead of the one under test.
    pub fn binary(mut self, path: PathBuf) -> Builder {
        self.binary = path;
        self
    }

    /// Sets the security of the client port. The default is plain HTTP.
    pub fn security(mut self, security: Security) -> Builder {
        self.security = security;
        self
    }

    /// Uses another server's certificates instead of new ones.
    pub fn certs(mut self, certs: Certs) -> Builder {
        self.certs = Some(certs);
        self
    }

    /// Uses mutual TLS on the peer port, with the certificates of the client port.
    #[allow(dead_code, reason = "used only by the benchmarks")]
    pub fn peer_tls(mut self) -> Builder {
        self.peer_scheme = "https";
        self
    }

    /// The URL at which peers reach the server through `port`.
    pub fn peer_url(&self, port: u16) -> String {
        format!("{}://127.0.0.1:{port}", self.peer_scheme)
    }

    /// Listens for clients at `host` as well as at 127.0.0.1, and advertises `host`.
    pub fn host(mut self, host: Ipv4Addr) -> Builder {
        self.host = host;
        self
    }

    /// Uses these ports instead of free ones.
    pub fn ports(mut self, ports: Ports) -> Builder {
        self.ports = Some(ports);
        self
    }

    /// Uses this data directory instead of a temporary one.
    pub fn data_dir(mut self, path: PathBuf) -> Builder {
        self.data_dir = Some(path);
        self
    }

    /// Adds a flag of the form `--name=value`.
    pub fn flag(mut self, flag: impl Into<String>) -> Builder {
        self.flags.push(flag.into());
        self
    }

    /// Adds an environment variable. By default the environment contains only `PATH`.
    pub fn env(mut self, name: &str, value: impl Into<OsString>) -> Builder {
        self.env.push((name.to_owned(), value.into()));
        self
    }

    /// Runs the server as kubeadm does: named `etcd`, with kubeadm's flags, and with mutual TLS for
    /// clients and peers.
    pub fn kubeadm(mut self) -> Builder {
        self.kubeadm = true;
        self.security(Security::Mutual)
    }

    /// Runs the server with the variables of a new installation of the package, except its name and
    /// directories.
    pub fn packaged(self) -> Builder {
        let unit = include_str!("../../systemd/bramble.service");
        let lines = unit.lines().filter_map(|line| line.strip_prefix("Environment="));
        let variables = lines
            .flat_map(str::split_whitespace)
            .filter_map(|assignment| assignment.split_once('='));
        let portable =
            variables.filter(|(name, _)| !name.ends_with("_DIR") && *name != "ETCD_NAME");
        portable.fold(self, |builder, (name, value)| builder.env(name, value))
    }

    /// Like [`Builder::packaged`], with the default backups in a directory beside the data
    /// directory.
    pub fn installed(mut self) -> Builder {
        self.has_default_backups = true;
        self.packaged()
    }

    /// Passes kine's flags instead of etcd's, with mutual TLS.
    #[allow(dead_code, reason = "used only by the benchmarks")]
    pub fn kine(mut self, driver: KineDriver) -> Builder {
        self.kine = Some(driver);
        self.security(Security::Mutual)
    }

    /// Starts the server and waits until it serves a linearizable read.
    pub fn start(self) -> Server {
        let mut server = self.prepare();
        server.spawn();
        server.wait_ready();
        server
    }

    /// Prepares the server's files and flags without starting the process.
    pub fn prepare(self) -> Server {
        let dir = tempfile::Builder::new().prefix("bramble-test-").tempdir().unwrap();
        let ports = self.ports.unwrap_or_else(Ports::free);
        let peer_url = self.peer_url(ports.peer);
        let data_dir = self.data_dir.unwrap_or_else(|| dir.path().join("data"));
        let certs = (self.security != Security::Plain)
            .then(|| self.certs.unwrap_or_else(|| Certs::create(&dir.path().join("certs"))));
        let mut binary = self.binary;
        if self.kubeadm {
            let name = dir.path().join("etcd");
            std::os::unix::fs::symlink(std::path::absolute(binary).unwrap(), &name).unwrap();
            binary = name;
        }
        let mut server = Server {
            binary,
            security: self.security,
            host: self.host,
            ports,
            flags: Vec::new(),
            env: self.env,
            log: dir.path().join("log"),
            data_dir,
            certs,
            child: None,
            _dir: dir,
        };
        server.flags = match self.kine {
            Some(driver) => {
                std::fs::create_dir_all(&server.data_dir).unwrap();
                server.kine_flags(driver)
            }
            None if self.kubeadm => server.kubeadm_flags(),
            None => server.base_flags(&peer_url),
        };
        if self.has_default_backups {
            let backups = server.data_dir.with_extension("backups");
            std::fs::create_dir_all(&backups).unwrap();
            server.env.push(("ETCD_BACKUP_DEFAULT_DIR".to_owned(), backups.into()));
        }
        server.flags.extend(self.flags);
        server
    }
}

/// A server process. Dropping it kills the process and removes its files, and prints the end of its
/// log if the test is failing.
pub struct Server {
    binary: PathBuf,
    security: Security,
    /// The host of the advertised client URL.
    host: Ipv4Addr,
    ports: Ports,
    flags: Vec<String>,
    env: Vec<(String, OsString)>,
    log: PathBuf,
    data_dir: PathBuf,
    certs: Option<Certs>,
    child: Option<Child>,
    _dir: TempDir,
}

impl Server {
    /// Starts the server under test with the default configuration.
    pub fn start() -> Server {
        Server::builder().start()
    }

    /// Returns a builder for the server under test.
    pub fn builder() -> Builder {
        Builder {
            binary: under_test(),
            security: Security::Plain,
            certs: None,
            peer_scheme: "http",
            host: Ipv4Addr::LOCALHOST,
            ports: None,
            data_dir: None,
            flags: Vec::new(),
            env: Vec::new(),
            kubeadm: false,
            has_default_backups: false,
            kine: None,
        }
    }

    fn base_flags(&self, peer: &str) -> Vec<String> {
        let mut client_urls = vec![self.url(), self.advertised_url()];
        client_urls.dedup();
        let mut flags = vec![
            "--name=m1".to_owned(),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--listen-client-urls={}", client_urls.join(",")),
            format!("--advertise-client-urls={}", self.advertised_url()),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=m1={peer}"),
            "--logger=zap".to_owned(),
        ];
        if let Some(certs) = &self.certs {
            let (cert, key) = certs.pair("server");
            flags.push(format!("--cert-file={}", cert.display()));
            flags.push(format!("--key-file={}", key.display()));
            if self.security == Security::Mutual {
                flags.push(format!("--trusted-ca-file={}", certs.ca().display()));
                flags.push("--client-cert-auth=true".to_owned());
            }
            if peer.starts_with("https:") {
                flags.push(format!("--peer-cert-file={}", cert.display()));
                flags.push(format!("--peer-key-file={}", key.display()));
                flags.push(format!("--peer-trusted-ca-file={}", certs.ca().display()));
                flags.push("--peer-client-cert-auth=true".to_owned());
            }
        }
        flags
    }

    /// The flags of the static pod that kubeadm 1.34 and later generates, in its order, with
    /// loopback addresses.
    fn kubeadm_flags(&self) -> Vec<String> {
        let certs = self.certs.as_ref().expect("kubeadm always uses TLS");
        let (cert, key) = certs.pair("server");
        let cert = cert.display();
        let key = key.display();
        let ca = certs.ca();
        let ca = ca.display();
        let url = self.url();
        let peer = format!("https://127.0.0.1:{}", self.ports.peer);
        vec![
            format!("--advertise-client-urls={url}"),
            format!("--cert-file={cert}"),
            "--client-cert-auth=true".to_owned(),
            format!("--data-dir={}", self.data_dir.display()),
            "--feature-gates=InitialCorruptCheck=true".to_owned(),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=m1={peer}"),
            format!("--key-file={key}"),
            format!("--listen-client-urls={url}"),
            format!("--listen-metrics-urls=http://127.0.0.1:{}", self.ports.metrics),
            format!("--listen-peer-urls={peer}"),
            "--name=m1".to_owned(),
            format!("--peer-cert-file={cert}"),
            "--peer-client-cert-auth=true".to_owned(),
            format!("--peer-key-file={key}"),
            format!("--peer-trusted-ca-file={ca}"),
            "--snapshot-count=10000".to_owned(),
            format!("--trusted-ca-file={ca}"),
            "--watch-progress-notify-interval=5s".to_owned(),
        ]
    }

    fn kine_flags(&self, driver: KineDriver) -> Vec<String> {
        let certs = self.certs.as_ref().expect("kine is configured with TLS");
        let (cert, key) = certs.pair("server");
        // An explicit endpoint replaces all of kine's default parameters, so they are repeated
        // here.
        let defaults = "_journal_mode=WAL&_busy_timeout=30000&_txlock=immediate&_stmt_cache_size=20&cache=shared";
        let dir = self.data_dir.display();
        let endpoint = match driver {
            KineDriver::Sqlite(synchronous) => {
                format!("sqlite://{dir}/state.db?{defaults}&_synchronous={synchronous}")
            }
            KineDriver::T4 => format!("t4://{dir}"),
        };
        vec![
            format!("--endpoint={endpoint}"),
            format!("--listen-address={}", self.addr()),
            "--metrics-bind-address=0".to_owned(),
            format!("--server-cert-file={}", cert.display()),
            format!("--server-key-file={}", key.display()),
            format!("--trusted-ca-file={}", certs.ca().display()),
        ]
    }

    /// Adds a flag for later starts. It overrides an earlier flag with the same name.
    pub fn add_flag(&mut self, flag: impl Into<String>) {
        self.flags.push(flag.into());
    }

    /// Sets the binary for later starts.
    pub fn set_binary(&mut self, binary: PathBuf) {
        self.binary = binary;
    }

    /// The flags that `snapshot restore` needs to create this server's directories.
    pub fn restore_flags(&self) -> Vec<&str> {
        let names = [
            "--name=",
            "--data-dir=",
            "--wal-dir=",
            "--initial-cluster=",
            "--initial-advertise-peer-urls=",
        ];
        self.flags
            .iter()
            .map(String::as_str)
            .filter(|flag| names.iter().any(|name| flag.starts_with(name)))
            .collect()
    }

    /// Starts the process without waiting for it to be ready.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "the server is running already");
        let log = File::options().create(true).append(true).open(&self.log).unwrap();
        let mut command = Command::new(&self.binary);
        command
            .args(self.flags.iter().map(OsString::from))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .envs(self.env.iter().map(|(name, value)| (name, value)))
            .current_dir(self._dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        // Retry on ETXTBSY: another test's child process may hold a just-written script open until
        // its exec.
        self.child = Some(until("the program's file to be closed", || match command.spawn() {
            Ok(child) => Some(child),
            Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => None,
            Err(error) => panic!("cannot start {}: {error}", self.binary.display()),
        }));
    }

    /// Returns the log once it contains the ready message, which is logged shortly after the server
    /// starts serving.
    #[track_caller]
    pub fn log_once_ready(&self) -> String {
        until("the ready message in the log", || {
            Some(self.log()).filter(|log| log.contains("ready to serve client requests"))
        })
    }

    /// Waits until the server serves a linearizable read.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        let start = Instant::now();
        loop {
            if let Some(status) =
                self.child.as_mut().expect("the server was started").try_wait().unwrap()
            {
                let log = self.log_tail();
                self.child = None;
                panic!("the server exited ({status}) during startup; its log ends with\n{log}");
            }
            if self.is_serving() {
                return;
            }
            assert!(
                start.elapsed() < DEADLINE,
                "the server is not ready after {DEADLINE:?}; its log ends with\n{}",
                self.log_tail()
            );
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Waits until the peer port reports a phase of startup that contains `text`, and returns that
    /// phase.
    #[track_caller]
    pub fn wait_for_phase(&self, text: &str) -> String {
        super::cluster::members::until_slowly(text, || {
            std::net::TcpStream::connect(("127.0.0.1", self.ports().peer)).ok()?;
            Some(super::http::get_plain(self.ports().peer, "/status").body)
                .filter(|phase| phase.contains(text))
        })
    }

    /// Whether the process has exited. [`Server::kill`] must still be called before the next start.
    pub fn has_exited(&mut self) -> bool {
        self.child.as_mut().is_none_or(|child| child.try_wait().unwrap().is_some())
    }

    /// Whether the server currently serves a linearizable read, or rejects it only for lack of
    /// credentials.
    pub fn is_serving(&self) -> bool {
        Client::connect(&self.target()).is_ok_and(|client| {
            let request = RangeRequest { limit: 1, ..key("ready?") };
            // etcd checks permissions after it has obtained the read index.
            let is_denied = |status: Status| {
                status.message == "etcdserver: user name is empty"
                    || status.code == Code::PermissionDenied
            };
            client.try_call(&request).err().is_none_or(is_denied)
        })
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("the server is running");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Sends SIGTERM and returns the exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        self.stop_with(Signal::TERM)
    }

    /// Sends a signal that stops the server, and returns the exit status.
    pub fn stop_with(&mut self, signal: Signal) -> ExitStatus {
        let mut child = self.child.take().expect("the server is running");
        rustix::process::kill_process(rustix::process::Pid::from_child(&child), signal).unwrap();
        until("the server to exit after the signal", || child.try_wait().unwrap())
    }

    /// Starts the stopped server on its existing data and waits until it is ready.
    #[track_caller]
    pub fn restart(&mut self) {
        self.spawn();
        self.wait_ready();
    }

    /// `--data-dir`
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The ports.
    pub fn ports(&self) -> Ports {
        self.ports
    }

    /// The process id.
    ///
    /// # Panics
    /// If it is not running.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the server is running").id()
    }

    /// The address of the client port.
    pub fn addr(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.ports.client))
    }

    /// The client URL at 127.0.0.1.
    pub fn url(&self) -> String {
        self.url_at(Ipv4Addr::LOCALHOST)
    }

    /// `--advertise-client-urls`
    pub fn advertised_url(&self) -> String {
        self.url_at(self.host)
    }

    fn url_at(&self, host: Ipv4Addr) -> String {
        let scheme = if self.security == Security::Plain { "http" } else { "https" };
        format!("{scheme}://{host}:{}", self.ports.client)
    }

    /// The certificates, if the server uses TLS.
    pub fn certs(&self) -> Option<&Certs> {
        self.certs.as_ref()
    }

    /// Whether the binary is etcd.
    pub fn is_etcd(&self) -> bool {
        !self.binary.is_symlink() && self.binary.ends_with("etcd")
    }

    /// The security of the client port.
    pub fn security(&self) -> Security {
        self.security
    }

    /// The advertised address, and the TLS configuration for a gRPC client.
    pub fn target(&self) -> Target {
        Target { addr: (self.host, self.ports.client).into(), ..self.local_target() }
    }

    /// Like [`Server::target`], at 127.0.0.1, where a member may relay the connection to another.
    pub fn local_target(&self) -> Target {
        Target { addr: self.addr(), tls: self.tls(&["h2"]) }
    }

    /// A client's TLS configuration, if the server uses TLS.
    pub fn tls(&self, alpn: &[&str]) -> Option<Arc<ClientConfig>> {
        self.certs
            .as_ref()
            .map(|certs| certs.client_config(self.security == Security::Mutual, alpn))
    }

    /// A new gRPC connection.
    #[track_caller]
    pub fn client(&self) -> Client {
        Client::connect(&self.target()).expect("the server accepts a connection")
    }

    /// Everything that the server has logged, over all its starts.
    pub fn log(&self) -> String {
        let mut text = Vec::new();
        File::open(&self.log).and_then(|mut file| file.read_to_end(&mut text)).unwrap_or_default();
        String::from_utf8_lossy(&text).into_owned()
    }

    fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            eprintln!("the server's log ends with\n{}", self.log_tail());
        }
    }
}

/// The address and TLS configuration that a client connects with.
#[derive(Clone)]
pub struct Target {
    /// Host and port.
    pub addr: SocketAddr,
    /// `None` for plain HTTP.
    pub tls: Option<Arc<ClientConfig>>,
}
