//! The objects that Argo CD and Flux delete with their manager, in another namespace.

use super::*;

const CLAIM: &str = "persistentvolumeclaims/shop/data";
const APPLICATION: &str = "argoproj.io/applications/ops/site";

/// Stores the manager at `path`, with its namespace and its definition.
fn put_manager(store: &Store, path: &str, mut object: Value) {
    let [group, plural] = [0, 1].map(|at| path.split('/').nth(at).unwrap());
    let names = json!({"kind": "Manager", "plural": plural});
    let spec = json!({"group": group, "names": names, "versions": [{"name": "v1"}]});
    let definition = format!("apiextensions.k8s.io/customresourcedefinitions/{plural}.{group}");
    store.put(&definition, json!({"spec": spec}));
    store.put("namespaces/ops", json!({}));
    object["apiVersion"] = format!("{group}/v1").into();
    object["kind"] = "Manager".into();
    store.put(path, object);
}

fn tracked_by(application: &str) -> Value {
    let id = format!("{application}:/Kind:shop/name");
    json!({"metadata": {"annotations": {"argocd.argoproj.io/tracking-id": id}}})
}

/// Deletes the manager at `path` as its finalizer does, which takes some time.
fn cascade(store: &Store, path: &str, objects: &str) {
    store.terminate(path);
    store.pause();
    store.delete(objects);
    store.delete(path);
}

#[test]
fn tracked_objects_return_before_their_manager() {
    let labels = |labels| json!({"metadata": {"labels": labels}});
    let flux = |kind: &str| {
        let key = |field| format!("{kind}.toolkit.fluxcd.io/{field}");
        labels(json!({key("name"): "site", key("namespace"): "ops"}))
    };
    for (manager, marks) in [
        (APPLICATION, tracked_by("site")),
        (APPLICATION, tracked_by("ops_site")),
        (APPLICATION, labels(json!({"app.kubernetes.io/instance": "site"}))),
        ("kustomize.toolkit.fluxcd.io/kustomizations/ops/site", flux("kustomize")),
        ("helm.toolkit.fluxcd.io/helmreleases/ops/site", flux("helm")),
    ] {
        let store = Store::start();
        // Flux's first Kustomization tracks itself.
        put_manager(&store, manager, marks.clone());
        store.put(CARTS, definition(&["v1"], &["v1"]));
        let mut tracked_cart = cart("v1");
        tracked_cart["metadata"] = marks["metadata"].clone();
        store.put("example.com/carts/shop/a", tracked_cart);
        store.put(CLAIM, marks.clone());
        store.put("configmaps/shop/retired", marks);
        store.put("configmaps/shop/other", tracked_by("other"));
        store.delete("configmaps/shop/retired");
        store.pause();
        cascade(
            &store,
            manager,
            &format!("{CLAIM} example.com/carts/shop/a configmaps/shop/other"),
        );
        assert_eq!(store.listed().len(), 3, "{manager}: {:?}", store.listed());
        let [group, plural] = [0, 1].map(|at| manager.split('/').nth(at).unwrap());
        store.undo(
            &format!("{plural}.{group} ops/site"),
            &format!("{CLAIM} example.com/carts/shop/a {manager}"),
        );
    }
}

#[test]
fn nested_managers_return_from_the_inside_with_their_releases() {
    const INNER: &str = "helm.toolkit.fluxcd.io/helmreleases/ops/web";
    const RECORD: &str = "secrets/shop/sh.helm.release.v1.shop-web.v1";
    let store = Store::start();
    let mut inner = tracked_by("site");
    inner["status"] = json!({"history": [{"name": "shop-web"}]});
    put_manager(&store, APPLICATION, json!({}));
    put_manager(&store, INNER, inner);
    store.put(RECORD, json!({}));
    store.terminate(APPLICATION);
    cascade(&store, INNER, RECORD);
    store.delete(APPLICATION);
    assert_eq!(store.listed(), ["applications.argoproj.io/ops/site: 3"]);
    store.undo("-n shop", &format!("{RECORD} {INNER} {APPLICATION}"));
}

#[test]
fn manager_stays_out_while_its_claim_does() {
    let store = Store::start();
    let mut claim = tracked_by("site");
    claim["spec"] = json!({"volumeName": "photos"});
    put_manager(&store, APPLICATION, json!({}));
    store.put(CLAIM, claim);
    store.put("persistentvolumes/photos", json!({"spec": {"claimRef": {"uid": "another"}}}));
    cascade(&store, APPLICATION, CLAIM);
    assert_says(
        &store.undo("manager ops/site", ""),
        &[
            "left out applications.argoproj.io/ops/site, because persistentvolumeclaims/shop/data is left out",
        ],
    );
}
