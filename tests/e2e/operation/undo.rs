//! `undo` on a switched k3s server, where it finds the certificates, the backups and the encryption
//! key without a flag.

use super::site::Site;

const SECRET: &str = "/registry/secrets/shop/login";
const COMPACT: &str =
    r#"bramble compaction $(bramble put tick 1 -w fields | sed -n 's/^"Revision" : //p')"#;

#[test]
fn system_undo_uses_the_backups_and_the_key_of_k3s() {
    let Some(site) = Site::boot() else { return };
    site.ok("systemctl disable --now bramble; ./k3s install --secrets-encryption; bramble k3s switch --yes --tls --low-wear");
    // The key is 32 times `a`, and the IV 16 times.
    site.ok(&format!(
        r#"mkdir -p /var/lib/rancher/k3s/server/cred
        echo 'resources: [{{resources: [secrets], providers: [aescbc: {{keys: [{{name: a, secret: {}YWE=}}]}}]}}]' \
            >/var/lib/rancher/k3s/server/cred/encryption-config.json
        printf k8s:enc:aescbc:v1:a:{} >secret
        echo '{{"metadata":{{"name":"login"}}}}' | openssl enc -aes-256-cbc -K {} -iv {} >>secret
        bramble put /registry/namespaces/shop {{}} && bramble put {SECRET} <secret && bramble del {SECRET} && bramble backup"#,
        "YWFh".repeat(10),
        "a".repeat(16),
        "61".repeat(32),
        "61".repeat(16)
    ));
    site.ok(COMPACT);
    site.prints("bramble undo -n shop --yes", &["Brought back 1 object"]);
    site.ok(&format!("bramble get {SECRET} --print-value-only | head -c -1 | cmp - secret"));
}

#[test]
fn system_undo_restarts_a_sole_server_also_after_a_kill() {
    const MISTAKE: &str =
        "bramble put /registry/namespaces/shop {} && bramble del /registry/namespaces/shop";
    const UNDO: &str = "bramble undo -n shop --yes";
    const PID: &str = "cat /run/service/k3s.pid";
    let Some(site) = Site::boot() else { return };
    site.ok(
        "systemctl disable --now bramble; ./k3s install; bramble k3s switch --yes --tls --low-wear",
    );
    // The backup log could otherwise have the deletion that the history loses below.
    site.ok("bramble backup --off");
    site.ok(MISTAKE);
    let before = site.ok(PID);
    site.refuses("bramble undo -n shop", 1, "add --yes");
    site.prints(UNDO, &["Stop k3s", "Brought back 1 object"]);
    let after = site.ok(PID);
    assert_ne!(after, before);
    site.prints(UNDO, &["Nothing is left"]);
    assert_eq!(site.ok(PID), after);

    for (call, loses_history) in
        [("stop k3s", false), ("reset-failed k3s", false), ("start --no-block k3s", true)]
    {
        site.ok(&format!("{MISTAKE}; echo '{call}' >/run/interrupt-at"));
        assert_ne!(site.run(UNDO).code, Some(0));
        site.eventually("grep running /run/service/k3s");
        let finding = site.unfinished(1).unwrap();
        assert_eq!(finding.id, "undo-unfinished");
        site.ok("test -z \"$(find /run/bramble-unfinished-1.json -perm -o=r)\"");
        // The process that starts k3s may be killed too.
        site.ok("systemctl stop k3s");
        if loses_history {
            site.ok(COMPACT);
        }
        assert_eq!(
            site.run(&format!("{} --yes", finding.command)).code,
            Some(loses_history.into())
        );
        site.ok(&format!("{PID} && bramble get /registry/namespaces/shop | grep shop"));
        assert!(site.unfinished(1).is_none());
    }

    site.prints(
        &format!("systemctl stop k3s; {MISTAKE}; {UNDO} && ! {PID}"),
        &["nothing restarts", "Brought back 1 object"],
    );
}
