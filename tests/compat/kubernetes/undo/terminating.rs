//! Takes back deletions that real controllers have begun. Each case has a namespace of its own.

use std::sync::atomic::Ordering;

use super::*;

const MANY: usize = 2000;
const CART: &str = "/apis/operator.example.com/v1/namespaces/operator/carts/app";
const CASES: [(&str, Case); 6] = [
    ("claim", claim_in_use),
    ("volume", bound_volume),
    ("held", held_namespace),
    ("operator", operator),
    ("many", many),
    ("replaced", replaced_claim),
];

/// Makes a mistake, undoes it, and returns the objects from before.
type Case = fn(&Cluster) -> Vec<Value>;

impl Cluster {
    fn create(&self, path: &str, object: Value) {
        self.plane.api().create(path, &object).unwrap();
    }

    /// Waits until the claim is bound, and returns its volume.
    fn bound(&self, namespace: &str, claim: &str) -> String {
        until("the claim to be bound", || {
            let claim = self
                .plane
                .api()
                .get(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}"))
                .ok()?;
            (claim["status"]["phase"] == "Bound")
                .then(|| claim["spec"]["volumeName"].as_str().unwrap().to_owned())
        })
    }

    /// Creates a claim whose files would be deleted with it, and returns its volume.
    fn add_claim(&self, namespace: &str) -> String {
        self.create(
            &format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims"),
            claim("delete"),
        );
        self.bound(namespace, "data")
    }

    /// The identity, the contents and the deletion marks of a case's objects.
    fn state(&self, namespace: &str) -> Vec<Value> {
        let kinds = if namespace == "operator" { "crd,carts.operator.example.com," } else { "" };
        let list = self.plane.kubectl().json(&[
            "get",
            &format!("{kinds}ns,pv,pvc,cm,secrets,deploy"),
            "-n",
            namespace,
        ]);
        let is_included = |object: &&Value| match object["kind"].as_str().unwrap() {
            "Namespace" => name(object) == namespace,
            "PersistentVolume" => {
                object["spec"]["claimRef"]["namespace"] == namespace
                    && object["status"]["phase"] == "Bound"
            }
            _ => name(object) != "kube-root-ca.crt",
        };
        let describe = |object: &Value| {
            let metadata = &object["metadata"];
            json!([
                name(object),
                metadata["uid"],
                metadata["deletionTimestamp"],
                metadata["finalizers"],
                object["spec"],
                object["data"]
            ])
        };
        items(&list).iter().filter(is_included).map(describe).collect()
    }

    fn wait_until_terminating(&self, path: &str) {
        until("the deletion to begin", || {
            self.plane.api().get(path).unwrap()["metadata"]["deletionTimestamp"].as_str().map(drop)
        });
    }

    /// Runs the commands that an undo has printed.
    fn follow(&self, text: &str) {
        for line in text.lines() {
            if let Some(command) = line.strip_prefix("  sudo bramble ") {
                self.bramble(&format!("{command} --yes"));
            } else if line.starts_with("  kubectl ") {
                let mut shell = Command::new("sh");
                shell
                    .args(["-ec", &format!("kubectl() {{ \"$KUBECTL\" \"$@\"; }}; {line}")])
                    .env("KUBECTL", crate::support::oracle("kubectl"));
                shell.env("HOME", self.dir.path()).env("KUBECONFIG", self.plane.kubectl().config());
                Running::start(shell, "").finish().success();
            }
        }
    }
}

fn claim(class: &str) -> Value {
    let spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    json!({"metadata": {"name": "data"}, "spec": spec})
}

fn claim_in_use(cluster: &Cluster) -> Vec<Value> {
    cluster.add_claim("claim");
    cluster.create("/api/v1/nodes", json!({"metadata": {"name": "pi"}}));
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    let spec =
        json!({"nodeName": "pi", "containers": [{"name": "a", "image": "a"}], "volumes": volumes});
    cluster.create(
        "/api/v1/namespaces/claim/pods",
        json!({"metadata": {"name": "user"}, "spec": spec}),
    );
    let before = cluster.state("claim");
    cluster.kubectl("-n claim delete pvc data --wait=false");
    assert!(cluster.bramble("undo pvc claim/data --yes").contains("Stop the deletion"));
    // The protection controller would now have let the claim go.
    cluster.kubectl("-n claim delete pod user --force");
    before
}

fn bound_volume(cluster: &Cluster) -> Vec<Value> {
    let volume = cluster.add_claim("volume");
    let retain = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;
    let before = cluster.state("volume");
    for is_changed in [false, true] {
        cluster.kubectl(&format!("delete pv {volume} --wait=false"));
        if is_changed {
            cluster.kubectl(&format!("patch pv {volume} -p {retain}"));
        }
        cluster.bramble(&format!("undo pv {volume} --yes"));
    }
    assert!(
        !cluster
            .kubectl(&format!("patch pv {volume} -p {}", retain.replace("Retain", "Delete")))
            .contains("no change")
    );
    before
}

fn held_namespace(cluster: &Cluster) -> Vec<Value> {
    cluster.create(
        "/api/v1/namespaces/held/configmaps",
        json!({"metadata": {"name": "a", "finalizers": ["example.com/hold"]}}),
    );
    cluster.kubectl("-n held create secret generic login --from-literal=a=b");
    let before = cluster.state("held");
    cluster.kubectl("delete namespace held --wait=false");
    cluster.wait_until_terminating("/api/v1/namespaces/held/configmaps/a");
    cluster.bramble("undo -n held --yes");

    // The namespace controller does this at the end of a pass that has left nothing.
    let finalized =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "held"}}).to_string();
    cluster
        .plane
        .kubectl()
        .run(&["replace", "--raw", "/api/v1/namespaces/held/finalize", "-f", "-"], &finalized)
        .success();
    cluster.bramble("undo namespace held --yes");

    let revision = cluster.server.client().call(&key("a")).revision();
    cluster.kubectl(r#"-n held patch secret login -p {"stringData":{"a":"typo"}}"#);
    let manifest = cluster.bramble(&format!(
        "registry get secret held/login --at {revision} --export --show-secrets"
    ));
    cluster.plane.kubectl().run(&["replace", "-f", "-"], &manifest).success();
    before
}

fn operator(cluster: &Cluster) -> Vec<Value> {
    cluster.define_carts("operator");
    cluster.add_claim("operator");
    cluster.kubectl("-n operator create deployment operator --image=operator");
    let metadata = json!({"name": "app", "finalizers": ["example.com/prune"]});
    cluster.create(
        CART.trim_end_matches("/app"),
        json!({"apiVersion": "operator.example.com/v1", "kind": "Cart", "metadata": metadata}),
    );
    let before = cluster.state("operator");
    cluster.kubectl(
        "-n operator delete --wait=false deployment/operator crd/carts.operator.example.com",
    );
    cluster.wait_until_terminating(CART);
    cluster.bramble("undo -n operator --yes");
    before
}

/// Deletes the application's claim whenever the operator exists and its resource is terminating.
fn run_finalizer(cluster: &Cluster, stop: &AtomicBool) {
    let api = cluster.plane.api();
    while !stop.load(Ordering::Relaxed) {
        let is_running =
            || api.get("/apis/apps/v1/namespaces/operator/deployments/operator").is_ok();
        if is_running()
            && api.get(CART).is_ok_and(|cart| cart["metadata"]["deletionTimestamp"].is_string())
            && is_running()
        {
            cluster.kubectl("-n operator delete pvc data --wait=false --ignore-not-found");
        }
        sleep(Duration::from_millis(500));
    }
}

fn many(cluster: &Cluster) -> Vec<Value> {
    for number in 0..MANY {
        cluster.create(
            "/api/v1/namespaces/many/configmaps",
            json!({"metadata": {"name": format!("c{number}")}}),
        );
    }
    let before = cluster.state("many");
    cluster.kubectl("delete namespace many --wait=false");
    until("the namespace to be partly empty", || {
        cluster.plane.api().get("/api/v1/namespaces/many/configmaps/c0").err()
    });
    cluster.bramble("undo -n many --yes");
    before
}

fn replaced_claim(cluster: &Cluster) -> Vec<Value> {
    let template = json!({"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let spec = json!({"selector": {"matchLabels": {"app": "db"}}, "template": template, "volumeClaimTemplates": [claim("retain")]});
    cluster.create(
        "/apis/apps/v1/namespaces/replaced/statefulsets",
        json!({"metadata": {"name": "db"}, "spec": spec}),
    );
    let volume = cluster.bound("replaced", "data-db-0");
    let before = cluster.state("replaced");
    cluster.kubectl("-n replaced delete pvc data-db-0");
    cluster.kubectl("-n replaced delete pod db-0");
    assert_ne!(cluster.bound("replaced", "data-db-0"), volume);
    let text = cluster.bramble("undo -n replaced --yes");
    assert!(text.contains(&volume));
    cluster.follow(&text);
    before
}

#[test]
#[ignore = "takes eight minutes, and needs the Kubernetes binaries: make soak SUITE=kube"]
fn deletions_in_progress_are_taken_back() {
    let mut cluster = Cluster::start(false, "aescbc");
    let _manager = cluster.plane.supervise_controller_manager(&[]);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| provisioner::run(&cluster.plane.api(), cluster.plane.kubectl(), &stop));
        scope.spawn(|| run_finalizer(&cluster, &stop));
        let before = CASES.map(|(namespace, case)| {
            cluster.kubectl(&format!("create namespace {namespace}"));
            cluster.plane.kubectl().wait_for_defaults(namespace);
            case(&cluster)
        });
        sleep(OBSERVATION);
        for ((namespace, _), before) in CASES.into_iter().zip(before) {
            assert_eq!(cluster.state(namespace), before, "{namespace}");
        }
    });
    cluster.plane.assert_running();
}
