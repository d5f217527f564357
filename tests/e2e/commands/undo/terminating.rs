//! Deletions that are still in progress.

use super::*;

const CART: &str = "example.com/carts/shop/a";
const CLAIM: &str = "persistentvolumeclaims/shop/data";
const OPERATOR: &str = "deployments/shop/operator";

/// An operator has been removed with its definition, whose resource awaits the finalizer.
fn without_operator(prepare: impl Fn(&Store)) -> Store {
    let store = Store::start();
    store.put(CARTS, definition(&["v1"], &["v1"]));
    store.put(OPERATOR, json!({}));
    prepare(&store);
    store.delete(OPERATOR);
    store.terminate(CARTS);
    store.terminate(CART);
    store
}

#[test]
fn operator_returns_only_after_its_resources() {
    let store = without_operator(|store| _ = store.put(CART, cart("v1")));
    assert_eq!(store.listed(), ["CRD carts.example.com and 1 more: 3"]);
    assert_says(
        &store.undo("deploy shop/operator", ""),
        &["First run `sudo bramble undo customresourcedefinitions/carts.example.com`"],
    );
    assert_says(
        &store.undo("-n shop", &format!("{CARTS} {CART} {OPERATOR}")),
        &["A finalizer may have done"],
    );
    assert_eq!(store.get(CART), completed(CART, cart("v1")));
    assert_says(&store.undo("-n shop", ""), &["Nothing is left"]);
    assert!(store.listed().is_empty());
}

#[test]
fn no_workload_returns_while_a_resource_cannot_be_taken_back() {
    let store = without_operator(|store| _ = store.put(CART, cart("retired")));
    assert_says(
        &store.undo("-n shop", CARTS),
        &["left out deployments/shop/operator, because carts.example.com/shop/a is still"],
    );
}

#[test]
fn claim_and_volume_keep_a_later_change_and_no_pod_is_revived() {
    let store = Store::start();
    store.put("persistentvolumes/a", json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}));
    store.put("persistentvolumeclaims/shop/a", json!({"spec": {"volumeName": "a"}}));
    store.put("pods/shop/a", json!({}));
    store.terminate("persistentvolumes/a");
    let mut volume = store.get("persistentvolumes/a");
    volume["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
    store.put("persistentvolumes/a", volume);
    store.pause();
    store.terminate("persistentvolumeclaims/shop/a");
    store.terminate("pods/shop/a");
    assert_says(
        &store.undo("-n shop", "persistentvolumeclaims/shop/a persistentvolumes/a"),
        &["left out pods/shop/a"],
    );
    let retained = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    assert_eq!(store.get("persistentvolumes/a"), completed("persistentvolumes/a", retained));
}

#[test]
fn undo_that_is_killed_after_the_namespace_is_finished_by_the_next() {
    let store = Store::start();
    let intact = json!({"spec": {"finalizers": ["kubernetes"]}});
    store.put("namespaces/shop", intact.clone());
    store.put("configmaps/shop/a", json!({}));
    store.put("secrets/shop/held", json!({}));
    store.terminate("namespaces/shop");
    store.delete("configmaps/shop/a");
    store.terminate("secrets/shop/held");
    assert_says(&store.undo("cm shop/a", ""), &["namespaces/shop is still being deleted"]);
    store.put("namespaces/shop", intact);
    store.undo("-n shop", "secrets/shop/held configmaps/shop/a");

    store.put("namespaces/shop", json!({}));
    store.undo("-n shop", "namespaces/shop");
    assert_eq!(store.get("namespaces/shop")["spec"]["finalizers"], json!(["kubernetes"]));
}

#[test]
fn rescue_needs_no_history() {
    let store = Store::start();
    let metadata = |finalizers| json!({"annotations": {"helm.sh/resource-policy": "keep"}, "finalizers": finalizers});
    store.put(CLAIM, json!({"metadata": metadata(json!(["protection", "foregroundDeletion"]))}));
    store.terminate(CLAIM);
    store.server.client().call(&compact(store.pause()));
    store.undo("-n shop", CLAIM);
    assert_eq!(
        store.get(CLAIM),
        completed(CLAIM, json!({"metadata": metadata(json!(["protection"]))}))
    );
}

#[test]
fn rescued_claim_keeps_only_an_owner_that_returns() {
    const OWNER: &str = "statefulsets/shop/db";
    for is_applied_again in [false, true] {
        let store = Store::start();
        store.put(OWNER, json!({}));
        store.put(CLAIM, owned_by(OWNER));
        store.delete(OWNER);
        store.terminate(CLAIM);
        if is_applied_again {
            store.put(OWNER, json!({"metadata": {"uid": "new"}}));
            store.undo("-n shop", CLAIM);
            assert_eq!(store.get(CLAIM)["metadata"]["ownerReferences"], json!([]));
        } else {
            store.undo("-n shop", &format!("{CLAIM} {OWNER}"));
            assert_eq!(store.get(CLAIM), completed(CLAIM, owned_by(OWNER)));
        }
    }
}

#[test]
fn claim_of_a_living_owner_is_no_routine_deletion() {
    let store = Store::start();
    store.put("statefulsets/shop/db", json!({}));
    store.put(CLAIM, owned_by("statefulsets/shop/db"));
    store.terminate(CLAIM);
    store.undo("-n shop", CLAIM);
}

#[test]
fn deletion_that_was_undone_does_not_explain_the_next() {
    const OWNER: &str = "statefulsets/shop/db";
    for (has_pause, is_owner_deleted) in [(false, true), (true, true), (true, false)] {
        let store = Store::start();
        store.put(OWNER, json!({}));
        store.put(CLAIM, owned_by(OWNER));
        store.delete(OWNER);
        store.terminate(CLAIM);
        store.undo("-n shop", &format!("{CLAIM} {OWNER}"));
        if has_pause {
            store.pause();
        }
        let since = store.server.client().call(&put("tick", "")).revision();
        if is_owner_deleted {
            store.delete(OWNER);
        }
        store.terminate(CLAIM);
        store.undo(
            &format!("--since {since}"),
            &[CLAIM, OWNER][..1 + usize::from(is_owner_deleted)].join(" "),
        );
    }
}

#[test]
fn claims_and_secrets_return_before_their_namespace_reopens() {
    const OWNED: &str = "secrets/shop/owned";
    let store = Store::start();
    store.put("persistentvolumes/a", json!({}));
    store.put(CLAIM, json!({"spec": {"volumeName": "a"}}));
    store.put("persistentvolumeclaims/shop/unbound", json!({}));
    store.put("secrets/shop/login", json!({}));
    store.put(OPERATOR, json!({}));
    store.put(OWNED, owned_by(OPERATOR));
    store.terminate("namespaces/shop");
    store.delete(&format!(
        "{CLAIM} persistentvolumeclaims/shop/unbound secrets/shop/login {OPERATOR} {OWNED}"
    ));
    store.undo(
        "-n shop",
        &format!("secrets/shop/login {CLAIM} namespaces/shop persistentvolumeclaims/shop/unbound {OPERATOR} {OWNED}"),
    );
}

#[test]
fn next_undo_replaces_the_blank_account_that_an_interrupted_one_left() {
    const ACCOUNT: &str = "serviceaccounts/shop/default";
    for (is_gone, uid) in [(false, "namespaces/shop"), (true, "namespaces/shop"), (true, "new")] {
        let store = Store::start();
        store.put(ACCOUNT, json!({"imagePullSecrets": [{"name": "registry"}]}));
        store.terminate("namespaces/shop");
        store.delete(ACCOUNT);
        if is_gone {
            store.delete("namespaces/shop");
        }
        store.put("namespaces/shop", json!({"metadata": {"uid": uid}}));
        store.put(ACCOUNT, json!({"metadata": {"uid": "blank"}}));
        // A namespace that someone else has created again keeps its own account.
        let returns = uid != "new";
        store.undo("-n shop", if returns { ACCOUNT } else { "" });
        assert_eq!(store.get(ACCOUNT)["imagePullSecrets"].is_array(), returns);
        assert_says(&store.undo("-n shop", ""), &["Nothing is left"]);
    }
}

#[test]
fn secret_keeps_the_data_that_it_got_while_it_was_terminating() {
    const SECRET: &str = "secrets/shop/db";
    let store = Store::start();
    store.put(SECRET, json!({"metadata": {"finalizers": ["a"]}, "data": {"password": "old"}}));
    store.terminate(SECRET);
    let mut edited = store.get(SECRET);
    edited["data"]["password"] = "new".into();
    store.put(SECRET, edited);
    store.delete(SECRET);
    store.undo("secret shop/db", SECRET);
    let secret = store.get(SECRET);
    assert_eq!(secret["data"]["password"], "new");
    assert!(secret["metadata"]["deletionTimestamp"].is_null(), "{secret}");
}
