//! Which deletions make a mistake, and where they are found.

use super::*;

const RECORD: &str = "secrets/shop/sh.helm.release.v1.web.v";

fn record(status: &str) -> Value {
    json!({"metadata": {"labels": {"status": status}}})
}

/// A store that writes only full backups to `dir`, so that a compaction leaves a gap.
fn store_without_log(dir: &std::path::Path) -> Store {
    let builder = Server::builder().flag(format!("--backup-dir={}", dir.display()));
    Store::on(builder.flag("--backup-log-interval=0").start())
}

#[test]
fn namespace_returns_as_it_was_with_owners_first() {
    let store = Store::start();
    let finished = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
    for (path, object) in [
        (CARTS, definition(&["v1"], &["v1"])),
        ("example.com/carts/shop/a", cart("v1")),
        ("example.com/carts/shop/b", cart("v1")),
        ("statefulsets/shop/db", owned_by("example.com/carts/shop/a")),
        ("persistentvolumeclaims/shop/db", owned_by("statefulsets/shop/db")),
        ("secrets/shop/db", owned_by("statefulsets/shop/db")),
        ("pods/shop/db-0", owned_by("statefulsets/shop/db")),
        ("configmaps/shop/kube-root-ca.crt", json!({})),
        ("configmaps/shop/unwanted", json!({})),
        ("jobs/shop/done", finished.clone()),
        ("jobs/shop/running", json!({})),
        ("clusterroles/shop", json!({})),
    ] {
        store.put(path, object);
    }
    store.delete("configmaps/shop/unwanted");
    store.pause();
    store.delete_shop();
    store.delete(&format!("clusterroles/shop {CARTS}"));
    assert_eq!(store.listed(), ["namespace shop and 2 more: 10", "configmaps/shop/unwanted: 1"]);

    assert_says(&store.undo("-n shop --dry-run", ""), &["Write 9 objects", "Dry run"]);
    store.run("undo -n shop").failure(1, "add --yes");
    let order = "clusterroles/shop jobs/shop/done example.com/carts/shop/a statefulsets/shop/db persistentvolumeclaims/shop/db \
                 secrets/shop/db example.com/carts/shop/b";
    let text = store.undo("-n shop", &format!("namespaces/shop {CARTS} {order}"));
    assert_eq!(store.get("namespaces/shop"), completed("namespaces/shop", json!({})));
    assert_eq!(store.get("jobs/shop/done"), completed("jobs/shop/done", finished));
    let export =
        text.lines().find_map(|line| line.strip_prefix("  To export it: sudo bramble ")).unwrap();
    assert_says(&store.run(export).success(), &["name: running"]);
    assert_says(&store.undo("-n shop", ""), &["left out jobs/shop/running"]);

    // The garbage collector may take a dependent again.
    store.delete("secrets/shop/db");
    store.undo("-n shop", "secrets/shop/db");
}

#[test]
fn release_returns_as_deployed_and_routine_is_not_listed() {
    let store = Store::start();
    let member = json!({"metadata": {"annotations": {"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"}}});
    for (version, status) in [(8, "superseded"), (9, "superseded"), (10, "deployed")] {
        store.put(&format!("{RECORD}{version}"), record(status));
    }
    store.put("deployments/shop/web", member.clone());
    store.put("clusterroles/web", member);
    store.put("secrets/shop/rotated", owned_by("deployments/shop/web"));
    store.put("replicasets/shop/web-1", owned_by("deployments/shop/web"));
    store.put("ipaddresses/10.43.0.9", json!({}));
    store.put("configmaps/shop/other", json!({}));
    store.delete(&format!(
        "{RECORD}8 secrets/shop/rotated replicasets/shop/web-1 ipaddresses/10.43.0.9"
    ));
    assert!(store.listed().is_empty());

    // Helm writes its record again for each hook.
    store.put(&format!("{RECORD}10"), record("uninstalling"));
    store.put(&format!("{RECORD}10"), record("uninstalling"));
    store.delete(&format!(
        "deployments/shop/web clusterroles/web {RECORD}9 {RECORD}10 configmaps/shop/other"
    ));
    assert_eq!(store.listed(), ["configmaps/shop/other: 1", "Helm release shop/web: 4"]);
    store.put(&format!("{RECORD}1"), record("deployed"));
    assert_says(&store.undo("release shop/web --dry-run", ""), &["installed the release again"]);
    store.delete(&format!("{RECORD}1"));
    store.undo(
        "release web -n shop --at 10",
        &format!("{RECORD}10 {RECORD}9 clusterroles/web deployments/shop/web"),
    );
    assert_eq!(store.get(&format!("{RECORD}10"))["metadata"]["labels"]["status"], "deployed");

    store.put("configmaps/shop/unrelated", json!({}));
    store.delete_shop();
    store.put("namespaces/shop", json!({}));
    store.undo("release shop/web", &format!("{RECORD}10 {RECORD}9 deployments/shop/web"));
}

#[test]
fn names_and_moments_select_and_survivors_stay() {
    let store = Store::start();
    store.put(CARTS, definition(&["v1"], &["v1"]));
    store.put("example.com/carts/shop/a", cart("v1"));
    for name in ["a", "b", "c", "kept"] {
        store.put(&format!("configmaps/shop/{name}"), json!({}));
    }
    store.delete("configmaps/shop/a");
    store.pause();
    let moment = store.now();
    store.delete("configmaps/shop/b example.com/carts/shop/a");
    store.pause();
    store.put("configmaps/shop/temporary", json!({}));
    store.delete("configmaps/shop/temporary configmaps/shop/c");
    store.put("configmaps/shop/kept", json!({"data": {"a": "b"}}));

    store.undo("ct shop/a", "example.com/carts/shop/a");
    assert_says(&store.undo("ct shop/a", ""), &["Nothing is left"]);
    let text =
        store.undo(&format!("-n shop --since {moment}"), "configmaps/shop/b configmaps/shop/c");
    assert_says(&text, &["as they are now: configmaps/shop/kept."]);
    store.run("undo cm a --yes").failure(1, "found no such deletion");
    for args in ["--yes", "cm", "cm a b", "--namespace="] {
        store.run(&format!("undo {args}")).failure(128, "name what to undo");
    }
}

#[test]
fn gap_is_named_and_an_outdated_schedule_does_not_repeat() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().display();
    let store = store_without_log(dir.path());
    store.put(
        "cronjobs/shop/nightly",
        json!({"status": {"lastScheduleTime": "2001-01-01T00:00:00Z"}}),
    );
    crate::e2e::backup::scheduled::request(&store.server).unwrap();
    store.delete_shop();
    store.server.client().call(&compact(store.pause()));
    let deleted_by = store.now();
    assert_says(
        &store.undo("-n shop", ""),
        &["only the server's key history", "reach back only to", "found no such deletion"],
    );
    let text = store.undo(
        &format!("-n shop --since 3 --backup {place}"),
        "namespaces/shop cronjobs/shop/nightly",
    );
    assert_says(&text, &["(revisions 3 to 8)", "Deleted: before "]);
    assert_eq!(store.get("cronjobs/shop/nightly")["status"]["lastScheduleTime"], deleted_by);
}

#[test]
fn object_that_may_have_changed_in_a_gap_returns_only_for_a_named_moment() {
    const SECRET: &str = "secrets/shop/db";
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().display();
    let store = store_without_log(dir.path());
    store.put(SECRET, json!({"data": {"password": "old"}}));
    store.put("configmaps/shop/a", json!({}));
    store.terminate("namespaces/shop");
    crate::e2e::backup::scheduled::request(&store.server).unwrap();
    store.put(SECRET, json!({"data": {"password": "new"}}));
    store.delete(SECRET);
    store.server.client().call(&compact(store.pause()));
    store.delete("configmaps/shop/a namespaces/shop");

    let output = store.run(&format!("undo secret shop/db --yes --backup {place}"));
    output.failure(1, "not everything is back: secrets/shop/db");
    let text =
        store.undo(&format!("-n shop --backup {place}"), "namespaces/shop configmaps/shop/a");
    assert_says(&text, &["left out secrets/shop/db, because the last changes may lie in a gap"]);
    let repeat = text.split_once("and then run: sudo bramble ").unwrap().1.lines().next().unwrap();
    store.run(&format!("{repeat} --yes")).failure(1, "not everything is back: secrets/shop/db");
    assert!(store.get(SECRET).is_null());

    let accept = text.split_once("run `sudo bramble undo ").unwrap().1.split_once('`').unwrap().0;
    assert_says(&store.undo(accept, SECRET), &["lack any change in it: secrets/shop/db"]);
    assert_eq!(store.get(SECRET)["data"]["password"], "old");
}

#[test]
fn deletions_in_a_gap_are_not_taken_for_one_mistake() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().display();
    let store = store_without_log(dir.path());
    store.put(
        "rolebindings/shop/guest",
        json!({"roleRef": {"name": "admin"}, "subjects": [{"name": "guest"}]}),
    );
    store.put("deployments/shop/web", json!({}));
    crate::e2e::backup::scheduled::request(&store.server).unwrap();
    store.delete("rolebindings/shop/guest deployments/shop/web");
    store.server.client().call(&compact(store.pause()));
    let text = store.undo(&format!("-n shop --backup {place}"), "");
    store.undo(
        text.lines().find_map(|line| line.strip_prefix("  sudo bramble undo ")).unwrap(),
        "deployments/shop/web",
    );

    let text = store.undo(&format!("-n shop --backup {place}"), "");
    let text = store
        .undo(text.split_once("for all: sudo bramble undo ").unwrap().1, "rolebindings/shop/guest");
    assert_says(&text, &["Grant access again: rolebindings/shop/guest, the role admin for guest."]);
}

#[test]
fn several_mistakes_are_undone_together() {
    let store = Store::start();
    let paths = ["a", "b", "c", "d", "e"].map(|name| format!("configmaps/shop/{name}"));
    for path in &paths {
        store.put(path, json!({}));
    }
    let revisions = paths.each_ref().map(|path| {
        store.delete(path);
        store.pause()
    });
    let mut undo = store.ask("a, c\n");
    undo.write("y\n");
    undo.finish().success();
    assert_eq!(store.paths_since(revisions[4]), ["configmaps/shop/c", "configmaps/shop/e"]);
    store.undo(&format!("--since {}", revisions[0]), "configmaps/shop/b configmaps/shop/d");
    assert_says(&store.undo("-n shop", ""), &["Also deleted: ", "configmaps/shop/a"]);
}

#[test]
fn interrupted_undo_is_finished_by_the_next() {
    let store = Store::start();
    store.put("configmaps/shop/a", json!({}));
    store.put("secrets/shop/large", json!({"data": {"a": "x".repeat(9000)}}));
    store.put(CARTS, definition(&["v1"], &["v1"]));
    store.delete_shop();
    store.delete(CARTS);
    store
        .run("undo -n shop --yes --max-request-bytes 5000")
        .failure(1, "At least 2 objects returned. To continue, run:");
    store.undo("-n shop", "secrets/shop/large configmaps/shop/a");
    assert!(store.listed().is_empty());
}

#[test]
fn ignored_objects_get_the_reason_and_an_export() {
    let store = Store::start();
    store.put("minions/pi2", json!({"metadata": {"labels": {"radio": "zigbee"}}}));
    store.put("pods/shop/db-0", owned_by("statefulsets/shop/db"));
    store.delete("minions/pi2 pods/shop/db-0");
    assert_says(&store.run("undo").success(), &["nodes/pi2 was deleted"]);
    let text = store.undo("node pi2", "");
    assert_says(&text, &["to register it again"]);
    assert_says(
        &store.run(text.split_once("To export it: sudo bramble ").unwrap().1).success(),
        &["radio: zigbee"],
    );
    store.run("undo pod shop/db-0").failure(1, "creates such an object again");
    store.run("undo node pi3").failure(1, "found no such deletion");
}

#[test]
fn prune_that_looks_like_two_mistakes_fails_until_both_are_undone() {
    let store = Store::start();
    store.put("secrets/shop/old", json!({}));
    store.put("secrets/shop/values", json!({}));
    store.put(&format!("{RECORD}1"), record("deployed"));
    store.delete("secrets/shop/old");
    store.pause();
    store.delete(&format!("secrets/shop/values {RECORD}1"));
    let output = store.run("undo -n shop --yes");
    output.failure(1, "does not cover secrets/shop/values, deleted within");
    store.undo(
        output.stderr.split_once("run: sudo bramble undo ").unwrap().1,
        "secrets/shop/values",
    );
    store.run("undo -n shop --yes").success();
}

#[test]
fn dependents_of_ignored_objects_are_ignored_except_claims() {
    const SET: &str = "replicasets/shop/web-1";
    const REPORT: &str = "example.com/carts/shop/report";
    for has_claim in [false, true] {
        let store = Store::start();
        store.put(CARTS, definition(&["v1"], &["v1"]));
        store.put("deployments/shop/web", json!({}));
        store.put(SET, owned_by("deployments/shop/web"));
        store.put(REPORT, owned_by(SET));
        store.put("configmaps/shop/details", owned_by(REPORT));
        if has_claim {
            store.put("persistentvolumeclaims/shop/a", owned_by(SET));
        }
        store.delete_shop();
        let text = store.undo("-n shop", "namespaces/shop deployments/shop/web");
        assert_eq!(text.contains("left out"), has_claim, "{text}");
        assert!(!text.contains("report") && !text.contains("details"), "{text}");
    }
}

#[test]
fn service_and_account_return_with_what_kubernetes_has_deleted_after_them() {
    let store = Store::start();
    store.put("services/specs/shop/nas", json!({"spec": {"clusterIP": "None"}}));
    store.put("services/endpoints/shop/nas", json!({}));
    store.put("serviceaccounts/shop/ci", json!({}));
    store.put("secrets/shop/ci-token", token_of("ci"));
    for (named, paths) in [
        ("service shop/nas", "services/specs/shop/nas services/endpoints/shop/nas"),
        ("serviceaccount shop/ci", "serviceaccounts/shop/ci secrets/shop/ci-token"),
    ] {
        store.pause();
        store.delete(paths);
        store.undo(named, paths);
    }
}

#[test]
fn object_that_may_have_had_a_successor_in_a_gap_is_left_out() {
    const SECRET: &str = "secrets/shop/db";
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().display();
    let store = store_without_log(dir.path());
    for password in ["old", "new"] {
        store.put(SECRET, json!({"data": {"password": password}}));
        store.pause();
        store.delete(SECRET);
        if password == "old" {
            crate::e2e::backup::scheduled::request(&store.server).unwrap();
        }
    }
    store.server.client().call(&compact(store.pause()));
    store
        .run(&format!("undo secret shop/db --yes --backup {place}"))
        .failure(1, "not everything is back");
    assert!(store.get(SECRET).is_null());
}

#[test]
fn mistake_from_before_the_key_history_is_unfinished_without_the_backups() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().display();
    let store = Store::on(Server::builder().flag(format!("--backup-dir={place}")).start());
    store.put("secrets/shop/db", json!({}));
    store.put("configmaps/shop/a", json!({}));
    store.pause();
    store.terminate("namespaces/shop");
    store.delete("secrets/shop/db");
    let revision = store.pause();
    crate::e2e::backup::scheduled::request(&store.server).unwrap();
    store.server.client().call(&compact(revision));
    store.delete("configmaps/shop/a");

    let text = store.undo("-n shop", "namespaces/shop configmaps/shop/a");
    let (_, advice) = text.rsplit_once("for encrypted backups, to: sudo bramble undo ").unwrap();
    let advice = advice.lines().next().unwrap();
    store.undo(&format!("{advice} --backup {place}"), "secrets/shop/db");
}

#[test]
fn last_of_two_objects_with_one_name_returns() {
    const SECRET: &str = "secrets/shop/db";
    let store = Store::start();
    let secret = |password| json!({"metadata": {"uid": password}, "data": {"password": password}});
    store.put(SECRET, secret("old"));
    store.pause();
    store.delete(SECRET);
    store.put(SECRET, secret("new"));
    store.delete_shop();
    store.undo("namespace shop", &format!("namespaces/shop {SECRET}"));
    assert_eq!(store.get(SECRET)["data"]["password"], "new");
}

/// The Secret with a token of that ServiceAccount in `shop`.
fn token_of(account: &str) -> Value {
    let annotations = json!({
        "kubernetes.io/service-account.name": account,
        "kubernetes.io/service-account.uid": format!("serviceaccounts/shop/{account}"),
    });
    json!({"metadata": {"annotations": annotations}, "type": "kubernetes.io/service-account-token"})
}

#[test]
fn token_returns_only_with_its_own_account() {
    const BOTH: &str = "serviceaccounts/shop/default secrets/shop/token";
    let store = Store::start();
    store.put("serviceaccounts/shop/default", json!({}));
    store.put("secrets/shop/token", token_of("default"));
    store.delete_shop();
    store.undo("-n shop", &format!("namespaces/shop {BOTH}"));

    store.pause();
    store.delete(BOTH);
    store.put("serviceaccounts/shop/default", json!({"metadata": {"uid": "another"}}));
    assert_says(
        &store.undo("-n shop", ""),
        &["ServiceAccount default, is gone or was created again"],
    );
}

#[test]
fn routine_deletion_of_data_is_named_and_an_edited_default_account_returns() {
    let store = Store::start();
    let hook = json!({"metadata": {"annotations": {"helm.sh/hook": "pre-install"}}});
    store.put("secrets/shop/hook", hook);
    store.put("serviceaccounts/shop/default", json!({"secrets": [{"name": "hook"}]}));
    let before = store.pause();
    store.delete("serviceaccounts/shop/default secrets/shop/hook");
    let text = store.undo(&format!("--since {before}"), "serviceaccounts/shop/default");
    let advice = text.split_once("name it: sudo bramble undo ").unwrap().1.lines().next().unwrap();
    store.undo(advice, "secrets/shop/hook");
}

#[test]
fn undo_since_a_moment_in_a_damaged_backup_is_unfinished() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().display();
    let store = store_without_log(dir.path());
    let back_up = || crate::e2e::backup::scheduled::request(&store.server).unwrap();
    store.put("secrets/shop/first", json!({}));
    store.put("secrets/shop/second", json!({}));
    let since = store.pause();
    store.delete("secrets/shop/first");
    back_up();
    let earlier =
        Vec::from_iter(std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path()));
    store.server.client().call(&compact(store.pause()));
    back_up();
    earlier.iter().for_each(|file| crate::support::corruption::ruin(file));
    store.pause();
    store.delete("secrets/shop/second");
    let text = store.undo(&format!("--since {since} --backup {place}"), "secrets/shop/second");
    assert_says(&text, &["could not be read"]);
}
