//! kube-apiserver, kube-controller-manager and kube-scheduler as processes on loopback.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use rcgen::{ExtendedKeyUsagePurpose as Usage, KeyPair};
use tempfile::TempDir;

use super::api::Api;
use super::kubectl::Kubectl;
use crate::support::cluster::members::Cluster;
use crate::support::server::{Target, free_port};
use crate::support::wait::{DEADLINE, until_within};
use crate::support::{Certs, Server, oracle};

/// The address that the apiserver advertises. Endpoints validation rejects loopback addresses, and
/// nothing connects to it, so it is a documentation address (RFC 5737).
const ADVERTISED: &str = "--advertise-address=198.51.100.1";
const SERVICES: &str = "--service-cluster-ip-range=10.96.0.0/16";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
/// Several control planes may start at once.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Faster polling would take the CPU from the component that is starting.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The etcd endpoints that the apiserver stores its objects in.
pub struct Store<'s> {
    urls: Vec<String>,
    /// `None` if the store does not use TLS.
    certs: Option<&'s Certs>,
}

impl Store<'_> {
    /// A store at any URL, such as that of a Unix socket.
    #[allow(dead_code, reason = "used only by the benchmarks")]
    pub fn without_tls(url: String) -> Self {
        Store { urls: vec![url], certs: None }
    }
}

impl<'s> From<&'s Server> for Store<'s> {
    fn from(server: &'s Server) -> Store<'s> {
        Store { urls: vec![server.url()], certs: server.certs() }
    }
}

impl<'s> From<&'s Cluster> for Store<'s> {
    fn from(cluster: &'s Cluster) -> Store<'s> {
        Store {
            urls: (0..cluster.size()).map(|member| cluster.server(member).url()).collect(),
            certs: None,
        }
    }
}

/// A control plane without nodes. Killed when dropped.
pub struct ControlPlane {
    kubectl: Kubectl,
    components: Vec<Component>,
    files: Files,
    _dir: TempDir,
}

/// The leader-elected components, which are ordinary clients of the apiserver.
const CONTROLLERS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

impl ControlPlane {
    /// Starts the components on a store. Waits until the apiserver is ready and the other two hold
    /// their leases.
    pub fn start<'s>(store: impl Into<Store<'s>>) -> ControlPlane {
        let store = store.into();
        let mut plane = ControlPlane::prepare(&store);
        plane.start_components(&store);
        plane
    }

    /// Starts only the apiserver, with additional flags, and waits until it is ready.
    pub fn start_apiserver_only(store: &Store<'_>, flags: &[&str]) -> ControlPlane {
        let mut plane = ControlPlane::prepare(store);
        plane.start_apiserver(store, flags);
        plane
    }

    fn prepare(store: &Store<'_>) -> ControlPlane {
        let dir = tempfile::Builder::new().prefix("bramble-kube-").tempdir().unwrap();
        let files = Files::write(dir.path(), store);
        let kubectl = Kubectl::new(dir.path(), files.kubeconfig("admin"));
        ControlPlane { kubectl, components: Vec::new(), files, _dir: dir }
    }

    /// Starts the apiserver with additional flags, and waits until it is ready.
    pub fn start_apiserver(&mut self, store: &Store<'_>, flags: &[&str]) {
        let (name, mut command) = self.files.apiserver(store);
        command.args(flags);
        self.run((name, command));
        until_within("the apiserver to be ready", START_TIMEOUT, POLL_INTERVAL, || {
            self.assert_running();
            self.api().is_ready().then_some(())
        });
    }

    /// Kills all components.
    pub fn stop_components(&mut self) {
        self.components.clear();
    }

    /// Starts the components with the existing certificates and keys.
    pub fn start_components(&mut self, store: &Store<'_>) {
        self.start_apiserver(store, &[]);
        self.start_controllers();
    }

    /// Kills all components but the apiserver.
    pub fn stop_controllers(&mut self) {
        self.components.retain(|component| !CONTROLLERS.contains(&component.name));
    }

    /// Starts the controller manager and the scheduler, and waits until they hold their leases.
    pub fn start_controllers(&mut self) {
        for name in CONTROLLERS {
            self.run(self.files.controller(name));
        }
        for name in CONTROLLERS {
            self.wait_for_leader(name);
        }
    }

    /// Runs a controller manager with additional flags, and restarts it whenever it exits, as a
    /// kubelet does.
    pub fn supervise_controller_manager(&self, flags: &[&str]) -> Supervisor {
        let (name, mut command) = self.files.controller("kube-controller-manager");
        command.args(flags);
        let dir = self.files.dir.clone();
        let pid_file = dir.join(format!("{name}.pid"));
        let path = pid_file.clone();
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            loop {
                let mut component = Component::start(&dir, name, &mut command);
                fs::write(&path, component.child.id().to_string()).unwrap();
                while component.child.try_wait().unwrap().is_none() {
                    if stopped.recv_timeout(POLL_INTERVAL).is_ok() {
                        return;
                    }
                }
                assert!(!component.log().contains("panic"), "{name} has panicked");
                println!("restarting {name}");
            }
        });
        Supervisor { pid_file, stop, thread: Some(thread) }
    }

    fn wait_for_leader(&mut self, lease: &str) {
        until_within(&format!("{lease} to lead"), START_TIMEOUT, POLL_INTERVAL, || {
            self.assert_running();
            self.api().get(&format!("{LEASES}/{lease}")).ok()?["spec"]["holderIdentity"]
                .as_str()
                .map(|_| ())
        });
    }

    fn run(&mut self, (name, mut command): (&'static str, Command)) {
        self.components.push(Component::start(self._dir.path(), name, &mut command));
    }

    /// Restarts the components that exited because they could not renew their lease in time, as a
    /// kubelet does.
    pub fn restart_exited(&mut self) {
        for at in 0..self.components.len() {
            let Component { name, child, .. } = &mut self.components[at];
            if CONTROLLERS.contains(name) && child.try_wait().unwrap().is_some() {
                println!("restarting {name}");
                let (name, mut command) = self.files.controller(name);
                self.components[at] = Component::start(self._dir.path(), name, &mut command);
            }
        }
    }

    /// A kubectl with administrator rights.
    pub fn kubectl(&self) -> &Kubectl {
        &self.kubectl
    }

    /// Asserts that no component has exited. A controller exits if it panics or loses its lease.
    #[track_caller]
    pub fn assert_running(&mut self) {
        for component in &mut self.components {
            let ended = component.child.try_wait().unwrap();
            assert!(ended.is_none(), "{} has exited: {}", component.name, ended.unwrap());
        }
    }

    /// The name and the log of each component.
    pub fn logs(&self) -> Vec<(&'static str, String)> {
        self.components.iter().map(|component| (component.name, component.log())).collect()
    }
}

#[allow(dead_code, reason = "used only by the benchmarks")]
impl ControlPlane {
    /// Starts the controller manager and the scheduler without leader election, and does not wait
    /// for them.
    pub fn start_controllers_without_election(&mut self) {
        for name in CONTROLLERS {
            let (name, mut command) = self.files.controller(name);
            command.arg("--leader-elect=false");
            self.run((name, command));
        }
    }

    /// Starts another scheduler, whose only job is to stand in for the leader election of some
    /// other program. Waits until it holds the Lease `lease`. `flags` set the election's timings.
    pub fn start_election(&mut self, lease: &'static str, flags: &[String]) {
        let mut command = Command::new(oracle("kube-scheduler"));
        // The scheduler's own user may update only its usual Lease.
        command.arg(self.files.flag("kubeconfig", self.kubectl.config()));
        command
            .args(["--secure-port=0", &format!("--leader-elect-resource-name={lease}")])
            .args(flags);
        self.run((lease, command));
        self.wait_for_leader(lease);
    }

    /// Restarts those stand-ins of [`ControlPlane::start_election`] that have lost their election,
    /// with `flags`. Returns their number.
    pub fn restart_lost_elections(&mut self, leases: &[&str], flags: &[String]) -> usize {
        let mut lost = self.exited();
        lost.retain(|name| leases.contains(name));
        self.components.retain(|component| !lost.contains(&component.name));
        for lease in &lost {
            // The successor need not wait for the Lease to expire.
            let release = serde_json::json!({"spec": {"holderIdentity": null}});
            until_within("the release of a Lease", DEADLINE, POLL_INTERVAL, || {
                self.api().patch(&format!("{LEASES}/{lease}"), &release).ok()
            });
            self.start_election(lease, flags);
        }
        lost.len()
    }

    /// The names of the components that have exited.
    pub fn exited(&mut self) -> Vec<&'static str> {
        self.components
            .iter_mut()
            .filter_map(|component| component.child.try_wait().unwrap().map(|_| component.name))
            .collect()
    }

    /// A REST client with administrator rights.
    pub fn api(&self) -> Api {
        let tls = self.files.certs.client_config_as(rustls::ALL_VERSIONS, Some("admin"), &[]);
        Api(Target { addr: ([127, 0, 0, 1], self.files.port).into(), tls: Some(tls) })
    }
}

/// Keeps a component running until it is dropped.
pub struct Supervisor {
    /// Has the pid of the current process.
    pub pid_file: PathBuf,
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        assert!(self.thread.take().unwrap().join().is_ok() || std::thread::panicking());
    }
}

/// One process; its log is shown if the test fails.
struct Component {
    name: &'static str,
    child: Child,
    log: PathBuf,
}

impl Component {
    fn start(dir: &Path, name: &'static str, command: &mut Command) -> Component {
        let log = dir.join(format!("{name}.log"));
        let file = File::create(&log).unwrap();
        let child = command
            .env_clear()
            .env("HOME", dir)
            .env("KUBE_WATCHCACHE_CONSISTENCY_CHECKER", "true")
            .env("KUBE_PANIC_WATCH_DECODE_ERROR", "true")
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        Component { name, child, log }
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

impl Drop for Component {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "the log of {} ends with\n{}",
                self.name,
                lines[lines.len().saturating_sub(15)..].join("\n")
            );
        }
    }
}

/// Certificates, keys and kubeconfigs, as kubeadm lays them out, and the command lines that name
/// them.
struct Files {
    dir: PathBuf,
    certs: Certs,
    port: u16,
}

impl Files {
    fn write(dir: &Path, store: &Store<'_>) -> Files {
        if let Some(certs) = store.certs {
            certs.issue(
                "apiserver-etcd-client",
                "kube-apiserver-etcd-client",
                None,
                &[Usage::ClientAuth],
            );
        }
        let certs = Certs::create(&dir.join("pki"));
        let files = Files { dir: dir.to_path_buf(), certs, port: free_port() };
        files.user("admin", "kubernetes-admin", Some("system:masters"));
        files.user("kube-controller-manager", "system:kube-controller-manager", None);
        files.user("kube-scheduler", "system:kube-scheduler", None);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        fs::write(files.path("sa.key"), key.serialize_pem()).unwrap();
        fs::write(files.path("sa.pub"), key.public_key_pem()).unwrap();
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn kubeconfig(&self, user: &str) -> PathBuf {
        self.path(&format!("{user}.conf"))
    }

    /// Writes a client certificate and a kubeconfig for it, as JSON, which is valid YAML.
    fn user(&self, file: &str, name: &str, group: Option<&str>) {
        self.certs.issue(file, name, group, &[Usage::ClientAuth]);
        let (cert, key) = self.certs.pair(file);
        let server = format!("https://127.0.0.1:{}", self.port);
        let config = serde_json::json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "it",
            "clusters": [{"name": "it", "cluster": {"server": server, "certificate-authority": self.certs.ca()}}],
            "users": [{"name": name, "user": {"client-certificate": cert, "client-key": key}}],
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": name}}],
        });
        fs::write(self.kubeconfig(file), config.to_string()).unwrap();
    }

    fn flag(&self, name: &str, path: &Path) -> String {
        format!("--{name}={}", path.display())
    }

    fn apiserver(&self, store: &Store<'_>) -> (&'static str, Command) {
        let (cert, key) = self.certs.pair("server");
        let mut command = Command::new(oracle("kube-apiserver"));
        if let Some(etcd) = store.certs {
            let (etcd_cert, etcd_key) = etcd.pair("apiserver-etcd-client");
            command.args([
                self.flag("etcd-cafile", &etcd.ca()),
                self.flag("etcd-certfile", &etcd_cert),
                self.flag("etcd-keyfile", &etcd_key),
            ]);
        }
        command.args([
            format!("--etcd-servers={}", store.urls.join(",")),
            "--bind-address=127.0.0.1".to_owned(),
            format!("--secure-port={}", self.port),
            ADVERTISED.to_owned(),
            SERVICES.to_owned(),
            self.flag("tls-cert-file", &cert),
            self.flag("tls-private-key-file", &key),
            self.flag("client-ca-file", &self.certs.ca()),
            self.flag("requestheader-client-ca-file", &self.certs.ca()),
            "--requestheader-allowed-names=front-proxy-client".to_owned(),
            "--requestheader-username-headers=X-Remote-User".to_owned(),
            "--requestheader-group-headers=X-Remote-Group".to_owned(),
            "--requestheader-extra-headers-prefix=X-Remote-Extra-".to_owned(),
            "--authorization-mode=Node,RBAC".to_owned(),
            "--enable-admission-plugins=NodeRestriction".to_owned(),
            "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
            self.flag("service-account-key-file", &self.path("sa.pub")),
            self.flag("service-account-signing-key-file", &self.path("sa.key")),
        ]);
        ("kube-apiserver", command)
    }

    fn controller(&self, name: &'static str) -> (&'static str, Command) {
        let config = self.kubeconfig(name);
        let mut command = Command::new(oracle(name));
        command.args([
            self.flag("kubeconfig", &config),
            self.flag("authentication-kubeconfig", &config),
            self.flag("authorization-kubeconfig", &config),
            "--bind-address=127.0.0.1".to_owned(),
            format!("--secure-port={}", free_port()),
            self.flag("cert-dir", &self.path(&format!("{name}-pki"))),
            "--leader-elect=true".to_owned(),
        ]);
        if name == "kube-controller-manager" {
            command.args(self.controller_manager());
        }
        (name, command)
    }

    fn controller_manager(&self) -> Vec<String> {
        vec![
            "--use-service-account-credentials=true".to_owned(),
            self.flag("service-account-private-key-file", &self.path("sa.key")),
            self.flag("root-ca-file", &self.certs.ca()),
            SERVICES.to_owned(),
        ]
    }
}
