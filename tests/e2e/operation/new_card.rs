//! A new card gets the description of its server from a backup, or from another board.

use super::site::{BOARDS, Site};
use super::start::{Start, wipe_card};
use crate::support::fixtures;

const SERVER: &str = "/var/lib/rancher/k3s/server";
const KEY: &str = "/var/lib/rancher/k3s/server/cred/encryption-config.json";
const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
const NODE_PASSWORD: &str = "/etc/rancher/node/password";
const QUOTA: &str = "ETCD_QUOTA_BACKEND_BYTES=3000000000";

/// The changes that an owner makes some time after the switch.
pub fn customise(site: &Site, number: u8) {
    let script = format!(
        "mkdir -p {SERVER}/cred /etc/rancher/node /etc/default; echo key >{KEY}; echo policy >{SERVER}/audit.yaml
        echo pi{number} >/etc/rancher/node/password; chmod 600 {SERVER}/token
        printf '%s\\n' 'node-ip: 10.79.0.{number}' 'kube-apiserver-arg: audit-policy-file={SERVER}/audit.yaml' >{CONFIG}
        printf '%s\\n' {QUOTA} ETCD_LOG_OUTPUTS=stderr >/etc/default/bramble"
    );
    site.run_on(number, &script).success();
}

#[track_caller]
pub fn assert_is_customised(site: &Site, number: u8) {
    let script = format!(
        "grep -q {QUOTA} /proc/$(cat /run/service/pid)/environ; grep -q audit {CONFIG}
        test {KEY} -ot {CONFIG}; stat -c %a {KEY} {SERVER}/token; cat {KEY} {SERVER}/audit.yaml"
    );
    assert_eq!(site.run_on(number, &script).success(), "600\n600\nkey\npolicy\n");
}

#[test]
fn system_restore_brings_back_the_latest_description() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok("bramble backup /mnt/usb; sed -i s/v1.34.1/v1.35.0/ k3s");
    customise(&site, 1);
    site.ok(&format!("echo ca >/etc/oidc.crt; echo 'kube-apiserver-arg+: oidc-ca-file=/etc/oidc.crt' >{CONFIG}.d/oidc.yaml"));
    site.ok(&format!("touch -d '1 hour ago' {KEY}"));
    site.run("bramble k3s status | grep 'lack the current key'").success();
    site.ok("bramble backup --refresh-files");
    site.eventually("bramble snapshot files /mnt/usb | grep audit.yaml");
    site.prints("bramble k3s status", &["put /etc/oidc.crt back yourself"]);

    site.ok("systemctl stop k3s; systemctl stop bramble; rm -r /var/lib/bramble/member; bramble restore --yes");
    assert_is_customised(&site, 1);

    wipe_card(&site, 1);
    let phrases = [
        "v1.35.0",
        "needs them: ETCD_LOG_OUTPUTS",
        "node-name: ",
        "bramble-restore/files/etc/oidc.crt",
    ];
    site.prints(
        "rm /etc/oidc.crt; unshare -u sh -c 'hostname renamed; bramble restore /mnt/usb --yes'",
        &phrases,
    );
    assert_is_customised(&site, 1);
    site.ok(&format!(
        "grep node-ip {CONFIG}; test ! -e /etc/oidc.crt; ./k3s install --cluster-init=true"
    ));
    site.assert_has_reached("bramble");
}

#[test]
fn system_rewind_puts_back_the_keys_that_open_the_secrets() {
    const KEYS: &str = "/etc/rancher/k3s/encryption.yaml";
    let Some(site) = Start::Switched.boot() else { return };
    // A key is 32 times one letter. All have the same name.
    let configure = |letters: &str| {
        let key = |letter: char| {
            format!("{{name: a, secret: $(printf {} | base64)}}", letter.to_string().repeat(32))
        };
        let keys = Vec::from_iter(letters.chars().map(key)).join(", ");
        site.ok(&format!(r#"echo "resources: [{{resources: [secrets], providers: [aescbc: {{keys: [{keys}]}}]}}]" >{KEYS}; cat {KEYS}"#))
    };
    // Returns the revision of a backup with a Secret under that key.
    let save = |letter: u8| {
        let [key, iv] = [32, 16].map(|bytes| format!("{letter:x}").repeat(bytes));
        let revision = site.ok(&format!(
            r#"printf k8s:enc:aescbc:v1:a:{} >secret; echo '{{"a":1}}' | openssl enc -aes-256-cbc -K {key} -iv {iv} >>secret
            bramble put /registry/secrets/shop/login -w fields <secret | sed -n 's/^"Revision" : //p'; bramble backup >/dev/null"#,
            char::from(letter).to_string().repeat(16)
        ));
        format!("bramble restore --at {}", revision.trim())
    };
    let old = configure("a");
    site.ok(&format!("echo 'kube-apiserver-arg: encryption-provider-config={KEYS}' >{CONFIG}"));
    site.ok("systemctl restart k3s; bramble backup /mnt/usb");
    let before_rotation = save(b'a');
    let both = configure("ba");
    let with_lost_key = save(b'c');

    site.ok(&format!("{before_rotation} --yes"));
    assert_eq!(site.ok(&format!("cat {KEYS}")), both, "a file that opens the state stays");
    let new = configure("b");
    let warning = "does not open 1 value of this state, such as /registry/secrets/shop/login";
    site.prints(&format!("{before_rotation} --no-files --dry-run"), &[warning]);
    site.prints(&format!("{before_rotation} --yes"), &[&format!("Putting back: {KEYS}")]);
    assert_eq!(site.ok(&format!("cat {KEYS} {KEYS}.before-restore-1")), old + &new);

    // The same key for other resources leaves a plain Deployment, or the Secret, unreadable.
    site.ok(r#"bramble put /registry/deployments/shop/web '{"apiVersion":"apps/v1"}'"#);
    let with_deployment = save(b'a');
    for (resources, value) in [
        ("secrets, deployments.apps", "deployments/shop/web"),
        ("configmaps", "secrets/shop/login"),
    ] {
        configure("a");
        site.ok(&format!(r"sed -i 's/\[secrets]/[{resources}]/' {KEYS}"));
        site.prints(&format!("{with_deployment} --no-files --dry-run"), &[value]);
        site.prints(&format!("{with_deployment} --dry-run"), &[&format!("Putting back: {KEYS}")]);
    }
    site.run(&format!("{with_lost_key} --yes")).failure(1, warning);
}

#[test]
fn system_rewind_to_a_time_that_the_clock_has_passed_twice_names_the_revisions() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok("bramble backup /mnt/usb; for key in a b; do bramble put $key 1; bramble backup; done");
    // The second of the three backups gets a date that is too late.
    let revisions = site.ok(
        r#"systemctl stop bramble; cd /mnt/usb/bramble; set -- 180 60 150
        for file in *.db.gz; do
            mv $file $(echo $file | sed "s/[0-9]*T[0-9]*Z/$(date -ud "$1 minutes ago" +%Y%m%dT%H%M%SZ)/")
            echo $file | sed 's/.*-rev//; s/[.].*//'; shift
        done"#,
    );
    let output = site.run("bramble restore --at 2h --yes");
    output.failure(1, "a clock has jumped");
    let text = output.text();
    let named = Vec::from_iter(text.lines().filter_map(|line| Some(line.split_once(" --at ")?.1)));
    assert_eq!(named, Vec::from_iter(revisions.lines().step_by(2)), "{text}");
}

/// The second new card also needs the writes that the first has saved under its own name.
#[test]
fn system_slow_encrypted_backups_resume_under_another_name_and_user() {
    const RESTORE: &str = "bramble restore /mnt/usb --identity key.txt";
    let Some(mut site) = Start::Switched.boot() else { return };
    let identity = fixtures::path("age-identity.txt");
    site.boards.sh(&format!("enter pi1 'cat >key.txt' <'{}'", identity.display())).success();
    site.ok(&format!("mkdir -p /etc/rancher/node; echo old >{NODE_PASSWORD}"));
    site.ok("bramble backup /mnt/usb --recipient $(grep -om1 'age1.*' key.txt)");
    for (name, user) in [("second", 998), ("third", 997)] {
        wipe_card(&site, 1);
        site.ok(&format!("echo bramble:x:{user}:{user}::/:/bin/false >/etc/passwd"));
        site.ok(&format!("rm -f {NODE_PASSWORD}; echo ETCD_NAME={name} >/etc/default/bramble"));
        site.ok("systemctl restart bramble");
        let before = site.footprint();
        site.refuses("bramble restore /mnt/usb --yes", 1, "--identity");
        site.prints(
            &format!("{RESTORE} --dry-run --no-files"),
            &["token is missing or does not fit", "settings of `k3s switch", "Backups will resume"],
        );
        assert!(!site.ok(&format!("{RESTORE} --dry-run --no-resume")).contains("resume"));
        assert_eq!(site.changes_since(&before), "");

        site.ok(&format!("{RESTORE} --yes"));
        let found = site.ok(&format!("cat {NODE_PASSWORD}; stat -c %u /mnt/usb/bramble"));
        assert_eq!(found, format!("old\n{user}\n"));
        site.ok("systemctl restart bramble; ./k3s install");
        site.assert_has_reached("bramble");
        site.write();
        site.prints("bramble backup", &[&format!("/mnt/usb/bramble/{name}-"), ".db.gz.age"]);
        site.prints(
            "bramble snapshot files /mnt/usb --identity key.txt",
            &["server/token", NODE_PASSWORD],
        );
    }
}

#[test]
fn system_description_names_no_directory_of_another_program() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(&format!(
        "cp -r {SERVER} /mnt/ssd; echo data-dir: /mnt/ssd >{CONFIG}; bramble backup /mnt/usb"
    ));
    wipe_card(&site, 1);
    site.ok("rm -r /mnt/ssd/server; mkdir -p /mnt/ssd/server/tls");
    site.prints("bramble restore /mnt/usb --yes", &["no directory of k3s"]);
    assert_eq!(site.ok("ls /mnt/ssd/server"), "tls\n");
}

#[test]
fn system_cluster_returns_with_one_restore_and_its_printed_command() {
    let Some(site) = Start::Cluster.boot() else { return };
    for number in [1, 2] {
        customise(&site, number);
    }
    site.on_all("bramble backup /mnt/usb --yes");
    for number in [1, 2] {
        wipe_card(&site, number);
    }
    let init = format!("bramble cluster init {BOARDS} --ssh");
    site.prints("bramble restore /mnt/usb --yes", &[&init]);
    site.prints(
        &format!("rm -r bramble-cluster; {init}"),
        &["token is in place on pi2", "get.k3s.io"],
    );
    assert_is_customised(&site, 2);
    site.run_on(2, &format!("grep 10.79.0.2 {CONFIG}; grep pi2 /etc/rancher/node/password; bramble backup | grep /mnt/usb"))
        .success();
    site.on_all("./k3s install --server=https://10.79.0.1:6443");
    site.assert_has_reached("bramble");
}

#[test]
fn system_added_board_gets_neither_the_address_nor_the_disk_of_another() {
    let Some(site) = Start::Switched.boot() else { return };
    customise(&site, 1);
    site.ok("bramble backup /mnt/usb");
    site.run_on(2, "umount /mnt/usb /mnt/ssd /mnt").success();
    site.prints(
        &format!("bramble cluster init {BOARDS} --ssh --yes"),
        &["node-ip", "where this one has no disk"],
    );
    assert_is_customised(&site, 2);
    assert_eq!(site.run_on(2, &format!("ls /etc/rancher; wc -l <{CONFIG}")).success(), "k3s\n1\n");

    site.run_on(2, "mount -t tmpfs none /mnt; new-disk /mnt/usb").success();
    site.prints("bramble cluster sync --ssh", &["now go to /mnt/usb/bramble"]);
}

#[test]
fn system_own_settings_return_unchanged_and_private() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(&format!(
        "echo bind-address: 100.64.0.7 >{CONFIG}; cp {CONFIG} original; chmod 700 /etc/rancher/k3s; mkdir {SERVER}/manifests
        touch {SERVER}/manifests/local-storage.yaml.skip {SERVER}/manifests/own.yaml {SERVER}/manifests/coredns.yaml
        touch {SERVER}/manifests/gateway-api-crd.yaml; install -D /dev/null {SERVER}/../agent/etc/containerd/config-v3.toml.d/gpu.toml
        ./k3s install --agent-token=hush; bramble backup /mnt/usb"
    ));
    wipe_card(&site, 1);
    let restored = site.ok("bramble restore /mnt/usb --yes");
    let is_named =
        ["own.yaml", "gpu.toml", "coredns", "gateway"].map(|name| restored.contains(name));
    assert_eq!(is_named, [true, true, false, false], "{restored}");
    for output in
        [restored, site.run("bramble k3s status").text(), site.ok("bramble k3s switch --yes")]
    {
        assert!(output.contains("The address 100.64.0.7") && !output.contains("hush"), "{output}");
        let word = output.split_once("--agent-token=").unwrap().1.lines().next().unwrap();
        assert_eq!(site.ok(&format!("echo {word}")), "hush\n");
    }
    let found = site.ok(&format!(
        "cmp original {CONFIG}; stat -c %a /etc/rancher/k3s {CONFIG}; ls {SERVER}/manifests"
    ));
    assert_eq!(found, "700\n600\nlocal-storage.yaml.skip\n");
}

#[test]
fn system_missing_data_dir_is_named_and_not_created() {
    let Some(site) = Start::Switched.boot() else { return };
    site.ok(&format!(
        "cp -r {SERVER} /mnt/ssd; echo data-dir: /mnt/ssd >{CONFIG}; bramble backup /mnt/usb"
    ));
    wipe_card(&site, 1);
    let output = site.ok("umount /mnt/ssd; bramble restore /mnt/usb --yes");
    assert!(output.contains("The disk at /mnt/ssd"), "{output}");
    site.ok("bramble k3s switch --yes");
    assert_eq!(site.ok("ls /mnt/ssd"), "");
    site.ok(output.split_once("is lost, run: ").unwrap().1.lines().next().unwrap());
    site.prints("bramble k3s switch --yes", &["already set to use Bramble"]);
}

#[test]
fn system_linked_disk_is_named_before_the_question_and_its_link_is_printed() {
    for link in ["/var/lib/rancher/k3s/storage", "/var/lib/rancher"] {
        let Some(site) = Start::Switched.boot() else { return };
        site.ok("install -D /dev/null /var/lib/rancher/k3s/storage/photo");
        site.ok(&format!(
            "mv {link} /mnt/ssd/data; ln -s /mnt/ssd/data {link}; bramble backup /mnt/usb; rm {link}; mkdir -p {link}"
        ));
        wipe_card(&site, 1);
        site.ok("mkdir /mnt/away; mount --bind /mnt/ssd /mnt/away; umount /mnt/ssd");
        site.prints("bramble restore /mnt/usb --dry-run", &["no disk is mounted at /mnt/ssd"]);
        let output = site.ok("bramble restore /mnt/usb --yes");
        let line = output.split_once("is lost. Run: ").unwrap().1.lines().next().unwrap();
        assert_ne!(site.run(line).code, Some(0));
        site.ok(&format!("mount --bind /mnt/away /mnt/ssd; {line}"));
        site.ok(&format!("test -e {SERVER}/token; test -e {SERVER}/../storage/photo"));
        assert!(!site.run("bramble k3s status").text().contains("/mnt/ssd"));
    }
}

#[test]
fn system_other_version_of_k3s_is_named_before_the_question() {
    let Some(site) = Start::Switched.boot() else { return };
    let file = site.ok("bramble backup /mnt/usb >/dev/null; ls /mnt/usb/bramble/*.gz | tail -n 1");
    site.prints(
        &format!("sed -i s/v1.34.1/v1.35.0/ k3s; bramble restore --dry-run {file}"),
        &["from k3s v1.34.1", "stop k3s"],
    );
}

#[test]
fn system_drop_in_that_replaces_the_election_settings_is_named_before_the_question() {
    let Some(site) = Start::Switched.boot() else { return };
    let file = format!("{CONFIG}.d/metrics.yaml");
    let init = format!("bramble cluster init {BOARDS} --ssh --dry-run");
    for (key, is_named) in [("kube-scheduler-arg", true), ("kube-scheduler-arg+", false)] {
        site.ok(&format!("echo '{key}: [v=2]' >{file}; bramble backup"));
        for command in ["bramble k3s status", &init] {
            assert_eq!(site.run(command).text().contains(&file), is_named, "{command}");
        }
    }
    site.prints(&init, &["A k3s server restarts"]);
}
