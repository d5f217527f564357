//! `undo` on a switched k3s server, where it finds the certificates, the backups and the encryption key without a flag.

use super::site::Site;

const SECRET: &str = "/registry/secrets/shop/login";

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
        bramble put /registry/namespaces/shop {{}} && bramble put {SECRET} <secret && bramble backup && bramble del {SECRET}"#,
        "YWFh".repeat(10),
        "a".repeat(16),
        "61".repeat(32),
        "61".repeat(16)
    ));
    site.ok(r#"bramble compaction $(bramble put tick 1 -w fields | sed -n 's/^"Revision" : //p')"#);
    site.prints("bramble undo -n shop --yes", &["Brought back 1 object"]);
    site.ok(&format!("bramble get {SECRET} --print-value-only | head -c -1 | cmp - secret"));
}
