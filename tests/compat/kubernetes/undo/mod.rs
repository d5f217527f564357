//! Loses a Helm chart in three ways, and undoes each. `HELM` names Helm, unless it is in the
//! `PATH`.

mod provisioner;
mod rounds;
mod terminating;
mod wrapped;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::thread::sleep;
use std::time::Duration;

use base64::prelude::*;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{StopOnDrop, compact_twice};
use crate::support::command::Running;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::kubernetes::kubectl::{items, name};
use crate::support::requests::*;
use crate::support::wait::until;
use crate::support::{Etcdctl, Server, Version};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compat/kubernetes/undo/chart");
/// Each is the name of a release, its namespace and its API group, and says how it is lost.
const RELEASES: [&str; 3] = ["namespace", "uninstall", "definition"];
/// Longer than the periods of the garbage collector and of the allocators' repair.
const OBSERVATION: Duration = Duration::from_secs(300);
/// The time in which the garbage collector discovers a new definition.
const DISCOVERY: Duration = Duration::from_secs(35);

/// A control plane that encrypts its Secrets.
struct Cluster {
    plane: ControlPlane,
    server: Server,
    dir: TempDir,
}

/// Writes a configuration in which each provider has `key`.
fn write_keys(path: &Path, providers: &[&str], key: &Value) {
    let providers =
        Vec::from_iter(providers.iter().map(|provider| json!({*provider: {"keys": [key]}})));
    let resources = json!([{"resources": ["secrets"], "providers": providers}]);
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources});
    std::fs::write(path, file.to_string()).unwrap();
}

/// Writes a configuration with one key for each provider, and returns its flag.
fn encryption_flag(dir: &TempDir, providers: &[&str]) -> String {
    let key =
        json!({"name": "key-2027-01-15T08:00:00Z", "secret": BASE64_STANDARD.encode([1; 32])});
    let path = dir.path().join("encryption.json");
    write_keys(&path, providers, &key);
    format!("--encryption-provider-config={}", path.display())
}

impl Cluster {
    fn start(has_log: bool, provider: &str) -> Cluster {
        let dir = TempDir::new().unwrap();
        let place = dir.path().display();
        let builder = Server::builder().packaged().flag(format!("--backup-default-dir={place}"));
        let server =
            if has_log { builder.start() } else { builder.flag("--backup-log-interval=0").start() };
        let plane = ControlPlane::start_apiserver_only(
            &(&server).into(),
            &[&encryption_flag(&dir, &[provider])],
        );
        Cluster { plane, server, dir }
    }

    #[track_caller]
    fn kubectl(&self, line: &str) -> String {
        self.plane.kubectl().stdout(&Vec::from_iter(line.split(' ')))
    }

    #[track_caller]
    fn helm(&self, release: &str, verb: &str, args: &[&str]) -> String {
        let mut command = Command::new(std::env::var_os("HELM").unwrap_or("helm".into()));
        command.env("HOME", self.dir.path()).env("KUBECONFIG", self.plane.kubectl().config());
        command.args([verb, release, "-n", release]).args(args);
        Running::start(command, "").finish().success()
    }

    #[track_caller]
    fn bramble(&self, line: &str) -> String {
        let running = Etcdctl::new(Version::Own, &self.server)
            .spawn(&Vec::from_iter(line.split_whitespace()), "");
        let (output, _) = running.finish_within(OBSERVATION);
        println!("$ bramble {line}\n{}{}", output.stderr, output.text());
        let text = output.text();
        let is_partial =
            line.starts_with("undo") && (text.contains("left out") || text.contains("empty ones"));
        assert_eq!(output.code, Some(is_partial.into()));
        text
    }

    fn define_carts(&self, group: &str) {
        let names = json!({"plural": "carts", "kind": "Cart"});
        let versions = [version("v1", true)];
        let spec = json!({"group": format!("{group}.example.com"), "scope": "Namespaced", "names": names, "versions": versions});
        let name = format!("carts.{group}.example.com");
        self.plane
            .api()
            .create(
                "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
                &json!({"metadata": {"name": name}, "spec": spec}),
            )
            .unwrap();
        until("the definition", || {
            self.plane.api().get(&format!("/apis/{group}.example.com/v1/carts")).ok()
        });
    }

    /// Adds what an operator would: a Cart that the main Cart owns, and a Secret that this one
    /// owns.
    fn add_dependents(&self, release: &str) {
        let api = self.plane.api();
        let group = format!("{release}.example.com/v1");
        let owned = |owner: Value| {
            let uid = &owner["metadata"]["uid"];
            let reference = json!({"apiVersion": group, "kind": "Cart", "name": name(&owner), "uid": uid, "controller": true});
            json!({"name": "owned", "ownerReferences": [reference]})
        };
        let carts = format!("/apis/{group}/namespaces/{release}/carts");
        let main = api.get(&format!("{carts}/main")).unwrap();
        let child = api
            .create(&carts, &json!({"apiVersion": group, "kind": "Cart", "metadata": owned(main)}))
            .unwrap();
        api.create(
            &format!("/api/v1/namespaces/{release}/secrets"),
            &json!({"metadata": owned(child)}),
        )
        .unwrap();
    }

    fn install(&self, release: &str) {
        self.define_carts(release);
        self.helm(release, "install", &[CHART, "--create-namespace", "--set=tag=1"]);
        self.helm(release, "upgrade", &[CHART, "--set=tag=2"]);
        self.add_dependents(release);
        self.kubectl(&format!("-n {release} create secret docker-registry pull --docker-username=a --docker-password=b"));
        self.plane.kubectl().wait_for_defaults(release);
        self.kubectl(&format!(r#"-n {release} patch serviceaccount default -p {{"imagePullSecrets":[{{"name":"pull"}}]}}"#));
    }

    /// Waits for the release's Pods and volumes, and returns the identity and the contents of its
    /// objects.
    fn objects(&self, release: &str) -> BTreeMap<String, Value> {
        let get = |resource: &str| {
            self.plane.api().get(&format!("/api/v1/namespaces/{release}/{resource}")).unwrap()
        };
        let count = |resource, phase| {
            items(&get(resource)).iter().filter(|object| object["status"]["phase"] == phase).count()
        };
        until("Pods and volumes", || {
            (count("pods", "Pending") >= 2 && count("persistentvolumeclaims", "Bound") == 2)
                .then_some(())
        });
        let kinds = format!(
            "sts,deploy,svc,secrets,sa,pvc,pv,clusterroles,clusterrolebindings,carts.{release}.example.com"
        );
        let list = self.plane.kubectl().json(&["get", &kinds, "-n", release]);
        let is_included = |object: &&Value| {
            let is_retained = object["spec"]["claimRef"]["namespace"] == release
                && object["spec"]["storageClassName"] == "retain";
            object["metadata"]["namespace"] == release || name(object) == release || is_retained
        };
        let describe = |object: &Value| {
            let metadata = &object["metadata"];
            (
                format!("{} {}", object["kind"], name(object)),
                json!([
                    metadata["uid"],
                    metadata["ownerReferences"],
                    object["spec"],
                    object["data"]
                ]),
            )
        };
        items(&list).iter().filter(is_included).map(describe).collect()
    }

    fn lose_and_undo(&self, release: &str, has_log: bool) {
        let before = self.objects(release);
        let title = match release {
            "namespace" => {
                self.kubectl("delete namespace namespace --wait=false");
                "namespace namespace, "
            }
            "uninstall" => {
                self.helm(release, "uninstall", &[]);
                "Helm release uninstall/uninstall, "
            }
            _ => {
                self.kubectl("delete crd carts.definition.example.com");
                "CRD carts.definition.example.com, 4 objects"
            }
        };
        self.kubectl(&format!("create configmap after-{release}"));
        // With a log, the garbage collector gets the time to forget the definition.
        sleep(Duration::from_secs(if has_log { 35 } else { 10 }));
        let backups =
            if has_log { format!("--backup {}", self.dir.path().display()) } else { String::new() };
        if has_log {
            compact_twice(&self.server);
        }
        let list = self.bramble(&format!("undo {backups}"));
        assert!(list.contains(title) && !list.contains("b) "));
        let plan = self.bramble(&format!("undo -n {release} --yes {backups}"));
        assert!(
            !plan.contains("left out")
                && !plan.contains("not written")
                && !plan.contains("cannot be decrypted")
        );
        assert_eq!(plan.contains("new, empty ones"), release != "definition");

        let service =
            self.plane.api().get(&format!("/api/v1/namespaces/{release}/services/web")).unwrap();
        let address = service["spec"]["clusterIP"].as_str().unwrap();
        until("the address's record", || {
            self.plane.api().get(&format!("/apis/networking.k8s.io/v1/ipaddresses/{address}")).ok()
        });
        let rival = json!({"metadata": {"name": "rival"}, "spec": {"type": "NodePort", "ports": service["spec"]["ports"]}});
        assert!(
            self.plane
                .api()
                .create("/api/v1/namespaces/default/services", &rival)
                .unwrap_err()
                .contains("already allocated")
        );
        assert_eq!(self.objects(release), before);
        assert!(
            self.bramble(&format!("undo -n {release} --yes {backups}")).contains("Nothing is left")
        );
    }
}

fn version(name: &str, is_stored: bool) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!({"name": name, "served": true, "storage": is_stored, "schema": schema})
}

fn check_three_losses(has_log: bool, provider: &str) {
    let mut cluster = Cluster::start(has_log, provider);
    let _manager = cluster.plane.supervise_controller_manager(&[]);
    let stop = AtomicBool::new(false);
    let api = cluster.plane.api();
    let kubectl = cluster.plane.kubectl().clone();
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| provisioner::run(&api, &kubectl, &stop));
        RELEASES.iter().for_each(|release| cluster.install(release));
        sleep(DISCOVERY);
        let before = RELEASES.map(|release| cluster.objects(release));
        RELEASES.iter().for_each(|release| cluster.lose_and_undo(release, has_log));
        sleep(OBSERVATION);
        assert_eq!(RELEASES.map(|release| cluster.objects(release)), before);
        for release in RELEASES {
            let upgraded = cluster.helm(release, "upgrade", &[CHART, "--set=tag=3"]);
            assert!(
                upgraded.contains("STATUS: deployed") && upgraded.contains("REVISION: 3"),
                "{upgraded}"
            );
            cluster.kubectl(&format!("get configmap after-{release}"));
        }
    });
    cluster.plane.assert_running();
}

#[test]
#[ignore = "takes nine minutes, and needs Helm and the Kubernetes binaries: make soak SUITE=kube"]
fn chart_returns_from_the_key_history() {
    check_three_losses(false, "aescbc");
}

#[test]
#[ignore = "takes eleven minutes, and needs Helm and the Kubernetes binaries: make soak SUITE=kube"]
fn chart_returns_from_the_log_after_two_compactions() {
    check_three_losses(true, "secretbox");
}

/// Each definition has an informer with its own random backoff, so some of many resume late.
#[test]
#[ignore = "takes six minutes, and needs the Kubernetes binaries: make soak SUITE=kube"]
fn dependents_survive_the_garbage_collectors_longest_backoff() {
    let mut cluster = Cluster::start(false, "aescbc");
    let _manager = cluster.plane.supervise_controller_manager(&[]);
    let api = cluster.plane.api();
    let groups = Vec::from_iter((0..40).map(|number| format!("group{number}")));
    for group in &groups {
        cluster.define_carts(group);
        api.create("/api/v1/namespaces", &json!({"metadata": {"name": group}})).unwrap();
        let main = json!({"apiVersion": format!("{group}.example.com/v1"), "kind": "Cart", "metadata": {"name": "main"}});
        api.create(&format!("/apis/{group}.example.com/v1/namespaces/{group}/carts"), &main)
            .unwrap();
        cluster.add_dependents(group);
    }
    let secrets =
        || items(&api.get("/api/v1/secrets?fieldSelector=metadata.name=owned").unwrap()).len();
    sleep(DISCOVERY);
    let revision = cluster.server.client().call(&key("a")).revision();
    cluster.kubectl("delete crd --all");
    // The backoff reaches its cap.
    sleep(Duration::from_secs(100));
    assert_eq!(secrets(), 0);

    cluster.bramble(&format!("undo --since {revision} --yes"));
    sleep(DISCOVERY);
    assert_eq!(secrets(), groups.len());
    cluster.plane.assert_running();
}

#[test]
#[ignore = "needs the Kubernetes binaries: make soak SUITE=kube"]
fn retired_and_reused_things_are_left_out_and_the_advice_works() {
    let mut cluster = Cluster::start(false, "aesgcm");
    let restart = |cluster: &mut Cluster, provider| {
        cluster.plane.stop_components();
        cluster.plane.start_apiserver(
            &(&cluster.server).into(),
            &[&encryption_flag(&cluster.dir, &[provider])],
        );
    };
    let api = cluster.plane.api();
    cluster.define_carts("old");
    cluster.plane.kubectl().create(
        &json!({"apiVersion": "old.example.com/v1", "kind": "Cart", "metadata": {"name": "a"}}),
    );
    for object in
        ["secret generic a --from-literal=a=b", "service nodeport a --tcp=80", "configmap a"]
    {
        cluster.kubectl(&format!("create {object}"));
    }
    let spec = api.get("/api/v1/namespaces/default/services/a").unwrap()["spec"].take();
    cluster.kubectl("delete cart,secret,service,configmap a");
    api.create(
        "/api/v1/namespaces/default/services",
        &json!({"metadata": {"name": "b"}, "spec": spec}),
    )
    .unwrap();
    let definition =
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/carts.old.example.com";
    api.patch(
        definition,
        &json!({"spec": {"versions": [version("v1", false), version("v2", true)]}}),
    )
    .unwrap();
    api.patch(&format!("{definition}/status"), &json!({"status": {"storedVersions": ["v2"]}}))
        .unwrap();
    api.patch(definition, &json!({"spec": {"versions": [version("v2", true)]}})).unwrap();
    restart(&mut cluster, "aescbc");

    let plan = cluster.bramble("undo -n default --yes");
    assert!(plan.matches("left out").count() == 3 && plan.contains("Brought back 1 object."));
    for path in ["/api/v1/secrets", "/apis/old.example.com/v2/carts"] {
        assert!(items(&until("a list", || api.get(path).ok())).is_empty());
    }
    for command in
        plan.lines().filter_map(|line| line.strip_prefix("  To export it: sudo bramble "))
    {
        let manifest = cluster.bramble(command).replace("example.com/v1", "example.com/v2");
        cluster.plane.kubectl().run(&["apply", "-f", "-"], &manifest).success();
    }
    restart(&mut cluster, "aesgcm");
    cluster.bramble("undo -n default --yes");
    assert_eq!(cluster.kubectl("get secret a -o jsonpath={.data.a}"), "Yg==");
}

#[test]
#[ignore = "needs the Kubernetes binaries: make soak SUITE=kube"]
fn api_server_reads_a_secret_that_undo_has_encrypted_with_each_provider() {
    let mut cluster = Cluster::start(false, "aescbc");
    cluster.kubectl("create secret generic a --from-literal=a=b");
    for providers in [["secretbox", "aescbc"], ["aesgcm", "secretbox"], ["aescbc", "aesgcm"]] {
        cluster.kubectl("delete secret a");
        cluster.plane.stop_components();
        let flag = encryption_flag(&cluster.dir, &providers);
        cluster.plane.start_apiserver(&(&cluster.server).into(), &[&flag]);
        cluster.bramble("undo secret a --yes");
        let stored =
            cluster.server.client().call(&key("/registry/secrets/default/a")).kvs.remove(0);
        assert!(stored.value.starts_with(format!("k8s:enc:{}:", providers[0]).as_bytes()));
        assert_eq!(cluster.kubectl("get secret a -o jsonpath={.data.a}"), "Yg==");
    }
}
